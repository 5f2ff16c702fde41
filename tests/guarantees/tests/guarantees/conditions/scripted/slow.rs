//! Parts that are distant, slow or unresponsive for a while, but never dead.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::Node;
use nebula::testing::ms;
use tokio::sync::{Notify, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, advance, sleep, timeout};

use crate::conditions::intermediaries::REROUTE_TIME;
use crate::history::{FaultKind, PROVIDERS, ProviderId};
use crate::operations::exclusion::locks::raft_leader;
use crate::paths::bridged::Shop;
use crate::scenario::LATENCY;
use crate::workload::Block;
use crate::world::{FaultId, NEAR_ZONE, Running, World};

/// The gossip still passes, but 160 kB take longer than any built-in timeout of a transfer.
const SLOW_BYTES_PER_SECOND: u64 = 10_000;
/// Longer than the default grace period, and than `synced()` waits.
const SLOW_DISK_LATENCY: Duration = Duration::from_secs(12);
/// Callers suspect a provider after this time.
const MIN_STALL: Duration = ms(500);
/// Of a link between continents, in one direction.
const LONG_LATENCY: Duration = ms(50);
/// The manual's bound for the failover of a lock whose Raft leader is lost too.
const LOCK_FAILOVER_TIME: Duration = Duration::from_secs(14);

static IDLE: Notify = Notify::const_new();

#[derive(Clone, Copy)]
pub(super) enum Place {
    /// The node sends nothing, and later receives its backlog of packets.
    Caller,
    Provider,
    Zone,
    /// The first link of the path that leaves the caller's site drops all packets.
    Link,
}

pub(super) async fn stall(world: Arc<World>, place: Place, milliseconds: u64) {
    let (nodes, providers) = match place {
        Place::Caller => (vec![world.origin()], 0..PROVIDERS),
        Place::Provider => (vec![world.provider(0)], 0..1),
        Place::Zone => (NEAR_ZONE.map(|id| world.provider(id)).collect(), NEAR_ZONE),
        Place::Link => (Vec::new(), 0..PROVIDERS),
    };
    let wait = sleep(ms(milliseconds));
    during(&world, FaultKind::Partition, providers, async {
        if nodes.is_empty() {
            cut_uplinks(&world, |_| true);
            wait.await;
            world.heal();
        } else {
            nodes.iter().for_each(|node| world.network.pause(node.local_addr()));
            wait.await;
            nodes.iter().for_each(|node| world.network.resume(node.local_addr()));
        }
    })
    .await;
}

/// Stalls a hub, or a bridge of the providers' cluster. The direct twin has none.
pub(super) async fn stall_hop(world: Arc<World>, index: usize, milliseconds: u64) {
    let addrs = hop_addrs(&world, index);
    if addrs.is_empty() {
        return;
    }
    let fault = record_hop_fault(&world, &world.intermediaries()[index]);
    addrs.iter().for_each(|it| world.network.pause(*it));
    sleep(ms(milliseconds)).await;
    addrs.iter().for_each(|it| world.network.resume(*it));
    world.amend(fault, |it, now| it.ended = Some(now));
}

pub(super) fn record_hop_fault(world: &World, hop: &Running) -> FaultId {
    let providers = world.running_providers().into_iter().map(|id| (Some(id), world.provider(id)));
    let nodes = providers.chain([(None, world.origin())]);
    let attached = nodes.filter(|(_, node)| node.mesh().hub() == Some(hop.nodes[0].id()));
    let leaves = Vec::from_iter(attached.map(|(id, _)| id));

    let fault = world.record_fault(FaultKind::Intermediary, []);
    world.amend(fault, |it, now| {
        it.detected = now + REROUTE_TIME;
        it.leaves = leaves.clone();
    });
    fault
}

fn hop_addrs(world: &World, index: usize) -> Vec<SocketAddr> {
    let hops = world.intermediaries();
    hops.get(index).into_iter().flat_map(|it| &it.nodes).map(Node::local_addr).collect()
}

/// One provider is isolated. Another one, which is the Raft leader if there is any, reaches only one
/// neighbour, for whom it is alive. The other three are a majority.
pub(super) async fn partition_partly(world: Arc<World>) {
    let first = raft_leader(&world).unwrap_or(0);
    let [victim, neighbour, isolated] = [0, 1, 2].map(|it| (first + it) % PROVIDERS);
    let addr = |id| world.provider(id).local_addr();
    let fault = world.record_fault(FaultKind::Partition, [victim, isolated]);
    world.amend(fault, |it, now| it.detected = now + LOCK_FAILOVER_TIME);
    world.isolate(vec![addr(isolated)]);
    let others =
        world.addrs().into_iter().filter(|it| ![addr(victim), addr(neighbour)].contains(it));
    others.for_each(|it| world.network.partition(addr(victim), it));
}

