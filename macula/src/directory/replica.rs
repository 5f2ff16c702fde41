//! A node's replica of the directory.
//!
//! Merging keeps the record with the highest `(incarnation, version)`, so it is commutative and
//! idempotent: replicas that received the same records are equal.
//!
//! A removed record leaves a tombstone for [`TOMBSTONE_TTL`], so that a late copy cannot resurrect
//! it. The tombstone is cleared early only by a newer record, or by [`DirectoryReplica::readmit`]
//! when an unreachable member returns with an unchanged record.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::encoding::{ListCodecError, decode_list, encode_list};
use super::record::{NodeRecord, NodeStatus, SignedRecord};
use crate::identity::NodeId;

/// Maximum number of records in a replica. Tombstones have a separate limit of the same size.
pub(crate) const MAX_RECORDS: usize = 16_384;
/// How long copies of a removed record are rejected.
pub(crate) const TOMBSTONE_TTL: Duration = Duration::from_secs(600);
/// How long the record of a non-member is kept.
pub(crate) const NON_MEMBER_TTL: Duration = Duration::from_secs(30);

/// The minimum size of a digest entry: an id, and two integers of at least a byte.
const MIN_DIGEST_ENTRY_BYTES: usize = 34;

/// The known records of all nodes, by node.
#[derive(Debug, Default)]
pub(crate) struct DirectoryReplica {
    rows: BTreeMap<NodeId, ReplicaEntry>,
    tombstones: Tombstones,
    /// The cached summary, which is cleared when a row changes.
    summary: Cell<Option<u64>>,
}

#[derive(Debug)]
struct ReplicaEntry {
    signed: SignedRecord,
    absent_since: Option<Instant>,
    /// Whether the node has been a member at any time since this record arrived.
    was_member: bool,
}

/// The result of [`DirectoryReplica::insert`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RecordInsertResult {
    /// The first record of its node. It should be forwarded.
    New,
    /// The record replaces an older one. It should be forwarded.
    Updated,
    /// The record is known, or older than a known or removed one. Nothing changed.
    Stale,
    /// The replica is at capacity. Nothing changed.
    Full,
}

/// A digest entry: the version of one node's record in a replica.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct NodeRecordVersion {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) version: u64,
}

/// The records that two replicas must exchange to converge.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct ReplicaDiff {
    /// Nodes whose records to request, because they are missing or outdated here. Sorted.
    pub(crate) to_request: Vec<NodeId>,
    /// Nodes whose records to send, because they are missing or outdated in the other replica.
    /// Sorted.
    pub(crate) to_send: Vec<NodeId>,
}

impl DirectoryReplica {
    /// Stores `signed` if it is newer than the known record of its node. The signature is not
    /// checked again, because a [`SignedRecord`] is always authentic.
    pub(crate) fn insert(&mut self, signed: SignedRecord, now: Instant) -> RecordInsertResult {
        let node = signed.record().node;
        let full = self.rows.len() >= MAX_RECORDS;
        match self.rows.entry(node) {
            Entry::Occupied(mut row) => {
                let row = row.get_mut();
                if signed.record().full_version() <= row.signed.record().full_version() {
                    return RecordInsertResult::Stale;
                }
                row.signed = signed;
                row.was_member = false;
                self.summary.set(None);
                RecordInsertResult::Updated
            }
            Entry::Vacant(row) => {
                self.tombstones.purge(now);
                let tombstone_version = self.tombstones.get(&node);
                if tombstone_version.is_some_and(|removed_version| {
                    signed.record().full_version() <= removed_version
                }) {
                    return RecordInsertResult::Stale;
                }
                if full {
                    return RecordInsertResult::Full;
                }
                self.tombstones.remove(&node);
                row.insert(ReplicaEntry { signed, absent_since: None, was_member: false });
                self.summary.set(None);
                RecordInsertResult::New
            }
        }
    }

    /// Returns the latest known record of `node`.
    pub(crate) fn get(&self, node: &NodeId) -> Option<&SignedRecord> {
        self.rows.get(node).map(|row| &row.signed)
    }

    /// Returns whether these bytes encode a known record, so that verifying and storing it can be
    /// skipped. Peers send their records on each new connection, and gossip has usually delivered
    /// them already.
    pub(crate) fn contains_encoded(&self, signed: &[u8]) -> bool {
        let node = signed.first_chunk::<32>().map(|node| NodeId::from_bytes(*node));
        node.and_then(|node| self.get(&node)).is_some_and(|known| known.bytes() == signed)
    }

