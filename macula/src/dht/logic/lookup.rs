//! One lookup: queries an owner, the other owner if that fails, and then each publisher that the
//! answer does not cover.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Coverage, Found, Reply, Request, Value};
use super::placement::Placement;
use crate::identity::NodeId;

pub(crate) struct Lookup<'a> {
    me: NodeId,
    key: &'a str,
    placement: &'a Placement,
    /// The owners that remain to be tried.
    owners: Vec<NodeId>,
    /// The publishers whose record is unknown. `None` stands for all, to spare the usual lookup
    /// from listing them.
    uncovered: Option<BTreeSet<NodeId>>,
    has_queried_publishers: bool,
    failures: BTreeMap<NodeId, String>,
    records: BTreeMap<NodeId, Value>,
    is_truncated: bool,
}

pub(crate) struct Outcome {
    pub(crate) records: BTreeMap<NodeId, Value>,
    pub(crate) is_truncated: bool,
    /// A node that may be a further provider, and why that is unknown.
    pub(crate) unknown: Option<(NodeId, String)>,
}

impl<'a> Lookup<'a> {
    pub(crate) fn new(me: NodeId, key: &'a str, placement: &'a Placement) -> Self {
        Self {
            me,
            key,
            placement,
            owners: placement.owners(key).collect(),
            uncovered: None,
            has_queried_publishers: false,
            failures: BTreeMap::new(),
            records: BTreeMap::new(),
            is_truncated: false,
        }
    }

    /// Returns a request and the nodes to send it to, or `None` when the lookup has finished.
    pub(crate) fn next_round(
        &mut self,
        is_suspect: impl Fn(&NodeId) -> bool,
    ) -> Option<(Request, Vec<NodeId>)> {
        let local = self.owners.iter().find(|node| **node == self.me);
        let responsive = local.or_else(|| self.owners.iter().find(|node| !is_suspect(node)));
        if let Some(&owner) = responsive {
            self.owners.retain(|node| *node != owner);
            let request = Request::Find { key: self.key.into(), epoch: self.placement.epoch() };
            return Some((request, vec![owner]));
        }
        self.owners.clear();
        if std::mem::replace(&mut self.has_queried_publishers, true) {
            return None;
        }
        let uncovered = self.uncovered.get_or_insert_with(|| self.placement.ids().collect());
        // A caller that has a provider should not wait for a node that has probably crashed.
        let nodes = Vec::from_iter(uncovered.iter().copied().filter(|node| {
            !self.failures.contains_key(node) && (self.records.is_empty() || !is_suspect(node))
        }));
        (!nodes.is_empty()).then(|| (Request::GetOwn { key: self.key.into() }, nodes))
    }

    pub(crate) fn on_reply(&mut self, node: NodeId, reply: Result<Reply, String>) {
        match (reply, &mut self.uncovered) {
            (Ok(Reply::Found(found)), None) => self.on_found(found),
            (Ok(Reply::Own(value)), Some(uncovered)) => {
                uncovered.remove(&node);
                self.records.remove(&node);
                self.records.extend(value.map(|value| (node, value)));
            }
            (reply, _) => {
                let reason = reply.err().unwrap_or_else(|| "unexpected reply".into());
                self.failures.insert(node, reason);
            }
        }
    }

    pub(crate) fn finish(mut self) -> Outcome {
        let strangers = self
            .records
            .extract_if(.., |publisher, _| self.placement.incarnation(publisher).is_none());
        let stranger =
            strangers.last().map(|(node, _)| (node, "node is joining or leaving".into()));
        let uncovered = self.uncovered.into_iter().flatten().next().map(|node| {
            (node, self.failures.remove(&node).unwrap_or_else(|| "node is unresponsive".into()))
        });
        let unknown = uncovered.or(stranger);
        Outcome { records: self.records, is_truncated: self.is_truncated, unknown }
    }

    fn on_found(&mut self, found: Found) {
        self.owners.clear();
        self.records.extend(found.records);
        self.is_truncated = found.is_truncated;
        let uncovered = self.uncovered.insert(BTreeSet::new());
        if let Coverage::Only(covered) = found.coverage {
            uncovered.extend(self.placement.ids());
            for node in &covered {
                uncovered.remove(node);
            }
        }
    }
}
