//! Merges the changes that the hubs report into events about the fleet.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};

use macula::identity::NodeId;

use super::LeafEvent;
use super::changes::Changes;
use crate::features::fleet::hubs::protocol::Listing;
use crate::features::fleet::leaves::LeafInfo;

/// A serial number, and the leaf.
type Attachment = (u64, LeafInfo);

#[derive(Default)]
pub(super) struct Tracker {
    versions: BTreeMap<NodeId, u64>,
    /// The attachments of each leaf, oldest first. A leaf that moves has two for a moment.
    leaves: BTreeMap<NodeId, Vec<Attachment>>,
    /// The gaps of the last round.
    gaps: BTreeSet<NodeId>,
    missing_hubs: BTreeSet<String>,
    is_complete: bool,
}

impl Tracker {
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
        let earlier = std::mem::replace(&mut self.gaps, summary.gaps.keys().copied().collect());
        // Views disagree for a moment whenever a hub joins or leaves.
        summary.gaps.retain(|id, gap| !gap.is_transient || earlier.contains(id));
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
        // For each leaf, its attachment to each hub that has news of it.
        let mut news = BTreeMap::<NodeId, BTreeMap<NodeId, Option<Attachment>>>::new();
        // The leaves of a hub with a gap keep their last known state.
        let is_gone =
            |hub: &NodeId| !summary.hubs.contains_key(hub) && !summary.gaps.contains_key(hub);
        for (hub, _) in Vec::from_iter(self.versions.extract_if(.., |hub, _| is_gone(hub))) {
            for leaf in self.leaves_of(hub) {
                news.entry(leaf).or_default().insert(hub, None);
            }
        }
        for (hub, Changes { version, changed, attached, .. }) in answers {
            self.versions.insert(hub, version);
            for leaf in changed.unwrap_or_else(|| self.leaves_of(hub)) {
                news.entry(leaf).or_default().insert(hub, None);
            }
            for (serial, leaf) in attached.into_iter().filter(|(_, leaf)| leaf.hub == hub) {
                let leaf = LeafInfo::new(leaf, &summary.hubs);
                news.entry(leaf.id).or_default().insert(hub, Some((serial, leaf)));
            }
        }
        let mut events =
            Vec::from_iter(news.into_iter().filter_map(|(id, news)| self.update(id, news)));
        // A device that has restarted with a new key goes down before it comes up.
        events.sort_by_key(|event| !matches!(event, LeafEvent::Down(_)));
        let mut down = BTreeSet::new();
        for event in &events {
            match event {
                LeafEvent::Down(leaf) => down.insert(leaf.name.clone()),
                LeafEvent::Up(leaf) | LeafEvent::Reconnected(leaf) => down.remove(&leaf.name),
                _ => continue,
            };
        }
        // Its dead connection may also outlast the round in which it came up.
        if !down.is_empty() {
            let up = self.leaves.values().filter_map(|it| Some(&it.last()?.1));
            events.extend(
                up.filter(|it| down.contains(&it.name)).cloned().map(LeafEvent::Reconnected),
            );
        }
        events
    }

    fn update(
        &mut self,
        id: NodeId,
        mut news: BTreeMap<NodeId, Option<Attachment>>,
    ) -> Option<LeafEvent> {
        let mut attachments = self.leaves.remove(&id).unwrap_or_default();
        let before = attachments.last().map(|(_, leaf)| leaf.clone());
        attachments.retain_mut(|(serial, leaf)| {
            let Some(current) = news.get_mut(&leaf.hub.id) else { return true };
            current.take_if(|it| it.0 == *serial).map(|it| *leaf = it.1).is_some()
        });
        let mut added = Vec::from_iter(news.into_values().flatten());
        added.sort_by_key(|(_, leaf)| std::cmp::Reverse(leaf.attached_for));
        let has_reconnected = !added.is_empty();
        attachments.reserve_exact(added.len());
        attachments.extend(added);
        let Some((_, now)) = attachments.last().cloned() else {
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
        let all = self.leaves.values().flatten();
        all.filter(|(_, leaf)| leaf.hub.id == hub).map(|(_, leaf)| leaf.id).collect()
    }
}