    /// Removes and returns the record of a node that left. Copies of it, and older records, are
    /// rejected for [`TOMBSTONE_TTL`].
    pub(crate) fn remove(&mut self, node: &NodeId, now: Instant) -> Option<SignedRecord> {
        let row = self.rows.remove(node)?;
        self.summary.set(None);
        self.tombstones.purge(now);
        self.tombstones.insert(*node, row.signed.record().full_version(), now);
        Some(row.signed)
    }

    /// Whether a record is newer than the known one, and neither removed nor rejected.
    pub(crate) fn wants(&self, record: &NodeRecord) -> bool {
        let known = self.get(&record.node).map(|known| known.record().full_version());
        known
            .max(self.tombstones.get(&record.node))
            .is_none_or(|known| record.full_version() > known)
    }

    /// Leaves a tombstone for a record that is not proved, so that it is not requested again.
    pub(crate) fn reject(&mut self, record: &NodeRecord, now: Instant) {
        let full_version =
            self.tombstones.get(&record.node).unwrap_or_default().max(record.full_version());
        self.tombstones.insert(record.node, full_version, now);
        if let Some(tombstone) = self.tombstones.by_node.get_mut(&record.node) {
            tombstone.is_rejection = true;
        }
    }

    /// Lets the rejected records be requested again, because the trusted CAs have changed.
    pub(crate) fn forget_rejections(&mut self) {
        let rejected =
            self.tombstones.by_node.iter().filter(|(_, tombstone)| tombstone.is_rejection);
        for node in Vec::from_iter(rejected.map(|(node, _)| *node)) {
            self.tombstones.remove(&node);
        }
    }

    /// Removes the tombstone of a node that has become a member again. It was unreachable, and its
    /// unchanged record is still valid.
    pub(crate) fn readmit(&mut self, node: &NodeId) {
        self.tombstones.remove(node);
    }

    /// Removes the records of nodes that have not been members for [`NON_MEMBER_TTL`] and returns
    /// those nodes. The timer starts at the first call that finds a node not alive, and resets when
    /// a call finds it alive. `alive` must return true for the local node.
    pub(crate) fn expire(&mut self, alive: impl Fn(&NodeId) -> bool, now: Instant) -> Vec<NodeId> {
        self.tombstones.purge(now);
        let mut expired = Vec::new();
        for (node, row) in &mut self.rows {
            if alive(node) {
                row.absent_since = None;
                row.was_member = true;
            } else {
                let since = *row.absent_since.get_or_insert(now);
                if now.saturating_duration_since(since) >= NON_MEMBER_TTL {
                    expired.push(*node);
                }
            }
        }
        for node in &expired {
            self.remove(node, now);
        }
        expired
    }

    /// Returns the records of serving nodes that have not become members within `min_absence`, and
    /// whose membership updates may have been missed. Call [`expire`](Self::expire) periodically.
    pub(crate) fn missed_joins(
        &self,
        min_absence: Duration,
        now: Instant,
    ) -> impl Iterator<Item = &NodeRecord> {
        let is_missed = move |row: &&ReplicaEntry| {
            let absent = row.absent_since.map(|since| now.saturating_duration_since(since));
            !row.was_member && absent.is_some_and(|absent| absent >= min_absence)
        };
        let records = self.rows.values().filter(is_missed).map(|row| &**row.signed.record());
        records.filter(|record| record.status == NodeStatus::Serving)
    }

    /// Returns the records of serving nodes that have not been seen as members so far.
    pub(crate) fn unconfirmed(&self) -> impl Iterator<Item = &NodeRecord> {
        let rows = self.rows.values().filter(|row| !row.was_member);
        rows.map(|row| &**row.signed.record()).filter(|record| record.status == NodeStatus::Serving)
    }

