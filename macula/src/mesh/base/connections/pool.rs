#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod attached;

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use nebula_util::backoff::{Backoff, jitter};
use rand::{Rng, RngExt};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::identity::{Member, NodeId};
use crate::rpc::channel::Channel;
use crate::transport::DialError;
use crate::transport::link::PeerLink;

/// Initial and maximum backoff after a failed dial.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), MAX_BACKOFF);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// Two connections that were opened within this time may come from simultaneous dials.
pub(crate) const SIMULTANEOUS_DIAL_WINDOW: Duration = Duration::from_secs(3);

/// The result of a dial, for which several callers may wait.
pub(crate) type PendingDial = watch::Receiver<Option<Result<Arc<Channel>, DialError>>>;

/// A node's connections, at most one active per peer, and its in-flight dials.
#[derive(Debug)]
pub(crate) struct ConnectionPool {
    me: NodeId,
    peers: BTreeMap<NodeId, PooledPeer>,
    /// Replaced channels that are draining their calls.
    retired: Vec<Arc<Channel>>,
    /// The channels between a hub and its leaves. There may be too many to check at each tick.
    attached: BTreeMap<NodeId, Arc<Channel>>,
    /// The attached peers that may have calls in flight.
    awake: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
struct PooledPeer {
    channel: Option<Arc<Channel>>,
    dial: Option<PendingDial>,
    failures: u32,
    not_before: Option<Instant>,
    /// The address that `dial`, `failures` and `not_before` refer to.
    dial_addr: Option<SocketAddr>,
}

/// The current route to a peer.
#[derive(Debug)]
pub(crate) enum PeerRoute {
    Connected(Arc<Channel>),
    /// A dial is in progress.
    Dialling(PendingDial),
    /// The last dials failed, and the backoff has not elapsed.
    Backoff,
    /// There is neither a connection nor a dial.
    None,
}

impl ConnectionPool {
    pub(crate) fn new(me: NodeId) -> Self {
        Self {
            me,
            peers: BTreeMap::new(),
            retired: Vec::new(),
            attached: BTreeMap::new(),
            awake: BTreeSet::new(),
        }
    }

    /// Returns the current route to `peer` at `addr`. A restarted peer has a new address, and dials
    /// to the previous address are ignored.
    pub(crate) fn route(&self, peer: &NodeId, addr: SocketAddr, now: Instant) -> PeerRoute {
        if let Some(channel) = self.channel(peer) {
            // Calls wait while another path to an unresponsive peer is being dialled.
            let dial = self.dial_in_progress(peer).filter(|_| channel.is_unresponsive());
            return match dial {
                Some(dial) => PeerRoute::Dialling(dial.clone()),
                None => PeerRoute::Connected(channel.clone()),
            };
        }
        let peer = self.peers.get(peer).filter(|peer| peer.dial_addr == Some(addr));
        let Some(peer) = peer else { return PeerRoute::None };
        // Ignore a dial whose task exited without a result.
        let live = |dial: &&PendingDial| dial.borrow().is_some() || dial.has_changed().is_ok();
        if let Some(dial) = peer.dial.as_ref().filter(live) {
            return PeerRoute::Dialling(dial.clone());
        }
        match peer.not_before {
            Some(at) if at > now => PeerRoute::Backoff,
            _ => PeerRoute::None,
        }
    }

    pub(crate) fn channel(&self, peer: &NodeId) -> Option<&Arc<Channel>> {
        self.peers.get(peer)?.channel.as_ref().filter(|channel| channel.is_open())
    }

    /// Whether this is the channel that new calls to its peer use.
    pub(crate) fn is_current(&self, channel: &Arc<Channel>) -> bool {
        self.channel(&channel.link.peer.id).is_some_and(|current| Arc::ptr_eq(current, channel))
    }

    /// Returns the channel for a new call, or `None` while another path to an unresponsive peer is
    /// being dialled.
    pub(crate) fn channel_for_call(&self, peer: &NodeId) -> Option<&Arc<Channel>> {
        let is_usable =
            |channel: &&Arc<Channel>| !channel.is_unresponsive() || !self.is_dialling(peer);
        self.channel(peer).filter(is_usable)
    }

    /// Whether no dial to the peer is in flight and its backoff has elapsed.
    pub(crate) fn may_dial(&self, peer: &NodeId, now: Instant) -> bool {
        let not_before = self.peers.get(peer).and_then(|peer| peer.not_before);
        !self.is_dialling(peer) && not_before.is_none_or(|at| at <= now)
    }

    fn is_dialling(&self, peer: &NodeId) -> bool {
        self.dial_in_progress(peer).is_some()
    }

    fn dial_in_progress(&self, peer: &NodeId) -> Option<&PendingDial> {
        let dial = self.peers.get(peer)?.dial.as_ref()?;
        (dial.borrow().is_none() && dial.has_changed().is_ok()).then_some(dial)
    }

    /// Returns whether the last dial of the peer failed, and none has succeeded since.
    pub(crate) fn is_failing(&self, peer: &NodeId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.channel.is_none() && peer.failures > 0)
    }

