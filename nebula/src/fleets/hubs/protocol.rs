//! The request and the reply of the method `nebula.hub/lookup`, encoded with postcard.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use macula::HUB;
use macula::directory::NodeRecord;
use macula::identity::NodeId;
use macula_selector::{Selector, matches_only_named, named_nodes};
use nebula_util::fnv::method_id;
use serde::{Deserialize, Serialize};

use super::unlisted::Unlisted;

pub(crate) const LOOKUP: u64 = method_id(HUB, "lookup");
/// The most nodes that a leaf can look up at a time.
pub(crate) const MAX_LISTED_FOR_LEAF: usize = 1024;
const MAX_REASONS: usize = 8;
/// A leaf that moves is heard by its former hub for less than this time.
const MAX_MOVE_TIME: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) struct Lookup {
    pub(crate) kind: NodeKind,
    /// Without a method, all nodes that pass the filter are listed, with their details.
    pub(crate) method: Option<MethodFilter>,
    pub(crate) filter: Filter,
    /// Of more matches, a hub lists a random sample.
    pub(crate) limit: u32,
    /// Only services that are open to leaves count.
    pub(crate) is_for_leaf: bool,
    /// Only nodes that answer a ping now count as responsive.
    pub(crate) pings: bool,
    /// The result of a unicast call depends on which nodes are listed, so the first will not do.
    #[serde(skip)]
    pub(crate) awaits_slow_hubs: bool,
    /// The call's result may say that every provider has declined.
    #[serde(skip)]
    pub(crate) tries_all: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) enum NodeKind {
    Leaves,
    Members,
}

#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) struct MethodFilter {
    pub(crate) service: String,
    pub(crate) name: String,
    /// The accepted signature keys, best first. If there is none, any is accepted.
    pub(crate) signatures: Vec<[u8; 8]>,
    pub(crate) version: Option<String>,
}

#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub(crate) enum Filter {
    Selector(Selector),
    Names(BTreeSet<String>),
    Node(NodeId),
}

impl Filter {
    pub(crate) fn matches(&self, record: &NodeRecord) -> bool {
        match self {
            Self::Selector(selector) => selector.matches(&record.name, &record.tags),
            Self::Names(names) => names.contains(&record.name),
            Self::Node(id) => *id == record.node,
        }
    }

    pub(crate) fn has_labels(&self) -> bool {
        matches!(self, Self::Selector(selector) if macula_selector::has_labels(selector))
    }

    /// Like [`matches`](Self::matches) for a member, which may have labels. `None` if they have not
    /// arrived.
    pub(crate) fn matches_member(&self, mesh: &macula::Mesh, record: &NodeRecord) -> Option<bool> {
        match self {
            Self::Selector(selector) => crate::cluster::labels::selects(mesh, selector, record),
            _ => Some(self.matches(record)),
        }
    }

    /// The names that a node must have one of, if any.
    pub(crate) fn names(&self) -> Option<Vec<&str>> {
        match self {
            Self::Selector(selector) => matches_only_named(selector).then(|| named_nodes(selector)),
            Self::Names(names) => Some(names.iter().map(String::as_str).collect()),
            Self::Node(_) => None,
        }
    }

    /// Whether the nodes with these full names are all that can match. A name without its host
    /// may match more.
    pub(crate) fn is_exhausted_by<'a>(&self, found: impl Iterator<Item = &'a str>) -> bool {
        let found = BTreeSet::from_iter(found);
        match self {
            Self::Node(_) => !found.is_empty(),
            _ => self.names().is_some_and(|names| names.iter().all(|name| found.contains(name))),
        }
    }

    /// The number of names or ids, unless any node may match.
    pub(crate) fn named_count(&self) -> Option<usize> {
        if let Self::Node(_) = self { Some(1) } else { self.names().map(|names| names.len()) }
    }
}

