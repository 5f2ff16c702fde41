//! Hubs, bridges and relays that fail. Each path with intermediaries has two, if it needs them.

use std::sync::Arc;
use std::time::Duration;

use nebula::Node;
use nebula::testing::ms;
use tokio::time::sleep;

use super::strike::strike_through;
use crate::history::{FaultKind, PROPAGATION_TIME};
use crate::world::{FaultId, Running, World};

/// The time for traffic to move to the other intermediary. The members need 10 s to detect the
/// loss, and the leaves of a lost hub have 45 s to attach again.
pub(super) const REROUTE_TIME: Duration = Duration::from_secs(60);
/// So long that callers no longer expect the leaves of the lost hubs.
const OUTAGE_TIME: Duration = Duration::from_secs(60);

pub(super) async fn shut_down(world: Arc<World>) {
    start_spares(&world).await;
    let (victim, _) = strike_one(&world, handover_kind(&world)).await;
    world.shut_down_intermediary(victim).await;
}

/// Hubs and bridges hand their work over, but a relay only closes its connections.
pub(super) fn handover_kind(world: &World) -> FaultKind {
    if world.path.needs_relays { FaultKind::Intermediary } else { FaultKind::Maintenance }
}

pub(super) async fn crash(world: Arc<World>) {
    start_spares(&world).await;
    let (victim, _) = strike_one(&world, FaultKind::Intermediary).await;
    world.kill_intermediary(victim);
}

/// Twice, an intermediary crashes and is back at its address before it is declared dead.
pub(super) async fn restart(world: Arc<World>) {
    for _ in 0..2 {
        let (victim, _) = strike_one(&world, FaultKind::Intermediary).await;
        world.kill_intermediary(victim);
        sleep(ms(300)).await;
        world.restart_intermediaries().await;
        sleep(ms(3000)).await;
    }
}

/// An intermediary loses the members of its cluster, but the nodes that depend on it still reach it.
pub(super) async fn isolate(world: Arc<World>) {
    start_spares(&world).await;
    let (victim, _) = strike_one(&world, FaultKind::Intermediary).await;
    cut_off(&world, &victim);
}

pub(super) fn cut_off(world: &World, victim: &Running) {
    let mut members = Vec::from_iter(world.intermediaries().iter().map(|it| it.nodes[0].clone()));
    if world.path.has_leaf_providers {
        members.push(world.origin());
    } else {
        members.extend(world.inventory().into_iter().map(|id| world.provider(id)));
    }
    let isolated = victim.nodes[0].local_addr();
    for member in members.iter().map(Node::local_addr).filter(|addr| *addr != isolated) {
        world.network.partition(isolated, member);
    }
}

/// All intermediaries crash, and return after a minute.
pub(super) async fn outage(world: Arc<World>) {
    let (_, fault) = strike_one(&world, FaultKind::Intermediary).await;
    world.amend(fault, |it, _| it.detected += OUTAGE_TIME);
    world.intermediaries().into_iter().for_each(|it| world.kill_intermediary(it));
    sleep(OUTAGE_TIME).await;
    world.restart_intermediaries().await;
}

/// While the caller is offline, the providers and then the hubs are replaced in turn, so the caller
/// can catch up only from history that the hubs have replicated.
pub(super) async fn replace(world: Arc<World>) {
    super::nodes::disconnect_caller(world.clone()).await;
    for hub in world.intermediaries() {
        world.shut_down_intermediary(hub).await;
        world.restart_intermediaries().await;
        sleep(ms(3000)).await;
    }
}

async fn start_spares(world: &Arc<World>) {
    if world.start_spares().await {
        sleep(PROPAGATION_TIME).await;
    }
}

/// Records a fault of an intermediary that carries requests, and returns that intermediary.
async fn strike_one(world: &Arc<World>, kind: FaultKind) -> (Running, FaultId) {
    let fault = strike_through(world, kind, &[], &[0]).await;
    world.amend(fault, |it, now| it.detected = now + REROUTE_TIME);
    let leaf = if world.path.has_leaf_providers { world.provider(0) } else { world.origin() };
    let mut all = world.intermediaries();
    let hub = all.iter().position(|it| leaf.mesh().hub() == Some(it.nodes[0].id()));
    (all.swap_remove(hub.unwrap_or(0)), fault)
}