    /// Iterates over all records, sorted by node.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &SignedRecord> {
        self.rows.values().map(|row| &row.signed)
    }

    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns the versions of all records, sorted by node.
    pub(crate) fn digest(&self) -> Vec<NodeRecordVersion> {
        self.iter().map(NodeRecordVersion::from_record).collect()
    }

    /// Returns a hash of the digest. Replicas with equal summaries have equal digests, with an
    /// error probability of 2⁻⁶⁴.
    pub(crate) fn summary(&self) -> u64 {
        if let Some(summary) = self.summary.get() {
            return summary;
        }
        let mut hash = blake3::Hasher::new_derive_key("macula directory digest v1");
        for entry in self.iter().map(NodeRecordVersion::from_record) {
            hash.update(entry.node.as_bytes());
            hash.update(&entry.incarnation.to_le_bytes());
            hash.update(&entry.version.to_le_bytes());
        }
        let mut first = [0; 8];
        hash.finalize_xof().fill(&mut first);
        let summary = u64::from_le_bytes(first);
        self.summary.set(Some(summary));
        summary
    }

    /// Compares this replica with a peer's digest, `remote_digest`, and returns which records to
    /// request and which to send.
    ///
    /// `remote_digest` may be unsorted and contain a node several times, in which case the newest
    /// entry wins. Records that [`DirectoryReplica::insert`] would reject are not requested:
    /// tombstoned records, and those of unknown nodes beyond [`MAX_RECORDS`].
    pub(crate) fn compare(&self, remote_digest: &[NodeRecordVersion]) -> ReplicaDiff {
        let mut newest = BTreeMap::new();
        for entry in remote_digest {
            let full_version = newest.entry(entry.node).or_insert(entry.full_version());
            *full_version = entry.full_version().max(*full_version);
        }
        let mut free_capacity = MAX_RECORDS.saturating_sub(self.rows.len());
        let mut comparison = ReplicaDiff::default();
        for (node, remote_version) in &newest {
            match self.get(node).map(|local| local.record().full_version().cmp(remote_version)) {
                _ if self
                    .tombstones
                    .get(node)
                    .is_some_and(|removed_version| *remote_version <= removed_version) => {}
                Some(Ordering::Less) => comparison.to_request.push(*node),
                Some(_) => {}
                None if free_capacity == 0 => {}
                None => {
                    free_capacity -= 1;
                    comparison.to_request.push(*node);
                }
            }
        }
        for local in self.iter().map(|signed| signed.record()) {
            if newest
                .get(&local.node)
                .is_none_or(|remote_version| local.full_version() > *remote_version)
            {
                comparison.to_send.push(local.node);
            }
        }
        comparison
    }
}

impl NodeRecordVersion {
    fn from_record(signed: &SignedRecord) -> Self {
        let (incarnation, version) = signed.record().full_version();
        Self { node: signed.record().node, incarnation, version }
    }

    fn full_version(&self) -> (u64, u64) {
        (self.incarnation, self.version)
    }
}

/// Encodes a digest, in at most 52 bytes per entry plus 3 for the length prefix.
///
/// # Errors
/// The digest has more than [`MAX_RECORDS`] entries.
pub(crate) fn encode_digest(digest: &[NodeRecordVersion]) -> Result<Vec<u8>, ListCodecError> {
    encode_list(digest, MAX_RECORDS)
}

/// Decodes the digest of a peer, of at most [`MAX_RECORDS`] entries in any order.
///
/// # Errors
/// The bytes are not a digest.
pub(crate) fn decode_digest(bytes: &[u8]) -> Result<Vec<NodeRecordVersion>, ListCodecError> {
    decode_list(bytes, MIN_DIGEST_ENTRY_BYTES, MAX_RECORDS)
}

/// The versions of removed records, until they expire. At capacity, those closest to expiry are
/// evicted.
#[derive(Debug, Default)]
struct Tombstones {
    by_node: BTreeMap<NodeId, Tombstone>,
    by_expiry: BTreeSet<(Instant, NodeId)>,
}

#[derive(Debug)]
struct Tombstone {
    full_version: (u64, u64),
    expires_at: Instant,
    is_rejection: bool,
}

impl Tombstones {
    fn get(&self, node: &NodeId) -> Option<(u64, u64)> {
        self.by_node.get(node).map(|tombstone| tombstone.full_version)
    }

    fn insert(&mut self, node: NodeId, full_version: (u64, u64), now: Instant) {
        self.remove(&node);
        if self.by_node.len() >= MAX_RECORDS {
            self.remove_first();
        }
        let expires_at = now + TOMBSTONE_TTL;
        self.by_expiry.insert((expires_at, node));
        self.by_node.insert(node, Tombstone { full_version, expires_at, is_rejection: false });
    }

    fn remove(&mut self, node: &NodeId) {
        if let Some(tombstone) = self.by_node.remove(node) {
            self.by_expiry.remove(&(tombstone.expires_at, *node));
        }
    }

