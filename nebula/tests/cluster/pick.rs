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
        records.host().pick_with_failover(first).await.unwrap_err();
        let seen = seen.lock().unwrap().clone();
        assert!(seen.len() > 2 && !seen.contains(&"us-1".to_owned()), "{seen:?}");
        cluster.settle().await;
        let error = records.host().pick(|nodes| nodes.iter().next()).await.unwrap_err();
        assert_matches!(error, CallError::NoProvider(_), "{error}");
        assert!(error.to_string().contains("&eu"), "{error}");
    });
}
