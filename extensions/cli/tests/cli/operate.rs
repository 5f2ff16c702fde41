//! Commands for operators.

mod jobs;
#[cfg(unix)]
mod lock;
mod quorums;

use nebula_voter::Voter;

use crate::common::{CONTROL_SEQUENCES, Store, TestCluster, visits};
use crate::{assert_output, output, run, text};

/// Retries a command until the change has reached the CLI's contact node.
pub(crate) async fn expect_soon(cluster: &TestCluster, args: &[&str], status: i32, expected: &str) {
    for _ in 0..50 {
        let ran = run(cluster, args).await;
        if ran.status.code() == Some(status) && text(&ran.stdout).contains(expected) {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    assert_output(&run(cluster, args).await, status, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_requires_force_only_for_a_sole_provider() {
    let cluster = TestCluster::start(&format!("cli-drain-{}", std::process::id())).await;
    assert_output(&run(&cluster, &["drain", "db-1"]).await, 4, "only db-1 serves Users");
    assert_output(&run(&cluster, &["drain", "db"]).await, 4, "live nodes: db-1");
    let other = cluster.join("db-2@h2").await;
    other.serve(Store).await.unwrap();
    expect_soon(&cluster, &["drain", "db-1", "--table"], 0, "db-1 is drained").await;
    assert!(cluster.node.is_drained());
    expect_soon(&cluster, &["why", "Users.find"], 0, r#""can_be_asked":["db-2@h2"]"#).await;
    assert_output(&run(&cluster, &["drain", "db-2", "--force"]).await, 0, r#""state":"drained""#);
    expect_soon(&cluster, &["why", "Users.find"], 4, "").await;
    assert_output(&run(&cluster, &["resume", "db-1"]).await, 0, r#""state":"up""#);
    expect_soon(&cluster, &["call", "Users.find", "2"], 0, "null").await;
    assert_output(&run(&cluster, &["history", "db-1", "--table"]).await, 0, "db-1 was resumed");
}

#[tokio::test(flavor = "multi_thread")]
async fn forget_rejects_a_running_node_and_waits_for_a_killed_one() {
    let realm = format!("cli-forget-{}", std::process::id());
    let cluster = TestCluster::start(&realm).await;
    let args = ["relay", "--realm", &realm, "--name", "relay-1", "--listen", "127.0.0.1:0"];
    let mut relay = cluster.nebula().args(args).spawn().unwrap();
    expect_soon(&cluster, &["nodes"], 0, "relay-1").await;
    let while_running = run(&cluster, &["forget", "relay-1"]).await;
    relay.kill().unwrap();
    relay.wait().unwrap();
    assert_output(&while_running, 4, "the node is running");

    let after_kill = run(&cluster, &["forget", "relay-1", "--table"]).await;
    assert_output(&after_kill, 0, "relay-1 is forgotten");
    let departures = cluster.node.cluster().history().await.departures;
    let departure = departures.iter().find(|gone| gone.name == "relay-1");
    assert!(departure.is_some_and(|gone| !gone.is_missed()), "{departures:?}");

    let with_typos = run(&cluster, &["forget", "typo-1", "relay-1", "typo-2", "--table"]).await;
    for part in ["cannot forget typo-1", "relay-1 is forgotten", "cannot forget typo-2"] {
        assert_output(&with_typos, 6, part);
    }
    expect_soon(&cluster, &["nodes", "--table"], 0, "ago, forgotten").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lookup_lists_the_providers_of_a_key() {
    use nebula::dht::Record;

    let cluster = TestCluster::start(&format!("cli-lookup-{}", std::process::id())).await;
    let dht = cluster.node.dht();
    let _text = dht.publish(Record::new("text").metadata("ssd")).unwrap();
    let _binary = dht.publish(Record::new("binary").metadata([0xff, 1])).unwrap();
    dht.flush().await.unwrap();
    assert_output(&run(&cluster, &["lookup", "text", "--json"]).await, 0, r#""metadata":"ssd""#);
    assert_output(&run(&cluster, &["lookup", "binary", "--table"]).await, 0, "0xff01");
    assert_output(&run(&cluster, &["lookup", "other"]).await, 1, "no node has published `other`");
    assert_output(&run(&cluster, &["lookup", ""]).await, 2, "invalid DHT key");
}

#[tokio::test(flavor = "multi_thread")]
async fn reclaim_needs_a_node_with_shared_state() {
    use nebula::shared::{Counter, Key};

    let cluster = TestCluster::start(&format!("cli-reclaim-{}", std::process::id())).await;
    assert_output(&run(&cluster, &["reclaim"]).await, 4, "uses shared state");
    let hits = cluster.node.shared(Key::<Counter>::new("hits"));
    hits.add(1).unwrap();
    expect_soon(&cluster, &["reclaim", "--table"], 0, "writer ids reclaimed: 0").await;
    assert_eq!(hits.get(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_lists_activated_actors() {
    let cluster = TestCluster::start(&format!("cli-keys-{}", std::process::id())).await;
    cluster.node.serve(visits()).await.unwrap();
    let cases = [
        (&["call", "Visits.count", "--key", "home"][..], 0, "1"),
        (&["call", "Visits.count", "--key", "home"], 0, "2"),
        (&["call", "Visits.count", "--key", CONTROL_SEQUENCES], 0, "1"),
        (&["call", "Visits.count"], 2, "select an actor with `--key KEY`"),
        (&["call", "Visits.count", "--key", ""], 4, "the actor key must be 1 to 256 bytes long"),
        (&["call", "Users.find", "1", "--key", "a"], 2, "omit `--key`"),
        (&["keys", "Visits", "--table"], 0, "2 actors on 1 node"),
        (&["keys", "Visits", "home", "--table"], 0, "home  db-1"),
        (&["keys", "Visits", "help", "--table"], 0, "has an actor with key `help`"),
        (&["keys", "Visits"], 0, r#""node":"db-1","objects":2"#),
        (&["keys", "Users"], 4, "is not keyed"),
    ];
    for (args, status, expected) in cases {
        let ran = run(&cluster, args).await;
        assert_output(&ran, status, expected);
        assert!(!ran.stdout.contains(&0x1b), "{args:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_are_added_and_removed() {
    let cluster = TestCluster::start(&format!("cli-voters-{}", std::process::id())).await;
    assert_output(&run(&cluster, &["voters", "add", "db-2"]).await, 4, "db-2");
    let mut nodes = Vec::new();
    for name in ["db-2", "db-3"] {
        let node = cluster.join(name).await;
        Voter::in_memory().among(["db-1", "db-2", "db-3"]).start_on(&node).await.unwrap();
        nodes.push(node);
    }
    for advice in ["`nebula voters add db-2`", "`nebula voters add db-3`"] {
        expect_soon(&cluster, &["voters", "--table"], 0, advice).await;
    }
    let added = run(&cluster, &["voters", "add", "db-2", "db-3", "--table"]).await;
    assert!(added.status.success() && !text(&added.stdout).contains("no vote"), "{added:?}");
    assert!(!text(&added.stdout).contains("grants no locks"), "{added:?}");
    assert_output(
        &run(&cluster, &["voters", "remove", "db-9"]).await,
        4,
        "is not among the voters",
    );
    assert_output(&run(&cluster, &["voters", "recover"]).await, 4, "nothing to recover");
    let removed = run(&cluster, &["voters", "remove", "db-2", "db-3", "--table"]).await;
    assert_output(&removed, 0, "db-1");
    expect_soon(&cluster, &["voters", "--table"], 0, "db-3   no vote").await;
    cluster.node.lock("mail").await.unwrap().release().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_itself_rejects_a_removal_that_leaves_no_majority() {
    let cluster = TestCluster::start(&format!("cli-removal-{}", std::process::id())).await;
    let mut nodes = Vec::new();
    for name in ["db-2", "db-3"] {
        let node = cluster.join(name).await;
        Voter::in_memory().among(["db-1", "db-2", "db-3"]).start_on(&node).await.unwrap();
        let advice = format!("`nebula voters add {name}`");
        expect_soon(&cluster, &["voters", "--table"], 0, &advice).await;
        nodes.push(node);
    }
    assert_output(&run(&cluster, &["voters", "add", "db-2", "db-3"]).await, 0, "");
    nodes[1].shutdown().await.unwrap();
    let removed = run(&cluster, &["voters", "remove", "db-2"]).await;
    assert_output(&removed, 4, "the rest would have no majority: 2 of 2 voters are needed");
    assert_output(&run(&cluster, &["voters", "remove", "db-3"]).await, 0, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_fit_and_have_no_colours_when_the_terminal_is_plain() {
    let cluster = TestCluster::start(&format!("cli-narrow-{}", std::process::id())).await;
    let long = cluster.join("checkout-worker-7c9f8d6b5-x2k4p@ip-10-0-143-27.eu-central-1").await;
    long.serve(Store).await.unwrap();
    for command in ["nodes", "services", "routes", "history", "voters"] {
        let mut nebula = cluster.nebula();
        nebula.env("COLUMNS", "80").env("NO_COLOR", "1");
        let shown = output(nebula, &[command, "--table"]).await;
        assert!(shown.status.success() && !shown.stdout.contains(&0x1b), "{shown:?}");
        let widest = text(&shown.stdout).lines().map(|line| line.chars().count()).max();
        assert!(command == "routes" || widest.unwrap() <= 80, "{}", text(&shown.stdout));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shell_completes_services_methods_and_nodes() {
    let cluster = TestCluster::start(&format!("cli-complete-{}", std::process::id())).await;
    for (command, begun, expected) in
        [("describe", "U", "Users"), ("call", "Users.f", "Users.find"), ("drain", "d", "db-1")]
    {
        // Completion times out after 2 s, which may be too short on a busy machine.
        let mut answer = String::new();
        for _ in 0..20 {
            let mut nebula = cluster.nebula();
            nebula.env("NEBULA_COMPLETE", "fish");
            answer = text(&output(nebula, &["--", "nebula", command, begun]).await.stdout).into();
            if !answer.is_empty() {
                break;
            }
        }
        assert_eq!(answer.trim(), expected);
    }
}
