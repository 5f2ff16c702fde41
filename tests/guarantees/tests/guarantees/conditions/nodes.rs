//! Nodes and links that fail.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use nebula::testing::ms;
use tokio::time::sleep;

use super::operator;
use super::strike::strike;
use crate::history::{Contract, FaultKind, PROVIDERS, ProviderId};
use crate::load::{UserMode, send_extra};
use crate::world::{Build, FAR_ZONE, FaultId, NEAR_ZONE, World};

pub(super) async fn crash(world: Arc<World>, providers: Range<ProviderId>) -> FaultId {
    let fault = strike(&world, FaultKind::Crash, providers.clone()).await;
    for id in providers {
        world.kill(id).await;
    }
    fault
}

/// A provider crashes, and is back at its address before the others have declared it dead.
pub(super) async fn restart(world: Arc<World>, victim: ProviderId) {
    let fault = crash(world.clone(), victim..victim + 1).await;
    sleep(ms(300)).await;
    world.restart(victim, Build::Current).await;
    // A hidden node learns of the replacement when it next polls its contact, and the caller of
    // a leaf when its cached lookup expires.
    let is_polling = ["leaf", "cold", "to_leaf"].contains(&world.path.name);
    let delay = ms(if is_polling { 1100 } else { 0 });
    world.amend(fault, |it, now| it.replaced = Some(now + delay));
}

pub(super) async fn crash_loop(world: Arc<World>, victim: ProviderId) {
    for _ in 0..3 {
        restart(world.clone(), victim).await;
        sleep(ms(2000)).await;
    }
}

/// Separates the near zone from all other nodes.
pub(super) async fn partition(world: Arc<World>) {
    let near = Vec::from_iter(NEAR_ZONE.map(|id| world.provider(id).local_addr()));
    let is_caller_near = near.contains(&world.origin().local_addr());
    strike(&world, FaultKind::Partition, if is_caller_near { FAR_ZONE } else { NEAR_ZONE }).await;
    world.isolate(near);
}

/// The partition heals and returns: before, while and after each side evicts the other.
pub(super) async fn flap(world: Arc<World>) {
    for duration in [1000, 4000, 8000] {
        partition(world.clone()).await;
        sleep(ms(duration)).await;
        world.heal();
        world.restart_detection();
        sleep(ms(1500)).await;
    }
}

/// Every link loses, duplicates and reorders packets.
pub(super) async fn lose_packets(world: Arc<World>) {
    let network = world.network.clone();
    let set = move |share, jitter| {
        // The links that a path has removed stay so.
        network.faults(|it| if it.is_total() { it } else { it.loss(share) });
        network.faults(|it| it.duplicate(share).jitter(ms(jitter)));
    };
    world.record_fault(FaultKind::PacketLoss, []);
    set(0.15, 30);
    world.on_repair(async move { set(0.0, 0) });
}

/// The connections of a provider stop forwarding permanently, but new connections work.
pub(super) async fn kill_flows(world: Arc<World>, victim: ProviderId) {
    disconnect(&world, victim, ms(3000)).await;
    world.network.black_hole_connections(world.provider(victim).local_addr());
}

/// A running provider gets another address, and keeps it.
pub(super) async fn change_address(world: Arc<World>, victim: ProviderId) {
    disconnect(&world, victim, ms(5000)).await;
    let old = world.provider(victim).local_addr();
    world.network.change_addr(old, ([10, 2, 0, 1], old.port()).into()).unwrap();
}

/// Resets TCP, and records a partition that the nodes must repair themselves within `limit`.
async fn disconnect(world: &Arc<World>, victim: ProviderId, limit: Duration) {
    let is_caller = world.provider(victim).id() == world.origin().id();
    let unreachable = (0..PROVIDERS).filter(|id| (*id == victim) != is_caller);
    let fault = strike(world, FaultKind::Partition, unreachable).await;
    world.record(|history, now| {
        // After a leaf has moved, callers may use its cached location for a second. A rolling upload
        // cannot be sent again.
        let Contract { items, timeout_per_provider, .. } = history.contract;
        let may_be_stale =
            world.path.has_leaf_providers && timeout_per_provider.is_some() && !items.is_empty();
        history.faults[fault.0].overcome =
            Some(now + limit + ms(if may_be_stale { 1000 } else { 0 }));
    });
    world.network.reset_tcp();
}

/// The caller's node sends nothing, and later receives its backlog of packets.
pub(super) async fn freeze_caller(world: Arc<World>) {
    strike(&world, FaultKind::Partition, 0..PROVIDERS).await;
    world.network.pause(world.origin().local_addr());
}

/// The caller is offline for longer than any node keeps anything for it, and the providers are
/// redeployed meanwhile.
pub(super) async fn disconnect_caller(world: Arc<World>) {
    strike(&world, FaultKind::Partition, 0..PROVIDERS).await;
    world.isolate(vec![world.origin().local_addr()]);
    sleep(ms(35_000)).await;
    for id in 0..PROVIDERS {
        let fault = world.record_fault(FaultKind::Shutdown, [id]);
        world.shut_down(id).await;
        operator::finish_restart(&world, id, fault).await;
    }
}

/// The caller's node shuts down just after it has admitted the last requests.
pub(super) async fn shut_down_caller(world: Arc<World>) {
    sleep(ms(1005)).await;
    world.set(UserMode::Gone);
    world.callers().into_iter().for_each(send_extra);
    // On the nested path, the requests must first reach the node.
    sleep(ms(if world.path.name == "nested" { 20 } else { 1 })).await;
    let origin = world.origin();
    let providers = (0..PROVIDERS).filter(|id| world.provider(*id).id() == origin.id());
    world.record_fault(FaultKind::Shutdown, providers);
    // An error means that handlers were interrupted, which the history shows.
    let _ = origin.shutdown().await;
}
