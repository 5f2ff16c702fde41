//! Merges the changes that the hubs report into events about the fleet.
//!
//! A watcher polls all hubs in *rounds*. Each hub answers with the leaves that have changed since
//! the version in its last answer. A hub whose leaves are unknown in a round, for example because
//! it has not answered, is a *gap*.
//!
//! A leaf that moves may be reported by two hubs, in either order. So the tracker keeps all of a
//! leaf's attachments, and reports it as down only when none is left.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};

use macula::identity::NodeId;

use super::LeafEvent;
use super::changes::Changes;
use crate::fleets::hubs::protocol::Listing;
use crate::fleets::leaves::LeafInfo;

/// One connection of a leaf to a hub.
#[derive(Debug)]
struct Attachment {
    /// Distinguishes the successive attachments to one hub.
    serial: u64,
    leaf: LeafInfo,
}

/// What one round says about one leaf.
#[derive(Default)]
struct LeafReports {
    /// The hubs that have reported on the leaf, or are gone.
    hubs: BTreeSet<NodeId>,
    /// The leaf's attachment to each of those hubs that still has one.
    attachments: BTreeMap<NodeId, Attachment>,
}

#[derive(Default)]
pub(super) struct Tracker {
    /// The version in each hub's last answer.
    versions: BTreeMap<NodeId, u64>,
    /// The attachments of each leaf, oldest first. A leaf that moves has two for a moment.
    leaves: BTreeMap<NodeId, Vec<Attachment>>,
    /// The gaps of the last round.
    gaps: BTreeSet<NodeId>,
    /// The hubs that `HubMissing` has announced, and that are still missing.
    missing_hubs: BTreeSet<String>,
    /// Whether `Complete` has been emitted, and no hub has gone missing since.
    is_complete: bool,
}

impl Tracker {
    /// The version since which the hub should report changes, if it has answered before.
    pub(super) fn version(&self, hub: &NodeId) -> Option<u64> {
        self.versions.get(hub).copied()
    }

    /// Applies one round, in which each hub has answered or has a gap in `summary`.
    pub(super) fn apply(
        &mut self,
        mut summary: Listing,
        answers: Vec<(NodeId, Changes)>,
    ) -> Vec<LeafEvent> {
        let changes = self.update_leaves(&summary, answers);

        let earlier_gaps =
            std::mem::replace(&mut self.gaps, summary.gaps.keys().copied().collect());
        // Views disagree for a moment whenever a hub joins or leaves, so a transient gap is
        // reported only if it lasts for a second round.
        summary.gaps.retain(|id, gap| !gap.is_transient || earlier_gaps.contains(id));

        let missing = summary.missing_hubs();
        let known = std::mem::replace(&mut self.missing_hubs, missing.keys().cloned().collect());
        let new = missing.into_iter().filter(|(hub, _)| !known.contains(hub));
        let mut events =
            Vec::from_iter(new.map(|(hub, reason)| LeafEvent::HubMissing { hub, reason }));
        events.extend(changes);

        if !self.missing_hubs.is_empty() {
            self.is_complete = false;
        } else if !self.is_complete && self.gaps.is_empty() && !summary.hubs.is_empty() {
            self.is_complete = true;
            events.push(LeafEvent::Complete);
        }
        events
    }

    fn update_leaves(
        &mut self,
        summary: &Listing,
        answers: Vec<(NodeId, Changes)>,
    ) -> Vec<LeafEvent> {
        let reports = self.collect_reports(summary, answers);
        let mut events = Vec::from_iter(
            reports.into_iter().filter_map(|(id, reports)| self.update(id, reports)),
        );

        // A device that has restarted with a new key has a new id but the same name. `Down` sorts
        // first, so that the name goes down before it comes up.
        events.sort_by_key(|event| !matches!(event, LeafEvent::Down(_)));

        // The device's old connection may also be reported as down in a later round than its new
        // one came up. The last event for its name must not be `Down`, so `Reconnected` follows.
        let down = names_left_down(&events);
        if !down.is_empty() {
            let up = self.leaves.values().filter_map(|attachments| Some(&attachments.last()?.leaf));
            let successors = up.filter(|leaf| down.contains(&leaf.name));
            events.extend(successors.cloned().map(LeafEvent::Reconnected));
        }
        events
    }

