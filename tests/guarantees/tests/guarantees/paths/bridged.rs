//! A caller in another cluster, with one bridge on each side.

use std::sync::Arc;

use futures_util::FutureExt as _;
use nebula::Node;
use nebula_federation::Bridge;

use super::Path;
use crate::world::World;

pub(super) const BRIDGED: Path =
    Path { service_suffix: "@hq", ..Path::new("bridged", |world| open(world).boxed()) };

async fn open(world: Arc<World>) -> Node {
    let caller = world.launch(world.host("shop", "member", "caller").0).await;
    let (outer, outer_seed) = world.host("world", "member", "hq");
    let mut hq = Bridge::builder("hq", world.member("bridge"), outer);
    let inner = world.host("shop", "member", "bridge").0.seed(caller.local_addr().to_string());
    let outer = world.host("world", "member", "shop").0.seed(outer_seed.to_string());
    let mut shop = Bridge::builder("shop", inner, outer);
    for workload in &world.workloads {
        (hq, shop) = match workload.operation.name {
            "event" => (hq.import_events(["Notice@shop"]), shop.export_events(["Notice"])),
            "group" => (hq.import_events(["Chore@shop"]), shop.export_events(["Chore"])),
            "feed" => (hq.export_events(["Update"]), shop.import_events(["Update@hq"])),
            service => (hq.export([service]), shop.import([format!("{service}@hq")])),
        };
    }
    for bridge in [hq, shop] {
        let bridge = bridge.start().await.unwrap();
        world.on_stop(async move { bridge.shutdown().await.unwrap() });
    }
    caller
}
