//! Publisher-side filtering of events by key.
//!
//! A subscribing node tracks its [`NodeInterests`]. Each publisher has a copy, the [`KeyFilter`],
//! and sends only matching events. A filter may be wider than the interests, never narrower: a new
//! filter passes everything, and keys are removed only by a new epoch, which replaces the filter.
//!
//! Within an *epoch*, the interests are an append-only list, so a publisher needs only the entries
//! after its [`InterestPosition`]. A key that loses its last subscription stays in the list as
//! *unused*. A new epoch begins when too many are unused, or when the node starts or stops wanting
//! all events or applying backpressure.
//!
//! Limits: beyond [`MAX_INTERESTS`] keys and patterns, a node subscribes to all events.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::keys::Pattern;

/// The maximum number of keys and patterns that a publisher filters by.
pub(crate) const MAX_INTERESTS: usize = 4096;
/// How many unused keys may accumulate in publishers' filters before the filters are pruned.
const MAX_UNUSED: usize = 64;

/// A key or a pattern for keys.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) enum Interest {
    /// The postcard-encoded key.
    Key(Bytes),
    /// The text of a pattern.
    Pattern(String),
}

/// The keys that a subscription or a subscribing node wants. The default is all keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeySelection {
    /// If `false`, all keys match, and the other fields are ignored.
    pub(crate) is_filtered: bool,
    pub(crate) keys: BTreeSet<Bytes>,
    pub(crate) patterns: BTreeSet<Pattern>,
}

impl KeySelection {
    /// `None` stands for all events.
    pub(crate) fn new(only: Option<Vec<Interest>>) -> Self {
        let mut selection = Self { is_filtered: only.is_some(), ..Self::default() };
        only.into_iter().flatten().for_each(|interest| selection.add(interest));
        selection
    }

    fn add(&mut self, interest: Interest) {
        match interest {
            Interest::Key(key) => drop(self.keys.insert(key)),
            Interest::Pattern(text) => match text.parse() {
                Ok(pattern) => drop(self.patterns.insert(pattern)),
                // The pattern may use syntax from a newer release.
                Err(_) => self.is_filtered = false,
            },
        }
    }

    /// The keys and patterns; `None` for all events.
    pub(crate) fn interests(&self) -> Option<Vec<Interest>> {
        let keys = self.keys.iter().cloned().map(Interest::Key);
        let patterns = self.patterns.iter().map(|pattern| Interest::Pattern(pattern.to_string()));
        self.is_filtered.then(|| keys.chain(patterns).collect())
    }

    /// Whether the selection includes events with this key.
    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        let matches_pattern = |text| self.patterns.iter().any(|pattern| pattern.matches(text));
        !self.is_filtered
            || self.keys.contains(key)
            || (!self.patterns.is_empty() && decode_string_key(key).is_some_and(matches_pattern))
    }
}

/// The union of the interests of a node's subscriptions.
#[derive(Debug, Default)]
pub(crate) struct NodeInterests {
    /// Increases when publishers must replace their filter instead of extending it.
    epoch: u64,
    /// The number of unfiltered subscriptions.
    unfiltered_count: usize,
    /// The number of subscriptions that apply backpressure to publishers.
    lossless_count: usize,
    /// How many subscriptions want each key or pattern. Zero for an unused entry that is still in
    /// the publishers' filters.
    counts: BTreeMap<Interest, usize>,
    /// The keys of `counts`, in insertion order.
    insertion_order: Vec<Interest>,
    /// The number of zeros in `counts`.
    unused: usize,
}

/// The position up to which a publisher has received the [`NodeInterests`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct InterestPosition {
    epoch: u64,
    /// The number of entries of `insertion_order` that the publisher has.
    length: usize,
}

/// An update to a publisher's filter.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct FilterUpdate {
    pub(crate) epoch: u64,
    /// The start time of the receiving service, in milliseconds since the Unix epoch. The publisher
    /// applies the update only once its directory lists that service. The sender fills it in.
    pub(crate) since: u64,
    /// Whether the list replaces the filter instead of extending it.
    pub(crate) replaces: bool,
    /// Whether this node applies backpressure to publishers, so that they do not drop events.
    pub(crate) lossless: bool,
    /// `None` for all events.
    pub(crate) only: Option<Vec<Interest>>,
}

impl NodeInterests {
    /// Adds a subscription's interests.
    pub(crate) fn add(&mut self, selection: &KeySelection, lossless: bool) {
        let before = self.mode();
        self.lossless_count += usize::from(lossless);
        self.unfiltered_count += usize::from(!selection.is_filtered);
        for interest in selection.interests().into_iter().flatten() {
            match self.counts.get(&interest) {
                None => self.insertion_order.push(interest.clone()),
                Some(count) => self.unused -= usize::from(*count == 0),
            }
            *self.counts.entry(interest).or_default() += 1;
        }

        if self.mode() != before {
            self.begin_epoch();
        }
    }

