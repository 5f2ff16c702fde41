//! The roster of a service: the nodes that should serve it, and the total of its majorities.
//!
//! It is a function of replicated state, so that a new caller and an old one agree: the directory,
//! the [lost members](super::departures::members), and the topology.
//!
//! # Guarantee
//! A member counts whether it is live, unavailable or lost, and so does a node that a topology
//! declares or a selector names. The total is never below the replica count of a reachable member
//! that matches, unless names or a topology define it.
//!
//! Two concurrent majorities therefore intersect if they count the same declared or named nodes,
//! give or take one, or if no more replicas run than the smallest count. One more may run, provided
//! that one of the two callers counts them all. `tests/model.rs` checks these conditions.

mod absences;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use macula_selector::{Selector, matches_only_named, named_nodes, short_name};

pub(crate) use self::absences::Absences;
use super::departures::Departure;
use super::snapshot::NodeRef;
use super::topology::Topology;

/// The state of a member of a roster. Of two nodes with one name, the earlier state applies.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum MemberState {
    /// It accepts the call.
    Live,
    /// It has the service, but lacks the method, its signature or the required version.
    Incompatible,
    /// It has withdrawn the service: it is drained, paused or not ready.
    Withdrawn,
    /// It has not accepted calls since its start.
    Starting,
    /// The caller's access policy does not let it serve the service.
    Denied,
    /// It has crashed or is partitioned.
    Lost,
    /// It is declared or named, and runs without the service.
    WithoutService,
    /// It is declared or named, and is not running.
    Absent,
}

/// What replicated state says about one node and one service.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Relation {
    /// The node has the service, or had it when it was lost.
    Member(MemberState),
    /// It runs an older release, which does not say whether it has withdrawn or stopped the service.
    /// It is reported as missing, but does not count.
    PossibleMember,
    /// It is live without the service, but has no service at all or has just joined.
    MayBeStarting,
    Unrelated,
    /// It had the service, and has shut down gracefully or is doing so. It only names a vacancy.
    Left,
}

/// A live or lost node, as far as one service is concerned.
#[derive(Clone, Debug)]
pub(crate) struct KnownNode {
    pub(crate) name: String,
    pub(crate) tags: BTreeSet<String>,
    pub(crate) relation: Relation,
    /// The replica count that a reachable member declares, or 0.
    pub(crate) replicas: u16,
}

impl KnownNode {
    pub(crate) fn lost(name: &str, tags: BTreeSet<String>, is_member: bool) -> Self {
        let relation =
            if is_member { Relation::Member(MemberState::Lost) } else { Relation::Unrelated };
        Self { name: name.to_owned(), tags, relation, replicas: 0 }
    }

    pub(crate) fn left(name: &str, tags: BTreeSet<String>) -> Self {
        Self { name: name.to_owned(), tags, relation: Relation::Left, replicas: 0 }
    }

    /// A departed node, if it is still a member of the service with this hash, or had another role.
    pub(crate) fn departed(departure: &Departure, service: u64) -> Option<Self> {
        let is_member = departure.rosters().any(|it| it == service);
        // The last record of a node that has left may list no services.
        let had_another_role =
            !departure.has_left && departure.all_services().all(|it| it != service);
        (is_member || had_another_role).then(|| {
            Self::lost(&departure.name, departure.tags.iter().cloned().collect(), is_member)
        })
    }

    /// Whether it is a member that the access policy accepts.
    fn is_permitted_member(&self) -> bool {
        matches!(self.relation, Relation::Member(state) if state != MemberState::Denied)
    }

    /// Whether it is reachable, and has accepted calls.
    pub(crate) fn fills_a_slot(&self) -> bool {
        matches!(self.relation, Relation::Member(state) if state <= MemberState::Withdrawn)
    }
}

/// A node that a multicast call should reach.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) state: MemberState,
    pub(crate) replicas: u16,
    /// Whether it is one of the total.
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
    /// How many of the declared replicas may match the selector, or 0.
    pub(crate) replicas: usize,
    /// Whether the total is independent of which nodes this node has heard of.
    pub(crate) has_fixed_total: bool,
    /// The expected nodes that are not providers now, sorted. The vacancies of a replica count have
    /// the names of replicas that the contract excludes, and then of those that left last.
    pub(crate) missing: Arc<[String]>,
}

impl Roster {
    /// `providers` are the nodes that match the selector and accept the call.
    pub(crate) fn new(
        providers: &[NodeRef],
        selector: &Selector,
        topology: Option<&Topology>,
        known: &[KnownNode],
    ) -> Self {
        Self::within(&Selector::any(), providers, selector, topology, known)
    }

