//! Compares the providers of a method with the nodes that should exist.
//!
//! Guarantee: a node that a topology declares or a selector names counts towards the total, whether
//! or not it is reachable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use macula_selector::{Selector, matches_only_named, named_nodes, short_name};

use super::snapshot::NodeRef;
use super::topology::Topology;

/// A live or lost node, as far as one method is concerned.
pub(crate) struct SeenNode<'a> {
    pub(crate) name: &'a str,
    pub(crate) tags: &'a BTreeSet<String>,
    /// Whether its last record has the method.
    pub(crate) serves: bool,
    /// Whether it has just joined, or its last record has no method at all.
    pub(crate) may_be_starting: bool,
    /// Whether it should be a provider: it is one, was one until it was lost, or is drained.
    pub(crate) is_expected: bool,
}

/// The nodes that a multicast call should reach.
#[derive(Debug)]
pub(crate) struct Roster {
    /// The providers that count towards a majority. Several may have the same name.
    pub(crate) voters: Arc<[NodeRef]>,
    /// The number of nodes of which a majority is more than half.
    pub(crate) total: usize,
    /// Whether the total is independent of which nodes this node has seen.
    pub(crate) has_fixed_total: bool,
    /// The expected nodes that are not providers now, sorted.
    pub(crate) missing: Arc<[String]>,
}

impl Roster {
    pub(crate) fn new<'a>(
        providers: &'a [NodeRef],
        selector: &'a Selector,
        topology: Option<&'a Topology>,
        seen: impl Iterator<Item = SeenNode<'a>>,
    ) -> Self {
        let seen = BTreeMap::from_iter(seen.map(|node| (node.name, node)));
        let matching = || seen.values().filter(|node| selector.matches(node.name, node.tags));
        let live = BTreeSet::from_iter(providers.iter().map(|node| &*node.name));
        let declared = topology.map(|it| it.configured(selector)).unwrap_or_default();

        // A short name stands for all known nodes that have it, and otherwise for one absent node.
        let mut unresolved = BTreeSet::from_iter(named_nodes(selector));
        let full_and_short = |name| [name, short_name(name)];
        for name in topology.iter().flat_map(|it| it.names()).flat_map(full_and_short) {
            unresolved.remove(name);
        }
        let known = matching().map(|node| node.name).chain(live.iter().copied());
        let is_named =
            |name: &&'a str| full_and_short(name).iter().any(|it| unresolved.contains(it));
        let mut named = BTreeSet::from_iter(known.filter(is_named));
        for name in seen.keys().chain(&live).copied().flat_map(full_and_short) {
            unresolved.remove(name);
        }
        named.extend(unresolved);

        let mut voting = BTreeSet::from_iter(declared.iter().chain(&named).copied());
        if topology.is_none() {
            voting.extend(matching().filter(|node| node.serves).map(|node| node.name));
            voting.extend(&live);
        }

        // Without a selector, the topology also yields nodes that are known to have other roles.
        let has_selector = *selector != Selector::any();
        let provider_tag_sets =
            BTreeSet::from_iter(seen.values().filter(|it| it.serves).map(|it| it.tags));
        let has_role = |it: &SeenNode<'_>| {
            it.serves || (it.may_be_starting && provider_tag_sets.contains(it.tags))
        };
        let may_serve = |name: &&str| has_selector || seen.get(name).is_none_or(has_role);
        let mut expected = named;
        expected.extend(declared.into_iter().filter(may_serve));
        expected.extend(matching().filter(|node| node.is_expected).map(|node| node.name));
        Self {
            voters: providers.iter().filter(|it| voting.contains(&*it.name)).cloned().collect(),
            total: voting.len(),
            has_fixed_total: topology.is_some() || matches_only_named(selector),
            missing: expected.difference(&live).map(|name| (*name).to_owned()).collect(),
        }
    }
}