    /// Removes a subscription's interests. Returns whether the publishers' filters should be
    /// narrowed.
    pub(crate) fn remove(&mut self, selection: &KeySelection, lossless: bool) -> bool {
        let before = self.mode();
        let epoch = self.epoch;
        self.lossless_count -= usize::from(lossless);
        self.unfiltered_count -= usize::from(!selection.is_filtered);
        for interest in selection.interests().into_iter().flatten() {
            if let Some(count) = self.counts.get_mut(&interest).filter(|count| **count > 0) {
                *count -= 1;
                self.unused += usize::from(*count == 0);
            }
        }

        let used = self.counts.len() - self.unused;
        if self.mode() != before || self.unused > MAX_UNUSED.max(used) {
            self.begin_epoch();
        }
        self.epoch != epoch
    }

    fn wants_everything(&self) -> bool {
        self.unfiltered_count > 0 || self.counts.len() - self.unused > MAX_INTERESTS
    }

    /// The settings that can change only by replacing the publishers' filters: whether the node
    /// wants all events, and whether it applies backpressure.
    fn mode(&self) -> (bool, bool) {
        (self.wants_everything(), self.lossless_count > 0)
    }

    /// Drops unused keys, and makes all publishers replace their filter.
    fn begin_epoch(&mut self) {
        self.epoch += 1;
        self.counts.retain(|_, count| *count > 0);
        self.insertion_order.retain(|interest| self.counts.contains_key(interest));
        self.unused = 0;
    }

    /// The update for a publisher that knows the interests up to `position`, and its new position.
    /// `None` if the publisher is up to date.
    pub(crate) fn update_since(
        &self,
        position: Option<InterestPosition>,
    ) -> Option<(FilterUpdate, InterestPosition)> {
        let everything = self.wants_everything();
        let length = if everything { 0 } else { self.insertion_order.len() };
        let current = InterestPosition { epoch: self.epoch, length };
        if position == Some(current) {
            return None;
        }

        let known = position.filter(|known| known.epoch == self.epoch);
        let from = known.map_or(0, |known| known.length);
        let added = self.insertion_order.get(from..).unwrap_or_default();
        let only = (!everything).then(|| added.to_vec());
        let replaces = known.is_none();
        let lossless = self.lossless_count > 0;
        Some((FilterUpdate { epoch: self.epoch, since: 0, replaces, lossless, only }, current))
    }
}

/// The publisher's copy of a subscribing node's interests.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyFilter {
    epoch: u64,
    /// Whether the subscribing node applies backpressure, so that publishers do not drop events.
    pub(crate) is_lossless: bool,
    selection: KeySelection,
}

impl KeyFilter {
    /// A filter for the interests in a peer's request. `None` stands for all events.
    pub(crate) fn new(only: Option<Vec<Interest>>) -> Self {
        let mut filter = Self::default();
        filter.update(FilterUpdate { replaces: true, only, ..FilterUpdate::default() });
        filter
    }

    /// Applies an update. A stale update from an earlier epoch is ignored.
    pub(crate) fn update(&mut self, update: FilterUpdate) {
        if update.epoch < self.epoch {
            return;
        }
        self.is_lossless = update.lossless;

        // A retried update may be reordered within its epoch, and must not undo a newer update. So
        // `replaces` clears the keys only in a new epoch, or if the filter still passes everything.
        let is_new = update.epoch > self.epoch || !self.selection.is_filtered;
        if update.only.is_none() || (update.replaces && is_new) {
            self.epoch = update.epoch;
            self.selection =
                KeySelection { is_filtered: update.only.is_some(), ..Default::default() };
        }

        // A node's list has up to `MAX_INTERESTS` used entries and as many unused ones. A filter
        // that grows well beyond that passes everything instead, which bounds its memory.
        let interests = update.only.unwrap_or_default();
        let KeySelection { is_filtered, keys, patterns } = &self.selection;
        if *is_filtered && keys.len() + patterns.len() + interests.len() <= 3 * MAX_INTERESTS {
            interests.into_iter().for_each(|interest| self.selection.add(interest));
        } else {
            self.selection = KeySelection::default();
        }
    }

    /// Whether an event with this key passes the filter.
    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        self.selection.matches(key)
    }
}

