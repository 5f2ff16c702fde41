//! Dials one seed or one local node.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt};
use nebula_util::collect::CollectMap as _;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::identity::{Member, NodeId};
use crate::incidents::IncidentCause;
use crate::join::Seed;
use crate::join::attempt::JoinAttemptResult;
use crate::join::seed_census::{KnownAddrs, KnownMembers};
use crate::join::seeds::resolve::{NameResolver, ResolvedSeed, look_up};
use crate::limits::MAX_SEED_ADDRS;
use crate::membership::MembershipInput;
use crate::mesh::base::Core;
use crate::mesh::base::cluster::Cluster;
use crate::mesh::base::connections::Connections;
use crate::mesh::base::join_status::JoinStatus;
use crate::mesh::base::local::LocalNode;
use crate::mesh::base::reach::Reachability;
use crate::mesh::dial::Dialler;
use crate::mesh::gossip::members::MemberTracker;
use crate::rpc::channel::Channel;
use crate::transport::DialError;

/// Delay before the next address of a seed is dialled while the previous ones have not answered.
/// This is the Happy Eyeballs delay (RFC 8305, section 5), because a QUIC handshake takes no longer
/// than a TCP one.
const HAPPY_EYEBALLS_DELAY: Duration = Duration::from_millis(250);
/// Head start for the lookup of a name, before the seed is also dialled without it.
const LOOKUP_HEAD_START: Duration = Duration::from_millis(500);
/// Delay before redialling an address on which nothing listens.
const REDIAL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of addresses whose errors are reported.
const MAX_REASONS: usize = 4;

fn join_reasons(reasons: Vec<String>) -> Option<String> {
    let more = reasons.len().saturating_sub(MAX_REASONS);
    let mut shown: Vec<_> = reasons.into_iter().take(MAX_REASONS).collect();
    if more > 0 {
        shown.push(format!("and {more} more"));
    }
    (!shown.is_empty()).then(|| shown.join("; "))
}

/// Runs the attempts that the join task schedules.
pub(crate) struct SeedDialler {
    local: Arc<LocalNode>,
    reach: Arc<Reachability>,
    cluster: Arc<Cluster>,
    join_status: Arc<JoinStatus>,
    connections: Arc<Connections>,
    dialler: Arc<Dialler>,
    members: Arc<MemberTracker>,
    /// The nodes that have answered at a seed while this node was isolated. An attempt reports them
    /// only when its dials of unresponsive addresses have timed out.
    pub(crate) responders: watch::Sender<BTreeSet<NodeId>>,
}