/// Until the repair, all nodes are far apart, so that more is in transit when something changes.
pub(super) async fn lengthen_links(world: Arc<World>) {
    world.network.delay(LONG_LATENCY);
    shorten_links_on_repair(&world);
}

/// Until the repair, one hub or bridge hears and answers long after the other.
pub(super) async fn move_hop_away(world: Arc<World>, index: usize, milliseconds: u64) {
    let latency = ms(milliseconds);
    for hop in hop_addrs(&world, index) {
        for other in world.addrs() {
            world.network.link_delay(hop, other, latency);
            world.network.link_delay(other, hop, latency);
        }
    }
    shorten_links_on_repair(&world);
}

fn shorten_links_on_repair(world: &World) {
    let network = world.network.clone();
    world.on_repair(async move { network.delay(LATENCY) });
}

/// The caller's site is offline for 6 s. If it has two uplinks, the other returns 6 s later.
pub(super) async fn staggered_outage(world: Arc<World>, first: usize) {
    during(&world, FaultKind::Partition, 0..PROVIDERS, async {
        let uplinks = cut_uplinks(&world, |_| true);
        sleep(ms(6000)).await;
        world.heal();
        cut_uplinks(&world, |index| index != first % uplinks);
        sleep(ms(6000)).await;
        world.heal();
    })
    .await;
}

/// Returns the number of uplinks.
fn cut_uplinks(world: &World, is_cut: impl Fn(usize) -> bool) -> usize {
    let (near, far): (Vec<SocketAddr>, _) = match world.get::<Shop>() {
        Some(shop) => (shop.outer_addrs(), shop.peers),
        None => (vec![world.origin().local_addr()], world.addrs()),
    };
    for (_, uplink) in near.iter().enumerate().filter(|(index, _)| is_cut(*index)) {
        far.iter().filter(|it| *it != uplink).for_each(|it| world.network.partition(*uplink, *it));
    }
    near.len()
}

pub(super) async fn throttle_links(world: Arc<World>) {
    during(&world, FaultKind::PacketLoss, [], async {
        world.network.faults(|it| it.bandwidth(SLOW_BYTES_PER_SECOND));
        sleep(ms(40_000)).await;
        world.network.faults(|it| it.bandwidth(0));
    })
    .await;
}

/// Occupies the runtime's only blocking thread, so that each access to a disk waits for its turn.
pub(super) async fn slow_down_disks(world: Arc<World>) {
    let occupy = || {
        let (release, released) = mpsc::channel::<()>();
        spawn_blocking(move || released.recv());
        release
    };
    during(&world, FaultKind::Maintenance, [], async {
        let mut _turn = None;
        for _ in 0..2 {
            // The accesses that are waiting run between two turns.
            _turn = Some(occupy());
            // A paused clock does not advance by itself while a blocking task runs.
            let until = Instant::now() + SLOW_DISK_LATENCY;
            while Instant::now() < until {
                IDLE.notified().await;
                advance(ms(1)).await;
            }
        }
    })
    .await;
}

/// The runtime must call this when it has no task to poll.
pub(crate) fn on_idle() {
    IDLE.notify_waiters();
}

/// One handler at a time blocks its thread.
///
/// tokio may drive no I/O until the handler returns, even if other workers are idle, so a long block
/// is a stall of its provider.
pub(super) async fn block(world: Arc<World>, milliseconds: &[u64]) {
    for time in milliseconds.iter().copied().map(ms) {
        let (blocker, blocked) = oneshot::channel();
        *world.next_block.lock() = Some(Block { time, blocker });
        // The load has ended.
        let Ok(Ok(provider)) = timeout(ms(5000), blocked).await else { return };
        if time >= MIN_STALL {
            during(&world, FaultKind::Partition, [provider], sleep(time)).await;
        } else {
            sleep(time).await;
        }
        sleep(ms(300)).await;
    }
}

/// Blocks all threads of a provider's runtime, so that its timers stand still too.
pub(super) async fn freeze(world: Arc<World>, victim: ProviderId, milliseconds: u64) {
    let runtime = world.platform.runtime(victim);
    let end = std::time::Instant::now() + ms(milliseconds);
    let block = || async move {
        std::thread::sleep(end.saturating_duration_since(std::time::Instant::now()));
    };

    during(&world, FaultKind::Partition, [victim], async {
        // A worker takes the next task only when it is free, so each gets one.
        let blockers = (0..runtime.metrics().num_workers()).map(|_| runtime.spawn(block()));
        join_all(blockers).await.into_iter().for_each(Result::unwrap);
    })
    .await;
}

pub(super) async fn during(
    world: &World,
    kind: FaultKind,
    providers: impl IntoIterator<Item = ProviderId>,
    trouble: impl Future<Output = ()>,
) {
    let fault = world.record_fault(kind, providers);
    trouble.await;
    world.amend(fault, |it, now| it.ended = Some(now));
}
