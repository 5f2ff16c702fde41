//! Gossip of facts (load reports): one small opaque blob per node, such as CPU and memory samples.
//! A fact changes every second and must never delay a record.
//!
//! "Fact" is the term of the public API, and `LoadReport` that of the types here. This module has
//! only the table and the wire format. `mesh` sends the batches, and keeps a second table for
//! *broadcast* facts, which are larger and go directly to every member.
//!
//! # Protocol
//! Each node periodically sends a batch to a random peer: its own fact first, then the freshest
//! facts it knows. Each fact carries its age, to which every forwarding node adds the time it held
//! the fact, so clocks are never compared. The age omits only network transit time.
//!
//! For each node, the fact with the highest `(incarnation, seq)` wins. The *incarnation* is that of
//! the node's directory record, which rises when the node restarts or rejoins, and `seq` counts the
//! node's facts. A fact older than [`MAX_AGE`] is neither sent nor accepted, and any fresher fact
//! replaces it, so a forged sequence number does no lasting harm.
//!
//! When a node's record gets a new incarnation, a *tombstone* replaces its fact, because the node
//! may have restarted, and need not publish a fact again. The tombstone keeps gossip from bringing
//! back the facts of the previous run.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::Rng;
use serde::{Deserialize, Serialize};

use super::encoding::{ListCodecError, decode_list, encode_list};
use crate::identity::NodeId;

/// Maximum size of a fact, in bytes.
pub(crate) const MAX_LOAD_REPORT_BYTES: usize = 192;
/// Maximum number of remote nodes whose facts are stored.
pub(crate) const MAX_NODES: usize = 16_384;
/// Maximum number of entries in a batch.
pub(crate) const MAX_BATCH_ENTRIES: usize = 1024;
/// Maximum age at which a fact is still sent and accepted.
pub(crate) const MAX_AGE: Duration = Duration::from_secs(60);

const NODE_ID_BYTES: usize = 32;
/// The smallest entry: an id, and one byte each for three integers and the length of the blob.
const MIN_ENTRY_BYTES: usize = NODE_ID_BYTES + 4;

/// The latest fact of each known node.
#[derive(Debug)]
pub(crate) struct LoadReportTable {
    /// The local node.
    node: NodeId,
    /// The incarnation with which the next local fact is published.
    incarnation: u64,
    /// The maximum size of one fact.
    max_bytes: usize,
    local: Option<StoredLoadReport>,
    remote: BTreeMap<NodeId, StoredLoadReport>,
}

/// A fact as it was received, or a tombstone.
#[derive(Clone, Debug)]
struct StoredLoadReport {
    incarnation: u64,
    seq: u64,
    bytes: Bytes,
    /// The age at `received_at`. The method `age` returns the current one.
    age: Duration,
    received_at: Instant,
    is_tombstone: bool,
}

/// The latest fact of a node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct LoadReport {
    /// The content, at most [`MAX_LOAD_REPORT_BYTES`].
    pub(crate) bytes: Bytes,
    /// Time since the node published the fact, excluding network transit time.
    pub(crate) age: Duration,
}

/// An entry of a batch.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct LoadReportBatchEntry {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) seq: u64,
    /// The age in milliseconds, rounded up at each hop.
    pub(crate) age_ms: u32,
    #[serde(with = "blob")]
    pub(crate) bytes: Bytes,
}

impl LoadReportTable {
    /// Creates an empty table. `incarnation` is that of the local record. It increases at every
    /// node start, so facts from this run supersede those from the previous run.
    pub(crate) fn new(node: NodeId, incarnation: u64) -> Self {
        Self {
            node,
            incarnation,
            max_bytes: MAX_LOAD_REPORT_BYTES,
            local: None,
            remote: BTreeMap::new(),
        }
    }

    /// Overrides the default size limit, [`MAX_LOAD_REPORT_BYTES`].
    pub(crate) fn with_max_bytes(self, max_bytes: usize) -> Self {
        Self { max_bytes, ..self }
    }

