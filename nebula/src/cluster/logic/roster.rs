//! The roster of a service: the nodes that should serve it, and the total of its majorities.
//!
//! It is a function of replicated state, so that a new caller and an old one agree: the directory,
//! the [lost members](super::departures::members), and the topology.
//!
//! # Terms
//! - A *provider* matches the selector and accepts the call now. A *member* should do so, but may
//!   be lost, starting or withdrawn.
//! - The *total* is the number of nodes of which a majority is more than half.
//! - A *replica count* is the number of *seats* that the providers declare for the service, or for
//!   their *replica group*, which is a tag. A seat that no member fills is a *vacancy*.
//!
//! For example, with a count of 3, a live `a` and a lost `b`, the total is 3, `b` is missing, and
//! one vacancy is unnamed. `Census::new` classifies the nodes, and `into_roster` counts them.
//!
//! # Guarantee
//! No observation lowers a total. With a topology or full names, the total depends only on those and
//! the selector. Otherwise it is at least the replica count of each group with a matching provider,
//! in whatever state that provider is.
//!
//! Two concurrent majorities therefore intersect if they count the same declared or named nodes,
//! give or take one, or if no more replicas run than the smallest count. One more may run, provided
//! that one of the two callers counts them all. `tests/model.rs` checks these conditions.

mod absences;
mod nodes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use macula_selector::{
    Selector, SelectorExpr, expression, matches_only_named, named_nodes, short_name,
};

pub(crate) use self::absences::Absences;
pub use self::nodes::MemberState;
pub(crate) use self::nodes::{Groups, KnownNode, Relation};
use super::snapshot::NodeRef;
use super::topology::Topology;

/// A node that a multicast call should reach.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) state: MemberState,
    /// The replica count that the node declares, or 0.
    pub(crate) replicas: u16,
    /// Whether the node is included in the total.
    pub(crate) counts: bool,
}

/// The nodes that a multicast call should reach.
#[derive(Debug)]
pub(crate) struct Roster {
    /// Sorted by name.
    pub(crate) members: Vec<Member>,
    /// The providers that count towards a majority. Several may have the same name.
    pub(crate) voters: Arc<[NodeRef]>,
    /// The number of nodes of which a majority is more than half.
    pub(crate) total: usize,
    /// The sum of the replica counts that apply, or 0.
    pub(crate) replicas: usize,
    /// The tags of the replica groups whose counts apply.
    pub(crate) groups: Vec<String>,
    pub(crate) basis: Basis,
    /// The expected nodes that are not providers now, sorted. The vacancies of a replica count have
    /// the names of replicas that the call excludes, and then of those that left last.
    pub(crate) missing: Arc<[String]>,
    /// The vacancies for which `missing` has no name.
    pub(crate) unnamed: usize,
    /// Set if a member resynchronizes: the missing nodes that a call to all must reach even if they
    /// hold no lease.
    pub(crate) required: Option<Vec<String>>,
}

/// What defines the total of a roster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Basis {
    /// A topology, or the full names in the selector.
    Names,
    /// The replica count of one group.
    Count,
    /// The total depends on which nodes this node has heard of.
    Observation,
}

/// What a roster is computed from.
#[derive(Clone, Copy)]
pub(crate) struct RosterInput<'a> {
    /// The nodes that match the selector and accept the call.
    pub(crate) providers: &'a [NodeRef],
    pub(crate) selector: &'a Selector,
    pub(crate) topology: Option<&'a Topology>,
    /// All live and departed nodes. Of those that have left, the latest comes first.
    pub(crate) known: &'a [KnownNode],
}

/// The names and the counts that make up a roster.
struct Census<'a> {
    input: RosterInput<'a>,
    /// The known nodes, except those that have left.
    by_name: BTreeMap<&'a str, &'a KnownNode>,
    groups: Groups<'a>,
    /// The nodes that the topology declares, or the selector names.
    declared: BTreeSet<&'a str>,
    /// The other nodes that a call to all should reach.
    expected: BTreeSet<&'a str>,
    /// The other nodes that count towards a majority.
    counted: BTreeSet<&'a str>,
    /// The replica count of each group that has a matching provider. The key `None` stands for the
    /// nodes outside all declared groups.
    counts: BTreeMap<Option<&'a str>, usize>,
    /// The nodes that may name a vacancy, in order of preference.
    former: Vec<&'a KnownNode>,
    basis: Basis,
}

impl Roster {
    pub(crate) fn new(input: RosterInput<'_>) -> Self {
        Census::new(input).into_roster()
    }

    pub(crate) fn has_fixed_total(&self) -> bool {
        self.basis != Basis::Observation
    }

    /// The number of unnamed vacancies. The replicas that an isolated node sees may be a second set
    /// alongside the real one, so such a node reports one vacancy even if they fill the count.
    pub(crate) fn unnamed_for(&self, is_isolated: bool) -> usize {
        let may_lack_others = is_isolated && self.basis == Basis::Count && self.missing.is_empty();
        self.unnamed.max(may_lack_others.into())
    }

