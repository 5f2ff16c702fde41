//! Graceful operations on each role.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::Node;
use tokio::time::sleep;

use crate::conditions::intermediaries::handover_kind;
use crate::history::{FaultKind, PROPAGATION_TIME, PROVIDERS, ProviderId, TIMEOUT};
use crate::paths::bridged::Shop;
use crate::world::{Build, FAR_ZONE, World};

/// Shuts the providers down concurrently.
pub(super) async fn stop(world: Arc<World>, providers: Range<ProviderId>) {
    world.record_fault(FaultKind::Shutdown, providers.clone());
    join_all(providers.map(|id| world.shut_down(id))).await;
}

/// Shuts down the provider that ran the latest handler.
pub(super) async fn stop_server(world: Arc<World>) {
    let server = world.latest_server();
    stop(world, server..server + 1).await;
}

/// Throughout the grace period, further tasks shut the same provider down.
pub(super) async fn stop_repeatedly(world: Arc<World>, id: ProviderId) {
    world.record_fault(FaultKind::Shutdown, [id]);
    let stop_after = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        world.shut_down(id).await;
    };
    join_all((0..10).map(stop_after)).await;
}

pub(super) async fn drain(world: Arc<World>, providers: Range<ProviderId>) {
    world.record_fault(FaultKind::Withdrawal, providers.clone());
    join_all(providers.map(|id| drain_node(&world, world.provider(id)))).await;
}

/// Drains the provider that ran the latest handler.
pub(super) async fn drain_server(world: Arc<World>) {
    let server = world.latest_server();
    drain(world, server..server + 1).await;
}

/// Drains one of two hubs, or of two bridges of the providers' cluster.
pub(super) async fn drain_hop(world: Arc<World>) {
    maintain(&world, drain_node(&world, world.intermediaries()[0].nodes[0].clone())).await;
}

/// The node drains itself, so that the drain begins without a delay. The repair resumes it.
async fn drain_node(world: &World, node: Node) {
    let resumed = node.clone();
    world.on_repair(async move { _ = resumed.cluster().resume(resumed.id()).await.unwrap() });
    // The result lists work that is not finished yet, which the history shows.
    node.cluster().drain(node.id(), TIMEOUT).await.unwrap();
}

/// Starts those of the providers that are down, concurrently. Each joins the cluster, and then
/// loads its data for some time before it serves.
pub(super) async fn start(world: Arc<World>, providers: Range<ProviderId>, load_seconds: u64) {
    let start = async |id| {
        world.start_node(id, |node| node).await;
        sleep(Duration::from_secs(load_seconds)).await;
        world.adopt(id);
        world.serve(id, Build::Current).await;
    };
    join_all(world.stopped_providers().into_iter().filter(|id| providers.contains(id)).map(start))
        .await;
}

pub(super) async fn restart_providers(world: Arc<World>) {
    for id in 0..PROVIDERS {
        let fault = world.record_fault(FaultKind::Shutdown, [id]);
        world.shut_down(id).await;
        world.restart(id, Build::Current).await;
        world.amend(fault, |it, now| it.overcome = Some(now + PROPAGATION_TIME));
        sleep(PROPAGATION_TIME).await;
    }
}

/// Removes the far zone permanently, in one step.
pub(super) async fn shrink(world: Arc<World>) {
    stop(world.clone(), FAR_ZONE).await;
    for id in FAR_ZONE {
        world.change_inventory(Some(id), None).await;
    }
}

/// Restarts each hub, or each bridge of the providers' cluster, in turn.
pub(super) async fn restart_hops(world: Arc<World>) {
    for hop in world.intermediaries() {
        maintain(&world, async {
            world.shut_down_intermediary(hop).await;
            world.restart_intermediaries().await;
        })
        .await;
    }
}

/// The same, but each stops as soon as the previous one has started, before all nodes know that.
pub(super) async fn restart_hops_hastily(world: Arc<World>) {
    maintain(&world, async {
        for hop in world.intermediaries() {
            world.shut_down_intermediary(hop).await;
            world.restart_intermediaries().await;
        }
    })
    .await;
}

/// Removes the first of two intermediaries until the repair.
pub(super) async fn stop_hop(world: Arc<World>) {
    maintain(&world, world.shut_down_intermediary(world.intermediaries().remove(0))).await;
}

/// Starts a second relay or bridge.
pub(super) async fn add_hop(world: Arc<World>) {
    maintain(&world, async { assert!(world.start_spares().await, "the path has no spare") }).await;
}

/// Restarts each bridge of the caller's cluster while the other one runs.
pub(super) async fn restart_near_bridges(world: Arc<World>) {
    let shop: Shop = world.get().expect("the path has bridges");
    for index in 0..shop.outer_addrs().len() {
        maintain(&world, shop.restart_bridge(&world, index)).await;
    }
}

pub(super) async fn maintain(world: &World, action: impl Future<Output = ()>) {
    let fault = world.record_fault(handover_kind(world), []);
    action.await;
    world.amend(fault, |it, now| it.ended = Some(now));
    sleep(PROPAGATION_TIME).await;
}
