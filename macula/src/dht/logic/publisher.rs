//! A node's own records, and their replication to the owners.
//!
//! Each participant has a set of dirty keys, and at most one update in flight. An update carries
//! the current values of its keys, so changes coalesce and retries are idempotent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nebula_util::backoff::Backoff;
use tokio::time::Instant;

use super::message::{MAX_CHANGES, MAX_RECORDS, Reply, Update, Value};
use super::placement::Placement;
use super::store::LEASE;
use crate::identity::NodeId;

/// An update takes no further change once its keys and metadata have this size.
const BATCH_BYTES: usize = 32 << 10;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

type Records = BTreeMap<(Arc<str>, u64), Value>;

pub(crate) struct Publisher {
    me: NodeId,
    placement: Arc<Placement>,
    /// The values by key and handle. The newest handle of each key is published.
    records: Records,
    /// The number of handles with each TTL.
    ttls: BTreeMap<Duration, usize>,
    /// All participants, including this node.
    peers: BTreeMap<NodeId, Peer>,
    /// A logical clock that numbers handles, changes and updates.
    clock: u64,
}

#[derive(Default)]
struct Peer {
    dirty: BTreeSet<Arc<str>>,
    /// The peer has acknowledged all changes before this logical time, or all if it is `None`.
    pending_since: Option<u64>,
    /// The logical time of the latest change.
    changed_at: u64,
    acknowledged: Option<u64>,
    in_flight: Option<InFlight>,
    sent_at: Option<Instant>,
    failure: Option<Failure>,
}

struct InFlight {
    sequence: u64,
    keys: Vec<Arc<str>>,
    is_last: bool,
}

/// Consecutive failures of the updates to one participant.
pub(crate) struct Failure {
    pub(crate) since: Instant,
    pub(crate) reason: String,
    retries: u32,
}

impl Publisher {
    pub(crate) fn new(me: NodeId) -> Self {
        Self {
            me,
            placement: Arc::default(),
            records: BTreeMap::new(),
            ttls: BTreeMap::new(),
            peers: BTreeMap::new(),
            clock: 0,
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        newest(&self.records, &key.into())
    }

    /// Returns the new handle, or `None` at the limit of records.
    pub(crate) fn insert(&mut self, key: &Arc<str>, value: Value) -> Option<u64> {
        if self.records.len() >= MAX_RECORDS {
            return None;
        }
        self.mark_dirty(key);
        *self.ttls.entry(value.ttl).or_default() += 1;
        self.records.insert((key.clone(), self.clock), value);
        Some(self.clock)
    }

    pub(crate) fn remove(&mut self, key: &Arc<str>, handle: u64) {
        let Some(Value { ttl, .. }) = self.records.remove(&(key.clone(), handle)) else { return };
        if let Some(count @ 2..) = self.ttls.remove(&ttl) {
            self.ttls.insert(ttl, count - 1);
        }
        self.mark_dirty(key);
    }

    /// Schedules the records whose owners have changed, and announces the epoch to all peers.
    pub(crate) fn set_placement(&mut self, placement: &Arc<Placement>) {
        if placement.epoch() == self.placement.epoch() {
            return;
        }
        let earlier = std::mem::replace(&mut self.placement, placement.clone());
        self.clock += 1;
        self.peers.retain(|node, _| placement.retains(&earlier, node));
        for node in placement.ids() {
            self.peers.entry(node).or_default().mark_changed(self.clock);
        }
        for (key, _) in self.records.keys() {
            let old = earlier.owners(key).filter(|node| placement.retains(&earlier, node));
            let old = Vec::from_iter(old);
            let new = Vec::from_iter(placement.owners(key));
            for node in
                old.iter().chain(&new).filter(|owner| old.contains(owner) != new.contains(owner))
            {
                if let Some(peer) = self.peers.get_mut(node) {
                    peer.dirty.insert(key.clone());
                }
            }
        }
    }

    /// Returns the updates that are due. Each needs a call of [`on_reply`](Self::on_reply).
    pub(crate) fn poll(&mut self, now: Instant) -> Vec<(NodeId, Update)> {
        let due = self.schedule(now).filter(|(_, due_at)| *due_at <= now);
        let due = Vec::from_iter(due.map(|(node, _)| node));
        due.into_iter().filter_map(|node| Some((node, self.next_update(node, now)?))).collect()
    }

    pub(crate) fn next_poll(&self, now: Instant) -> Option<Instant> {
        self.schedule(now).map(|(_, due_at)| due_at).min()
    }

    pub(crate) fn on_reply(
        &mut self,
        node: NodeId,
        sequence: u64,
        reply: Result<Reply, String>,
        now: Instant,
    ) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let Some(sent) = peer.in_flight.take_if(|batch| batch.sequence == sequence) else { return };
        let is_out_of_sync = reply == Ok(Reply::OutOfSync);
        let reason = match reply {
            Ok(Reply::Applied) => return peer.acknowledge(&sent),
            Ok(Reply::OutOfSync) => "node has lost earlier updates".into(),
            Ok(Reply::UnknownPublisher) => "node does not know this publisher".into(),
            Ok(_) => "unexpected reply".into(),
            Err(reason) => reason,
        };
        peer.failure = Some(match peer.failure.take() {
            Some(it) => Failure { reason, retries: it.retries.saturating_add(1), ..it },
            None => Failure { reason, retries: 0, since: now },
        });
        peer.dirty.extend(sent.keys);
        // Removed keys would otherwise accumulate for as long as the peer fails.
        if is_out_of_sync || peer.dirty.len() > 2 * MAX_RECORDS {
            let is_owned = |key: &&Arc<str>| self.placement.owners(key).any(|owner| owner == node);
            peer.dirty =
                self.records.keys().map(|(key, _)| key).filter(is_owned).cloned().collect();
            peer.acknowledged = None;
            peer.mark_changed(self.clock);
        }
    }

