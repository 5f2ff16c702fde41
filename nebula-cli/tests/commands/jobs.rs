//! `nebula jobs`.

use crate::common::runner::serve_queue;
use crate::common::{FOR_TERMINALS, TestCluster};
use crate::{assert_says, run, text};

#[tokio::test(flavor = "multi_thread")]
async fn jobs_are_shown_and_changed_through_their_runners() {
    let cluster = TestCluster::start(&format!("cli-jobs-{}", std::process::id())).await;
    let jobs = async |args: &str| {
        run(&cluster, &Vec::from_iter(["jobs"].into_iter().chain(args.split(' ')))).await
    };
    assert_says(&jobs("list").await, 4, "no node runs stored jobs");
    serve_queue(&cluster.node, "shop", 1500, FOR_TERMINALS).await;
    assert_says(&jobs("--table").await, 0, "Mail.send  failed  1500");
    for (args, expected) in [("list --limit 2 --table", "--after 2"), ("show 7 --table", "web-7")] {
        let shown = jobs(args).await;
        assert_says(&shown, 0, expected);
        assert!(text(&shown.stdout).contains("Ada") && !shown.stdout.contains(&0x1b), "{shown:?}");
    }

    assert_says(&jobs("delete").await, 2, "required");
    assert_says(&jobs("delete 7 --state failed").await, 2, "cannot be used with");
    assert_says(&jobs("delete 7").await, 0, r#"{"deleted":[7]}"#);
    assert_says(&jobs("hold 7 8").await, 1, "not held: 7");
    assert_says(&jobs("show 7").await, 1, "there is no job 7");

    serve_queue(&cluster.node, "billing", 0, "").await;
    assert_says(&jobs("repeat 9").await, 2, "billing, shop");
    assert_says(&jobs("repeat --state failed --queue shop --table").await, 0, "1498 jobs repeated");
}
