//! A hub's table of the leaves that are attached to it.
//!
//! A *leaf* is a node that is not a member, and that serves and calls through one connection to a
//! member, its *hub*. The hub keeps the leaf's record here instead of gossiping it. The table finds
//! leaves by id and by name, publishes them in the DHT, and keeps a bounded log of changes, so that
//! a watcher can ask what has changed since the version that it last saw.
//!
//! A *clone* is a second process with the same key as a leaf. Both have the same id, so each
//! replaces the other's attachment.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use nebula_util::fnv::fnv1a;
use tokio::time::Instant;

use crate::dht::Publication;
use crate::directory::NodeRecord;
use crate::identity::NodeId;
use crate::rpc::channel::Channel;
use crate::rpc::signed::NodeClock;
use crate::wire::fleet_message::{HubAddr, Offer};

/// The length of the change log. A watcher that is further behind must read all leaves.
const MAX_CHANGES: usize = 4096;
/// How long a leaf counts as cloned after the clone's last heartbeat. This is longer than a clone
/// takes to send a heartbeat, back off and attach again.
const CLONE_TTL: Duration = Duration::from_secs(90);

/// A snapshot of an attached leaf.
#[derive(Clone, Debug)]
pub struct Leaf {
    /// The record and the method details that the leaf has sent.
    pub(super) offer: Arc<Offer>,
    pub(super) channel: Arc<Channel>,
    /// The other hubs as of the leaf's last heartbeat or attachment. The leaf has been sent a
    /// sample of them, and gets a new one when the list is replaced.
    pub(super) known_hubs: Arc<[HubAddr]>,
    /// The leaf's clock, as of its last heartbeat.
    pub clock: NodeClock,
    /// Identifies the attachment: the version of the table before it.
    pub serial: u64,
    /// When another process with the leaf's key has last sent a heartbeat.
    pub(super) clone_seen_at: Option<Instant>,
}

impl Leaf {
    /// The leaf's record. Its name and tags are certified, if the leaf has a certificate.
    pub fn record(&self) -> &NodeRecord {
        &self.offer.record
    }

    /// The hash of the types of the method with this wire id.
    pub fn types_key(&self, method: u64) -> Option<[u8; 8]> {
        self.offer.types.get(&method).copied()
    }

    /// Whether other leaves may call the method with this wire id.
    pub fn is_open(&self, method: u64) -> bool {
        self.offer.open_methods.contains(&method)
    }

    /// The age of the leaf's connection.
    pub fn age(&self) -> Duration {
        self.channel.link.since.elapsed()
    }

    /// The time since the leaf has sent anything, up to a second too long.
    pub fn idle_time(&self) -> Duration {
        self.channel.link.time_since_received().min(self.clock.age())
    }

    /// The round-trip time from the hub, or `None` while the leaf is unresponsive.
    pub fn round_trip(&self) -> Option<Duration> {
        (!self.channel.is_unresponsive()).then(|| self.channel.link.last_round_trip())
    }

    /// Whether a second device with the same key competes for this attachment.
    pub fn has_clone(&self) -> bool {
        self.clone_seen_at.is_some_and(|at| at.elapsed() < CLONE_TTL)
    }

    /// Resolves when the leaf's connection has closed. This method is cancel safe.
    pub async fn disconnected(&self) {
        self.channel.link.closed.cancelled().await;
    }

    /// Charges the leaf's quota as if its last request had this many more bytes.
    pub fn charge(&self, bytes: usize) {
        self.channel.add_to_quota(bytes);
    }

    /// How long the leaf must pause until it has half of the burst of its quota again.
    pub fn quota_backlog(&self) -> std::time::Duration {
        self.channel.quota_backlog()
    }

    /// The hub's [`leaf_calls_per_second`](crate::Limits::leaf_calls_per_second).
    pub fn quota(&self) -> u32 {
        self.channel.quota_rate()
    }

    fn name_key(&self) -> (String, NodeId) {
        (short_name(&self.record().name), self.record().node)
    }
}

/// Publishes a key in the DHT, if that is possible.
pub(super) type PublishKey = Box<dyn Fn(String) -> Option<Publication> + Send>;

/// The DHT key under which a hub publishes a leaf with this name, or with this id in hexadecimal.
pub fn leaf_key(name: &str) -> String {
    format!("nebula.leaf/{:x}", fnv1a(0, short_name(name).as_bytes()))
}

#[derive(Default)]
pub(super) struct LeafTable {
    /// `None` if leaves are not published in the DHT.
    pub(super) publish: Option<PublishKey>,
    /// Each leaf's DHT entries: one for its name, and one for its id.
    publications: BTreeMap<NodeId, [Option<Publication>; 2]>,
    by_id: BTreeMap<NodeId, Leaf>,
    /// An index by the part of the name before the `@`, which need not be unique.
    by_short_name: BTreeSet<(String, NodeId)>,
    /// Grows by one with each change.
    version: u64,
    /// The leaves of the latest changes, oldest first.
    changes: VecDeque<NodeId>,
}