    /// Sets the incarnation of the local node's later facts.
    pub(crate) fn set_incarnation(&mut self, incarnation: u64) {
        self.incarnation = incarnation;
    }

    /// Stores a tombstone for `node`, whose record has a new `incarnation`. Does nothing if a fact
    /// of that incarnation has already arrived, or if the node is unknown and the table is full.
    pub(crate) fn supersede(&mut self, node: NodeId, incarnation: u64, now: Instant) {
        let needs_tombstone = match self.remote.get(&node) {
            Some(known) => known.incarnation < incarnation,
            None => self.remote.len() < MAX_NODES,
        };

        if needs_tombstone {
            let entry =
                LoadReportBatchEntry { node, incarnation, seq: 0, age_ms: 0, bytes: Bytes::new() };
            let row = StoredLoadReport::from_entry(&entry, now);
            self.remote.insert(node, StoredLoadReport { is_tombstone: true, ..row });
        }
    }

    /// Returns the local fact as a batch for a peer, which is empty if there is none.
    pub(crate) fn local_batch(&self, now: Instant) -> Vec<LoadReportBatchEntry> {
        Vec::from_iter(self.local.as_ref().map(|row| row.entry(self.node, now)))
    }

    /// Replaces the local node's fact.
    ///
    /// # Errors
    /// Returns the bytes if they exceed the table's size limit. The previous fact is kept.
    pub(crate) fn set_local(&mut self, bytes: Bytes, now: Instant) -> Result<(), Bytes> {
        if bytes.len() > self.max_bytes {
            return Err(bytes);
        }

        let incarnation = self.incarnation;
        let seq = self.local.as_ref().map_or(0, |local| local.seq) + 1;
        self.local = Some(StoredLoadReport {
            incarnation,
            seq,
            bytes,
            age: Duration::ZERO,
            received_at: now,
            is_tombstone: false,
        });
        Ok(())
    }

    /// Stores the entries that are newer than the known facts. Ignores facts that are about this
    /// node, expired or oversized. Once [`MAX_NODES`] are known, facts of new nodes are ignored
    /// too.
    pub(crate) fn merge(&mut self, entries: Vec<LoadReportBatchEntry>, now: Instant) {
        let mut purged = false;
        for entry in entries {
            let row = StoredLoadReport::from_entry(&entry, now);
            if entry.node == self.node || row.age > MAX_AGE || row.bytes.len() > self.max_bytes {
                continue;
            }

            if let Some(known) = self.remote.get_mut(&entry.node) {
                if row.full_version() > known.full_version() || !known.is_fresh(now) {
                    *known = row;
                }
                continue;
            }

            if self.remote.len() >= MAX_NODES && !purged {
                // Evict the expired facts, at most once per batch, because this scans every row.
                self.remote.retain(|_, row| row.is_fresh(now));
                purged = true;
            }
            if self.remote.len() < MAX_NODES {
                self.remote.insert(entry.node, row);
            }
        }
    }

