//! Commands on many nodes.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use nebula::prelude::*;
use serde_json::Value;

use crate::common::TestCluster;
use crate::{assert_output, run, text};

#[service(global)]
trait Admin {
    #[api(idempotent)]
    async fn version(&self) -> String;
    #[api]
    async fn reload(&self) -> Result<(), String>;
    #[api]
    async fn hang(&self);
    #[api]
    async fn is_healthy(&self) -> bool;
    /// Returns `text`. The first node counts a reload, and waits until the count is reset.
    #[api]
    async fn hold(&self, text: String) -> String;
}

/// The second node runs an older version, on which a reload fails.
struct App(usize, Arc<AtomicUsize>);

impl Admin for App {
    async fn version(&self) -> String {
        if self.0 == 2 { "1.3.9" } else { "1.4.0" }.to_owned()
    }

    async fn reload(&self) -> Result<(), String> {
        self.1.fetch_add(1, SeqCst);
        if self.0 == 2 { Err("bad config".to_owned()) } else { Ok(()) }
    }

    async fn hang(&self) {
        std::future::pending().await
    }

    async fn is_healthy(&self) -> bool {
        self.0 != 2
    }

    async fn hold(&self, text: String) -> String {
        if self.0 == 1 {
            self.1.fetch_add(1, SeqCst);
            until(|| self.1.load(SeqCst) == 0).await;
        }
        text
    }
}

async fn until(holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), wait).await.unwrap();
}

