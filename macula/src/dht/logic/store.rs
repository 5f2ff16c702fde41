//! The replicas that an owner stores, and how current they are for each publisher.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::message::{Coverage, Found, MAX_PROVIDERS, MAX_RECORDS, Reply, Update, Value};
use super::placement::Placement;
use crate::identity::NodeId;

/// How long after an update the owner may assert that its publisher has no record for a key.
pub(crate) const LEASE: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(crate) struct Store {
    placement: Arc<Placement>,
    /// Has only participants of `placement`.
    sessions: BTreeMap<NodeId, Session>,
    records: BTreeMap<String, Vec<(NodeId, Value)>>,
}

/// The state after a publisher's latest update.
struct Session {
    sequence: u64,
    complete_for: Option<u64>,
    renewed_at: Instant,
    records: usize,
}

impl Store {
    /// Drops the records of the publishers that have left or restarted.
    pub(crate) fn set_placement(&mut self, placement: &Arc<Placement>) {
        let earlier = std::mem::replace(&mut self.placement, placement.clone());
        self.drop_publishers(|node| !placement.retains(&earlier, node));
    }

    pub(crate) fn apply(&mut self, from: NodeId, update: Update, now: Instant) -> Reply {
        let Update { incarnation, sequence, base, complete_for, changes } = update;
        if self.placement.incarnation(&from) != Some(incarnation) {
            return Reply::UnknownPublisher;
        }
        // Being ahead of the base is harmless: the publisher resends unacknowledged keys.
        let applied = self.sessions.get(&from).map(|session| session.sequence);
        if applied < base || applied >= Some(sequence) {
            return Reply::OutOfSync;
        }
        if base.is_none() {
            self.drop_publishers(|node| *node == from);
        }
        let mut records = self.sessions.get(&from).map_or(0, |session| session.records);
        for (key, value) in changes {
            records += usize::from(value.is_some());
            records -= usize::from(self.replace(from, key, value));
        }
        self.sessions.insert(from, Session { sequence, complete_for, renewed_at: now, records });
        if records > MAX_RECORDS {
            self.drop_publishers(|node| *node == from);
            return Reply::OutOfSync;
        }
        Reply::Applied
    }

    /// Answers a node in whose `epoch` this node owns the key.
    pub(crate) fn find(&self, key: &str, epoch: u64, now: Instant) -> Found {
        let mut records = Vec::new();
        let mut expired = Vec::new();
        let mut is_truncated = false;
        for (node, value) in self.records.get(key).into_iter().flatten() {
            let age =
                self.sessions.get(node).map_or(Duration::MAX, |session| now - session.renewed_at);
            let ttl = value.ttl.saturating_sub(age);
            if ttl.is_zero() {
                expired.push(*node);
            } else if records.len() < MAX_PROVIDERS {
                records.push((*node, Value { ttl, metadata: value.metadata.clone() }));
            } else {
                is_truncated = true;
            }
        }
        // Expiry does not prove absence, because only the renewals may have been lost.
        let covered = self.sessions.iter().filter(|(node, session)| {
            session.complete_for == Some(epoch)
                && now - session.renewed_at < LEASE
                && !expired.contains(node)
        });
        let covers_all = epoch == self.placement.epoch()
            && covered.clone().count() == self.placement.ids().len();
        let coverage = if covers_all {
            Coverage::All
        } else {
            Coverage::Only(covered.map(|(node, _)| *node).collect())
        };
        Found { records, is_truncated, coverage }
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.records.values().map(Vec::len).sum()
    }

    /// Returns whether the publisher had a record for the key.
    fn replace(&mut self, publisher: NodeId, key: String, value: Option<Value>) -> bool {
        let mut entry = match self.records.entry(key) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) => entry.insert_entry(Vec::with_capacity(1)),
        };
        let records = entry.get_mut();
        let existed = records.extract_if(.., |(node, _)| *node == publisher).next().is_some();
        records.extend(value.map(|value| (publisher, value)));
        if records.is_empty() {
            entry.remove();
        }
        existed
    }

    fn drop_publishers(&mut self, is_dropped: impl Fn(&NodeId) -> bool) {
        let dropped = self.sessions.extract_if(.., |node, _| is_dropped(node));
        if dropped.map(|(_, session)| session.records).sum::<usize>() > 0 {
            self.records.retain(|_, records| {
                records.retain(|(node, _)| self.sessions.contains_key(node));
                !records.is_empty()
            });
        }
    }
}