    /// Like [`new`](Self::new), if the contract lets only the nodes in `scope` serve. `known` lists
    /// the latest to leave first.
    pub(crate) fn within(
        scope: &Selector,
        providers: &[NodeRef],
        selector: &Selector,
        topology: Option<&Topology>,
        known: &[KnownNode],
    ) -> Self {
        let left = known.iter().filter(|node| node.relation == Relation::Left);
        let known = KnownNodes::new(known);
        let live = BTreeSet::from_iter(providers.iter().map(|node| &*node.name));
        let matches = |node: &&KnownNode| selector.matches(&node.name, &node.tags);
        let matching = Vec::from_iter(known.by_name.values().copied().filter(matches));
        let mut declared = topology.map(|it| it.configured(selector)).unwrap_or_default();
        declared.retain(|name| live.contains(name) || !known.has_another_role(name));
        let named = resolve_names(selector, topology, &known, &live);
        // A short name may stand for nodes that this node has never heard of.
        let written = named_nodes(selector);
        let has_all_names =
            matches_only_named(selector) && named.iter().all(|name| written.contains(name));

        let (in_scope, excluded): (Vec<_>, Vec<_>) =
            known.permitted().partition(|it| matches(it) || scope.matches(&it.name, &it.tags));
        let count = in_scope.iter().map(|node| usize::from(node.replicas)).max().unwrap_or(0);
        // A replica that is not reachable may be one that matches.
        let elsewhere = in_scope.iter().filter(|it| it.fills_a_slot() && !matches(it)).count();
        // A majority cannot deduct them: they may be another shard, or have had other tags before.
        let counts = known.permitted().filter(matches).map(|node| usize::from(node.replicas));
        let min_total = counts.max().filter(|_| topology.is_none() && !has_all_names).unwrap_or(0);
        let replicas = match count.saturating_sub(elsewhere) {
            _ if has_all_names => 0,
            // The others fill a count by themselves, so they are another shard.
            0 => min_total,
            remaining => remaining,
        };

        let members = matching.iter().filter(|node| known.is_member(node));
        let mut counted = BTreeSet::from_iter(declared.iter().chain(&named).copied());
        if topology.is_none() {
            // A starting replica has never voted. It takes a vacancy, or else waits to be counted,
            // so that a rollout does not raise the threshold before it adds a vote.
            let is_spare = |it: &KnownNode| {
                count > 0 && it.relation == Relation::Member(MemberState::Starting)
            };
            counted.extend(members.clone().filter(|it| !is_spare(it)).map(|it| &*it.name));
            counted.extend(&live);
        }

        let mut expected = named;
        // Without a selector, the topology also yields nodes of any role.
        let has_selector = *selector != Selector::any();
        expected.extend(declared.into_iter().filter(|it| has_selector || known.may_serve(it)));
        let possible = matching.iter().filter(|node| node.relation == Relation::PossibleMember);
        expected.extend(members.chain(possible).map(|node| &*node.name));

        let names = BTreeSet::from_iter(counted.iter().chain(&expected).chain(&live).copied());
        let mut missing = &expected - &live;
        let left = left.filter(|it| matches(it) && !known.by_name.contains_key(&*it.name));
        for node in excluded.into_iter().filter(|it| it.replicas > 0).chain(left) {
            if live.len() + missing.len() < replicas && !live.contains(&*node.name) {
                missing.insert(&node.name);
            }
        }
        let member = |name: &str| Member {
            name: name.to_owned(),
            state: if live.contains(name) { MemberState::Live } else { known.absence(name) },
            replicas: known.by_name.get(name).map_or(0, |node| node.replicas),
            counts: counted.contains(name),
        };
        Self {
            members: names.into_iter().map(member).collect(),
            voters: providers.iter().filter(|it| counted.contains(&*it.name)).cloned().collect(),
            total: counted.len().max(replicas).max(min_total),
            replicas,
            has_fixed_total: topology.is_some() || has_all_names || min_total > 0,
            missing: missing.into_iter().map(str::to_owned).collect(),
        }
    }
}

/// The nodes that a contract lets serve any of its methods, which have these selectors.
pub(crate) fn contract_scope(selectors: impl Iterator<Item = Option<Selector>>) -> Selector {
    let mut selectors: Vec<_> = selectors.collect::<Option<_>>().unwrap_or_default();
    selectors.dedup();
    selectors.into_iter().reduce(|one, other| one | other).unwrap_or_else(Selector::any)
}

/// Whether the reachable members alone fill the replica count, if there is one.
pub(crate) fn is_count_filled(known: &[KnownNode]) -> bool {
    let known = KnownNodes::new(known);
    let count = known.permitted().map(|node| usize::from(node.replicas)).max().unwrap_or(0);
    count > 0 && known.permitted().filter(|node| node.fills_a_slot()).count() >= count
}

