//! `nebula lock`.

use std::assert_matches;
use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, Stdio};

use test_support::process::{Signal, signal};
use tokio::task::spawn_blocking;

use crate::common::TestCluster;
use crate::{assert_output, run, text};

/// Starts a command under the lock `mail`, and waits until it runs. The command spawns a child that
/// keeps stdout open.
async fn hold(cluster: &TestCluster) -> Child {
    let mut nebula = cluster.nebula();
    nebula.args(["lock", "mail", "--", "sh", "-c", "sleep 600 & echo runs; wait"]);
    nebula.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut nebula = nebula.spawn().unwrap();
    let wait = move || {
        let mut line = String::new();
        BufReader::new(nebula.stdout.as_mut().unwrap().take(5)).read_line(&mut line).unwrap();
        assert_eq!(line, "runs\n");
        nebula
    };
    spawn_blocking(wait).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn command_receives_the_token_and_its_status_is_propagated() {
    let cluster = TestCluster::start(&format!("cli-lock-{}", std::process::id())).await;
    let script = "echo $NEBULA_LOCK_TOKEN; exit 7";
    let ran = run(&cluster, &["lock", "mail", "--", "sh", "-c", script]).await;
    assert_eq!(ran.status.code(), Some(7), "{ran:?}");
    let next = cluster.node.lock("mail").try_now().await.unwrap().unwrap();
    assert!((1..next.token().get()).contains(&text(&ran.stdout).trim().parse::<u64>().unwrap()));

    let busy = run(&cluster, &["lock", "mail", "--no-wait", "--", "echo", "ran"]).await;
    assert_eq!((busy.status.code(), text(&busy.stderr)), (Some(75), ""));
    let late = run(&cluster, &["lock", "mail", "--timeout", "1", "--", "echo", "ran"]).await;
    // On a busy machine, the CLI may not have learned of the holder.
    assert_matches!(late.status.code(), Some(75 | 4), "{late:?}");
    assert!(busy.stdout.is_empty() && late.stdout.is_empty());
    for (name, status, output) in [("mail", 75, ""), ("free", 0, "ran")] {
        let at_once = run(&cluster, &["lock", name, "--timeout", "0", "--", "echo", "ran"]).await;
        assert_eq!((at_once.status.code(), text(&at_once.stdout).trim()), (Some(status), output));
    }
    assert_output(&run(&cluster, &["lock", "other", "--", "/no/such"]).await, 4, "cannot start");
}

#[tokio::test(flavor = "multi_thread")]
async fn process_group_is_terminated_on_signal_or_lock_loss() {
    let cluster = TestCluster::start(&format!("cli-lock-ends-{}", std::process::id())).await;
    let nebula = hold(&cluster).await;
    assert_output(&run(&cluster, &["locks"]).await, 0, &format!("nebula-lock-{}", nebula.id()));
    signal(nebula.id(), Signal::TERM);
    let ended = spawn_blocking(|| nebula.wait_with_output()).await.unwrap().unwrap();
    assert_eq!(ended.status.code(), Some(128 + 15), "{ended:?}");

    let nebula = hold(&cluster).await;
    cluster.node.shutdown().await.unwrap();
    let ended = spawn_blocking(|| nebula.wait_with_output()).await.unwrap().unwrap();
    assert_output(&ended, 5, "was lost, and the command was stopped");
}
