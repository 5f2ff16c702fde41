//! The closure of `pick` sees only the nodes that the call could reach without it.

use std::assert_matches;
use std::sync::{Arc, Mutex};

use nebula::nodes::Nodes;
use nebula::prelude::*;
use nebula::testing::{self, Cluster, TestNode};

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
    for name in ALL {
        let node = cluster.node(name).tag(&name[..2]);
        nodes.push(node.serve(Store(name)).start().await);
    }
    nodes
}

async fn start_client(cluster: &mut Cluster) -> RecordsClient {
    let node = cluster.node("web").start().await;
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
    let (sender, offers) = std::sync::mpsc::channel();
    let call = records.host().pick(move |nodes| {
        sender.send(names(&nodes)).unwrap();
        nodes.iter().next_back()
    });
    let host = call.await.unwrap();
    let seen = offers.recv().unwrap();
    assert!(seen.contains(&host));
    let replies = records.host().pick_many(|nodes| Vec::from_iter(nodes.iter())).all().await;
    assert_eq!(replies.unwrap().len(), seen.len());
    seen
}

#[test]
fn pick_sees_only_the_selected_nodes() {
    testing::run(1, async |mut cluster| {
        let providers = start_providers(&mut cluster).await;
        let records = start_client(&mut cluster).await;
        assert_eq!(offered(&records).await, EU);
        assert_eq!(offered(&RecordsClient::new(&providers[2])).await, EU, "not the local node");
        assert_eq!(offered(&records.with(|options| options.on(sel!(&us)))).await, ["us-1"]);
    });
}

#[test]
fn failover_of_a_picked_call_stays_within_the_selector() {
    testing::run(2, async |mut cluster| {
        let providers = start_providers(&mut cluster).await;
        let records = start_client(&mut cluster).await;
        providers[..2].iter().for_each(|node| cluster.kill(node));
        let seen = Arc::new(Mutex::new(Vec::new()));
        let offered = Arc::clone(&seen);
        let first = move |nodes: Nodes| {
            offered.lock().unwrap().extend(names(&nodes));
            nodes.by_name(names(&nodes).first()?)
        };
        records.host().pick(first).await.unwrap_err();
        let seen = seen.lock().unwrap().clone();
        assert!(seen.len() > 2 && !seen.contains(&"us-1".to_owned()), "{seen:?}");
        cluster.settle().await;
        let error = records.host().pick(|nodes| nodes.iter().next()).await.unwrap_err();
        assert_matches!(error, CallError::NoProvider(_), "{error}");
        assert!(error.to_string().contains("&eu"), "{error}");
    });
}

#[test]
fn pick_chooses_among_the_nodes_of_the_calls_selector_and_filter() {
    testing::run(3, async |mut cluster| {
        let _providers = start_providers(&mut cluster).await;
        let records = start_client(&mut cluster).await;
        let last = |nodes: Nodes| nodes.iter().next_back();

        assert_eq!(records.host().on(sel!(!@us-1)).pick(last).await.unwrap(), "eu-2");
        let call = records.host().on(sel!(*)).filter(|node| node.name() != "eu-2");
        let replies = call.pick_many(|nodes| Vec::from_iter(nodes.iter())).all().await.unwrap();
        assert_eq!(Vec::from_iter(replies.ok()), ["eu-1", "us-1"]);
    });
}

#[test]
fn pick_waits_until_its_closure_finds_a_node() {
    testing::run(4, async |mut cluster| {
        let providers = start_providers(&mut cluster).await;
        let records = start_client(&mut cluster).await;
        let has_model = |nodes: Nodes| nodes.iter().find(|node| node.gauge("model").is_some());
        let call = || records.host().wait_for_provider().timeout(testing::ms(30_000));
        let load = async {
            tokio::time::sleep(testing::ms(10_000)).await;
            providers[1].gauge("model").unwrap().set(1.0);
        };

        let (one, many, ()) =
            tokio::join!(call().pick(has_model), call().pick_many(has_model).all(), load);
        assert_eq!(one.unwrap(), "eu-2");
        assert_eq!(Vec::from_iter(many.unwrap().ok()), ["eu-2"]);
    });
}
