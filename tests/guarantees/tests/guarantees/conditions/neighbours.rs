//! Other users of the cluster, which must not cost the checked user anything.

use std::future::pending;
use std::sync::Arc;

use nebula::testing::ms;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::history::{FaultKind, Targets};
use crate::load::UserMode;
use crate::operations::pubsub::events::{Notice, Update};
use crate::operations::service::{LeafWorkClient, WorkClient, with_client};
use crate::paths::hubs;
use crate::workload::Ticket;
use crate::world::{REALM, World};

/// The neglected requests are the neighbours of the others.
pub(super) async fn neglect(world: Arc<World>, mode: UserMode) {
    world.record_fault(FaultKind::Neighbour, []);
    if world.get() != Some(UserMode::Gone) {
        world.set(mode);
    }
}

/// Members that serve nothing join, and lose their machine after various times.
pub(super) async fn visitors(world: Arc<World>) {
    world.record_fault(FaultKind::Neighbour, []);
    // A new caller cannot fetch a dead visitor's record, so it waits before it counts the members.
    world.record(|history, _| {
        if history.setting.has_short_lived_callers
            && (history.contract.is_multicast() || history.contract.targets == Targets::Listed)
        {
            // `failover_if` waits for the whole join timeout.
            let delay = if history.contract.is_multicast() { 1000 } else { 2000 };
            history.setting.discovery_delay = ms(delay);
        }
    });
    for lifetime in [0, 200, 1, 2, 0].map(ms) {
        let seed = world.provider(*world.running_providers().last().unwrap()).local_addr();
        let (node, addr) = world.host(REALM, "member", "visitor");
        let node = if world.path.has_leaf_providers {
            hubs::seed(&world, node)
        } else {
            node.seed(seed.to_string())
        };
        let node = node.start().await.unwrap();
        sleep(lifetime).await;
        world.network.unplug(addr);
        world.spawn(async move { node.shutdown().await.unwrap() });
        sleep(ms(700)).await;
    }
}

/// Another user of the same operation and path sends ten seconds' worth of requests concurrently.
pub(super) async fn burst(world: Arc<World>) {
    world.record_fault(FaultKind::Neighbour, []);
    let mut requests = JoinSet::new();
    for caller in world.callers() {
        for _ in 0..10 * caller.workload.operation.rate {
            requests.spawn(caller.clone().send(Ticket::Neighbour));
        }
    }
    requests.join_all().await;
}

/// Another user of the same operation and path overloads a lock that the user does not need.
pub(super) async fn hot_row(world: Arc<World>) {
    world.record_fault(FaultKind::Neighbour, []);
    world.record(|history, _| history.setting.has_timeouts_everywhere = true);
    let mut requests = JoinSet::new();
    loop {
        for caller in world.callers() {
            let requests_per_tick = caller.workload.operation.rate.div_ceil(4);
            for _ in 0..requests_per_tick {
                requests.spawn(caller.clone().send(Ticket::HotRow));
            }
        }
        sleep(ms(200)).await;
    }
}

/// On each provider, more calls hang in another method than the service has slots.
pub(super) async fn hung_method(world: Arc<World>) {
    world.record_fault(FaultKind::Neighbour, []);
    let mut calls = JoinSet::new();
    for caller in world.callers() {
        for node in world.running_providers().into_iter().map(|id| world.provider(id)) {
            let id = node.id();
            let name = caller.workload.operation.name;
            for _ in 0..1030 {
                if world.path.has_leaf_providers {
                    let work = LeafWorkClient::named(&caller.node, name).unwrap();
                    calls.spawn(async move { work.hang().to(id).await });
                } else {
                    let work = WorkClient::named(&node, name).unwrap();
                    calls.spawn(async move { work.hang().to(id).await });
                }
            }
        }
    }
    calls.join_all().await;
}

/// Another user of the same nodes opens a stream or subscriptions, and never reads.
pub(super) async fn stalled_reader(world: Arc<World>) {
    world.record_fault(FaultKind::Neighbour, []);
    let mut unread = Vec::<Box<dyn Send>>::new();
    for caller in world.callers() {
        let provider = world.provider(world.running_providers()[0]);
        let reader = match caller.workload.operation.name {
            "event" => erase(provider.subscribe::<Notice>().buffer(1).await),
            "feed" => erase(caller.node.subscribe::<Update>().buffer(1).await),
            _ => with_client!(caller, Ticket::Neighbour, |it| erase(it.flood().await)),
        };
        let has_other_faults = caller.workload.history.lock().faults.len() > 1;
        assert!(reader.is_some() || has_other_faults, "the neighbour cannot start to read");
        unread.extend(reader);
    }
    pending().await
}

/// Another user of the same service asks all providers for items that only one of them has. The
/// others rightly answer with an error.
pub(super) async fn search(world: Arc<World>) {
    world.record_fault(FaultKind::Neighbour, []);
    let mut searches = JoinSet::new();
    loop {
        for caller in world.callers() {
            let search = async move {
                drop(with_client!(caller, Ticket::Neighbour, |it| it
                    .locate(Ticket::RareItem)
                    .first()
                    .await));
            };
            searches.spawn(search);
        }
        while searches.try_join_next().is_some() {}
        sleep(ms(100)).await;
    }
}

fn erase<E>(reader: Result<impl Send + 'static, E>) -> Option<Box<dyn Send>> {
    Some(Box::new(reader.ok()?))
}