    pub(crate) fn clock(&self) -> u64 {
        self.clock
    }

    /// Returns a participant that has not acknowledged all changes up to this logical time.
    pub(crate) fn lagging_peer(&self, clock: u64) -> Option<NodeId> {
        if !self.peers.contains_key(&self.me) {
            return Some(self.me);
        }
        let lags = |peer: &Peer| peer.pending_since.is_some_and(|since| since <= clock);
        self.peers.iter().find(|(_, peer)| lags(peer)).map(|(node, _)| *node)
    }

    pub(crate) fn failures(&self) -> impl Iterator<Item = (NodeId, &Failure)> {
        self.active_peers().filter_map(|(node, peer)| Some((*node, peer.failure.as_ref()?)))
    }

    fn mark_dirty(&mut self, key: &Arc<str>) {
        self.clock += 1;
        for node in self.placement.owners(key) {
            if let Some(peer) = self.peers.get_mut(&node) {
                peer.dirty.insert(key.clone());
                peer.mark_changed(self.clock);
            }
        }
    }

    /// A node that drains is no participant, and sends no updates.
    fn active_peers(&self) -> impl Iterator<Item = (&NodeId, &Peer)> {
        self.peers.contains_key(&self.me).then_some(&self.peers).into_iter().flatten()
    }

    /// When the next update of each peer is due.
    fn schedule(&self, now: Instant) -> impl Iterator<Item = (NodeId, Instant)> {
        let renewal_interval = self.ttls.keys().next().map_or(LEASE, |ttl| LEASE.min(*ttl)) / 3;
        let idle = self.active_peers().filter(|(_, peer)| peer.in_flight.is_none());
        idle.map(move |(node, peer)| {
            let delay = match (&peer.failure, peer.pending_since) {
                (Some(failure), _) => RETRY_BACKOFF.delay(failure.retries),
                (None, Some(_)) => Duration::ZERO,
                (None, None) => renewal_interval,
            };
            (*node, peer.sent_at.map_or(now, |sent_at| sent_at + delay))
        })
    }

    fn next_update(&mut self, node: NodeId, now: Instant) -> Option<Update> {
        let incarnation = self.placement.incarnation(&self.me)?;
        let peer = self.peers.get_mut(&node)?;
        let mut keys = Vec::new();
        let mut changes = Vec::new();
        let mut bytes = 0;
        while keys.len() < MAX_CHANGES
            && bytes < BATCH_BYTES
            && let Some(key) = peer.dirty.pop_first()
        {
            let is_owner = self.placement.owners(&key).any(|owner| owner == node);
            let value = newest(&self.records, &key).filter(|_| is_owner).cloned();
            bytes += key.len() + value.as_ref().map_or(0, |value| value.metadata.len());
            changes.push((key.to_string(), value));
            keys.push(key);
        }
        self.clock += 1;
        let sequence = self.clock;
        let is_last = peer.dirty.is_empty();
        peer.in_flight = Some(InFlight { sequence, keys, is_last });
        peer.sent_at = Some(now);
        let complete_for = is_last.then(|| self.placement.epoch());
        Some(Update { incarnation, sequence, base: peer.acknowledged, complete_for, changes })
    }
}

impl Peer {
    fn mark_changed(&mut self, clock: u64) {
        self.pending_since.get_or_insert(clock);
        self.changed_at = clock;
    }

    fn acknowledge(&mut self, sent: &InFlight) {
        self.acknowledged = Some(sent.sequence);
        self.failure = None;
        if sent.is_last {
            self.pending_since = (self.changed_at > sent.sequence).then_some(sent.sequence + 1);
        }
    }
}

fn newest<'a>(records: &'a Records, key: &Arc<str>) -> Option<&'a Value> {
    let ((found, _), value) = records.range(..=(key.clone(), u64::MAX)).next_back()?;
    (found == key).then_some(value)
}
