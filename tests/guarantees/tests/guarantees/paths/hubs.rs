//! Two hubs, with leaves as the providers or as the caller.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt as _;
use nebula::{Node, NodeBuilder};

use super::Path;
use crate::world::{REALM, Running, World};

pub(super) const TO_LEAF: Path = Path {
    has_leaf_providers: true,
    has_topology: false,
    has_intermediaries: true,
    ..Path::new("to_leaf", |world| member_caller(world).boxed())
};
pub(super) const FROM_LEAF: Path =
    Path { has_intermediaries: true, ..Path::new("from_leaf", |world| leaf_caller(world).boxed()) };

/// The caller is a leaf, and only the providers have the topology.
pub(super) const BARE_HUBS: Path = Path { name: "bare_hubs", shares_topology: false, ..FROM_LEAF };

#[derive(Clone)]
struct HubAddresses([SocketAddr; 2]);

pub(crate) async fn start(world: &Arc<World>) {
    let hosts = [(); 2].map(|()| world.add_host(REALM, "member", "hub"));
    world.set(HubAddresses(hosts.map(|host| host.addr())));
    for host in hosts {
        let start = move |world: Arc<World>| start_hub(world.node_on(host), world).boxed();
        world.add_intermediary(false, start).await;
    }
}

async fn start_hub(mut hub: NodeBuilder, world: Arc<World>) -> Running {
    for other in world.intermediaries() {
        hub = hub.seed(other.nodes[0].local_addr().to_string());
    }
    if !world.path.has_leaf_providers {
        // One device makes the requests of all users, which the default quota is meant to reject.
        let mut limits = world.limits();
        limits.leaf_calls_per_second = 10_000;
        hub = world.join_providers(hub).limits(limits);
    }
    hub.start().await.unwrap().into()
}

/// Gives the node the addresses of both hubs.
pub(crate) fn seed(world: &World, node: NodeBuilder) -> NodeBuilder {
    let HubAddresses(addrs) = world.get().expect("the path has hubs");
    addrs.iter().fold(node, |node, addr| node.seed(addr.to_string()))
}

pub(crate) fn is_attached(world: &World, leaf: &Node) -> bool {
    world.intermediaries().iter().map(|it| &it.nodes[0]).any(|hub| {
        leaf.mesh().hub() == Some(hub.id())
            && hub.mesh().leaf(&leaf.id()).is_some_and(|it| it.round_trip().is_some())
    })
}

async fn member_caller(world: Arc<World>) -> Node {
    let (node, _) = world.host(REALM, "member", "caller");
    world.launch(seed(&world, node)).await
}

async fn leaf_caller(world: Arc<World>) -> Node {
    start(&world).await;
    world.record(|history, _| {
        history.setting.has_event_log = true;
        history.setting.is_caller_leaf = true;
    });
    let (node, _) = world.host(REALM, "leaf", "device");
    world.launch(seed(&world, node).via_hub(true)).await
}