    /// Returns a batch for a peer: the local fact, then those of other nodes, freshest first, with
    /// ties in random order. No fact is older than [`MAX_AGE`], there are at most
    /// [`MAX_BATCH_ENTRIES`], and [`encode_batch`] encodes them in at most `budget_bytes`. An entry
    /// that does not fit is skipped, and smaller ones may follow.
    pub(crate) fn batch(
        &self,
        budget_bytes: usize,
        now: Instant,
        rng: &mut impl Rng,
    ) -> Vec<LoadReportBatchEntry> {
        let max_entries = (budget_bytes / MIN_ENTRY_BYTES).min(MAX_BATCH_ENTRIES);

        let local =
            self.local.iter().map(|row| (&self.node, row)).filter(|(_, row)| row.is_fresh(now));
        let mut remote: Vec<_> = (self.remote.iter())
            .filter(|(_, row)| row.is_fresh(now) && !row.is_tombstone)
            .map(|(node, row)| (row.age(now), rng.next_u32(), node, row))
            .collect();

        let order = |&(age, tie_breaker, ..): &(Duration, u32, &NodeId, &StoredLoadReport)| {
            (age, tie_breaker)
        };
        if max_entries < remote.len() {
            // Only the freshest `max_entries` facts can be sent, so the rest need not be sorted.
            remote.select_nth_unstable_by_key(max_entries, order);
            remote.truncate(max_entries);
        }
        remote.sort_by_key(order);

        // An encoded batch is the number of its entries as a varint, followed by the entries.
        let mut batch = Vec::new();
        let mut used_bytes = 0;
        for (node, row) in local.chain(remote.into_iter().map(|(_, _, node, row)| (node, row))) {
            let entry = row.entry(*node, now);
            let bytes_with_entry = used_bytes + entry.encoded_len();
            let count = batch.len() + 1;
            let batch_bytes = varint_len(count as u64) + bytes_with_entry;
            if count <= MAX_BATCH_ENTRIES && batch_bytes <= budget_bytes {
                used_bytes = bytes_with_entry;
                batch.push(entry);
            }
        }
        batch
    }

    /// Returns the latest fact of `node`, regardless of age. `node` may be the local node.
    pub(crate) fn get(&self, node: &NodeId, now: Instant) -> Option<LoadReport> {
        let row = if *node == self.node { self.local.as_ref()? } else { self.remote.get(node)? };
        (!row.is_tombstone).then(|| LoadReport { bytes: row.bytes.clone(), age: row.age(now) })
    }

    /// Removes the facts of nodes that are not alive. The local fact is kept.
    pub(crate) fn retain(&mut self, alive: impl Fn(&NodeId) -> bool) {
        self.remote.retain(|node, _| alive(node));
    }
}

impl StoredLoadReport {
    fn from_entry(entry: &LoadReportBatchEntry, now: Instant) -> Self {
        Self {
            incarnation: entry.incarnation,
            seq: entry.seq,
            bytes: entry.bytes.clone(),
            age: Duration::from_millis(entry.age_ms.into()),
            received_at: now,
            is_tombstone: false,
        }
    }

    fn entry(&self, node: NodeId, now: Instant) -> LoadReportBatchEntry {
        let age_ms = self.age(now).as_micros().div_ceil(1000);
        LoadReportBatchEntry {
            node,
            incarnation: self.incarnation,
            seq: self.seq,
            age_ms: age_ms.try_into().unwrap_or(u32::MAX),
            bytes: self.bytes.clone(),
        }
    }

    /// Orders the facts of one node: the higher version is the newer fact.
    fn full_version(&self) -> (u64, u64) {
        (self.incarnation, self.seq)
    }

    fn age(&self, now: Instant) -> Duration {
        self.age + now.saturating_duration_since(self.received_at)
    }

    fn is_fresh(&self, now: Instant) -> bool {
        self.age(now) <= MAX_AGE
    }
}

impl LoadReportBatchEntry {
    /// Returns the size of this entry in a batch.
    pub(crate) fn encoded_len(&self) -> usize {
        let integers = [self.incarnation, self.seq, self.age_ms.into(), self.bytes.len() as u64];
        NODE_ID_BYTES + integers.map(varint_len).iter().sum::<usize>() + self.bytes.len()
    }
}

/// Returns the size of an integer in postcard: one byte for each seven bits.
fn varint_len(value: u64) -> usize {
    (value.max(1).ilog2() / 7 + 1) as usize
}

/// Encodes a batch.
///
/// # Errors
/// The batch has more than [`MAX_BATCH_ENTRIES`].
pub(crate) fn encode_batch(batch: &[LoadReportBatchEntry]) -> Result<Vec<u8>, ListCodecError> {
    encode_list(batch, MAX_BATCH_ENTRIES)
}

