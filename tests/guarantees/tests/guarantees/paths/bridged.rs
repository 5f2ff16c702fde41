//! A caller in another cluster, with one bridge on each side. The providers' side has a spare.

use std::sync::Arc;

use futures_util::FutureExt as _;
use nebula::{Node, NodeBuilder};
use nebula_federation::Bridge;

use super::Path;
use crate::world::{REALM, Running, World};

pub(super) const BRIDGED: Path =
    Path { service_suffix: "@hq", ..Path::new("bridged", |world| open(world).boxed()) };

async fn open(world: Arc<World>) -> Node {
    let caller = world.launch(world.host("shop", "member", "caller").0).await;
    for is_spare in [false, true] {
        let inner = world.add_host(REALM, "member", "bridge");
        let outer = world.add_host("world", "member", "hq");
        let start = move |world: Arc<World>| {
            start_hq(world.node_on(inner), world.node_on(outer), world).boxed()
        };
        world.add_intermediary(is_spare, start).await;
    }
    let inner = world.host("shop", "member", "bridge").0.seed(caller.local_addr().to_string());
    let outer = seed_outer(&world, world.host("world", "member", "shop").0);
    let mut shop = Bridge::builder("shop", inner, outer);
    for workload in &world.workloads {
        shop = match (workload.operation.name, event_to_providers(workload.operation.name)) {
            (_, Some(event)) => shop.export_events([event]),
            ("feed", _) => shop.import_events(["Update@hq"]),
            (service, _) => shop.import([format!("{service}@hq")]),
        };
    }
    let shop = shop.start().await.unwrap();
    world.on_stop(async move { shop.shutdown().await.unwrap() });
    caller
}

async fn start_hq(inner: NodeBuilder, outer: NodeBuilder, world: Arc<World>) -> Running {
    let mut hq = Bridge::builder("hq", world.join_providers(inner), seed_outer(&world, outer));
    for workload in &world.workloads {
        hq = match (workload.operation.name, event_to_providers(workload.operation.name)) {
            (_, Some(event)) => hq.import_events([format!("{event}@shop")]),
            ("feed", _) => hq.export_events(["Update"]),
            (service, _) => hq.export([service]),
        };
    }
    hq.start().await.unwrap().into()
}

fn seed_outer(world: &World, node: NodeBuilder) -> NodeBuilder {
    let seeds = world.intermediaries().into_iter().map(|bridge| bridge.nodes[1].local_addr());
    seeds.fold(node, |node, seed| node.seed(seed.to_string()))
}

fn event_to_providers(operation: &str) -> Option<&'static str> {
    match operation {
        "event" => Some("Notice"),
        "group" => Some("Chore"),
        "nested_group" => Some("Errand"),
        _ => None,
    }
}
