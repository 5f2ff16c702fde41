//! What a node says about its start, its peers and a newcomer's mistakes.

use std::assert_matches;
use std::io::{self, Write};
use std::process::{Command, Output};
use std::sync::Mutex;

use nebula::nodes::{Events, NodeEvent};
use nebula::prelude::*;
use nebula::testing::Cluster;

use crate::services::fixture::Site;

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct SharedLog;

impl Write for SharedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn logged(parts: &[&str]) -> bool {
    let log = String::from_utf8(LOG.lock().unwrap().clone()).unwrap();
    log.lines().any(|line| parts.iter().all(|part| line.contains(part)))
}

/// The event after the next `Down`, which must be about `node`.
async fn after_down(events: &mut Events, node: &Node) -> NodeEvent {
    assert_matches!(events.next().await, Some(NodeEvent::Down(id)) if id == node.id());
    events.next().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn start_is_logged_with_name_realm_and_address() {
    test_support::isolate!();
    tracing_subscriber::fmt().with_ansi(false).with_writer(|| SharedLog).init();
    let node = Site::new().builder("db-1").realm("shop").start().await.unwrap();
    let addr = node.local_addr().to_string();
    assert!(logged(&["node started", "db-1", r#"realm="shop""#, &addr]));
}

#[tokio::test(start_paused = true)]
async fn shutdown_differs_from_crash_and_stall_in_events_and_log() {
    test_support::isolate!();
    tracing_subscriber::fmt().with_ansi(false).with_writer(|| SharedLog).init();
    let mut cluster = Cluster::new(1);
    let web = cluster.node("web").start().await;
    let leaving = cluster.node("leaving").start().await;
    let killed = cluster.node("killed").start().await;
    let stalled = cluster.node("stalled").start().await;
    cluster.settle().await;
    let mut events = web.events();

    cluster.shutdown(&leaving).await.unwrap();
    let event = after_down(&mut events, &leaving).await;
    assert_matches!(&event, NodeEvent::Left { name, .. } if name == "leaving");
    assert!(logged(&["node down after a graceful shutdown", "node=leaving"]));
    assert!(!logged(&["without a shutdown"]));

    let faults: [fn(&Cluster, &_); 2] = [Cluster::kill, Cluster::pause];
    for (node, fault) in [&killed, &stalled].into_iter().zip(faults) {
        fault(&cluster, node);
        let event = after_down(&mut events, node).await;
        let NodeEvent::Lost { id, name, .. } = event else { panic!("{event:?}") };
        assert_eq!((id, name.as_deref()), (node.id(), Some(node.name())));
        assert!(logged(&["node down without a shutdown", &format!("node={}", node.name())]));
    }
}

/// Uses real sockets, since nodes on one machine discover each other through files.
#[tokio::test]
async fn error_names_this_realm_and_those_of_other_nodes_on_the_machine() {
    let dir = tempfile::tempdir().unwrap();
    let node =
        |name, realm| Node::builder(name).realm(realm).cookie("secret").runtime_dir(dir.path());
    let server = node("server", "shop").serve(Stuck).start().await.unwrap();
    let client = node("client", "shpo").start().await.unwrap();
    let error = SlowClient::new(&client).read().no_wait().await.unwrap_err().to_string();
    assert!(error.contains("realm is `shpo`, but nodes on this machine use `shop`"), "{error}");
    client.shutdown().await.unwrap();
    server.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn error_names_this_realm_if_a_seed_rejects_the_node() {
    let mut site = Site::new();
    let _server = site.node("server").await;
    let client = site.builder("client").realm("shpo").start().await.unwrap();
    let error = SlowClient::new(&client).read().await.unwrap_err().to_string();
    assert!(error.contains("this node's realm is `shpo`"), "{error}");
}

#[service(global)]
trait Slow {
    #[api(idempotent)]
    async fn read(&self);
    #[api]
    async fn write(&self);
}

struct Stuck;

impl Slow for Stuck {
    async fn read(&self) {
        std::future::pending().await
    }

    async fn write(&self) {
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn advice_after_a_timeout_knows_whether_the_method_is_idempotent() {
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    first.serve::<SlowClient>(Stuck).await.unwrap();
    for slow in [&second, &first].map(SlowClient::new) {
        let safe = "retrying is safe because the method is idempotent";
        let error = slow.read().await.unwrap_err().to_string();
        assert!(error.contains(safe), "{error}");
        let replies = slow.read().all().await.unwrap();
        let (_, error) = replies.failures().next().unwrap();
        assert!(error.to_string().contains(safe), "{error}");
        let error = slow.write().await.unwrap_err().to_string();
        assert!(!error.contains(safe), "{error}");
    }
}

/// The clock is paused, so the two signals are within a second however slow the machine is.
#[cfg(unix)]
#[tokio::test(start_paused = true)]
async fn two_signals_within_a_second_are_one_request() {
    use std::time::Duration;

    use test_support::process::{Signal, signal};
    use tokio::signal::unix::SignalKind;

    test_support::isolate!();
    let node = Site::new().node("oven").await;
    let mut received = tokio::signal::unix::signal(SignalKind::terminate()).unwrap();
    // A blocking task keeps the paused clock from advancing.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let hold = tokio::task::spawn_blocking(move || released.recv());
    let mut first = std::pin::pin!(node.until_signal());
    assert!(futures_util::poll!(&mut first).is_pending());
    signal(std::process::id(), Signal::TERM);
    first.await.unwrap();
    received.recv().await.unwrap();
    signal(std::process::id(), Signal::TERM);
    received.recv().await.unwrap();
    release.send(()).unwrap();
    hold.await.unwrap().unwrap();
    // The clock advances only after the node's tasks have handled the signal.
    tokio::time::advance(Duration::from_millis(1)).await;
    node.shutdown().await.unwrap();
}

#[cfg(unix)]
#[tokio::test]
async fn second_signal_after_a_second_exits_the_process() {
    use std::time::Duration;

    use test_support::process::{Signal, signal};

    if std::env::var_os("GETS_SIGNALS").is_none() {
        let [program, args @ ..] = test_support::rerun_args();
        let output = Command::new(program).args(args).env("GETS_SIGNALS", "1").output().unwrap();
        return assert_eq!(output.status.code(), Some(143), "{output:?}");
    }

    let node = Site::new().node("oven").await;
    let mut first = std::pin::pin!(node.until_signal());
    assert!(futures_util::poll!(&mut first).is_pending());
    signal(std::process::id(), Signal::TERM);
    first.await.unwrap();

    tokio::time::sleep(Duration::from_millis(1100)).await;
    signal(std::process::id(), Signal::TERM);
    // Only a process that ignores the signal gets past this.
    tokio::time::sleep(Duration::from_secs(30)).await;
}

/// Runs this test in a new process, which starts a node and prints its log, and its tags or error.
fn start_with(variables: &[(&str, &str)]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--nocapture", "--exact", std::thread::current().name().unwrap()]);
    child.current_dir(dir.path()).env("STARTS_NODE", "1").envs(variables.iter().copied());
    let Output { status, stdout, .. } = child.output().unwrap();
    assert!(status.success());
    String::from_utf8(stdout).unwrap()
}

#[tokio::test]
async fn mistaken_variable_is_understood_or_named() {
    if std::env::var_os("STARTS_NODE").is_some() {
        tracing_subscriber::fmt().with_ansi(false).init();
        return match Site::new().builder("web").config_env("NODE").start().await {
            Ok(node) => println!("tags {:?}", node.nodes().by_name("web").unwrap().tags()),
            Err(error) => println!("error {error}"),
        };
    }
    let cases: [(_, _, &[&str]); _] = [
        ("NODE__TAGS", "[canary]", &[r#"tags {"canary"}"#]),
        ("NODE__TAGS", "[db eu]", &[r#"tags {"db", "eu"}"#]),
        ("NODE__TAGS", "[db, eu]", &[r#"tags {"db", "eu"}"#]),
        ("NODE__TAGS", r#"["db", "[eu]"]"#, &[r#"tags {"[eu]", "db"}"#]),
        ("NODE__TAGS", "gpu[0],#1", &[r##"tags {"#1", "gpu[0]"}"##]),
        ("NODE__TAGS", "[db", &["error ", "NODE__TAGS", "invalid list"]),
        ("NODE__TAGS", "db # primary", &["error ", "NODE__TAGS", "comment"]),
        ("NODE__IDENTITY", "", &["error ", "NODE__IDENTITY", "path is empty"]),
        ("NODE__TOPOLOGY", "", &["error ", "NODE__TOPOLOGY", "path is empty"]),
        ("NODE__CERTS", "", &["error ", "NODE__CERTS", "path is empty"]),
        ("NODE__REPLICAS_FILE", "", &["error ", "NODE__REPLICAS_FILE", "path is empty"]),
        ("NODE__IDENTITY", "key\n", &["error ", "NODE__IDENTITY", "line break"]),
        ("NODE__TOPOLOGY", "nodes.toml\n", &["error ", "NODE__TOPOLOGY", "line break"]),
        ("NODE_TAGS", "db", &["WARN", "NODE__TAGS"]),
    ];
    for (name, value, parts) in cases {
        let output = start_with(&[(name, value)]);
        let is_expected = |line: &str| parts.iter().all(|part| line.contains(part));
        assert!(output.lines().any(is_expected), "{name}={value}: {output}");
    }
    let output = start_with(&[("NODE_OPTIONS", "--inspect"), ("NODE_NAME", "host")]);
    assert!(output.contains("tags {}") && !output.contains("underscore"), "{output}");
}

#[tokio::test]
async fn variable_without_config_env_is_named() {
    if std::env::var_os("STARTS_NODE").is_some() {
        tracing_subscriber::fmt().with_ansi(false).init();
        let node = Node::builder("web").realm("unread").cookie("a secret that only this test has");
        node.listen(([127, 0, 0, 1], 0).into()).local_discovery(false).start().await.unwrap();
        return;
    }
    let output = start_with(&[("NODE__TAGS", "canary"), ("NODE_OPTIONS", "--inspect")]);
    let warnings = Vec::from_iter(output.lines().filter(|line| line.contains("`config_env(")));
    assert_matches!(warnings[..], [line] if line.contains("NODE__TAGS"), "{output}");
    assert!(!output.contains("canary"), "a value may be a secret: {output}");
}
