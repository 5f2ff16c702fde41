//! Dials one seed or one local node.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rand::rngs::StdRng;
use tokio::time::Instant;

use crate::identity::{Member, NodeId};
use crate::join::Seed;
use crate::join::attempt::{JoinAttemptResult, KnownAddrs, KnownMembers};
use crate::join::resolve::{NameResolver, ResolvedSeed, look_up};
use crate::limits::MAX_SEED_ADDRS;
use crate::mesh::MeshInner;
use crate::rpc::channel::Channel;
use crate::transport::DialError;

/// Delay before the next address of a seed is dialled while the previous ones have not answered.
/// This is the Happy Eyeballs delay (RFC 8305, section 5), because a QUIC handshake takes no longer
/// than a TCP one.
const STAGGER: Duration = Duration::from_millis(250);
/// Delay before redialling an address on which nothing listens.
const REDIAL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of addresses whose errors are reported.
const MAX_REASONS: usize = 4;

/// Resolves the seed, and dials its addresses in turn until a node that was not already a member
/// answers. If the name cannot be resolved, the previous addresses are used.
pub(crate) async fn dial_seed_addrs(
    inner: &Arc<MeshInner>,
    seed: &Seed,
    resolver: &dyn NameResolver,
    rng: StdRng,
    known: KnownAddrs,
) -> JoinAttemptResult {
    let mut result = JoinAttemptResult::default();
    let mut reasons = Vec::new();
    let addrs = match look_up(seed, resolver, rng).await {
        Ok(ResolvedSeed { mut addrs, is_complete }) => {
            // If only some hosts were resolved, also dial the previously known addresses.
            let before = known.keys().filter(|addr| !is_complete && !addrs.contains(addr));
            addrs.extend(before.copied().collect::<Vec<_>>());
            addrs.truncate(MAX_SEED_ADDRS);
            result.addrs.insert(addrs).clone()
        }
        Err(error) => {
            reasons.push(error.to_string());
            known.keys().copied().collect()
        }
    };
    if addrs.is_empty() {
        match dial_seed_by_name(inner, seed).await {
            Some(Ok(relay)) => result.answered.push((relay.addr, relay.id)),
            Some(Err(error)) => reasons.push(format!("over TCP, {error}")),
            None => {}
        }
    }
    let answered = |addr: &SocketAddr| known.get(addr).copied().flatten();
    let known_addrs: KnownAddrs = addrs.iter().map(|addr| (*addr, answered(addr))).collect();
    let live_nodes = inner.live_nodes(&known_addrs);
    let mut waiting = addrs.into_iter().filter(|addr| !live_nodes.is_at(*addr, answered(addr)));

    // Snapshot the members first, because a successful dial makes the peer a member.
    let members: BTreeSet<_> = inner.state().alive.keys().copied().collect();

    // Once a node answers, stop waiting for processes to start listening at the other addresses.
    let has_met = Arc::new(AtomicBool::new(false));
    let mut dials = FuturesUnordered::new();
    loop {
        // In-flight dials run to completion, because the remote side may already have a connection.
        let next = if has_met.load(Ordering::Relaxed) { None } else { waiting.next() };
        let more = next.is_some();
        if let Some(addr) = next {
            let udp = dial_seed(Arc::clone(inner), addr, Arc::clone(&has_met)).boxed();
            let targets = inner.seed_targets(seed.name(), Some(addr), addr.port());
            dials.push(
                async move { (addr, inner.dial_udp_or_tcp((addr, udp), &targets, None).await) },
            );
        }
        let (addr, outcome) = tokio::select! {
            Some(done) = dials.next() => done,
            () = tokio::time::sleep(STAGGER), if more => continue,
            else => break,
        };
        match outcome {
            Ok(channel) => {
                let peer = channel.link.peer.id;
                has_met.fetch_or(!members.contains(&peer), Ordering::Relaxed);
                result.answered.push((addr, peer));
            }
            Err(DialError::OwnAddress) => result.answered.push((addr, inner.me().id)),
            Err(error) => {
                result.silent.push(addr);
                let one = seed.literal().is_some();
                reasons.push(if one { error.to_string() } else { format!("{addr}: {error}") });
            }
        }
    }
    result.reason = join_reasons(reasons);
    result
}

/// Dials an unresolvable seed by name through a proxy, because some networks resolve names only
/// there. Returns `None` without a proxy.
async fn dial_seed_by_name(inner: &Arc<MeshInner>, seed: &Seed) -> Option<Result<Member, String>> {
    let targets = inner.seed_targets(seed.name(), None, seed.port());
    if targets.is_empty() {
        return None;
    }
    Some(inner.dial_tcp(&targets, None).await.map(|channel| channel.link.peer))
}

/// Dials an address of a seed, retrying until the dial timeout if nothing listens there. The seed
/// may still be starting, for example when a whole cluster starts simultaneously.
async fn dial_seed(
    inner: Arc<MeshInner>,
    addr: SocketAddr,
    has_met: Arc<AtomicBool>,
) -> Result<Arc<Channel>, DialError> {
    let until = Instant::now() + inner.limits.dial_timeout;
    loop {
        match inner.dial(addr, None).await {
            Err(DialError::NotListening)
                if Instant::now() < until && !has_met.load(Ordering::Relaxed) => {}
            outcome => return outcome,
        }
        tokio::time::sleep(REDIAL_INTERVAL).await;
    }
}

/// Dials a node that has published an address on this machine.
pub(crate) async fn dial_local_node(
    inner: &Arc<MeshInner>,
    node: NodeId,
    known_addrs: KnownAddrs,
) -> JoinAttemptResult {
    let mut result = JoinAttemptResult::default();
    for addr in known_addrs.into_keys() {
        match inner.channel_to(node, addr).await {
            Ok(channel) => result.answered.push((addr, channel.link.peer.id)),
            Err(error) => {
                result.silent.push(addr);
                result.reason = Some(error.to_string());
            }
        }
    }
    result
}

fn join_reasons(reasons: Vec<String>) -> Option<String> {
    let more = reasons.len().saturating_sub(MAX_REASONS);
    let mut shown: Vec<_> = reasons.into_iter().take(MAX_REASONS).collect();
    if more > 0 {
        shown.push(format!("and {more} more"));
    }
    (!shown.is_empty()).then(|| shown.join("; "))
}

impl MeshInner {
    /// Returns the subset of the known addresses and node ids that belongs to current members.
    pub(crate) fn live_nodes<'a>(
        &self,
        known_addrs: impl IntoIterator<Item = (&'a SocketAddr, &'a Option<NodeId>)>,
    ) -> KnownMembers {
        let (mut addrs, mut nodes) = (BTreeSet::new(), BTreeSet::new());
        for (addr, node) in known_addrs {
            addrs.insert(*addr);
            nodes.extend(*node);
        }
        let me = self.me().id;
        let state = self.state();
        nodes.retain(|node| state.alive.contains_key(node));
        let members = state.alive.values().map(|member| member.addr);
        let addrs = match addrs.is_empty() {
            true => addrs,
            false => members.filter(|addr| addrs.contains(addr)).collect(),
        };
        KnownMembers { me, nodes, addrs }
    }
}
