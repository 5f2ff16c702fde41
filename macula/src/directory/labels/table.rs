//! Replicates the labels of all nodes by deltas, with the anti-entropy of Scuttlebutt (R. van Renesse
//! and others, "Efficient reconciliation and flow control for anti-entropy protocols", 2008).
//!
//! The *version* of a node's set counts its changes. The owner pushes each change to its connected
//! peers. For all others, nodes compare versions once a second. Each replica logs the latest changes,
//! so any node can send a delta, and only a peer that is further behind gets the whole set.
//!
//! Guarantee: a replica always equals some earlier state of its set, whichever messages are lost,
//! repeated or reordered. Only sets that a record names are stored.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use nebula_util::fnv::{FNV_OFFSET, fnv1a};

use super::message::{Change, LabelMessage, SetId, Update, Versions};
use super::{LabelError, Labels, MAX_LABELS, Pair, check};

/// The number of changes that each replica can send as a delta.
const MAX_LOGGED_CHANGES: usize = 64;

#[derive(Debug)]
pub(crate) struct LabelTable {
    local_id: SetId,
    sets: BTreeMap<SetId, LabelSet>,
    /// The number of guards of each local label.
    guards: BTreeMap<Pair, usize>,
    /// The version of the local set that was pushed last.
    pushed_version: u64,
}

#[derive(Debug, Default)]
struct LabelSet {
    /// 0 until the set has arrived.
    version: u64,
    pairs: BTreeSet<Pair>,
    /// The changes that have led to `version`, each with whether it adds its pair.
    log: VecDeque<(bool, Pair)>,
    /// `pairs` in the form that readers share. Built on demand, so a burst of changes copies once.
    shared: Option<Labels>,
}

/// What a message has caused.
#[derive(Debug, Default)]
pub(crate) struct Received {
    pub(crate) replies: Vec<Bytes>,
    pub(crate) has_changed: bool,
}

impl LabelSet {
    fn apply(&mut self, is_added: bool, pair: Pair) {
        if !is_added {
            self.pairs.remove(&pair);
        } else if self.pairs.len() < MAX_LABELS {
            self.pairs.insert(pair.clone());
        }

        if self.log.len() == MAX_LOGGED_CHANGES {
            self.log.pop_front();
        }
        self.log.push_back((is_added, pair));
        self.version = self.version.saturating_add(1);
        self.shared = None;
    }

    /// The update for a replica that has this version, if it is behind.
    fn update_since(&self, set: SetId, since: u64) -> Option<Bytes> {
        fn change(is_added: bool, (key, value): &Pair) -> Change<'_> {
            Change { is_added, key, value }
        }

        let behind = self.version.checked_sub(since).filter(|behind| *behind > 0)?;
        let skipped = usize::try_from(behind).ok().and_then(|n| self.log.len().checked_sub(n));
        let skipped = skipped.filter(|_| since > 0);
        let changes = match skipped {
            Some(n) => {
                self.log.iter().skip(n).map(|(is_added, pair)| change(*is_added, pair)).collect()
            }
            None => self.pairs.iter().map(|pair| change(true, pair)).collect(),
        };
        let update = Update { set, version: self.version, is_whole: skipped.is_none(), changes };
        Some(LabelMessage::Update(update).encode())
    }
}

impl LabelTable {
    pub(crate) fn new(local_id: SetId) -> Self {
        Self { local_id, sets: BTreeMap::new(), guards: BTreeMap::new(), pushed_version: 0 }
    }

    pub(crate) fn local_id(&self) -> SetId {
        self.local_id
    }

    /// The labels of a set, unless they have not arrived.
    pub(crate) fn get(&mut self, id: &SetId) -> Option<Labels> {
        let LabelSet { pairs, shared, .. } = self.sets.get_mut(id).filter(|set| set.version > 0)?;
        Some(shared.get_or_insert_with(|| Labels(pairs.iter().cloned().collect())).clone())
    }

    /// Adds a guard of a local label, and the label with its first guard.
    pub(crate) fn hold(&mut self, key: &str, value: &str) -> Result<Pair, LabelError> {
        check(key, value)?;
        let pair: Pair = (key.into(), value.into());
        if !self.guards.contains_key(&pair) {
            if self.guards.len() == MAX_LABELS {
                return Err(LabelError::TooMany);
            }
            self.sets.entry(self.local_id).or_default().apply(true, pair.clone());
        }

        *self.guards.entry(pair.clone()).or_default() += 1;
        Ok(pair)
    }

    /// Removes a guard of a local label, and the label with its last guard.
    pub(crate) fn release(&mut self, pair: &Pair) {
        let Some(guards) = self.guards.get_mut(pair) else { return };
        *guards -= 1;
        if *guards == 0 {
            self.guards.remove(pair);
            self.sets.entry(self.local_id).or_default().apply(false, pair.clone());
        }
    }

