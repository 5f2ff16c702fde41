//! The commands `work` and `trace`.

use serde_json::Value;

use crate::common::{CONTROL_SEQUENCES, TestCluster};
use crate::{assert_output, run, text};

#[tokio::test(flavor = "multi_thread")]
async fn failed_and_recorded_calls_can_be_traced() {
    let cluster = TestCluster::start(&format!("work-{}", std::process::id())).await;
    let recorded = run(&cluster, &["call", "Users.find", "1", "--trace"]).await;
    let id = &text(&recorded.stderr).split_once("nebula trace ").unwrap().1[..32];
    let trace = run(&cluster, &["trace", &id.to_uppercase(), "--table"]).await;
    assert_output(&trace, 0, "Users.find  call  db-1");

    assert_output(
        &run(&cluster, &["call", "Users.rename", "2", CONTROL_SEQUENCES]).await,
        1,
        "no user",
    );
    let work: Value =
        serde_json::from_slice(&run(&cluster, &["work", "Users.rename"]).await.stdout).unwrap();
    let id = work["samples"][0]["trace_id"].as_str().unwrap();
    for args in [["trace", id, "--table"], ["work", "Users.rename", "--table"]] {
        let output = run(&cluster, &args).await;
        assert_output(&output, 0, "error: no user Ada");
        assert!(!output.stdout.contains(&0x1b), "{output:?}");
    }

    assert_output(&run(&cluster, &["trace", &"1".repeat(32)]).await, 1, "no node holds this trace");
    assert_output(&run(&cluster, &["trace", "17"]).await, 2, "32 hexadecimal digits");
    assert_output(&run(&cluster, &["work", "Nothing"]).await, 1, "no node reports work named");
}