    /// How many more replicas run than the smallest count among them, if a count is the basis.
    pub(crate) fn surplus(&self) -> usize {
        // The states up to `Withdrawn` are those of reachable nodes that have accepted calls.
        let running = self.members.iter().filter(|member| member.state <= MemberState::Withdrawn);
        let counts = running.clone().map(|member| usize::from(member.replicas));
        let smallest =
            counts.filter(|count| *count > 0).min().filter(|_| self.basis == Basis::Count);
        smallest.map_or(0, |count| running.count().saturating_sub(count))
    }
}

impl<'a> Census<'a> {
    fn new(input: RosterInput<'a>) -> Self {
        let RosterInput { providers, selector, topology, known, .. } = input;

        // Nodes may share a name, which counts once. `Relation` sorts the closest relation first.
        let mut by_name = BTreeMap::<_, &KnownNode>::new();
        for node in known.iter().filter(|node| node.relation != Relation::Left) {
            let best = by_name.entry(&*node.name).or_insert(node);
            if node.relation < best.relation {
                *best = node;
            }
        }

        let live = BTreeSet::from_iter(providers.iter().map(|node| &*node.name));
        let matches = |node: &&KnownNode| selector.matches(&node.name, &node.tags);
        let mut declared = resolve_names(selector, topology, &by_name, &live);

        // Names fix the total if there is a topology, or if the selector consists of full names. A
        // short name may stand for nodes that this node has never heard of.
        let written = named_nodes(selector);
        let has_names = topology.is_some()
            || (matches_only_named(selector) && declared.iter().all(|name| written.contains(name)));
        declared.extend(topology.iter().flat_map(|topology| topology.configured(selector)));

        // Unless names fix the total, the largest count that is declared in each group applies.
        let groups = Groups::new(known);
        let mut counts = BTreeMap::new();
        for node in known.iter().filter(matches).filter(|node| node.declares_count() && !has_names)
        {
            let count = counts.entry(groups.group_of(node)).or_default();
            *count = usize::from(node.replicas).max(*count);
        }

        // A count fixes the total only if no other group can match. There may be groups that this
        // node has not heard of, unless the selector requires one group's tag, or none is declared.
        let is_only_group = |group: &Option<&str>| {
            group.map_or(counts.len() == 1, |tag| requires_tag(selector, tag))
        };
        let basis = if has_names {
            Basis::Names
        } else if counts.keys().any(is_only_group) {
            Basis::Count
        } else {
            Basis::Observation
        };

        // The providers are expected and counted. Add the members that do not accept the call.
        let mut expected = live.clone();
        let mut counted = live;
        let mut former = Vec::new();
        for node in by_name.values().copied() {
            let has_count = counts.contains_key(&groups.group_of(node));
            // A node that the access policy denies cannot add to declared names or to a count.
            let is_member = node.is_permitted_member()
                || (node.is(MemberState::Denied) && !has_count && !has_names);
            if matches(&node) && is_member {
                expected.insert(&node.name);
                // A starting replica has never voted. It takes a vacancy, or else waits to be
                // counted, so that a rollout does not raise the threshold before it adds a vote.
                let is_spare = has_count && node.is(MemberState::Starting);
                if !is_spare {
                    counted.insert(&node.name);
                }
            } else if matches!(node.relation, Relation::Member(_)) && node.replicas > 0 {
                former.push(node);
            }
        }

        // With a topology, only the declared nodes count.
        if topology.is_some() {
            counted.clear();
        }

        let has_left = |node: &&KnownNode| !by_name.contains_key(&*node.name);
        former.extend(known.iter().filter(has_left).filter(matches));

        Self { input, by_name, groups, declared, expected, counted, counts, former, basis }
    }