async fn start(realm: &str) -> (TestCluster, Vec<Node>, Arc<AtomicUsize>) {
    let cluster = TestCluster::start(&format!("{realm}-{}", std::process::id())).await;
    let (mut nodes, reloads) = (Vec::new(), Arc::<AtomicUsize>::default());
    for number in 1..=4 {
        let node = cluster.join(&format!("app-{number}")).await;
        node.serve(App(number, reloads.clone())).await.unwrap();
        nodes.push(node);
    }
    let admin = AdminClient::new(&cluster.node);
    while [&cluster.node]
        .into_iter()
        .chain(&nodes)
        .any(|it| it.nodes().serving("Admin").count() < 4)
    {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    assert_eq!(admin.version().available_nodes().len(), 4);
    (cluster, nodes, reloads)
}

#[tokio::test(flavor = "multi_thread")]
async fn call_groups_results_and_its_exit_status_tells_all_some_and_none_apart() {
    let (cluster, _nodes, reloads) = start("cli-many").await;
    let grouped = "3 nodes: \"1.4.0\"\n  app-1, app-3, app-4\n1 node: \"1.3.9\"\n  app-2\n";
    for (args, status, expected, reloaded) in [
        ("Admin.version --all --table", 0, grouped, 0),
        ("Admin.version --first", 0, r#""ok":true"#, 0),
        ("Admin.reload --all --table", 6, "1 node: error \"bad config\"", 4),
        ("Admin.reload --all --on @app-2", 1, r#""error":"bad config","executed":"yes""#, 1),
        ("Admin.reload --all --on &nothing", 4, "Admin", 0),
        ("Admin.hang --all --timeout 100ms --table", 5, "4 nodes: ", 0),
        ("Admin.reload 1 --all", 4, r#""executed":"no""#, 0),
        ("Admin.reload --quorum majority --among app-1,app-2,app-3,app-4", 0, r#""ok":true"#, 4),
        ("Admin.reload --quorum 5", 4, "`nebula why Admin.reload` shows", 0),
        ("Admin.reload --batch 1 --table", 6, "2 nodes: not called\n  app-3, app-4", 2),
        ("Admin.reload --batch 2 --max-failures 1", 6, "3 of 4 nodes succeeded", 4),
        ("Admin.reload --batch 2 --dry-run --table", 0, "4 nodes in this order, 2 at a time", 0),
        ("Admin.reload --dry-run --on @app-3", 0, r#""node":"app-3""#, 0),
        ("Admin.reload --batch 60% --dry-run --table", 0, "2 at a time", 0),
        ("Admin.reload --batch 1% --on !@app-3", 6, "--batch 1% --among=app-2,app-4\n", 2),
        ("Admin.reload --batch 101%", 2, "`100%`", 0),
        ("Admin.version --among app-9,app-2,app-1", 0, "1.3.9", 0),
        ("Admin.reload --all --on @app-1|@app-22", 6, "1 missing node: app-22", 1),
        ("Admin.reload --all --on @app-1|@app-22 --require-all", 4, "app-22", 0),
        ("Admin.reload --require-all", 2, "--all", 0),
        ("Admin.version --quorum majority", 4, "nothing defines its total", 0),
        ("Admin.reload --batch 1 --health-check Admin.helth", 4, "invalid `--health-check`", 0),
        (
            "Admin.version --batch 2 --pause 1ms --health-check Admin.is_healthy --health-timeout 1ms",
            6,
            "done: app-1\nnebula: failed: app-2\nnebula: remaining: app-3, app-4\n",
            0,
        ),
        (
            "Admin.version --batch 9 --health-check Admin.is_healthy --health-timeout 1ms",
            6,
            "1 node failed the health check",
            0,
        ),
        ("Admin.reload --batch 0", 2, "at least 1", 0),
        ("Admin.reload --quorum 0", 2, "at least 1", 0),
        ("Admin.reload --first --all", 2, "cannot be used with", 0),
        ("Users.names 3 --all", 2, "stream", 0),
    ] {
        let args = Vec::from_iter(["call"].into_iter().chain(args.split(' ')));
        assert_output(&run(&cluster, &args).await, status, expected);
        assert_eq!(reloads.swap(0, SeqCst), reloaded, "{args:?}");
    }
    let output = run(&cluster, &["call", "Admin.version", "--all"]).await;
    let lines =
        text(&output.stdout).lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    assert_eq!(
        lines.filter(|line| line["value"].is_string() && line["node"].is_string()).count(),
        4
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_resume_and_why_take_a_selector_and_nodes_shows_gauges() {
    let (cluster, nodes, _) = start("cli-selected").await;
    nodes[0].gauge("gpu_free_mb").unwrap().set(11_500.0);
    while cluster.node.nodes().by_name("app-1").unwrap().gauge("gpu_free_mb").is_none() {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    for (args, status, expected) in [
        (&["nodes"][..], 0, r#""gauges":{"gpu_free_mb":11500.0}"#),
        (&["nodes", "--table"], 0, "gpu_free_mb=11500"),
        (&["why", "Admin.reload", "--on", "@app-3"], 0, r#""can_be_asked":["app-3"]"#),
        (&["drain", "--on", "!&db"], 4, "add `--force`"),
        (&["drain", "--on", "&nothing"], 4, "no live node matches"),
        (&["drain"], 2, "NODE"),
        (&["drain", "--on", "@app-1 | @app-2", "--table"], 0, "app-1 is drained\napp-2 is drained"),
        (&["why", "Admin.reload"], 0, r#""can_be_asked":["app-3","app-4"]"#),
        (&["call", "Admin.reload", "--all", "--require-all"], 4, "2 missing nodes: app-1, app-2"),
        (&["resume", "--on", "@app-1 | @app-2", "--table"], 0, "app-1 is up\napp-2 is up"),
    ] {
        assert_output(&run(&cluster, args).await, status, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_show_labels_and_select_by_them() {
    let (cluster, nodes, _) = start("cli-labels").await;
    let _held = nodes[1].label("model", "meta-llama/Llama-3.1-8B").unwrap();
    while cluster.node.nodes().matching(&"model=*".parse().unwrap()).next().is_none() {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }

    let llama = "model=meta-llama/Llama-3.1-8B";
    for (args, status, expected) in [
        (&["nodes"][..], 0, r#""labels":{"model":["meta-llama/Llama-3.1-8B"]}"#),
        (&["nodes", "--table"], 0, llama),
        (&["why", "Admin.reload", "--on", llama], 0, r#""can_be_asked":["app-2"]"#),
        (&["call", "Admin.reload", "--on", "!model=*", "--all"], 0, "app-4"),
        (&["drain", "--on", llama, "--table"], 0, "app-2 is drained"),
        (&["nodes", "--on", "model="], 2, "value"),
    ] {
        assert_output(&run(&cluster, args).await, status, expected);
    }
    let others = run(&cluster, &["nodes", "--on", "!model=*", "--table"]).await;
    assert_output(&others, 0, "app-1");
    assert!(!format!("{others:?}").contains("app-2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn majority_counts_the_topology_of_the_providers() {
    let cluster = TestCluster::start(&format!("cli-majority-{}", std::process::id())).await;
    let node = cluster.join("app-1").await;
    let declare = |all: Topology, at| all.node(format!("app-{at}"), [""; 0]).unwrap();
    node.reload_topology((1..=5).fold(Topology::new(), declare)).unwrap();
    node.serve(App(1, Arc::default())).await.unwrap();
    until(|| cluster.node.nodes().serving("Admin").count() == 1).await;
    let output = run(&cluster, &["call", "Admin.reload", "--quorum", "majority"]).await;
    assert_output(&output, 4, "quorum of 3 rejected before any call was sent: 1 is live");
    assert_output(&output, 4, "4 missing nodes: app-2, app-3, app-4, app-5");
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_finishes_the_call_in_flight_and_prints_a_command_that_resumes() {
    use std::io::{BufRead as _, BufReader};
    use std::process::{Command, Stdio};

    let (cluster, _nodes, reloads) = start("cli-resume").await;
    let mut command = cluster.nebula();
    command.args(["call", "Admin.hold", "--batch=1", "--timeout=60s", "--table", "--", "it's $X"]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    until(|| reloads.load(SeqCst) == 1).await;
    test_support::process::signal(child.id(), test_support::process::Signal::INT);
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("waiting for the calls in flight")));
    reloads.store(0, SeqCst);
    let lines = Vec::from_iter(lines);
    assert_eq!(child.wait().unwrap().code(), Some(5));
    assert_eq!(lines[..2], ["nebula: done: app-1", "nebula: remaining: app-2, app-3, app-4"]);

    let resume = lines[2].strip_prefix("nebula: resume with: ").unwrap();
    let variables = command.get_envs().filter_map(|(name, value)| Some((name, value?)));
    let output = Command::new("/bin/sh").args(["-c", resume]).env_clear().envs(variables).output();
    assert_output(&output.unwrap(), 0, "3 nodes: \"it's $X\"\n  app-2, app-3, app-4");
}
