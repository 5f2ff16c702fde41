//! Behaviour versions: how they are set, and `pick` under each. The tests of actors and of voters
//! cover the other defaults.

use std::process::Command;
use std::sync::{Arc, Mutex};

use nebula::BehaviorVersion::{V0_1_2, V0_1_3};
use nebula::prelude::*;
use nebula::testing::{self, Cluster, TestNode};
use nebula::{NodeBuilder, Nodes};

#[service(global, on = "&eu")]
trait Records {
    #[api(idempotent)]
    async fn host(&self) -> String;
}

struct Store(&'static str);

impl Records for Store {
    async fn host(&self) -> String {
        self.0.to_owned()
    }
}

const ALL: [&str; 3] = ["eu-1", "eu-2", "us-1"];
const EU: [&str; 2] = ["eu-1", "eu-2"];

async fn start_providers(cluster: &mut Cluster) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for (name, version) in ALL.into_iter().zip([V0_1_2, V0_1_3, V0_1_3]) {
        let node = cluster.node(name).tag(&name[..2]).with(|it| it.behavior_version(version));
        nodes.push(node.serve(Store(name)).start().await);
    }
    nodes
}

async fn start_client(
    cluster: &mut Cluster,
    name: &str,
    configure: fn(NodeBuilder) -> NodeBuilder,
) -> RecordsClient {
    let node = cluster.node(name).with(configure).start().await;
    cluster.settle().await;
    RecordsClient::new(&node)
}

fn names(nodes: &Nodes) -> Vec<String> {
    let mut names = Vec::from_iter(nodes.iter().map(|node| node.name().to_owned()));
    names.sort();
    names
}

/// The nodes that a closure sees, which must be the same for unicast and multicast calls.
async fn offered(records: &RecordsClient) -> Vec<String> {
    let mut seen = Vec::new();
    let call = records.host().pick(|nodes| {
        seen = names(&nodes);
        nodes.iter().next_back()
    });
    let host = call.await.unwrap();
    assert!(seen.contains(&host));
    let replies = records.host().pick_many(|nodes| Vec::from_iter(nodes.iter())).all().await;
    assert_eq!(replies.unwrap().len(), seen.len());
    seen
}

#[test]
fn pick_sees_only_the_selected_nodes_under_the_new_version() {
    testing::run(1, async |mut cluster| {
        let providers = start_providers(&mut cluster).await;
        let unset = start_client(&mut cluster, "unset", |it| it).await;
        let old = start_client(&mut cluster, "old", |it| it.behavior_version(V0_1_2)).await;
        let new = start_client(&mut cluster, "new", |it| it.behavior_version(V0_1_3)).await;
        let kept = |it: NodeBuilder| it.pick_within_selector(false).behavior_version(V0_1_3);
        let kept = start_client(&mut cluster, "kept", kept).await;
        assert_eq!(offered(&unset).await, EU, "the Cargo feature of the tests applies");
        assert_eq!(offered(&old).await, ALL);
        assert_eq!(offered(&kept).await, ALL);
        assert_eq!(offered(&new).await, EU);
        assert_eq!(offered(&RecordsClient::new(&providers[2])).await, EU, "not the local node");
        assert_eq!(offered(&new.with(|options| options.on(sel!(&us)))).await, ["us-1"]);
    });
}

#[test]
fn failover_of_a_picked_call_stays_within_the_selector() {
    testing::run(2, async |mut cluster| {
        let providers = start_providers(&mut cluster).await;
        let old = start_client(&mut cluster, "old", |it| it.behavior_version(V0_1_2)).await;
        let new = start_client(&mut cluster, "new", |it| it.behavior_version(V0_1_3)).await;
        providers[..2].iter().for_each(|node| cluster.kill(node));
        let seen = Arc::new(Mutex::new(Vec::new()));
        let first = |seen: Arc<Mutex<Vec<String>>>| {
            move |nodes: Nodes| {
                seen.lock().unwrap().extend(names(&nodes));
                nodes.by_name(names(&nodes).first()?)
            }
        };
        new.host().pick_with_failover(first(Arc::clone(&seen))).await.unwrap_err();
        let seen = seen.lock().unwrap().clone();
        assert!(seen.len() > 2 && !seen.contains(&"us-1".to_owned()), "{seen:?}");
        cluster.settle().await;
        assert_eq!(old.host().pick_with_failover(first(Arc::default())).await.unwrap(), "us-1");
        let error = new.host().pick(|nodes| nodes.iter().next()).await.unwrap_err();
        assert!(matches!(error, CallError::NoProvider(_)), "{error}");
        assert!(error.to_string().contains("&eu"), "{error}");
    });
}

/// A variable can safely be set only for a new process, so this test starts itself.
#[test]
fn variables_apply_to_a_program_that_reads_no_configuration() {
    if let Ok(expected) = std::env::var("EXPECTED_NODES") {
        return testing::run(3, async |mut cluster| {
            start_providers(&mut cluster).await;
            let records = start_client(&mut cluster, "web", |it| it).await;
            assert_eq!(offered(&records).await.len().to_string(), expected);
        });
    }
    let thread = std::thread::current();
    let new = ("NEBULA_DEFAULTS", "0.1.3");
    let old = ("NEBULA_DEFAULTS", "0.1.2");
    let unknown = ("NEBULA_COMPAT__KEY_OF_A_LATER_RELEASE", "true");
    let way_back = ("NEBULA_COMPAT__PICK_WITHIN_SELECTOR", "false");
    for (variables, expected) in
        [([new, unknown], "2"), ([old, unknown], "3"), ([new, way_back], "3")]
    {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", thread.name().unwrap()]).envs(variables);
        let output = child.env("EXPECTED_NODES", expected).output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}");
    }
}

#[test]
fn each_node_reports_its_version() {
    testing::run(4, async |mut cluster| {
        start_providers(&mut cluster).await;
        let web = cluster.node("web").start().await;
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        let latest = nebula::BehaviorVersion::latest().to_string();
        for (name, expected) in [("eu-1", "0.1.2"), ("us-1", "0.1.3"), ("web", &latest)] {
            let node = web.nodes().by_name(name).unwrap();
            assert_eq!(node.runtime().unwrap().behavior_version().as_deref(), Some(expected));
        }
    });
}