/// Decodes a peer's batch: at most [`MAX_BATCH_ENTRIES`] entries of at most
/// [`MAX_LOAD_REPORT_BYTES`] each.
///
/// # Errors
/// The bytes are not a batch, or it exceeds these limits.
pub(crate) fn decode_batch(bytes: &[u8]) -> Result<Vec<LoadReportBatchEntry>, ListCodecError> {
    decode_list(bytes, MIN_ENTRY_BYTES, MAX_BATCH_ENTRIES)
}

/// Like [`decode_batch`], but for broadcast facts. Their size is not checked here, but by the
/// table.
///
/// # Errors
/// The bytes are not a batch, or it has too many entries.
pub(crate) fn decode_broadcast(bytes: &[u8]) -> Result<Vec<LoadReportBatchEntry>, ListCodecError> {
    // The tuple has the wire format of `LoadReportBatchEntry`, without the size limit of `blob`.
    let entries: Vec<(NodeId, u64, u64, u32, &[u8])> =
        decode_list(bytes, MIN_ENTRY_BYTES, MAX_BATCH_ENTRIES)?;
    let entry = |(node, incarnation, seq, age_ms, bytes)| LoadReportBatchEntry {
        node,
        incarnation,
        seq,
        age_ms,
        bytes: Bytes::copy_from_slice(bytes),
    };
    Ok(entries.into_iter().map(entry).collect())
}

/// Length-prefixed encoding of a blob.
mod blob {
    use bytes::Bytes;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use super::MAX_LOAD_REPORT_BYTES;

