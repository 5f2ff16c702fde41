use super::refresh::REFRESH_INTERVAL;
use super::*;
use crate::{api, service};

#[test]
fn snapshot_is_empty_before_the_first_refresh() {
    // NOD-07
    let live = LiveCluster::new(ClusterAccess::Direct);
    assert!(live.nodes().is_empty() && live.nodes().is_empty());
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_refreshed_every_second() {
    // NOD-05
    let builder = crate::node::Node::builder("a").cookie("of this test");
    let network = macula::MemoryNetwork::new(1);
    let node = builder.memory(network, "10.0.0.1:1".parse().unwrap()).start().await.unwrap();
    for _ in 0..2 {
        assert_eq!(node.nodes().len(), 1);
        node.live().nodes.store(Nodes::new(Vec::new()).0);
        assert!(node.nodes().is_empty(), "reading must not refresh the snapshot");
        tokio::time::sleep(REFRESH_INTERVAL + Duration::from_millis(1)).await;
    }
    assert_eq!(node.nodes().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_not_refreshed_for_each_of_many_services() {
    let builder = crate::node::Node::builder("a").cookie("of this test");
    let network = macula::MemoryNetwork::new(1);
    let node = builder.memory(network, "10.0.0.1:1".parse().unwrap()).start().await.unwrap();
    let (mut refreshed, mut refreshes) = (node.live().refreshed.subscribe(), 0);
    for number in 0..200 {
        let service = crate::serve::instance::Service::new(Nothing).name(format!("s{number}"));
        node.serve(service).await.unwrap();
        tokio::task::yield_now().await;
        refreshes += usize::from(refreshed.has_changed().unwrap());
        refreshed.mark_unchanged();
    }
    assert!(refreshes < 100, "{refreshes}");
}

#[service(global)]
trait Idle {
    #[api]
    async fn ping(&self);
}

struct Nothing;

impl Idle for Nothing {
    async fn ping(&self) {}
}