impl LeafTable {
    /// `version` must be random, so that no version of an earlier run is valid.
    pub(super) fn new(version: u64) -> Self {
        Self { version, ..Self::default() }
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// The leaves that have attached, changed or detached since `version`. Returns `None` if the
    /// change log does not cover that version.
    pub(super) fn changed_since(&self, version: u64) -> Option<BTreeSet<NodeId>> {
        let count = usize::try_from(self.version.checked_sub(version)?).ok()?;
        let first = self.changes.len().checked_sub(count)?;
        Some(self.changes.range(first..).copied().collect())
    }

    /// Whether the leaf is known never to have been attached. A full change log may have dropped
    /// entries, so this is then false for every leaf.
    pub(super) fn is_new(&self, id: &NodeId) -> bool {
        self.changes.len() < MAX_CHANGES && !self.changes.contains(id)
    }

    pub(super) fn record_change(&mut self, id: NodeId) {
        if self.changes.len() == MAX_CHANGES {
            self.changes.pop_front();
        }
        self.changes.push_back(id);
        self.version += 1;
    }

    /// Handles a heartbeat that arrives on a replaced connection of a leaf, and marks the leaf as
    /// cloned if another process has sent it. Each process has its own randomly offset clock, so a
    /// `clock` that is far from the attached leaf's belongs to another process.
    pub(super) fn check_for_clone(&mut self, id: &NodeId, clock: u64, now: Instant) {
        const MAX_DRIFT_MS: u64 = 3_600_000;
        if let Some(leaf) = self.by_id.get_mut(id)
            && leaf.clock.at(now).abs_diff(clock) > MAX_DRIFT_MS
        {
            leaf.clone_seen_at = Some(now);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn all(&self) -> Vec<Leaf> {
        self.by_id.values().cloned().collect()
    }

    pub(super) fn get(&self, id: &NodeId) -> Option<&Leaf> {
        self.by_id.get(id)
    }

    /// The leaf that is attached by this channel. The caller must not change its name, which is a
    /// key in `by_short_name`.
    pub(super) fn on_channel(&mut self, channel: &Arc<Channel>) -> Option<&mut Leaf> {
        self.by_id.get_mut(&channel.link.peer.id).filter(|leaf| Arc::ptr_eq(&leaf.channel, channel))
    }

    /// The leaves whose names equal this one up to the `@`.
    pub(super) fn with_short_name(&self, name: &str) -> impl Iterator<Item = &Leaf> {
        // The lowest and the highest id bound all entries with this name.
        let [first, last] =
            [0, u8::MAX].map(|byte| (short_name(name), NodeId::from_bytes([byte; 32])));
        self.by_short_name.range(first..=last).filter_map(|(_, id)| self.by_id.get(id))
    }

    /// Adds a leaf, or replaces the one with the same id. Sets its `serial`, and carries over when
    /// a clone was last seen.
    pub(super) fn insert(&mut self, mut leaf: Leaf) {
        let id = leaf.record().node;
        leaf.serial = self.version;
        leaf.clone_seen_at = self.get(&id).and_then(|previous| previous.clone_seen_at);
        self.remove(&id);
        self.record_change(id);
        if let Some(publish) = &self.publish {
            let NodeRecord { node, name, .. } = leaf.record();
            self.publications
                .insert(*node, [leaf_key(name), leaf_key(&node.to_string())].map(publish));
        }
        self.by_short_name.insert(leaf.name_key());
        self.by_id.insert(id, leaf);
    }

    pub(super) fn remove(&mut self, id: &NodeId) {
        if let Some(leaf) = self.by_id.remove(id) {
            self.by_short_name.remove(&leaf.name_key());
            self.publications.remove(id);
            self.record_change(*id);
        }
    }
}

fn short_name(name: &str) -> String {
    name.split_once('@').map_or(name, |(short, _)| short).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_listed_only_since_a_version_that_the_log_covers() {
        let [a, b] = [1, 2].map(|byte| NodeId::from_bytes([byte; 32]));
        let mut table = LeafTable::new(10);
        table.record_change(a);
        let since = [9, 10, 11, 12].map(|version| table.changed_since(version));
        assert_eq!(since, [None, Some([a].into()), Some([].into()), None]);
        (0..MAX_CHANGES).for_each(|_| table.record_change(b));
        assert_eq!([10, 11].map(|version| table.changed_since(version)), [None, Some([b].into())]);
    }
}