    /// Records the hubs' versions, and groups their changes by leaf.
    fn collect_reports(
        &mut self,
        summary: &Listing,
        answers: Vec<(NodeId, Changes)>,
    ) -> BTreeMap<NodeId, LeafReports> {
        let mut reports = BTreeMap::<NodeId, LeafReports>::new();

        // A hub that is gone loses its attachments. The leaves of a hub with a gap keep their last
        // known state.
        let is_gone =
            |hub: &NodeId| !summary.hubs.contains_key(hub) && !summary.gaps.contains_key(hub);
        for (hub, _) in Vec::from_iter(self.versions.extract_if(.., |hub, _| is_gone(hub))) {
            for leaf in self.leaves_of(hub) {
                reports.entry(leaf).or_default().hubs.insert(hub);
            }
        }

        for (hub, Changes { version, changed, attached, .. }) in answers {
            self.versions.insert(hub, version);

            // A hub that cannot name the changed leaves reports on all of its leaves.
            for leaf in changed.unwrap_or_else(|| self.leaves_of(hub)) {
                reports.entry(leaf).or_default().hubs.insert(hub);
            }
            for (serial, leaf) in attached.into_iter().filter(|(_, leaf)| leaf.hub == hub) {
                let leaf = LeafInfo::new(leaf, &summary.hubs);
                let reports = reports.entry(leaf.id).or_default();
                reports.hubs.insert(hub);
                reports.attachments.insert(hub, Attachment { serial, leaf });
            }
        }
        reports
    }

    /// Applies the reports on one leaf, whose newest attachment determines the event.
    fn update(&mut self, id: NodeId, mut reports: LeafReports) -> Option<LeafEvent> {
        let known = self.leaves.remove(&id).unwrap_or_default();
        let before = known.last().map(|newest| newest.leaf.clone());

        // An attachment lasts while its hub reports the same serial number, or nothing.
        let mut attachments = Vec::with_capacity(known.len());
        for old in known {
            let hub = old.leaf.hub.id;
            if reports.attachments.get(&hub).is_some_and(|new| new.serial == old.serial) {
                attachments.extend(reports.attachments.remove(&hub));
            } else if !reports.hubs.contains(&hub) {
                attachments.push(old);
            }
        }

        // The other reported attachments are new. They are appended oldest first.
        let mut added = Vec::from_iter(reports.attachments.into_values());
        added.sort_by_key(|new| std::cmp::Reverse(new.leaf.attached_for));
        let has_reconnected = !added.is_empty();
        attachments.reserve_exact(added.len());
        attachments.extend(added);

        let Some(now) = attachments.last().map(|newest| newest.leaf.clone()) else {
            return before.map(LeafEvent::Down);
        };
        self.leaves.insert(id, attachments);

        let Some(before) = before else { return Some(LeafEvent::Up(now)) };
        if has_reconnected {
            return Some(LeafEvent::Reconnected(now));
        }
        let is_same =
            before.hub == now.hub && before.tags == now.tags && before.services == now.services;
        (!is_same).then_some(LeafEvent::Changed(now))
    }

    fn leaves_of(&self, hub: NodeId) -> BTreeSet<NodeId> {
        let all = self.leaves.values().flatten().map(|attachment| &attachment.leaf);
        all.filter(|leaf| leaf.hub.id == hub).map(|leaf| leaf.id).collect()
    }
}

/// The names that go down in these events, and do not come up again.
fn names_left_down(events: &[LeafEvent]) -> BTreeSet<String> {
    let mut down = BTreeSet::new();
    for event in events {
        match event {
            LeafEvent::Down(leaf) => down.insert(leaf.name.clone()),
            LeafEvent::Up(leaf) | LeafEvent::Reconnected(leaf) => down.remove(&leaf.name),
            _ => continue,
        };
    }
    down
}