/// Decodes a string key from postcard: a varint length followed by the bytes.
pub(crate) fn decode_string_key(key: &[u8]) -> Option<&str> {
    let prefix_len = key.iter().position(|byte| byte & 0x80 == 0)? + 1;
    std::str::from_utf8(key.get(prefix_len..)?).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(text: &str) -> Bytes {
        crate::contract::codec::encode(&text.to_owned(), nebula_codec::Format::Postcard).unwrap()
    }

    fn only<const N: usize>(keys: [&str; N]) -> KeySelection {
        KeySelection::new(Some(keys.map(|text| Interest::Key(key(text))).into()))
    }

    #[test]
    fn string_key_of_any_length_is_decoded() {
        for text in ["", "lobby", &"x".repeat(127), &"é".repeat(300)] {
            assert_eq!(decode_string_key(&key(text)), Some(text));
        }
        assert_eq!(decode_string_key(&[0x80]), None);
        assert_eq!(decode_string_key(&[1, 0xff]), None);
    }

    #[test]
    fn filter_passes_patterns_and_keys_after_an_update() {
        let mut interests = NodeInterests::default();
        let pattern = KeySelection::new(Some(vec![Interest::Pattern("eu.*.orders".to_owned())]));
        interests.add(&pattern, false);
        interests.add(&only(["lobby"]), false);
        let mut filter = KeyFilter::default();
        assert!(filter.matches(&key("other")));
        filter.update(interests.update_since(None).unwrap().0);
        assert!(filter.matches(&key("lobby")) && filter.matches(&key("eu.de.orders")));
        assert!(!filter.matches(&key("other")) && !filter.matches(&key("eu.orders")));
    }

    #[test]
    fn only_new_keys_are_announced_until_many_are_unused() {
        let mut interests = NodeInterests::default();
        interests.add(&only(["a", "b"]), false);
        let (_, known) = interests.update_since(None).unwrap();
        interests.add(&only(["b", "c"]), false);
        let (update, known) = interests.update_since(Some(known)).unwrap();
        assert!(!update.replaces);
        assert_eq!(update.only.unwrap(), [Interest::Key(key("c"))]);
        interests.remove(&only(["a"]), false);
        assert_eq!(interests.update_since(Some(known)), None);
        for number in 0..=MAX_UNUSED {
            interests.add(&only([&*number.to_string()]), false);
            interests.remove(&only([&*number.to_string()]), false);
        }
        let (update, _) = interests.update_since(Some(known)).unwrap();
        assert!(update.replaces && update.only.unwrap().len() < MAX_UNUSED);
    }

    #[test]
    fn node_asks_for_all_events_when_it_has_too_many_keys() {
        let mut interests = NodeInterests::default();
        let keys: Vec<_> = (0..=MAX_INTERESTS).map(|n| only([&*n.to_string()])).collect();
        keys.iter().for_each(|key| interests.add(key, false));
        assert_eq!(interests.update_since(None).unwrap().0.only, None);
        interests.remove(&keys[0], false);
        assert_eq!(interests.update_since(None).unwrap().0.only.unwrap().len(), MAX_INTERESTS);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Add(usize),
        Remove(usize),
        Announce { repeated: bool },
        Reconnect,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            4 => (0..12_usize).prop_map(Step::Add),
            4 => (0..12_usize).prop_map(Step::Remove),
            2 => any::<bool>().prop_map(|repeated| Step::Announce { repeated }),
            1 => Just(Step::Reconnect),
        ];
        proptest::collection::vec(step, 0..200)
    }

    proptest! {
        #[test]
        fn filter_passes_all_that_subscribers_want_after_each_update(steps in steps()) {
            let selection = |index: usize| match index {
                0 => KeySelection::default(),
                index => only([&*format!("k{}", index % 8), &*format!("k{}", index / 2)]),
            };
            let (mut interests, mut filter) = (NodeInterests::default(), KeyFilter::default());
            let (mut live, mut known) = (Vec::new(), None);
            let mut last = None;
            for step in steps {
                match step {
                    Step::Add(index) => {
                        interests.add(&selection(index), false);
                        live.push(index);
                        continue;
                    }
                    Step::Remove(index) => {
                        let Some(at) = live.iter().position(|it| *it == index) else { continue };
                        live.swap_remove(at);
                        interests.remove(&selection(index), false);
                    }
                    Step::Announce { repeated } => {
                        if let Some((update, current)) = interests.update_since(known) {
                            filter.update(update.clone());
                            if repeated {
                                last.iter().cloned().for_each(|old| filter.update(old));
                            }
                            (known, last) = (Some(current), Some(update));
                        }
                        for index in &live {
                            match selection(*index).interests() {
                                None => prop_assert!(filter.matches(&key("any"))),
                                Some(keys) => for interest in keys {
                                    let Interest::Key(key) = interest else { unreachable!() };
                                    prop_assert!(filter.matches(&key));
                                },
                            }
                        }
                    }
                    Step::Reconnect => (filter, known, last) = (KeyFilter::default(), None, None),
                }
            }
        }
    }
}