/// The number of voters that only one of two topologies has. Their majorities intersect if it is at
/// most one.
pub(crate) fn changed_voters(one: &Topology, other: &Topology, selector: &Selector) -> usize {
    let [one, other] = [one, other].map(|it| BTreeSet::from_iter(it.configured(selector)));
    one.symmetric_difference(&other).count()
}

/// The nodes that the selector names and the topology does not declare. A short name stands for all
/// known nodes that have it, and otherwise for one absent node.
fn resolve_names<'a>(
    selector: &'a Selector,
    topology: Option<&Topology>,
    known: &KnownNodes<'a>,
    live: &BTreeSet<&'a str>,
) -> BTreeSet<&'a str> {
    let mut unresolved = BTreeSet::from_iter(named_nodes(selector));
    for name in topology.iter().flat_map(|it| it.names()).flat_map(full_and_short) {
        unresolved.remove(name);
    }
    let matching =
        known.by_name.values().copied().filter(|it| selector.matches(&it.name, &it.tags));
    let matching = matching.map(|node| &*node.name).chain(live.iter().copied());
    let is_named = |name: &&str| full_and_short(name).iter().any(|it| unresolved.contains(it));
    let mut named = BTreeSet::from_iter(matching.filter(is_named));
    for name in known.by_name.keys().chain(live).copied().flat_map(full_and_short) {
        unresolved.remove(name);
    }
    named.extend(unresolved);
    named
}

fn full_and_short(name: &str) -> [&str; 2] {
    [name, short_name(name)]
}

/// One node per name, and the role that the members have in common.
struct KnownNodes<'a> {
    by_name: BTreeMap<&'a str, &'a KnownNode>,
    /// The tags that all permitted members have.
    role: BTreeSet<&'a str>,
    /// The distinct tag sets of the permitted members.
    tag_sets: BTreeSet<&'a BTreeSet<String>>,
    permitted_count: usize,
}

impl<'a> KnownNodes<'a> {
    fn new(known: &'a [KnownNode]) -> Self {
        let mut by_name = BTreeMap::<_, &KnownNode>::new();
        for node in known.iter().filter(|node| node.relation != Relation::Left) {
            let best = by_name.entry(&*node.name).or_insert(node);
            if node.relation < best.relation {
                *best = node;
            }
        }
        let permitted = by_name.values().copied().filter(|node| node.is_permitted_member());
        let permitted_count = permitted.clone().count();
        let tag_sets = BTreeSet::from_iter(permitted.map(|node| &node.tags));
        let tags = tag_sets.first().copied().into_iter().flatten();
        let role = tags.filter(|tag| tag_sets.iter().all(|tags| tags.contains(*tag)));
        Self { role: role.map(String::as_str).collect(), by_name, tag_sets, permitted_count }
    }

    fn permitted(&self) -> impl Iterator<Item = &KnownNode> {
        self.by_name.values().copied().filter(|node| node.is_permitted_member())
    }

    /// Whether the members share tags, of which this node has none.
    fn lacks_role(&self, node: &KnownNode) -> bool {
        !self.role.is_empty() && !node.tags.iter().any(|tag| self.role.contains(&**tag))
    }

    /// A denied node of another role is no member, or any node could block majorities by announcing
    /// the service.
    fn is_member(&self, node: &KnownNode) -> bool {
        node.is_permitted_member()
            || (node.relation == Relation::Member(MemberState::Denied) && !self.lacks_role(node))
    }

    /// Lacking the service proves nothing, because a replica joins before it serves. Nor do the tags
    /// of a single member, which may only name its zone.
    fn has_another_role(&self, name: &str) -> bool {
        let is_outsider = |node: &&KnownNode| !self.is_member(node) && self.lacks_role(node);
        self.permitted_count > 1 && self.by_name.get(name).is_some_and(is_outsider)
    }

    /// Whether a declared node is missing from a call that has no selector.
    fn may_serve(&self, name: &str) -> bool {
        self.by_name.get(name).is_none_or(|node| match node.relation {
            Relation::Member(_) | Relation::PossibleMember => self.is_member(node),
            Relation::MayBeStarting => self.tag_sets.contains(&node.tags),
            Relation::Unrelated | Relation::Left => false,
        })
    }

    /// The state of an expected node that does not accept the call.
    fn absence(&self, name: &str) -> MemberState {
        match self.by_name.get(name).map(|node| node.relation) {
            Some(Relation::Member(MemberState::Live)) => MemberState::Incompatible,
            Some(Relation::Member(state)) => state,
            Some(Relation::PossibleMember) => MemberState::Withdrawn,
            Some(Relation::MayBeStarting | Relation::Unrelated) => MemberState::WithoutService,
            Some(Relation::Left) | None => MemberState::Absent,
        }
    }
}