    fn remove_first(&mut self) {
        if let Some((_, node)) = self.by_expiry.pop_first() {
            self.by_node.remove(&node);
        }
    }

    fn purge(&mut self, now: Instant) {
        while self.by_expiry.first().is_some_and(|(expires_at, _)| *expires_at <= now) {
            self.remove_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::subsequence;

    use super::super::record::{NodeRecord, NodeStatus};
    use super::*;

    /// Returns an arbitrary base time for the tests.
    #[expect(clippy::disallowed_methods, reason = "the only way to create an `Instant`")]
    fn origin() -> Instant {
        Instant::now()
    }

    fn id(n: u32) -> NodeId {
        let mut bytes = [0; 32];
        bytes[28..].copy_from_slice(&n.to_be_bytes());
        NodeId::from_bytes(bytes)
    }

    /// Returns the record of node `n` with that stamp. Equal stamps imply equal records, as for a
    /// well-behaved node.
    fn signed(n: u32, incarnation: u64, version: u64) -> SignedRecord {
        let record = NodeRecord {
            node: id(n),
            incarnation,
            version,
            name: format!("n{n}.{incarnation}.{version}"),
            tags: BTreeSet::new(),
            addrs: Vec::new(),
            status: NodeStatus::Serving,
            services: Vec::new(),
            topology: None,
            optional: Default::default(),
        };
        SignedRecord::sign(record, [0; 8], |_| [0; 64]).unwrap()
    }

    #[test]
    fn replica_recognizes_a_known_record_only_by_identical_bytes() {
        let mut replica = DirectoryReplica::default();
        let known = signed(1, 2, 3);
        assert!(!replica.contains_encoded(known.bytes()));
        replica.insert(known.clone(), origin());
        assert!(replica.contains_encoded(known.bytes()));
        let mut forged = known.bytes().to_vec();
        *forged.last_mut().unwrap() ^= 1;
        for other in [&forged[..], &forged[..forged.len() - 1], signed(1, 2, 4).bytes(), b""] {
            assert!(!replica.contains_encoded(other));
        }
    }

    fn all(replica: &DirectoryReplica) -> Vec<SignedRecord> {
        replica.iter().cloned().collect()
    }

    fn filled(records: &[SignedRecord], now: Instant) -> DirectoryReplica {
        let mut replica = DirectoryReplica::default();
        for record in records {
            replica.insert(record.clone(), now);
        }
        replica
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn insert_keeps_the_newest_record() {
        let now = origin();
        let mut replica = DirectoryReplica::default();
        assert_eq!(replica.insert(signed(1, 2, 5), now), RecordInsertResult::New);
        assert_eq!(replica.insert(signed(1, 2, 5), now), RecordInsertResult::Stale);
        assert_eq!(replica.insert(signed(1, 2, 4), now), RecordInsertResult::Stale);
        assert_eq!(replica.insert(signed(1, 1, 9), now), RecordInsertResult::Stale);
        assert_eq!(replica.insert(signed(1, 2, 6), now), RecordInsertResult::Updated);
        assert_eq!(replica.insert(signed(1, 3, 0), now), RecordInsertResult::Updated);
        assert_eq!(replica.get(&id(1)), Some(&signed(1, 3, 0)));
        assert_eq!(replica.get(&id(2)), None);
    }

    #[test]
    fn tombstone_rejects_the_removed_record_until_it_expires() {
        let now = origin();
        let mut replica = filled(&[signed(1, 2, 5)], now);
        assert_eq!(replica.remove(&id(1), now), Some(signed(1, 2, 5)));
        assert_eq!(replica.remove(&id(1), now), None);

        let late = now + TOMBSTONE_TTL - SECOND;
        assert_eq!(replica.insert(signed(1, 2, 5), late), RecordInsertResult::Stale);
        assert_eq!(replica.insert(signed(1, 1, 9), late), RecordInsertResult::Stale);
        assert_eq!(replica.len(), 0);
        let ask = |record| replica.compare(&[NodeRecordVersion::from_record(&record)]).to_request;
        assert_eq!(ask(signed(1, 2, 5)), []);
        assert_eq!(ask(signed(1, 2, 6)), [id(1)]);
        assert_eq!(replica.insert(signed(1, 2, 5), now + TOMBSTONE_TTL), RecordInsertResult::New);
    }

    #[test]
    fn tombstone_accepts_a_newer_record() {
        let now = origin();
        for newer in [signed(1, 2, 6), signed(1, 3, 0)] {
            let mut replica = filled(&[signed(1, 2, 5)], now);
            replica.remove(&id(1), now);
            assert_eq!(replica.insert(newer, now), RecordInsertResult::New);
            assert!(
                replica.tombstones.by_node.is_empty() && replica.tombstones.by_expiry.is_empty()
            );
        }
    }

    #[test]
    fn readmitted_node_returns_with_its_old_record() {
        let now = origin();
        let mut replica = filled(&[signed(1, 2, 5)], now);
        replica.remove(&id(1), now);
        replica.readmit(&id(1));
        assert_eq!(
            replica.compare(&[NodeRecordVersion::from_record(&signed(1, 2, 5))]).to_request,
            [id(1)]
        );
        assert_eq!(replica.insert(signed(1, 2, 5), now), RecordInsertResult::New);
    }

    #[test]
    fn nodes_expire_only_after_an_unbroken_absence() {
        let start = origin();
        let mut replica = filled(&[signed(1, 1, 1), signed(2, 1, 1)], start);
        let first_alive = |node: &NodeId| *node == id(1);
        let at = |seconds| start + SECOND * seconds;

        assert_eq!(replica.expire(first_alive, at(100)), []);
        assert_eq!(replica.expire(first_alive, at(129)), []);
        assert_eq!(replica.expire(|_| true, at(129)), []);
        assert_eq!(replica.expire(first_alive, at(131)), []);
        // A record gossiped by another node does not prove that its owner is alive.
        replica.insert(signed(2, 1, 2), at(150));
        assert_eq!(replica.expire(first_alive, at(160)), []);
        assert_eq!(replica.expire(first_alive, at(161)), [id(2)]);
        assert_eq!(all(&replica), [signed(1, 1, 1)]);
        assert_eq!(replica.insert(signed(2, 1, 2), at(162)), RecordInsertResult::Stale);
    }

    #[test]
    fn records_and_tombstones_are_bounded() {
        let now = origin();
        let max_entries = MAX_RECORDS as u32;
        let mut replica = DirectoryReplica::default();
        for n in 0..max_entries {
            assert_eq!(replica.insert(signed(n, 1, 1), now), RecordInsertResult::New);
        }
        assert_eq!(replica.insert(signed(max_entries, 1, 1), now), RecordInsertResult::Full);
        assert_eq!(replica.insert(signed(0, 1, 2), now), RecordInsertResult::Updated);
        assert_eq!(
            replica
                .compare(&[NodeRecordVersion::from_record(&signed(max_entries, 1, 1))])
                .to_request,
            []
        );

        assert!(replica.remove(&id(0), now).is_some());
        assert_eq!(replica.insert(signed(max_entries, 1, 1), now), RecordInsertResult::New);
        let later = now + SECOND;
        for n in 1..=max_entries {
            assert!(replica.remove(&id(n), later).is_some());
        }
        assert_eq!(replica.tombstones.by_node.len(), MAX_RECORDS);
        assert_eq!(replica.tombstones.by_expiry.len(), MAX_RECORDS);
        assert_eq!(
            replica.insert(signed(0, 1, 2), later),
            RecordInsertResult::New,
            "the oldest tombstone was evicted"
        );
        assert_eq!(replica.insert(signed(1, 1, 1), later), RecordInsertResult::Stale);
    }

    #[test]
    fn summary_depends_on_every_part_of_the_digest() {
        let now = origin();
        let replicas = [
            vec![],
            vec![signed(1, 1, 1)],
            vec![signed(2, 1, 1)],
            vec![signed(1, 2, 1)],
            vec![signed(1, 1, 2)],
            vec![signed(1, 1, 1), signed(2, 1, 1)],
        ];
        let summaries: BTreeSet<_> =
            replicas.iter().map(|records| filled(records, now).summary()).collect();
        assert_eq!(summaries.len(), replicas.len());
    }

    #[test]
    fn digest_round_trips_and_may_be_unsorted() {
        let now = origin();
        let local = filled(&[signed(1, 1, 5), signed(2, 1, 5), signed(3, u64::MAX, 5)], now);
        let digest = local.digest();
        assert_eq!(decode_digest(&encode_digest(&digest).unwrap()), Ok(digest.clone()));
        assert!(digest.is_sorted());
        assert!(decode_digest(&[0xff; 40]).is_err());

        let untidy: Vec<_> = [(4, 1, 1), (2, 1, 9), (1, 1, 5), (2, 1, 2), (4, 1, 1)]
            .map(|(n, incarnation, version)| NodeRecordVersion {
                node: id(n),
                incarnation,
                version,
            })
            .into();
        let comparison = local.compare(&untidy);
        assert_eq!(comparison.to_request, [id(2), id(4)]);
        assert_eq!(comparison.to_send, [id(3)]);
    }

    fn records() -> impl Strategy<Value = Vec<SignedRecord>> {
        prop::collection::vec((0..12_u32, 0..3_u64, 0..4_u64), 0..40)
            .prop_map(|all| all.into_iter().map(|(n, i, v)| signed(n, i, v)).collect())
    }

    /// Returns the same records twice: in their original order, and shuffled with some of them
    /// repeated.
    fn two_orders() -> impl Strategy<Value = (Vec<SignedRecord>, Vec<SignedRecord>)> {
        records().prop_flat_map(|list| {
            let repeated = subsequence(list.clone(), 0..=list.len());
            let shuffled = repeated
                .prop_map({
                    let list = list.clone();
                    move |repeated| [list.clone(), repeated].concat()
                })
                .prop_shuffle();
            (Just(list), shuffled)
        })
    }

    /// Runs one round: each replica receives the other's records that it lacks or has in an older
    /// version.
    fn exchange(left: &mut DirectoryReplica, right: &mut DirectoryReplica, now: Instant) {
        let comparison = left.compare(&right.digest());
        for node in &comparison.to_request {
            let signed = right.get(node).unwrap().clone();
            assert_ne!(
                left.insert(signed, now),
                RecordInsertResult::Stale,
                "requested record is stale"
            );
        }
        for node in &comparison.to_send {
            let signed = left.get(node).unwrap().clone();
            assert_ne!(
                right.insert(signed, now),
                RecordInsertResult::Stale,
                "record announced as newer is stale"
            );
        }
    }

    proptest! {
        #[test]
        fn replica_ignores_order_and_repetition((list, shuffled) in two_orders()) {
            let now = origin();
            let (one, other) = (filled(&list, now), filled(&shuffled, now));
            prop_assert_eq!(all(&one), all(&other));
            prop_assert_eq!(one.digest(), other.digest());
            prop_assert_eq!(one.summary(), other.summary());
        }

        #[test]
        fn merging_replicas_is_associative(a in records(), b in records(), c in records()) {
            let now = origin();
            let merge = |left: &DirectoryReplica, right: &DirectoryReplica| {
                filled(&[all(left), all(right)].concat(), now)
            };
            let [a, b, c] = [a, b, c].map(|list| filled(&list, now));
            prop_assert_eq!(all(&merge(&merge(&a, &b), &c)), all(&merge(&a, &merge(&b, &c))));
        }

        #[test]
        fn one_exchange_makes_two_replicas_equal(a in records(), b in records()) {
            let now = origin();
            let union = filled(&[a.clone(), b.clone()].concat(), now);
            let (mut left, mut right) = (filled(&a, now), filled(&b, now));
            exchange(&mut left, &mut right, now);
            prop_assert_eq!(all(&left), all(&right));
            prop_assert_eq!(all(&left), all(&union));
            prop_assert_eq!(left.compare(&right.digest()), ReplicaDiff::default());
        }

        #[test]
        fn summaries_are_equal_exactly_when_digests_are(a in records(), b in records()) {
            let now = origin();
            let (left, right) = (filled(&a, now), filled(&b, now));
            prop_assert_eq!(left.summary() == right.summary(), left.digest() == right.digest());
        }

        #[test]
        fn no_stale_copy_brings_a_removed_record_back(
            list in records(), copies in records(), expired in 0..12_u32, seconds in 0..600_u32,
        ) {
            let now = origin();
            let mut replica = filled(&list, now);
            if let Some(last) = replica.remove(&id(expired), now) {
                let mut newer = false;
                for copy in copies.into_iter().chain(list) {
                    newer |= copy.record().node == id(expired)
                        && copy.record().full_version() > last.record().full_version();
                    replica.insert(copy, now + SECOND * seconds);
                    prop_assert_eq!(replica.get(&id(expired)).is_some(), newer);
                }
            }
        }

        #[test]
        fn decode_digest_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(digest) = decode_digest(&bytes) {
                prop_assert!(DirectoryReplica::default().compare(&digest).to_request.len() <= digest.len());
            }
        }
    }
}