    pub(super) fn serialize<S: Serializer>(
        bytes: &Bytes,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Bytes, D::Error> {
        let bytes = <&[u8]>::deserialize(deserializer)?;
        if bytes.len() > MAX_LOAD_REPORT_BYTES {
            return Err(Error::invalid_length(bytes.len(), &"a shorter load report"));
        }
        Ok(Bytes::copy_from_slice(bytes))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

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

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn rng() -> StdRng {
        StdRng::seed_from_u64(1)
    }

    fn entry(n: u32, incarnation: u64, seq: u64, age_ms: u32) -> LoadReportBatchEntry {
        let bytes = format!("{n}.{incarnation}.{seq}").into();
        LoadReportBatchEntry { node: id(n), incarnation, seq, age_ms, bytes }
    }

    fn merged(entries: Vec<LoadReportBatchEntry>, now: Instant) -> LoadReportTable {
        let mut facts = LoadReportTable::new(id(0), 7);
        facts.merge(entries, now);
        facts
    }

    fn nodes(batch: &[LoadReportBatchEntry]) -> Vec<NodeId> {
        batch.iter().map(|entry| entry.node).collect()
    }

    #[test]
    fn new_incarnation_discards_only_the_facts_that_precede_it() {
        let now = origin();
        let mut facts = merged(vec![entry(1, 5, 8, 0), entry(2, 6, 1, 0)], now);
        (1..=2).for_each(|node| facts.supersede(id(node), 6, now));
        assert_eq!(nodes(&facts.batch(1000, now, &mut rng())), [id(2)]);

        // Gossip brings a later fact of the earlier run.
        facts.merge(vec![entry(1, 5, 9, 1500)], now + ms(1000));
        assert_eq!(facts.get(&id(1), now + ms(1000)), None);

        facts.merge(vec![entry(1, 6, 10, 500)], now + ms(1000));
        assert_eq!(facts.get(&id(1), now + ms(1000)).unwrap().bytes, "1.6.10");
    }

    #[test]
    fn own_fact_sequence_rises_and_peers_cannot_set_it() {
        let now = origin();
        let mut facts = LoadReportTable::new(id(0), 7);
        assert_eq!(facts.get(&id(0), now), None);
        facts.set_local("a".into(), now).unwrap();
        facts.set_local("b".into(), now).unwrap();
        facts.merge(vec![entry(0, 9, 9, 0)], now);
        let local = LoadReportBatchEntry {
            node: id(0),
            incarnation: 7,
            seq: 2,
            age_ms: 5,
            bytes: "b".into(),
        };
        assert_eq!(facts.batch(1000, now + ms(5), &mut rng()), [local]);

        let long = facts.set_local(vec![0; 193].into(), now);
        assert_eq!(long, Err(vec![0; 193].into()));
        assert_eq!(facts.get(&id(0), now).unwrap().bytes, "b");
        facts.set_local(vec![0; 192].into(), now).unwrap();
    }

    #[test]
    fn merge_keeps_the_newest_fact_and_its_age() {
        let now = origin();
        let mut facts = merged(vec![entry(1, 2, 5, 100)], now);
        let later = now + ms(50);
        facts.merge(vec![entry(1, 2, 5, 0), entry(1, 2, 4, 0), entry(1, 1, 9, 0)], later);
        let known = facts.get(&id(1), later);
        assert_eq!(known, Some(LoadReport { bytes: "1.2.5".into(), age: ms(150) }));
        facts.merge(vec![entry(1, 2, 6, 0)], later);
        assert_eq!(facts.get(&id(1), later).unwrap().bytes, "1.2.6");
        facts.merge(vec![entry(1, 3, 0, 0)], later);
        assert_eq!(facts.get(&id(1), later).unwrap().bytes, "1.3.0");
    }

    #[test]
    fn expired_facts_are_not_sent_and_are_replaced_by_younger_ones() {
        let now = origin();
        let mut facts = merged(vec![entry(1, 9, 9, 59_000), entry(2, 1, 1, 60_001)], now);
        facts.set_local("own".into(), now).unwrap();
        assert_eq!(facts.get(&id(2), now), None);
        assert_eq!(nodes(&facts.batch(1000, now, &mut rng())), [id(0), id(1)]);

        let later = now + ms(2000);
        assert_eq!(nodes(&facts.batch(1000, later, &mut rng())), [id(0)]);
        assert_eq!(facts.get(&id(1), later).unwrap().age, ms(61_000));
        facts.merge(vec![entry(1, 1, 1, 0)], later);
        assert_eq!(facts.get(&id(1), later).unwrap().bytes, "1.1.1");
        assert_eq!(nodes(&facts.batch(1000, now + ms(60_001), &mut rng())), [id(1)]);
    }

    #[test]
    fn batch_contains_the_own_fact_and_then_the_youngest_ones() {
        let start = origin();
        let mut facts = LoadReportTable::new(id(0), 7);
        facts.set_local("own".into(), start).unwrap();
        let now = start + ms(500);
        facts.merge((1..=100).map(|n| entry(n, 1, 1, (n * 37) % 101)).collect(), now);
        let batch = facts.batch(600, now, &mut rng());
        let ages: Vec<_> = batch.iter().map(|entry| entry.age_ms).collect();
        let remote: Vec<_> = (1..ages.len() as u32).collect();
        assert_eq!(ages, [&[500], &remote[..]].concat());
        assert!(ages.len() > 10, "{ages:?}");
        assert_eq!(facts.batch(20, now, &mut rng()), []);
        assert_eq!(facts.batch(0, now, &mut rng()), []);
    }

    #[test]
    fn batch_fills_its_budget_exactly() {
        let now = origin();
        let facts = merged(vec![entry(1, 1, 1, 5), entry(2, 1, 1, 6)], now);
        let both = facts.batch(1000, now, &mut rng());
        let bytes = encode_batch(&both).unwrap().len();
        assert_eq!(facts.batch(bytes, now, &mut rng()), both);
        assert_eq!(facts.batch(bytes - 1, now, &mut rng()), both[..1]);
    }

    #[test]
    fn batch_selects_randomly_among_facts_of_equal_age() {
        let now = origin();
        let facts = merged((1..=100).map(|n| entry(n, 1, 1, 5)).collect(), now);
        let mut rng = rng();
        let first = nodes(&facts.batch(400, now, &mut rng));
        assert_ne!(first, nodes(&facts.batch(400, now, &mut rng)));
    }

    #[test]
    fn full_fact_table_ignores_further_nodes_and_limits_its_batches() {
        let now = origin();
        let max_entries = MAX_NODES as u32;
        let mut facts = LoadReportTable::new(id(0), 7);
        facts.merge((1..=max_entries).map(|n| entry(n, 1, 1, n)).collect(), now);
        facts.set_local("own".into(), now).unwrap();
        let batch = facts.batch(usize::MAX, now, &mut rng());
        assert_eq!(batch.len(), MAX_BATCH_ENTRIES);
        assert_eq!(decode_batch(&encode_batch(&batch).unwrap()), Ok(batch));

        let further = || vec![entry(max_entries + 1, 1, 1, 0), entry(max_entries + 2, 1, 1, 0)];
        facts.merge(further(), now);
        assert_eq!(facts.get(&id(max_entries + 1), now), None);
        // The oldest fact has expired by then, which frees one slot.
        let later = now + MAX_AGE - ms(max_entries.into()) + Duration::from_micros(1);
        facts.merge(further(), later);
        assert_eq!(facts.get(&id(max_entries), later), None);
        assert_eq!(
            facts.get(&id(max_entries + 1), later).unwrap().bytes,
            format!("{}.1.1", max_entries + 1)
        );
        assert_eq!(facts.get(&id(max_entries + 2), later), None);
        assert_eq!(facts.remote.len(), MAX_NODES);

        facts.retain(|node| *node == id(3));
        assert_eq!(nodes(&facts.batch(usize::MAX, now, &mut rng())), [id(0), id(3)]);
    }

    #[test]
    fn oversized_blobs_and_batches_are_rejected() {
        let with = |len| LoadReportBatchEntry { bytes: vec![1; len].into(), ..entry(1, 1, 1, 1) };
        assert_eq!(decode_batch(&encode_batch(&[with(192)]).unwrap()), Ok(vec![with(192)]));
        assert_eq!(
            decode_batch(&encode_batch(&[with(193)]).unwrap()),
            Err(ListCodecError::Malformed)
        );
        assert_eq!(merged(vec![with(193)], origin()).remote.len(), 0);
        assert!(encode_batch(&vec![with(1); MAX_BATCH_ENTRIES + 1]).is_err());
    }

    fn entries() -> impl Strategy<Value = Vec<LoadReportBatchEntry>> {
        let one = (1..10_u32, any::<bool>(), 0..3_u64, 0..5_u64, 0..60_000_u32, 0..192_usize);
        let one = one.prop_map(|(n, wide, incarnation, seq, age_ms, len)| {
            let high = if wide { u64::MAX - 10 } else { 0 };
            let (incarnation, seq) = (incarnation + high, seq + high);
            // Equal stamps imply equal bytes, as for a well-behaved node.
            let bytes = vec![incarnation.wrapping_mul(5).wrapping_add(seq) as u8; len].into();
            LoadReportBatchEntry { node: id(n), incarnation, seq, age_ms, bytes }
        });
        prop::collection::vec(one, 0..60)
    }

    /// Generates entries of well-behaved nodes: equal stamps imply equal entries.
    fn distinct() -> impl Strategy<Value = Vec<LoadReportBatchEntry>> {
        entries().prop_map(|mut entries| {
            entries.sort_by_key(|entry| (entry.node, entry.incarnation, entry.seq));
            entries.dedup_by_key(|entry| (entry.node, entry.incarnation, entry.seq));
            entries
        })
    }

    proptest! {
        #[test]
        fn merge_keeps_the_newest_fact_in_any_order(
            (sorted, shuffled) in distinct()
                .prop_flat_map(|all| (Just(all.clone()), Just(all).prop_shuffle())),
            cut in 0..60_usize,
        ) {
            let now = origin();
            let newest: BTreeMap<_, _> = sorted.iter().map(|entry| (entry.node, entry)).collect();
            let (first, rest) = shuffled.split_at(cut.min(shuffled.len()));
            let mut facts = merged(first.to_vec(), now);
            facts.merge(rest.to_vec(), now);
            facts.merge(first.to_vec(), now);
            prop_assert_eq!(facts.remote.len(), newest.len());
            for (node, entry) in newest {
                let age = ms(entry.age_ms.into());
                let expected = LoadReport { bytes: entry.bytes.clone(), age };
                prop_assert_eq!(facts.get(&node, now), Some(expected));
            }
        }

        #[test]
        fn no_batch_exceeds_its_budget(
            entries in distinct(),
            budget in 0..3000_usize,
            local in 0..192_usize,
            seed in any::<u64>(),
        ) {
            let now = origin();
            let mut facts = merged(entries, now);
            facts.set_local(vec![0; local].into(), now).unwrap();
            let batch = facts.batch(budget, now, &mut StdRng::seed_from_u64(seed));
            let bytes = encode_batch(&batch).unwrap();
            let used_bytes: usize = batch.iter().map(LoadReportBatchEntry::encoded_len).sum();
            prop_assert_eq!(bytes.len(), 1 + used_bytes);
            prop_assert!(batch.is_empty() || bytes.len() <= budget);
            if budget >= 40 + local {
                prop_assert_eq!(batch.first().map(|entry| entry.node), Some(id(0)));
            }
            prop_assert_eq!(&decode_broadcast(&bytes).unwrap(), &batch);
            prop_assert_eq!(decode_batch(&bytes), Ok(batch));
        }

        #[test]
        fn fact_ages_are_never_too_low_and_at_most_a_millisecond_per_hop_too_high(seed in any::<u64>(), steps in 1..200_usize) {
            let mut rng = StdRng::seed_from_u64(seed);
            let start = origin();
            let mut truth = Duration::ZERO;
            // Each node has its own clock with a random offset.
            let offsets: [Duration; 5] = std::array::from_fn(|_| ms(rng.random_range(0..100_000)));
            let mut all: Vec<_> = (0..5).map(|n| LoadReportTable::new(id(n), 1)).collect();
            let mut hops = 0;
            for _ in 0..steps {
                truth += Duration::from_micros(rng.random_range(0..400_000));
                let [from, to] = [rng.random_range(0..5), rng.random_range(0..5)];
                if rng.random_ratio(1, 3) {
                    // The fact contains the time at which it was created.
                    let made = (truth.as_micros() as u64).to_le_bytes().to_vec();
                    all[from].set_local(made.into(), start + offsets[from] + truth).unwrap();
                } else {
                    hops += 1;
                    let batch = all[from].batch(130, start + offsets[from] + truth, &mut rng);
                    all[to].merge(batch, start + offsets[to] + truth);
                }
                for (facts, offset) in all.iter().zip(offsets) {
                    for n in 0..5 {
                        let now = start + offset + truth;
                        let Some(fact) = facts.get(&id(n), now) else { continue };
                        let made = u64::from_le_bytes(fact.bytes[..].try_into().unwrap());
                        let real = truth - Duration::from_micros(made);
                        prop_assert!(fact.age >= real, "{:?} < {real:?}", fact.age);
                        prop_assert!(fact.age <= real + ms(hops), "{:?} > {real:?}", fact.age);
                    }
                }
            }
        }

        #[test]
        fn decode_batch_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            let _ = decode_broadcast(&bytes);
            if let Ok(batch) = decode_batch(&bytes) {
                let facts = merged(batch, origin());
                prop_assert!(facts.remote.len() <= bytes.len() / MIN_ENTRY_BYTES);
            }
        }
    }

    #[test]
    fn varint_len_matches_the_encoding() {
        for shift in 0..64 {
            for value in [1_u64 << shift, (1 << shift) - 1, u64::MAX >> shift] {
                assert_eq!(varint_len(value), postcard::to_vec(&value).unwrap().len(), "{value}");
            }
        }
    }
}