    /// The update with the local changes since the last call, if there are any.
    pub(crate) fn take_push(&mut self) -> Option<Bytes> {
        let local = self.sets.get(&self.local_id)?;
        let since = std::mem::replace(&mut self.pushed_version, local.version);
        local.update_since(self.local_id, since)
    }

    /// Tells a new peer the version of the local set, if there is one.
    pub(crate) fn greeting(&self) -> Option<Bytes> {
        let version = self.sets.get(&self.local_id)?.version;
        Some(LabelMessage::Digest(Versions(vec![(self.local_id, version)])).encode())
    }

    /// Begins to store the set that a record names. Returns the request for it, unless it has arrived.
    pub(crate) fn expect(&mut self, id: SetId) -> Option<Bytes> {
        let is_missing = id != self.local_id && self.sets.entry(id).or_default().version == 0;
        is_missing.then(|| LabelMessage::Pull(Versions(vec![(id, 0)])).encode())
    }

    /// Stores exactly the local set and those that the records name.
    pub(crate) fn keep_only(&mut self, named: &BTreeSet<SetId>) {
        self.sets.retain(|id, _| *id == self.local_id || named.contains(id));
        for id in named.iter().filter(|id| **id != self.local_id) {
            self.sets.entry(*id).or_default();
        }
    }

    /// Begins a round of anti-entropy. A cluster without labels needs none.
    pub(crate) fn summary(&self) -> Option<Bytes> {
        (!self.sets.is_empty()).then(|| LabelMessage::Summary(self.hash()).encode())
    }

    fn hash(&self) -> u64 {
        let add = |hash, (id, set): (&SetId, &LabelSet)| {
            fnv1a(fnv1a(hash, id), &set.version.to_le_bytes())
        };
        self.sets.iter().fold(FNV_OFFSET, add)
    }

    pub(crate) fn receive(&mut self, message: LabelMessage<'_>) -> Received {
        let replies = match message {
            LabelMessage::Update(update) => return self.merge(&update),
            LabelMessage::Summary(hash) if hash == self.hash() => Vec::new(),
            LabelMessage::Summary(_) => {
                let versions = self.sets.iter().map(|(id, set)| (*id, set.version));
                vec![LabelMessage::Digest(Versions(versions.collect())).encode()]
            }
            LabelMessage::Pull(versions) => self.updates_since(&versions),
            LabelMessage::Digest(versions) => self
                .pull_newer(&versions)
                .into_iter()
                .chain(self.updates_since(&versions))
                .collect(),
        };
        Received { replies, has_changed: false }
    }

    fn updates_since(&self, Versions(theirs): &Versions) -> Vec<Bytes> {
        // A peer that lists a set many times gets it once.
        let theirs = BTreeMap::from_iter(theirs.iter().copied());
        let update = |(id, version)| self.sets.get(&id)?.update_since(id, version);
        theirs.into_iter().filter_map(update).collect()
    }

    fn pull_newer(&self, Versions(theirs): &Versions) -> Option<Bytes> {
        let behind = |(id, version): &(SetId, u64)| {
            let ours = self.sets.get(id).filter(|_| *id != self.local_id)?.version;
            (ours < *version).then_some((*id, ours))
        };
        let wanted = Vec::from_iter(theirs.iter().filter_map(behind));
        (!wanted.is_empty()).then(|| LabelMessage::Pull(Versions(wanted)).encode())
    }

    fn merge(&mut self, update: &Update<'_>) -> Received {
        let is_news =
            |set: &&mut LabelSet| update.set != self.local_id && set.version < update.version;
        let Some(set) = self.sets.get_mut(&update.set).filter(is_news) else {
            return Received::default();
        };
        let pair = |change: &Change<'_>| (change.key.into(), change.value.into());

        if update.is_whole {
            let pairs = update.changes.iter().map(pair).collect();
            *set = LabelSet { version: update.version, pairs, ..LabelSet::default() };
            return Received { replies: Vec::new(), has_changed: true };
        }

        // A delta that begins after this replica's version would leave a gap.
        let behind = usize::try_from(update.version - set.version).unwrap_or(usize::MAX);
        let Some(known) = update.changes.len().checked_sub(behind) else {
            let pull = LabelMessage::Pull(Versions(vec![(update.set, set.version)]));
            return Received { replies: vec![pull.encode()], has_changed: false };
        };
        for change in update.changes.iter().skip(known) {
            set.apply(change.is_added, pair(change));
        }
        Received { replies: Vec::new(), has_changed: true }
    }
}