#[derive(Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Listing {
    pub(crate) nodes: Vec<Listed>,
    /// More nodes match than the limit allows.
    pub(crate) is_truncated: bool,
    /// Why some matching nodes are not listed, by name.
    pub(crate) reasons: BTreeMap<String, String>,
    /// Nodes that have the service but cannot take the call, and hubs that were lost long ago.
    pub(crate) missing: BTreeSet<String>,
    /// The names of the live hubs, so that a caller notices those that it does not know.
    pub(crate) hubs: BTreeMap<NodeId, String>,
    /// The hubs whose leaves may be online without being listed.
    pub(crate) gaps: BTreeMap<NodeId, Gap>,
    /// A hub that this node has asked was unresponsive, and may only be overloaded.
    #[serde(skip)]
    pub(crate) has_stalled_hub: bool,
    pub(crate) unlisted: Unlisted,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Gap {
    pub(crate) hub: String,
    pub(crate) reason: String,
    /// The hub may just have joined or left, which all views will show in a moment.
    pub(crate) is_transient: bool,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Listed {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// The hub of a leaf; for a member, that member.
    pub(crate) hub: NodeId,
    pub(crate) clock: u64,
    pub(crate) signature: [u8; 8],
    pub(crate) types: Option<[u8; 8]>,
    /// The time since a leaf has attached, and since it has sent anything.
    pub(crate) age: Duration,
    pub(crate) idle_time: Duration,
    /// `None` if the node is unresponsive.
    pub(crate) round_trip: Option<Duration>,
    pub(crate) details: Option<Box<Details>>,
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Details {
    pub(crate) tags: BTreeSet<String>,
    /// The version of each service.
    pub(crate) services: BTreeMap<String, String>,
}

impl Listed {
    pub(crate) fn is_responsive(&self) -> bool {
        self.round_trip.is_some()
    }
}

impl Listing {
    pub(crate) fn has_responsive_node(&self) -> bool {
        self.nodes.iter().any(Listed::is_responsive)
    }

    /// Whether the responsive nodes are all that can match the filter.
    pub(crate) fn exhausts(&self, filter: &Filter) -> bool {
        let responsive = self.nodes.iter().filter(|node| node.is_responsive());
        filter.is_exhausted_by(responsive.map(|node| &*node.name))
    }

    pub(crate) fn exclude(&mut self, name: &str, reason: String) {
        if self.reasons.len() < MAX_REASONS {
            self.reasons.insert(name.to_owned(), reason);
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.nodes.extend(other.nodes);
        self.is_truncated |= other.is_truncated;
        self.reasons.extend(other.reasons);
        self.missing.extend(other.missing);
        self.unlisted.merge(other.unlisted);
        self.hubs.extend(other.hubs);
        for (id, gap) in other.gaps {
            self.gaps.entry(id).or_insert(gap);
        }
    }

    /// For a lookup without a method: the hubs whose leaves may be online unlisted, and why.
    pub(crate) fn missing_hubs(&self) -> BTreeMap<String, String> {
        let lost = self.missing.iter().map(|hub| (hub, "was lost, and may still have leaves"));
        let unjoined = (self.unlisted.unjoined_hubs.iter())
            .map(|hub| (hub, "has not found its cluster, which may have leaves"));
        let gaps = self.gaps.values().map(|gap| (&gap.hub, gap.reason.as_str()));
        lost.chain(unjoined).chain(gaps).map(|(hub, why)| (hub.clone(), why.to_owned())).collect()
    }

    /// Those of the [`missing_hubs`](Self::missing_hubs) of which only an earlier loss is known.
    pub(crate) fn long_lost_hubs(&self) -> BTreeSet<String> {
        let has_other_reason = |hub: &String| {
            self.unlisted.unjoined_hubs.contains(hub)
                || self.gaps.values().any(|gap| gap.hub == *hub)
        };
        self.missing.iter().filter(|hub| !has_other_reason(hub)).cloned().collect()
    }

    /// Sorts the nodes by name, and keeps only the newest attachment of each device. A leaf that
    /// has been silent since a namesake attached is that device before it restarted with a new key.
    /// A key that two hubs keep hearing from belongs to a clone, which counts as missing.
    ///
    /// Returns the leaves that it has taken for restarted.
    pub(crate) fn remove_duplicates(&mut self) -> Vec<Listed> {
        self.nodes.sort_unstable_by_key(|node| (node.id, node.age));
        self.nodes.dedup_by(|older, newer| {
            if older.id == newer.id && older.idle_time.saturating_add(MAX_MOVE_TIME) < newer.age {
                self.unlisted.clones.insert(older.name.clone());
            }
            older.id == newer.id
        });

        self.nodes.sort_unstable_by(|a, b| (&a.name, a.age, a.id).cmp(&(&b.name, b.age, b.id)));
        let mut superseded = Vec::new();
        self.nodes.dedup_by(|older, newer| {
            let has_restarted = older.name == newer.name && older.idle_time > newer.age;
            superseded.extend(has_restarted.then(|| older.clone()));
            has_restarted
        });
        superseded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The id, the name, the age and the idle time of a leaf.
    type Leaf = (u8, &'static str, u64, u64);

    fn listed(&(id, name, age, idle_time): &Leaf) -> Listed {
        Listed {
            id: NodeId::from_bytes([id; 32]),
            name: name.into(),
            hub: NodeId::from_bytes([0; 32]),
            clock: 0,
            signature: [0; 8],
            types: None,
            age: Duration::from_secs(age),
            idle_time: Duration::from_secs(idle_time),
            round_trip: None,
            details: None,
        }
    }

    #[test]
    fn key_that_two_hubs_keep_hearing_is_a_clone() {
        for (idle_time, clones) in [(5, 1), (55, 0)] {
            let nodes = [(1, "a", 60, 0), (1, "a", 90, idle_time)].iter().map(listed).collect();
            let mut listing = Listing { nodes, ..Listing::default() };
            listing.remove_duplicates();
            assert_eq!((listing.nodes.len(), listing.unlisted.clones.len()), (1, clones));
        }
    }

    #[test]
    fn only_the_newest_attachment_of_each_device_is_listed() {
        let moved = [(1, "c", 1, 0), (1, "c", 60, 0)];
        let restarted = [(3, "b", 5, 0), (2, "b", 60, 6)];
        let namesakes = [(5, "a", 5, 0), (4, "a", 60, 5)];
        let idle = (6, "d", 60, 20);
        let expected = [namesakes[0], namesakes[1], restarted[0], moved[0], idle];
        let mut all = [&moved[..], &restarted, &namesakes, &[idle]].concat();
        for _ in 0..all.len() {
            all.rotate_left(1);
            let nodes = all.iter().map(listed).collect();
            let mut listing = Listing { nodes, ..Listing::default() };
            listing.remove_duplicates();
            assert_eq!(listing.nodes, expected.each_ref().map(listed));
        }
    }
}
