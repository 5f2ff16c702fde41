//! The subscription of a leaf, as its hub sees it.
//!
//! A [`Reader`] holds the keys that the subscription wants, and its position in the log of each
//! *run* (one process of a publisher). `hub_log.rs` advances it, and `push.rs` sends the events and
//! the changed positions to the leaf in *pages*.

use std::collections::BTreeMap;

use nebula_util::event_store::CompactedLog;
use nebula_util::fnv::fnv1a;

use crate::events::wire::cursor::EventCursor;
use crate::events::wire::interest::{Interest, KeyFilter};
use crate::events::wire::key_bytes::SortedKey;
use crate::events::wire::leaf_protocol::{Millis, Source, Subscribe, before, owner};

/// A hash of what readers wait for. A collision only wakes a reader in vain.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Trigger(u64);

impl Trigger {
    /// A loss or a change of the publishers, which concerns all readers.
    pub(crate) const ALL: Self = Self(0);
    /// Any new event of a type without `own_keys`.
    pub(crate) const ANY_KEY: Self = Self(1);

    /// A new event with this key.
    pub(crate) fn key(key: &[u8]) -> Self {
        Self(fnv1a(2, key))
    }

    /// A new event of a type with `own_keys`, whose key belongs to the leaf with this name.
    pub(crate) fn owner(name: &str) -> Self {
        Self(fnv1a(3, name.as_bytes()))
    }
}

/// One key, or the string keys with a prefix.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct KeyRange {
    first: SortedKey,
    is_prefix: bool,
}

impl KeyRange {
    /// The key `parent`, and the keys below it.
    fn subtree(parent: &str, separator: char) -> Vec<Self> {
        let key = postcard::to_vec(parent).unwrap_or_default();
        // `SortedKey` sorts a string by what follows its length, so `\0` stands in for the length.
        let prefix = format!("\0{parent}{separator}");
        vec![
            Self { first: SortedKey(key.into()), is_prefix: false },
            Self { first: SortedKey(prefix.into()), is_prefix: true },
        ]
    }

    /// Disjoint ranges that cover the interests, unless a pattern starts with a wildcard.
    fn covering(interests: &[Interest]) -> Option<Vec<Self>> {
        let mut ranges = Vec::new();
        for interest in interests {
            match interest {
                Interest::Key(key) => {
                    ranges.push(Self { first: SortedKey(key.clone()), is_prefix: false })
                }
                Interest::Pattern(pattern) => {
                    let literal = pattern.split(['*', '#']).next().filter(|s| !s.is_empty())?;
                    ranges.extend(Self::subtree(literal.trim_end_matches('.'), '.'));
                }
            }
        }

        ranges.sort();
        ranges.dedup_by(|later, earlier| earlier.contains(&later.first));
        Some(ranges)
    }

    fn contains(&self, key: &SortedKey) -> bool {
        *key == self.first || self.is_prefix && key.content().starts_with(self.first.content())
    }
}

#[derive(Debug)]
pub(crate) struct Reader {
    /// The leaf's name.
    pub(crate) name: String,
    key_type: Option<u64>,
    filter: KeyFilter,
    /// The key ranges that cover `filter`. `None` if all keys must be scanned.
    ranges: Option<Vec<KeyRange>>,
    /// The triggers of the events that may pass `filter`.
    pub(crate) keys: Vec<Trigger>,
    /// When the subscription started. `None` before its first read.
    pub(crate) start: Option<Millis>,
    /// Whether the subscription had started before this request, possibly at another hub.
    pub(crate) is_resumed: bool,
    /// The next sequence number of each run.
    pub(crate) positions: BTreeMap<u64, u64>,
    /// The changes of the positions that the next page must carry.
    pub(crate) unreported: EventCursor,
    /// The run at which the next read starts, so that a busy publisher cannot starve the others.
    pub(crate) next_run: u64,
}

impl Reader {
    pub(crate) fn new(name: &str, request: Subscribe, now: Millis) -> Self {
        let Subscribe { key_type, only, resume, .. } = request;
        let trigger = |interest: &Interest| match interest {
            Interest::Key(key) => Trigger::key(key),
            Interest::Pattern(_) => Trigger::ANY_KEY,
        };
        let keys =
            only.as_ref().map_or(vec![Trigger::ANY_KEY], |only| only.iter().map(trigger).collect());
        let ranges = only.as_deref().and_then(KeyRange::covering);
        let (start, cursor) = resume.map(|(age, cursor)| (before(now, age), cursor)).unzip();

        Self {
            name: name.to_owned(),
            key_type,
            filter: KeyFilter::new(only),
            ranges,
            keys,
            start,
            is_resumed: start.is_some(),
            positions: cursor.iter().flat_map(EventCursor::positions).collect(),
            unreported: EventCursor::default(),
            next_run: 0,
        }
    }

    /// Moves each of these runs forward, unless the reader is further.
    pub(crate) fn advance(&mut self, positions: &[(u64, u64)]) {
        for &(run, next) in positions {
            if self.positions.get(&run) < Some(&next) {
                self.positions.insert(run, next);
                self.unreported.advance(run, next);
            }
        }
    }

    /// Whether the leaf and the publisher have the same key type. If not, the hub cannot apply the
    /// leaf's filter.
    pub(crate) fn can_compare_keys(&self, source: &Source) -> bool {
        self.key_type.is_some() && self.key_type == source.key_type
    }

    pub(crate) fn wants(&self, source: &Source, key: &[u8]) -> bool {
        (!source.own_keys || owner(key) == Some(&self.name))
            && (!self.can_compare_keys(source) || self.filter.matches(key))
    }

    /// Whether the subscription had started by `time`.
    pub(crate) fn existed_at(&self, time: Millis) -> bool {
        self.start.is_some_and(|start| start <= time)
    }

    /// The wanted entries from the number `from` on, in any order. A device with its own keys does
    /// not visit those of the rest of the fleet.
    pub(crate) fn select<'a, V>(
        &'a self,
        source: &'a Source,
        table: &'a CompactedLog<SortedKey, V>,
        from: u64,
    ) -> impl Iterator<Item = (u64, &'a SortedKey, &'a V)> {
        let ranges = if source.own_keys {
            Some(KeyRange::subtree(&self.name, '/'))
        } else {
            self.ranges.clone().filter(|_| self.can_compare_keys(source))
        };
        // Only one of the two yields entries: a full scan without ranges, or else a lookup of each.
        let scanned = ranges.is_none().then(|| table.since(from)).into_iter().flatten();
        let found = ranges.into_iter().flatten().flat_map(move |range| {
            table.by_key(range.first.clone()).take_while(move |(_, key, _)| range.contains(key))
        });
        scanned.chain(found).filter(move |(seq, key, _)| *seq >= from && self.wants(source, &key.0))
    }
}
