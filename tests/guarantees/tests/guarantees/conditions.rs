//! The third dimension: what goes wrong. A condition injects a fault and records it. At the end of
//! the load, the run drops the condition's future and calls [`World::repair`].

use std::future::pending;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::testing::ms;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::Subject::{Handlers, Neighbour, Nodes};
use crate::Task;
use crate::history::{FaultKind, PROVIDERS, ProviderId};
use crate::load::UserMode;
use crate::operations::calls::{LeafWorkClient, WorkClient, with_client};
use crate::operations::events::{Notice, Update};
use crate::paths::hubs::Hubs;
use crate::workload::Behaviour::{self, Errors, Hangs, Panics, Slow};
use crate::workload::Ticket;
use crate::world::{FAR_ZONE, NEAR_ZONE, REALM, World};

pub(crate) const CONDITIONS: &[Condition] = &[
    condition("errors", Handlers, 20, |it, id| spoil(it, id..id + 1, Errors).boxed()),
    condition("panics", Handlers, 20, |it, id| spoil(it, id..id + 1, Panics).boxed()),
    condition("hangs", Handlers, 20, |it, id| spoil(it, id..id + 1, Hangs).boxed()),
    condition("slow", Handlers, 12, |it, id| spoil(it, id..id + 1, Slow).boxed()),
    condition("zone_errors", Handlers, 20, |it, _| spoil(it, NEAR_ZONE, Errors).boxed()),
    condition("zone_panics", Handlers, 20, |it, _| spoil(it, NEAR_ZONE, Panics).boxed()),
    condition("zone_hangs", Handlers, 20, |it, _| spoil(it, NEAR_ZONE, Hangs).boxed()),
    condition("zone_slow", Handlers, 12, |it, _| spoil(it, NEAR_ZONE, Slow).boxed()),
    condition("crash", Nodes, 12, |it, id| crash(it, id..id + 1).boxed()),
    condition("majority_crash", Nodes, 14, |it, _| crash(it, FAR_ZONE).boxed()),
    condition("shutdown", Nodes, 3, |it, id| shutdown(it, id).boxed()),
    condition("restart", Nodes, 7, |it, id| restart(it, id).boxed()),
    condition("partition", Nodes, 14, |it, _| partition(it).boxed()),
    condition("dead_flow", Nodes, 6, |it, id| kill_flows(it, id).boxed()),
    condition("address_change", Nodes, 8, |it, id| change_address(it, id).boxed()),
    condition("caller_freezes", Nodes, 3, |it, _| freeze_caller(it).boxed()),
    condition("caller_shutdown", Nodes, 2, |it, _| shut_down_caller(it).boxed()),
    condition("caller_stalls", Neighbour, 7, |it, _| neglect(it, UserMode::Stalls).boxed()),
    condition("caller_cancels", Neighbour, 3, |it, _| neglect(it, UserMode::Cancels).boxed()),
    condition("visitors", Neighbour, 5, |it, _| visitors(it).boxed()),
    condition("burst", Neighbour, 2, |it, _| burst(it).boxed()),
    condition("hot_row", Neighbour, 20, |it, _| hot_row(it).boxed()),
    condition("hung_method", Neighbour, 2, |it, _| hung_method(it).boxed()),
    condition("stalled_reader", Neighbour, 3, |it, _| stalled_reader(it).boxed()),
];

pub(crate) struct Condition {
    pub(crate) name: &'static str,
    pub(crate) subject: Subject,
    /// For how long the load continues under the fault.
    pub(crate) duration: Duration,
    pub(crate) inject: Inject,
}

/// The second argument is the victim, for a fault of one provider.
type Inject = fn(Arc<World>, ProviderId) -> Task;

/// What a condition changes. Conditions with different subjects can be combined.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Subject {
    Handlers,
    Nodes,
    Neighbour,
}

const fn condition(
    name: &'static str,
    subject: Subject,
    seconds: u64,
    inject: Inject,
) -> Condition {
    Condition { name, subject, duration: Duration::from_secs(seconds), inject }
}

async fn spoil(world: Arc<World>, providers: Range<ProviderId>, behaviour: Behaviour) {
    world.record_fault(FaultKind::BadHandlers, providers.clone());
    for id in providers {
        world.behaviours[id].send_replace(behaviour);
    }
}

async fn crash(world: Arc<World>, providers: Range<ProviderId>) {
    until_busy(&world, providers.start).await;
    world.record_fault(FaultKind::Crash, providers.clone());
    for id in providers {
        world.kill(id).await;
    }
}

async fn shutdown(world: Arc<World>, victim: ProviderId) {
    until_busy(&world, victim).await;
    world.record_fault(FaultKind::Shutdown, [victim]);
    world.shut_down(victim).await;
}

/// A provider crashes, and is back at its address before the others have declared it dead.
async fn restart(world: Arc<World>, victim: ProviderId) {
    crash(world.clone(), victim..victim + 1).await;
    sleep(ms(300)).await;
    world.restart(victim).await;
    // A hidden node learns of the replacement when it next polls its contact, and the caller of
    // a leaf when its cached lookup expires.
    let is_polling = ["leaf", "cold", "to_leaf"].contains(&world.path.name);
    let delay = ms(if is_polling { 1100 } else { 0 });
    world.record(|history, now| history.replaced = Some(now + delay));
}