impl SeedDialler {
    pub(crate) fn new(
        core: &Core,
        dialler: &Arc<Dialler>,
        members: &Arc<MemberTracker>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            reach: core.reach.clone(),
            cluster: core.cluster.clone(),
            join_status: core.join_status.clone(),
            connections: core.connections.clone(),
            dialler: dialler.clone(),
            members: members.clone(),
            responders: watch::Sender::default(),
        })
    }

    /// Resolves the seed, and dials its addresses. If the lookup fails or is slow, races it against
    /// the previous addresses, or against a proxy, which resolves the name itself.
    pub(crate) async fn dial_seed_addrs(
        self: &Arc<Self>,
        seed: &Seed,
        resolver: &dyn NameResolver,
        rng: StdRng,
        known: KnownAddrs,
    ) -> JoinAttemptResult {
        let mut lookup = look_up(seed, resolver, rng).boxed();
        let mut fallback = self.dial_unresolved(seed, &known).boxed();
        let found = match timeout(LOOKUP_HEAD_START, &mut lookup).await {
            Ok(found) => found,
            Err(_) => tokio::select! {
                found = &mut lookup => found,
                result = &mut fallback => {
                    if !result.answered.is_empty() {
                        return result;
                    }
                    fallback = std::future::ready(result).boxed();
                    lookup.await
                }
            },
        };
        match found {
            Ok(ResolvedSeed { mut addrs, is_complete }) => {
                drop(fallback);
                // If only some hosts were resolved, also dial the previously known addresses.
                let previous = known.keys().filter(|addr| !is_complete && !addrs.contains(addr));
                addrs.extend(previous.copied().collect::<Vec<_>>());
                addrs.truncate(MAX_SEED_ADDRS);
                let result = self.dial_addrs(seed, addrs.clone(), &known).await;
                JoinAttemptResult { addrs: Some(addrs), ..result }
            }
            Err(error) => {
                let mut result = fallback.await;
                result.is_unknown_name = error.is_unknown_name();
                result.cause = Some(error.incident_cause());
                result.reason =
                    join_reasons([error.to_string()].into_iter().chain(result.reason).collect());
                result
            }
        }
    }

    /// Dials a seed without a lookup: at its previous addresses, or else by name through a proxy,
    /// because some networks resolve names only there.
    async fn dial_unresolved(
        self: &Arc<Self>,
        seed: &Seed,
        known: &KnownAddrs,
    ) -> JoinAttemptResult {
        if !known.is_empty() {
            return self.dial_addrs(seed, known.keys().copied().collect(), known).await;
        }
        let mut result = JoinAttemptResult::default();
        let targets = self.dialler.seed_targets(seed.name(), None, seed.port());
        if !targets.is_empty() {
            match self.dialler.dial_tcp(&targets, None).await {
                Ok(channel) => result.answered.push((channel.link.peer.addr, channel.link.peer.id)),
                Err(error) => result.reason = Some(format!("over TCP, {error}")),
            }
        }
        result
    }

    /// Dials the addresses in turn until a node that was not already a member answers.
    async fn dial_addrs(
        self: &Arc<Self>,
        seed: &Seed,
        addrs: Vec<SocketAddr>,
        known: &KnownAddrs,
    ) -> JoinAttemptResult {
        let mut result = JoinAttemptResult::default();
        let mut reasons = Vec::new();
        let last_responder = |addr: &SocketAddr| known.get(addr).copied().flatten();
        let known_addrs: KnownAddrs =
            addrs.iter().map(|addr| (*addr, last_responder(addr))).collect_map();
        let known_members = self.known_members(&known_addrs);
        let mut waiting =
            addrs.into_iter().filter(|addr| !known_members.is_at(*addr, last_responder(addr)));

        // Snapshot the members first, because a successful dial makes the peer a member.
        let members: BTreeSet<_> = self.cluster.state().members().keys().copied().collect();

        // Once a node answers, stop waiting for processes to listen at the other addresses.
        let found_new_member = Arc::new(AtomicBool::new(false));
        let mut dials = FuturesUnordered::new();
        loop {
            // In-flight dials run to completion, because the peer may already have a connection.
            let next = if found_new_member.load(Ordering::Relaxed) { None } else { waiting.next() };
            let has_started_dial = next.is_some();
            if let Some(addr) = next {
                let udp = Arc::clone(self).dial_seed(addr, Arc::clone(&found_new_member)).boxed();
                let targets = self.dialler.seed_targets(seed.name(), Some(addr), addr.port());
                dials.push(async move {
                    (addr, self.dialler.dial_udp_or_tcp(addr, udp, &targets, None).await)
                });
            }
            let (addr, outcome) = tokio::select! {
                Some(done) = dials.next() => done,
                () = tokio::time::sleep(HAPPY_EYEBALLS_DELAY), if has_started_dial => continue,
                else => break,
            };
            match outcome {
                Ok(channel) => {
                    let peer = channel.link.peer.id;
                    found_new_member.fetch_or(!members.contains(&peer), Ordering::Relaxed);
                    result.answered.push((addr, peer));
                    self.responders.send_if_modified(|responders| {
                        self.join_status.is_isolated()
                            && responders.len() < MAX_SEED_ADDRS
                            && responders.insert(peer)
                    });
                    self.remove_predecessors(channel.link.peer).await;
                }
                Err(DialError::OwnAddress) => result.answered.push((addr, self.local.me().id)),
                Err(error) => {
                    result.unresponsive.push(addr);
                    let cause = error.incident_cause();
                    result.refused.extend((cause == IncidentCause::NotListening).then_some(addr));
                    result.cause.get_or_insert(cause);
                    result.was_rejected |= error.is_rejection();
                    let is_literal = seed.literal().is_some();
                    reasons.push(if is_literal {
                        error.to_string()
                    } else {
                        format!("{addr}: {error}")
                    });
                }
            }
        }
        result.reason = join_reasons(reasons);
        result
    }

    /// Dials an address of a seed, retrying until the dial timeout if nothing listens there. The seed
    /// may still be starting, for example when a whole cluster starts simultaneously.
    async fn dial_seed(
        self: Arc<Self>,
        addr: SocketAddr,
        found_new_member: Arc<AtomicBool>,
    ) -> Result<Arc<Channel>, DialError> {
        let deadline = Instant::now() + self.local.limits.dial_timeout;
        // An isolated node that has a peer needs the refusal in order to join it.
        let has_peer = || {
            found_new_member.load(Ordering::Relaxed)
                || (self.join_status.is_isolated() && self.join_status.has_met_peer())
        };
        let mut was_refused = false;
        loop {
            match self.dialler.dial(addr, None).await {
                Err(DialError::NotListening) if Instant::now() < deadline && !has_peer() => {
                    was_refused = true;
                }
                // Except on loopback, Linux limits the rate of its refusals to one per second.
                Err(DialError::Timeout(_)) if was_refused => return Err(DialError::NotListening),
                outcome => return outcome,
            }
            tokio::time::sleep(REDIAL_INTERVAL).await;
        }
    }

    /// Dials a node that has published an address on this machine.
    pub(crate) async fn dial_local_node(
        self: &Arc<Self>,
        node: NodeId,
        known_addrs: KnownAddrs,
    ) -> JoinAttemptResult {
        let mut result = JoinAttemptResult::default();
        for addr in known_addrs.into_keys() {
            match self.dialler.channel_to(node, addr).await {
                Ok(channel) => result.answered.push((addr, channel.link.peer.id)),
                Err(error) => {
                    result.unresponsive.push(addr);
                    result.reason = Some(error.to_string());
                }
            }
        }
        result
    }

    /// Returns the subset of the known addresses and node ids that belongs to current members,
    /// except for members that [need a redial](Self::needs_redial).
    pub(crate) fn known_members<'a>(
        &self,
        known_addrs: impl IntoIterator<Item = (&'a SocketAddr, &'a Option<NodeId>)>,
    ) -> KnownMembers {
        let mut addrs = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for (addr, node) in known_addrs {
            addrs.insert(*addr);
            nodes.extend(*node);
        }
        let me = self.local.me().id;
        let is_known =
            |member: &&Member| addrs.contains(&member.addr) || nodes.contains(&member.id);
        let mut members =
            Vec::from_iter(self.cluster.state().members().values().filter(is_known).copied());
        members.retain(|member| !self.needs_redial(&member.id));
        let nodes = members.iter().map(|member| member.id).collect();
        KnownMembers { me, nodes, addrs: members.iter().map(|member| member.addr).collect() }
    }

    /// Whether a seed is dialled although this member is known there. A relay or a hub may be the
    /// only path into the cluster, and may have restarted with a new key, so waiting until the
    /// member is declared dead would stall all calls.
    fn needs_redial(&self, member: &NodeId) -> bool {
        let is_relay = || {
            self.cluster
                .state()
                .replica()
                .get(member)
                .is_some_and(|signed| signed.record().is_relay())
        };
        if self.local.is_partial {
            self.connections.channel(member).is_none_or(|channel| channel.is_unresponsive())
        } else {
            self.is_suspect(member) && is_relay()
        }
    }

    /// Whether a member is unresponsive, or its connection was lost.
    fn is_suspect(&self, member: &NodeId) -> bool {
        match self.connections.channel(member) {
            Some(channel) => channel.is_unresponsive(),
            // A node never closes the connection to one of its own relays.
            None => {
                self.reach.relays().contains_key(member)
                    || self.connections.pool().is_failing(member)
            }
        }
    }

    /// Removes the unresponsive members at the address at which `successor` has just answered.
    async fn remove_predecessors(self: &Arc<Self>, successor: Member) {
        let is_replaced =
            |member: &&Member| member.addr == successor.addr && member.id != successor.id;
        let replaced =
            Vec::from_iter(self.cluster.state().members().values().filter(is_replaced).copied());
        // Relays behind one load balancer may advertise the same address, and both respond.
        for member in replaced.into_iter().filter(|member| self.is_suspect(&member.id)) {
            if self.local.is_hidden() {
                self.members.mark_down(member);
            } else {
                self.local.membership.send(MembershipInput::Lost(member)).await;
            }
        }
    }
}