    /// Returns the active and the draining channels, except for attached ones.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Channel>> {
        self.channels().chain(&self.retired)
    }

    /// Keeps a channel that must not be used for new calls, until it closes.
    pub(crate) fn retire(&mut self, channel: Arc<Channel>) {
        // A closed channel has already been removed, so adding it now would leak it.
        if !channel.link.is_closed() && !self.is_attached(&channel) {
            self.retired.push(channel);
        }
    }

    /// Handles a new generation of a peer: removes and returns the channel to an earlier
    /// generation, and clears that generation's dial failures.
    pub(crate) fn renew(&mut self, member: &Member) -> Option<Arc<Channel>> {
        let generation = member.generation;
        let peer = self.peers.get_mut(&member.id)?;
        let is_earlier_generation = |channel: &Channel| channel.link.peer.generation < generation;
        if peer.channel.as_deref().is_none_or(is_earlier_generation) {
            peer.failures = 0;
            peer.not_before = None;
        }
        peer.channel.take_if(|channel| is_earlier_generation(channel))
    }

    /// Removes peers without a channel, a dial or a recent failure.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.peers.retain(|_, peer| {
            let has_recent_failure = peer.not_before.is_some_and(|at| at + MAX_BACKOFF > now);
            peer.channel.is_some() || peer.dial.is_some() || has_recent_failure
        });
    }

    pub(crate) fn channels(&self) -> impl Iterator<Item = &Arc<Channel>> {
        self.peers.values().filter_map(|peer| peer.channel.as_ref())
    }

    /// Returns up to `limit` channels, in peer id order starting after `after` and wrapping around.
    pub(crate) fn next_channels(&self, after: &NodeId, limit: usize) -> Vec<Arc<Channel>> {
        let later = self.peers.range((Bound::Excluded(after), Bound::Unbounded));
        let peers = later.chain(self.peers.range(..=after));
        let channels = peers.filter_map(|(_, peer)| peer.channel.as_ref());
        channels.filter(|channel| channel.is_open()).take(limit).cloned().collect()
    }

    /// Returns a random channel to a responsive peer, if there are at least `min_channels` such channels.
    pub(crate) fn random_channel(
        &self,
        min_channels: usize,
        rng: &mut impl Rng,
    ) -> Option<Arc<Channel>> {
        let is_responsive =
            |channel: &&Arc<Channel>| channel.is_open() && !channel.is_unresponsive();
        let channels: Vec<_> = self.channels().filter(is_responsive).collect();
        let chosen = channels.get(rng.random_range(0..channels.len().max(1)))?;
        (channels.len() >= min_channels).then(|| Arc::clone(chosen))
    }

    /// Evicts and returns the channels above the limit `limit`, which the caller must close. These
    /// are the least recently used, and have had no calls for at least `min_idle`. This node starts
    /// no further calls on them. Channels to `needed` nodes are never evicted, and do not count
    /// towards the limit.
    pub(crate) fn evict_idle(
        &mut self,
        limit: usize,
        min_idle: Duration,
        needed: &BTreeSet<NodeId>,
    ) -> Vec<Arc<Channel>> {
        // A younger channel may still be needed for the tie-break with a simultaneous dial.
        let min_idle = min_idle.max(SIMULTANEOUS_DIAL_WINDOW);
        // `unused` is called for all channels, because it also updates their time of last use.
        let mut channels: Vec<_> = self
            .channels()
            .map(|channel| (channel.time_since_last_call(), channel.clone()))
            .collect();
        channels.retain(|(_, channel)| !needed.contains(&channel.link.peer.id));
        let surplus = channels.len().saturating_sub(limit);
        channels.retain(|(idle_time, _)| *idle_time >= min_idle);
        channels.sort_by_key(|(idle_time, channel)| (Reverse(*idle_time), channel.link.peer.id));
        let channels = channels.into_iter().map(|(_, channel)| channel);
        let evicted: Vec<_> =
            channels.filter(|channel| channel.close_outgoing_if_idle()).take(surplus).collect();
        for channel in &evicted {
            self.remove(channel);
            self.retire(channel.clone());
        }
        evicted
    }

    pub(crate) fn begin_dial(&mut self, peer: NodeId, addr: SocketAddr, dial: PendingDial) {
        let peer = self.peers.entry(peer).or_default();
        if peer.dial_addr != Some(addr) {
            // Dial state for a previous address does not carry over.
            *peer = PooledPeer {
                channel: peer.channel.take(),
                dial_addr: Some(addr),
                ..PooledPeer::default()
            };
        }
        peer.dial = Some(dial);
    }

    /// Records a failed dial. `random` in 0..1 jitters the backoff.
    pub(crate) fn dial_failed(
        &mut self,
        peer: NodeId,
        dial: &PendingDial,
        now: Instant,
        random: f64,
    ) {
        let Some(peer) = self.end_dial(peer, dial) else { return };
        let delay = BACKOFF.delay(peer.failures);
        peer.failures = peer.failures.saturating_add(1);
        peer.not_before = Some(now + jitter(delay, 0.5, random));
    }

    /// Records a successful dial.
    pub(crate) fn dial_done(&mut self, peer: NodeId, dial: &PendingDial) {
        self.end_dial(peer, dial);
    }

    /// Forgets a dial and returns the entry of its peer, unless a newer dial has replaced it.
    fn end_dial(&mut self, peer: NodeId, dial: &PendingDial) -> Option<&mut PooledPeer> {
        let peer = self.peers.get_mut(&peer)?;
        peer.dial.take_if(|current| current.same_channel(dial))?;
        Some(peer)
    }

    /// Adds a new channel, and returns the channel that must no longer be used.
    ///
    /// When two nodes dial each other simultaneously, both keep the connection dialled by the node
    /// with the smaller id. When one node dials twice simultaneously, both keep the connection with
    /// the smaller token. Of two simultaneous connections, direct beats relayed, and UDP beats TCP.
    /// Otherwise, or if the older connection is unresponsive, the newer one replaces it.
    pub(crate) fn insert(&mut self, channel: Arc<Channel>) -> Option<Arc<Channel>> {
        let me = self.me;
        let link = &channel.link;
        let id = link.peer.id;
        if link.is_closed() {
            // The channel closed and was removed before it was added here.
            return None;
        }
        let peer = self.peers.entry(id).or_default();
        peer.failures = 0;
        peer.not_before = None;
        let preferred = |link: &PeerLink| link.dialled == (me < id);
        let path_cost =
            |link: &PeerLink| 2 * u8::from(link.is_relayed) + u8::from(link.is_tunnelled);
        // Both ends compare both generations, or each would keep another connection.
        let generations = |link: &PeerLink| (link.peer.generation, link.local_generation);
        let outranks = |old: &Channel| {
            let is_open = old.is_open();
            let is_unresponsive = old.is_unresponsive();
            let old = &old.link;
            if !is_open || generations(old) != generations(link) {
                return is_open && generations(old) > generations(link);
            }
            let is_simultaneous =
                link.since.saturating_duration_since(old.since) < SIMULTANEOUS_DIAL_WINDOW;
            match path_cost(old).cmp(&path_cost(link)) {
                // The worse path was dialled before the better one existed, or because the better
                // one is unresponsive.
                Ordering::Less => return is_simultaneous && !is_unresponsive,
                Ordering::Greater => return false,
                Ordering::Equal if is_unresponsive => return false,
                Ordering::Equal => {}
            }
            match (preferred(old), preferred(link)) {
                (true, false) => is_simultaneous,
                (false, true) => false,
                _ => is_simultaneous && old.token < link.token,
            }
        };
        match peer.channel.take() {
            Some(old) if outranks(&old) => {
                peer.channel = Some(old);
                Some(channel)
            }
            old => {
                peer.channel = Some(channel);
                old
            }
        }
    }

    /// Removes a closed channel. Returns false if it has already been replaced.
    pub(crate) fn remove(&mut self, channel: &Arc<Channel>) -> bool {
        self.detach(channel);
        self.retired.retain(|retired| !Arc::ptr_eq(retired, channel));
        let Some(peer) = self.peers.get_mut(&channel.link.peer.id) else { return false };
        let current = peer.channel.as_ref().is_some_and(|current| Arc::ptr_eq(current, channel));
        if current {
            peer.channel = None;
        }
        current
    }

    /// Removes and returns all channels to a defunct generation of a peer, so that the caller can
    /// close them. A channel to a later generation is kept.
    pub(crate) fn forget(&mut self, member: &Member) -> Vec<Arc<Channel>> {
        let is_defunct = |channel: &Channel| {
            let peer = &channel.link.peer;
            peer.id == member.id && peer.generation <= member.generation
        };
        let mut channels: Vec<_> =
            self.retired.extract_if(.., |channel| is_defunct(channel)).collect();
        if let Some(peer) = self.peers.get_mut(&member.id) {
            channels.extend(peer.channel.take_if(|channel| is_defunct(channel)));
            if peer.channel.is_none() {
                self.peers.remove(&member.id);
            }
        }
        channels
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test(start_paused = true)]
    #[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary `Instant`")]
    async fn newer_dial_continues_when_an_older_one_finishes() {
        let (id, now) = (NodeId::from_bytes([2; 32]), Instant::now());
        let addr = |port| SocketAddr::from(([10, 0, 0, 2], port));
        for (new_port, has_failed) in [(1, false), (1, true), (2, false), (2, true)] {
            let mut pool = ConnectionPool::new(NodeId::from_bytes([1; 32]));
            let ((_old, old), (_new, new)) = (watch::channel(None), watch::channel(None));
            pool.begin_dial(id, addr(1), old.clone());
            // The peer is restarted, at the same address or at another one.
            pool.forget(&Member { id, addr: addr(1), generation: 1 });
            pool.begin_dial(id, addr(new_port), new.clone());
            if has_failed {
                pool.dial_failed(id, &old, now, 0.5)
            } else {
                pool.dial_done(id, &old)
            }
            let route = pool.route(&id, addr(new_port), now);
            assert_matches!(route, PeerRoute::Dialling(_));
            pool.dial_failed(id, &new, now, 0.5);
            assert_matches!(pool.route(&id, addr(new_port), now), PeerRoute::Backoff);
        }
    }
}