/// The connections of a provider stop forwarding permanently, but new connections work.
async fn kill_flows(world: Arc<World>, victim: ProviderId) {
    disconnect(&world, victim, ms(3000)).await;
    world.network.black_hole_connections(world.provider(victim).local_addr());
}

/// A running provider gets another address, and keeps it.
async fn change_address(world: Arc<World>, victim: ProviderId) {
    disconnect(&world, victim, ms(5000)).await;
    let old = world.provider(victim).local_addr();
    world.network.change_addr(old, ([10, 2, 0, 1], old.port()).into()).unwrap();
}

/// Resets TCP, and records a partition that the nodes must repair themselves within `limit`.
async fn disconnect(world: &World, victim: ProviderId, limit: Duration) {
    until_busy(world, victim).await;
    let is_caller = world.provider(victim).id() == world.origin().id();
    world.record_fault(
        FaultKind::Partition,
        (0..PROVIDERS).filter(|id| (*id == victim) != is_caller),
    );
    world.record(|history, now| history.reconnected = Some(now + limit));
    world.network.reset_tcp();
}

/// Separates the near zone from all other nodes, for long enough that each side evicts the other.
async fn partition(world: Arc<World>) {
    until_busy(&world, NEAR_ZONE.start).await;
    let is_caller_near =
        NEAR_ZONE.into_iter().any(|id| world.provider(id).id() == world.origin().id());
    world.record_fault(FaultKind::Partition, if is_caller_near { FAR_ZONE } else { NEAR_ZONE });
    world.isolate(NEAR_ZONE);
}

/// The caller's node sends nothing, and later receives its backlog of packets.
async fn freeze_caller(world: Arc<World>) {
    world.record_fault(FaultKind::Partition, 0..PROVIDERS);
    world.network.pause(world.origin().local_addr());
}

/// The caller's node shuts down just after it has admitted the last requests.
async fn shut_down_caller(world: Arc<World>) {
    sleep(ms(1005)).await;
    world.set(UserMode::Gone);
    sleep(ms(20)).await;
    let origin = world.origin();
    let providers = (0..PROVIDERS).filter(|id| world.provider(*id).id() == origin.id());
    world.record_fault(FaultKind::Shutdown, providers);
    // An error means that handlers were interrupted, which the history shows.
    let _ = origin.shutdown().await;
}

/// The neglected requests are the neighbours of the others.
async fn neglect(world: Arc<World>, mode: UserMode) {
    world.record_fault(FaultKind::Neighbour, []);
    if world.get() != Some(UserMode::Gone) {
        world.set(mode);
    }
}

/// Members that serve nothing join, and lose their machine after various times.
async fn visitors(world: Arc<World>) {
    world.record_fault(FaultKind::Neighbour, []);
    for lifetime in [0, 200, 1, 2, 0].map(ms) {
        let seed = world.provider(*world.running_providers().last().unwrap()).local_addr();
        let seed = world.get::<Hubs>().map_or(seed, |hubs| hubs.0[0].local_addr());
        let (node, addr) = world.host(REALM, "member", "visitor");
        let node = node.seed(seed.to_string()).start().await.unwrap();
        sleep(lifetime).await;
        world.network.unplug(addr);
        world.spawn(async move { node.shutdown().await.unwrap() });
        sleep(ms(700)).await;
    }
}

/// Another user of the same operation and path sends ten seconds' worth of requests concurrently.
async fn burst(world: Arc<World>) {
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
async fn hot_row(world: Arc<World>) {
    world.record_fault(FaultKind::Neighbour, []);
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
async fn hung_method(world: Arc<World>) {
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
async fn stalled_reader(world: Arc<World>) {
    world.record_fault(FaultKind::Neighbour, []);
    let mut unread = Vec::<Box<dyn Send>>::new();
    for caller in world.callers() {
        let provider = world.provider(world.running_providers()[0]);
        let reader = match caller.workload.operation.name {
            "event" => erase(provider.subscribe::<Notice>().buffer(1).await),
            "feed" => erase(caller.node.subscribe::<Update>().buffer(1).await),
            _ => with_client!(caller, |it| erase(it.flood().await)),
        };
        let has_other_faults = caller.workload.history.lock().faults.len() > 1;
        assert!(reader.is_some() || has_other_faults, "the neighbour cannot start to read");
        unread.extend(reader);
    }
    pending().await
}

fn erase<E>(reader: Result<impl Send + 'static, E>) -> Option<Box<dyn Send>> {
    Some(Box::new(reader.ok()?))
}

/// Waits up to a second for a handler to start on the provider, so that a fault hits its work.
async fn until_busy(world: &World, provider: ProviderId) {
    let workload = &world.workloads[0];
    let since = workload.now();
    for _ in 0..50 {
        sleep(ms(20)).await;
        let history = workload.history.lock();
        let mut executions = history.requests.iter().flat_map(|request| &request.executions);
        if executions.any(|it| it.provider == provider && it.started >= since) {
            return;
        }
    }
}
