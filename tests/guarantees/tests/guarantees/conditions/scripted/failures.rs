//! Failures that hit several providers together, or that leave their victim reachable.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::testing::ms;
use tokio::time::sleep;

use super::graceful;
use super::slow::{during, record_hop_fault};
use crate::conditions::intermediaries::cut_off;
use crate::history::{FaultKind, PROVIDERS, ProviderId};
use crate::workload::Behaviour;
use crate::world::{Build, NEAR_ZONE, World};

/// Longer than a node needs to declare its peers dead.
const ISOLATION_TIME: Duration = Duration::from_secs(12);
/// The time in which a broken provider must give up what only one provider may run.
const HANDOVER_TIME: Duration = Duration::from_secs(30);

pub(super) async fn crash(world: Arc<World>, providers: Range<ProviderId>) {
    world.record_fault(FaultKind::Crash, providers.clone());
    for id in providers {
        world.kill(id).await;
    }
}

/// The database that all providers share answers late.
pub(super) async fn stall_database(world: Arc<World>, milliseconds: u64) {
    let set = |behaviour| world.behaviours.iter().for_each(|it| _ = it.send_replace(behaviour));
    during(&world, FaultKind::BadHandlers, 0..PROVIDERS, async {
        set(Behaviour::Hangs);
        sleep(ms(milliseconds)).await;
        set(Behaviour::Healthy);
    })
    .await;
}

/// The provider that ran the latest handler loses its database.
pub(super) async fn break_server(world: Arc<World>) {
    let server = world.latest_server();
    let fault = world.record_fault(FaultKind::BadHandlers, [server]);
    world.amend(fault, |it, now| it.detected = now + HANDOVER_TIME);
    world.behaviours[server].send_replace(Behaviour::Errors);
}

/// The providers of a zone restart while it is partitioned, so they find only each other.
pub(super) async fn restart_isolated_zone(world: Arc<World>) {
    graceful::stop(world.clone(), NEAR_ZONE).await;
    during(&world, FaultKind::Partition, NEAR_ZONE, async {
        world.isolate(NEAR_ZONE.map(|id| world.provider(id).local_addr()).collect());
        for id in NEAR_ZONE {
            world.restart(id, Build::Current).await;
            sleep(ISOLATION_TIME / 2).await;
        }
        world.heal();
    })
    .await;
}

/// Each hub or bridge in turn loses its own cluster, while the nodes that depend on it still reach
/// it. The direct twin has none.
pub(super) async fn isolate_each_hop(world: Arc<World>) {
    for hop in world.intermediaries() {
        let fault = record_hop_fault(&world, &hop);
        cut_off(&world, &hop);
        sleep(ISOLATION_TIME).await;
        world.heal();
        world.amend(fault, |it, now| it.ended = Some(now));

        // The next one must not be the only one that works.
        while !world.has_converged() {
            sleep(ms(250)).await;
        }
        sleep(ms(2000)).await;
    }
}

/// All hubs or bridges shut down before any starts again.
pub(super) async fn restart_hops_together(world: Arc<World>) {
    world.record_fault(FaultKind::Intermediary, []);
    join_all(world.intermediaries().into_iter().map(|it| world.shut_down_intermediary(it))).await;
    world.restart_intermediaries().await;
}
