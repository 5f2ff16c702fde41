//! Two hubs, with leaves as the providers or as the caller.

use std::sync::Arc;

use futures_util::FutureExt as _;
use nebula::{Limits, Node, NodeBuilder};

use super::Path;
use crate::world::{REALM, World, topology};

pub(super) const TO_LEAF: Path =
    Path { has_leaf_providers: true, ..Path::new("to_leaf", |world| member_caller(world).boxed()) };
pub(super) const FROM_LEAF: Path = Path::new("from_leaf", |world| leaf_caller(world).boxed());

#[derive(Clone)]
pub(crate) struct Hubs(pub(crate) Vec<Node>);

impl Hubs {
    pub(crate) async fn start(world: &World, change: impl Fn(NodeBuilder) -> NodeBuilder) {
        let mut hubs = Self(Vec::new());
        for _ in 0..2 {
            let hub = change(hubs.seed(world.host(REALM, "member", "hub").0));
            hubs.0.push(world.launch(hub).await);
        }
        world.set(hubs);
    }

    pub(crate) fn seed(&self, node: NodeBuilder) -> NodeBuilder {
        self.0.iter().fold(node, |node, hub| node.seed(hub.local_addr().to_string()))
    }

    pub(crate) fn have(&self, leaf: &Node) -> bool {
        self.0.iter().any(|hub| {
            leaf.mesh().hub() == Some(hub.id())
                && hub.mesh().leaf(&leaf.id()).is_some_and(|it| it.round_trip().is_some())
        })
    }
}

async fn member_caller(world: Arc<World>) -> Node {
    let (node, _) = world.host(REALM, "member", "caller");
    world.launch(world.get::<Hubs>().unwrap().seed(node)).await
}

async fn leaf_caller(world: Arc<World>) -> Node {
    // One device makes the requests of all users, which the default quota is meant to reject.
    let mut limits = Limits::default();
    limits.leaf_calls_per_second = 10_000;
    Hubs::start(&world, |hub| world.with_seeds(hub).topology(topology()).limits(limits.clone()))
        .await;
    let (node, _) = world.host(REALM, "leaf", "device");
    world.launch(world.get::<Hubs>().unwrap().seed(node).via_hub(true)).await
}