    /// The replica group of the node with this name, or `None` if it is in no declared group.
    fn group_of(&self, name: &str) -> Option<&'a str> {
        if self.groups.0.is_empty() {
            return None;
        }
        let node = self.by_name.get(name).copied();
        let node = node.or_else(|| self.input.known.iter().find(|node| node.name == name))?;
        self.groups.group_of(node)
    }

    /// The seats of each group that none of these nodes takes.
    fn vacancies<'n>(
        &self,
        names: impl IntoIterator<Item = &'n str>,
    ) -> BTreeMap<Option<&'a str>, usize> {
        let mut vacancies = self.counts.clone();
        for name in names {
            vacancies.entry(self.group_of(name)).and_modify(|n| *n = n.saturating_sub(1));
        }
        vacancies
    }

    fn required(&self, missing: &BTreeSet<&str>) -> Option<Vec<String>> {
        // A member that a topology, the selector or a replica count demands is never excused.
        let is_excused = |name: &str| {
            self.by_name.get(name).is_some_and(|node| node.resyncs)
                && !self.declared.contains(name)
                && self.counts.get(&self.group_of(name)).is_none_or(|count| *count == 0)
        };
        let required = missing.iter().filter(|name| !is_excused(name));
        let resyncs = self.input.known.iter().any(|node| node.resyncs);
        resyncs.then(|| required.map(|name| (*name).to_owned()).collect())
    }

    fn into_roster(self) -> Roster {
        let providers = self.input.providers.iter();
        let live = BTreeSet::from_iter(providers.clone().map(|node| &*node.name));
        let counted = &self.counted | &self.declared;
        let expected = &self.expected | &self.declared;
        let mut missing = &expected - &live;

        // A vacancy takes the name of a former member of its group, as long as there is one.
        let reached = providers.clone().map(|node| &*node.name);
        let mut unnamed = self.vacancies(reached.chain(missing.iter().copied()));
        for node in self.former.iter().filter(|node| !live.contains(&*node.name)) {
            if let Some(vacancies @ 1..) = unnamed.get_mut(&self.groups.group_of(node)) {
                let is_new_name = missing.insert(&node.name);
                *vacancies -= usize::from(is_new_name);
            }
        }

        let member = |name: &&str| {
            let node = self.by_name.get(name);
            Member {
                name: (*name).to_owned(),
                state: if live.contains(name) { MemberState::Live } else { absence(node.copied()) },
                replicas: node.map_or(0, |node| node.replicas),
                counts: counted.contains(name),
            }
        };

        Roster {
            members: expected.union(&counted).map(member).collect(),
            voters: providers.filter(|node| counted.contains(&*node.name)).cloned().collect(),
            total: counted.len() + self.vacancies(counted.iter().copied()).values().sum::<usize>(),
            replicas: self.counts.values().sum(),
            groups: self.counts.keys().flatten().map(|tag| (*tag).to_owned()).collect(),
            basis: self.basis,
            required: self.required(&missing),
            missing: missing.into_iter().map(str::to_owned).collect(),
            unnamed: unnamed.values().sum(),
        }
    }
}

/// The state of an expected node that does not accept the call.
fn absence(node: Option<&KnownNode>) -> MemberState {
    match node.map(|node| node.relation) {
        Some(Relation::Member(MemberState::Live)) => MemberState::Incompatible,
        Some(Relation::Member(state)) => state,
        Some(Relation::Unrelated) => MemberState::WithoutService,
        Some(Relation::Left) | None => MemberState::Absent,
    }
}

/// Whether the selector matches only nodes with this tag.
fn requires_tag(selector: &Selector, tag: &str) -> bool {
    match expression(selector) {
        SelectorExpr::Tag(name) => name == tag,
        SelectorExpr::All(clauses) => clauses.iter().any(|clause| requires_tag(clause, tag)),
        SelectorExpr::Either(clauses) => clauses.iter().all(|clause| requires_tag(clause, tag)),
        SelectorExpr::Any
        | SelectorExpr::Node(_)
        | SelectorExpr::Label(..)
        | SelectorExpr::Not(_) => false,
    }
}

/// The number of voters that only one of two topologies has. Their majorities intersect if it is at
/// most one.
pub(crate) fn changed_voters(one: &Topology, other: &Topology, selector: &Selector) -> usize {
    let [one, other] = [one, other].map(|side| BTreeSet::from_iter(side.configured(selector)));
    one.symmetric_difference(&other).count()
}

/// The nodes that the selector names and the topology does not declare. A short name stands for all
/// known nodes that have it, and otherwise for one absent node.
fn resolve_names<'a>(
    selector: &'a Selector,
    topology: Option<&Topology>,
    by_name: &BTreeMap<&'a str, &'a KnownNode>,
    live: &BTreeSet<&'a str>,
) -> BTreeSet<&'a str> {
    // The names in the selector that the topology does not account for.
    let mut unresolved = BTreeSet::from_iter(named_nodes(selector));
    for name in topology.iter().flat_map(|topology| topology.names()).flat_map(full_and_short) {
        unresolved.remove(name);
    }

    // The known nodes that those names stand for.
    let matching =
        by_name.values().copied().filter(|node| selector.matches(&node.name, &node.tags));
    let matching = matching.map(|node| &*node.name).chain(live.iter().copied());
    let is_named = |name: &&str| full_and_short(name).iter().any(|form| unresolved.contains(form));
    let mut named = BTreeSet::from_iter(matching.filter(is_named));

    // A name that no known node has stands for one absent node.
    for name in by_name.keys().chain(live).copied().flat_map(full_and_short) {
        unresolved.remove(name);
    }
    named.extend(unresolved);
    named
}

fn full_and_short(name: &str) -> [&str; 2] {
    [name, short_name(name)]
}
