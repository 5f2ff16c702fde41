//! Runs CLI commands against a local cluster.

mod calls;
mod common;
mod dashboard;
mod doctor_outages;
mod exclusion;
mod leaves;
mod network;
mod operate;
mod script_options;
#[cfg(unix)]
mod trust;
mod work;

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use nebula::prelude::*;
use serde_json::Value;
use tokio::sync::Notify;

use self::common::{Message, TestCluster, UsersClient};

async fn run(cluster: &TestCluster, args: &[&str]) -> Output {
    output(cluster.nebula(), args).await
}

async fn output(mut command: Command, args: &[&str]) -> Output {
    command.args(args);
    tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
}

#[track_caller]
fn assert_output(output: &Output, status: i32, expected: &str) {
    assert_eq!(output.status.code(), Some(status), "{output:?}");
    let is_printed =
        [&output.stdout, &output.stderr].iter().any(|out| text(out).contains(expected));
    assert!(is_printed, "{expected} is not in {output:?}");
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_show_the_cluster_and_call_its_services() {
    let cluster = TestCluster::start(&format!("cli-{}", std::process::id())).await;
    let web = cluster.join("web-1").await;
    let users = UsersClient::new(&web);
    users.find(1).await.unwrap();
    users.hang().await.unwrap_err();
    let message = Message { room: "kitchen".into(), text: "hello".into() };
    cluster.node.publish(message).await.unwrap();
    let lock = cluster.node.lock("mail").await.unwrap();

    let cases = [
        (&["nodes", "--table"][..], "db-1   up     127.0.0.1:", 0),
        (&["nodes"], "\"tags\":[\"db\"]", 0),
        (&["services", "--table"], "Users    1.2.0    4        db-1", 0),
        (&["routes", "--table"], "Users.find", 0),
        (&["routes"], "\"find\"", 0),
        (&["describe", "Users", "--table"], "  // Finds one.\n  find(id: u64) -> Option<User>", 0),
        (&["describe", "Users", "--table"], "  User = { id: uint64, name: string }", 0),
        (&["why", "Users.find"], r#""can_be_asked":["db-1"]"#, 0),
        (&["why", "Users.find", "--table"], "db-1", 0),
        (&["why", "Users.fnd", "--table"], "available methods: find, rename, names, hang", 4),
        (&["why", "Nope.x"], "Nope", 4),
        (&["nodes", "--realm", "no realm"], "realm", 2),
        (&["nodes", "--seed", "http://db-1"], "invalid seed", 2),
        (&["voters", "--table"], "db-1   leads", 0),
        (&["history", "web-1", "--table"], "joined", 0),
        (&["--help"], "MACULA_COOKIE", 0),
        (&["why", "User.find", "--table"], "did you mean `Users`?", 4),
        (&["call", "Users.find", "id=1"], r#"{"id":1,"name":"Ada\u001b[2J\u202e"}"#, 0),
        (&["call", "Users.find", "2"], "null", 0),
        (&["call", "Users.find", "2", "--timeout", "1m"], "null", 0),
        (&["call", "Users.names", "3"], "\"0\"\n\"1\"\n\"2\"\n", 0),
        (&["call", "Users.rename", "1", "42"], "null", 0),
        (&["call", "Users.rename", "id=2", "name=Bob"], "no user Bob", 1),
        (&["call", "Users.find", "--on", "&web", "1"], "db-1", 4),
        (&["call", "Users.hang"], "timed out", 5),
        (&["describe", "users"], "`users` (did you mean `Users`?)", 4),
        (&["call", "find"], "such as `Users.find`", 2),
        (&["call", "Users.find", "ID=1"], "unknown argument `ID`", 4),
        (&["events"], r#""event":"Message","published":1,"publishers":["db-1"]"#, 0),
        (&["events", "Message", "--key", "a..b"], "--key", 2),
        (&["locks", "--table"], "mail  db-1", 0),
        (&["top"], "\"name\":\"db-1\"", 0),
        (&["doctor"], "the clocks of all nodes agree", 0),
        (&["doctor", "--table"], "; failure tolerance: 0 nodes (Users, voters)\n", 0),
        (&["doctor", "--table", "--verbose"], "✓ clocks: the clocks of all nodes agree", 0),
        (&["gateway"], "--expose Users.find", 2),
        (&["gateway", "--expose", "Users.find", "--listen", "0.0.0.0:0"], "--public", 2),
        (&["completions", "bash"], "NEBULA_COMPLETE", 0),
    ];
    for (args, expected, status) in cases {
        let output = run(&cluster, args).await;
        let shown = if status == 0 { &output.stdout } else { &output.stderr };
        assert_eq!(output.status.code(), Some(status), "{args:?}: {output:?}");
        assert!(text(shown).contains(expected), "{args:?}: {output:?}");
        assert!(!output.stdout.contains(&0x1b) && !output.stderr.contains(&0x1b), "{args:?}");
    }
    let why = run(&cluster, &["why", "Nope.x"]).await;
    assert!(text(&why.stdout).contains(r#""can_be_asked":[]"#), "{why:?}");

    // The CLI never appeared as a cluster member.
    assert_eq!(web.nodes().len(), 2);
    lock.release().await;
    web.shutdown().await.unwrap();
    cluster.node.shutdown().await.unwrap();

    let alone = run(&cluster, &["nodes", "--connect-timeout", "1"]).await;
    assert_eq!(alone.status.code(), Some(3));
    assert!(text(&alone.stderr).contains("--seed"), "{alone:?}");
    let doctor = run(&cluster, &["doctor", "--connect-timeout", "1"]).await;
    assert_eq!(doctor.status.code(), Some(1));
    assert!(text(&doctor.stdout).contains("start a node on this machine"), "{doctor:?}");
}

mod forum {
    #[nebula::service(global)]
    pub(crate) trait Users {
        #[nebula::api]
        async fn ban(&self, id: u64);
    }

    pub(crate) struct Forum;

    impl Users for Forum {
        async fn ban(&self, _: u64) {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_a_contract_name_conflict_once_and_can_ignore_it() {
    let cluster = TestCluster::start(&format!("cli-contracts-{}", std::process::id())).await;
    let other = cluster.join("forum-1").await;
    other.serve(forum::Forum).await.unwrap();
    assert!(other.cluster().refresh(std::time::Duration::from_secs(30)).await.is_empty());
    let doctor = run(&cluster, &["doctor", "--table"]).await;
    let lines = text(&doctor.stdout).lines().filter(|line| line.contains("contracts: "));
    let [line] = lines.collect::<Vec<_>>()[..] else { panic!("{doctor:?}") };
    for part in ["✗", "`Users`", "`cli::forum`", "`cli::common`", "forum-1", "db-1"] {
        assert!(line.contains(part), "{part} is not in {line}");
    }
    assert_eq!(doctor.status.code(), Some(1));
    assert!(line.ends_with(" [contract-conflict]"), "{line}");

    let flags = ["doctor", "--table", "--ignore=jobs,contract-conflict", "--ignore=no-seed"];
    assert_output(&run(&cluster, &flags).await, 0, "[contract-conflict, ignored]");
    assert_output(&run(&cluster, &["doctor", "--ignore=job-overdu"]).await, 2, "'job-overdue'");
    for (ignored, status) in [("no-seed,contract-conflict", 0), ("", 1)] {
        let mut nebula = cluster.nebula();
        nebula.env("NEBULA_DOCTOR_IGNORE", ignored);
        let doctor = output(nebula, &["doctor", "--json"]).await;
        assert_eq!(doctor.status.code(), Some(status), "{doctor:?}");
        let findings: Vec<serde_json::Value> = serde_json::from_slice(&doctor.stdout).unwrap();
        let conflict = findings.iter().find(|it| it["id"] == "contract-conflict").unwrap();
        assert_eq!(conflict["is_ignored"], status == 0);
    }
    other.shutdown().await.unwrap();
    cluster.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn hidden_node_takes_locks_and_publishes_nothing() {
    let cluster = TestCluster::start(&format!("cli-hidden-{}", std::process::id())).await;
    let tool = cluster.start_hidden().await;
    let lock = tool.lock("mail").await.unwrap();
    assert!(cluster.node.lock("mail").try_now().await.unwrap().is_none());
    lock.release().await;
    assert!(cluster.node.lock("mail").try_now().await.unwrap().is_some());
    let message = Message { room: "kitchen".into(), text: "hello".into() };
    let error = tool.publish(message).await.unwrap_err().to_string();
    assert!(error.contains("remove `.hidden(true)`"), "{error}");
    assert_eq!(cluster.node.nodes().len(), 1);
    tool.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn followed_events_are_streamed() {
    let cluster = TestCluster::start(&format!("cli-events-{}", std::process::id())).await;
    let mut command = cluster.nebula();
    command.args(["events", "Message", "--key", "kitchen"]).stdout(Stdio::piped());
    let mut nebula = command.spawn().unwrap();
    let out = BufReader::new(nebula.stdout.take().unwrap());
    let first = tokio::task::spawn_blocking(move || out.lines().next().unwrap().unwrap());
    // Keep publishing, because the CLI does not signal when it has subscribed.
    let mut number = 0;
    while !first.is_finished() {
        for room in ["lobby", "kitchen"] {
            let message = Message { room: room.into(), text: number.to_string() };
            cluster.node.publish(message).await.unwrap();
        }
        number += 1;
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    nebula.kill().unwrap();
    nebula.wait().unwrap();
    let event: Value = serde_json::from_str(&first.await.unwrap()).unwrap();
    assert_eq!((&event["key"], &event["value"]["room"]), (&"kitchen".into(), &"kitchen".into()));
    assert_eq!(event["publisher"], "db-1");
}

#[service(global)]
trait Numbers {
    #[api]
    async fn next(&self, number: u128) -> Result<u128, u128>;
}

struct Counter;

impl Numbers for Counter {
    async fn next(&self, number: u128) -> Result<u128, u128> {
        number.checked_add(1).ok_or(number)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn call_keeps_all_digits_when_an_integer_has_more_than_64_bits() {
    let cluster = TestCluster::start(&format!("cli-digits-{}", std::process::id())).await;
    cluster.node.serve(Counter).await.unwrap();
    let (before, last) = (u128::MAX - 1, u128::MAX.to_string());
    for (argument, status) in [
        (format!("{before}"), 0),
        (format!("number={before}"), 0),
        (format!("[{before}]"), 0),
        (last.clone(), 1),
    ] {
        assert_output(&run(&cluster, &["call", "Numbers.next", &argument]).await, status, &last);
    }
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn interrupted_call_exits_with_an_error() {
    let cluster = TestCluster::start(&format!("cli-ctrl-c-{}", std::process::id())).await;
    let waits = Waits::default();
    cluster.node.serve(waits.clone()).await.unwrap();
    for (args, status) in [
        (&["call", "Queue.wait", "--timeout", "600"][..], 5),
        (&["call", "Queue.follow"], 5),
        // This command would otherwise never exit.
        (&["events", "Message"], 0),
    ] {
        let mut command = cluster.nebula();
        let command = command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut nebula = command.spawn().unwrap();
        if status == 0 {
            let mut out = BufReader::new(nebula.stdout.take().unwrap());
            let first = tokio::task::spawn_blocking(move || out.skip_until(b'\n').map(|_| out));
            while !first.is_finished() {
                let message = Message { room: "hall".into(), text: "hello".into() };
                cluster.node.publish(message).await.unwrap();
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
            nebula.stdout = Some(first.await.unwrap().unwrap().into_inner());
        } else {
            let wait_timeout = std::time::Duration::from_secs(60);
            tokio::time::timeout(wait_timeout, waits.0.notified()).await.unwrap();
        }
        test_support::process::signal(nebula.id(), test_support::process::Signal::INT);
        let output = tokio::task::spawn_blocking(|| nebula.wait_with_output()).await.unwrap();
        let output = output.unwrap();
        assert_eq!(output.status.code(), Some(status), "{args:?}: {output:?}");
        assert_eq!(text(&output.stderr).contains("may have run"), status == 5, "{output:?}");
    }
}

#[service(global)]
trait Queue {
    #[api]
    async fn wait(&self);
    #[api]
    async fn follow(&self) -> impl Stream<Item = u8>;
}

/// Signals when a method has started. The methods never return.
#[derive(Clone, Default)]
#[cfg_attr(windows, expect(dead_code, reason = "its test sends a signal of Unix"))]
struct Waits(Arc<Notify>);

impl Queue for Waits {
    async fn wait(&self) {
        self.0.notify_one();
        std::future::pending().await
    }

    async fn follow(&self) -> impl Stream<Item = u8> {
        self.0.notify_one();
        futures_util::stream::pending()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn absent_nodes_with_short_or_empty_names_form_one_group() {
    let cluster = TestCluster::start(&format!("cli-short-names-{}", std::process::id())).await;
    let args = ["call", "Users.find", "1", "--all", "--among", "a,,e", "--table"];
    let output = output(cluster.nebula(), &args).await;
    let group = "3 nodes: no eligible node for `Users.find`: the node is not up, or does not accept \
                 calls to this method\n  \"\", a, e";
    assert!(text(&output.stdout).contains(group), "{output:?}");
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn full_disk_fails_a_command_and_closed_pipe_keeps_its_status() {
    let cluster = TestCluster::start(&format!("cli-stdout-{}", std::process::id())).await;
    for args in [&["cookie", "new"][..], &["call", "Users.find", "1", "--all"]] {
        let mut command = cluster.nebula();
        command.stdout(std::fs::File::create("/dev/full").unwrap());
        assert_output(&output(command, args).await, 5, "cannot write the output");
    }
    let failing = ["call", "Users.find", "1", "--all", "--among", "absent", "--table"];
    for (args, status) in [(&["cookie", "new"][..], 0), (&failing, 4)] {
        let (_, closed) = std::io::pipe().unwrap();
        let mut command = cluster.nebula();
        command.stdout(closed.try_clone().unwrap()).stderr(closed);
        assert_output(&output(command, args).await, status, "");
    }
}
