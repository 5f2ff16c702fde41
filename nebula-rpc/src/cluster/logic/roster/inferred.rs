//! Guesses roles and shards from tags, as programs of the behaviour versions before 0.1.4 expect.
//!
//! # Limits
//! A guess can lower a total: a declared replica that shares no tag with the running ones is taken
//! for a node of another role. It never drops a node that the selector names, and never applies to
//! a declared replica group.

use std::collections::BTreeSet;

use macula_selector::{Selector, matches_only_named, named_nodes};

use super::{Basis, Census, KnownNode, MemberState, Relation, Roster, full_and_short};

/// The nodes that a contract lets serve any of its methods, which have these selectors.
pub(crate) fn contract_scope(selectors: impl Iterator<Item = Option<Selector>>) -> Selector {
    let mut selectors: Vec<_> = selectors.collect::<Option<_>>().unwrap_or_default();
    selectors.dedup();
    selectors.into_iter().reduce(|one, other| one | other).unwrap_or_else(Selector::any)
}

/// Applies the guesses to a census.
pub(super) fn roster(mut census: Census<'_>, scope: &Selector) -> Roster {
    apply_roles(&mut census);
    if !census.groups.0.is_empty() {
        return census.into_roster();
    }
    let min_total = census.counts.values().sum();
    deduct_excluded_replicas(&mut census, scope, min_total);
    let roster = census.into_roster();
    // A majority cannot deduct them: they may be another shard, or have had other tags before.
    Roster { total: roster.total.max(min_total), ..roster }
}

/// The tags that all permitted members have.
struct Role<'a> {
    tags: BTreeSet<&'a String>,
    members: Vec<&'a KnownNode>,
}

impl<'a> Role<'a> {
    fn new(census: &Census<'a>) -> Self {
        let members = census.by_name.values().copied().filter(|node| node.is_permitted_member());
        let members = Vec::from_iter(members);
        let tags = members.first().into_iter().flat_map(|node| &node.tags);
        let tags = tags.filter(|tag| members.iter().all(|node| node.tags.contains(*tag)));
        Self { tags: tags.collect(), members }
    }

    /// Whether the members share tags, of which this node has none.
    fn excludes(&self, node: &KnownNode) -> bool {
        !self.tags.is_empty() && !node.tags.iter().any(|tag| self.tags.contains(tag))
    }

    /// Whether a declared node is missing from a call that has no selector.
    fn may_serve(&self, node: &KnownNode) -> bool {
        match node.relation {
            Relation::Member(_) => !self.excludes(node),
            Relation::MayBeStarting => self.members.iter().any(|it| it.tags == node.tags),
            Relation::PossibleMember | Relation::Unrelated | Relation::Left => false,
        }
    }
}

fn apply_roles(census: &mut Census<'_>) {
    let role = Role::new(census);
    let (selector, has_topology) = (census.input.selector, census.input.topology.is_some());
    let named = BTreeSet::from_iter(named_nodes(selector));
    let live = BTreeSet::from_iter(census.input.providers.iter().map(|node| &*node.name));
    let has_count = role.members.iter().any(|node| node.replicas > 0);
    for (&name, &node) in census.by_name.iter().filter(|(name, _)| !live.contains(*name)) {
        if has_count && node.is(MemberState::Starting) {
            census.counted.remove(name);
        }
        // A denied node of another role is no member, or any node could block majorities.
        if node.is(MemberState::Denied) && role.excludes(node) {
            census.expected.remove(name);
            census.counted.remove(name);
        } else if node.is(MemberState::Denied) && selector.matches(name, &node.tags) {
            census.expected.insert(name);
            census.counted.extend((!has_topology).then_some(name));
        }
        if !has_topology || full_and_short(name).iter().any(|it| named.contains(it)) {
            continue;
        }
        // Lacking the service proves nothing, because a replica joins before it serves. Nor do the
        // tags of a single member, which may only name its zone.
        if role.members.len() > 1 && role.excludes(node) {
            census.declared.remove(name);
        } else if *selector == Selector::any() && !role.may_serve(node) {
            census.counted.extend(census.declared.take(name));
        }
    }
}

/// Takes the running replicas that the selector excludes for a part of the count, as in another zone.
fn deduct_excluded_replicas(census: &mut Census<'_>, scope: &Selector, min_total: usize) {
    let selector = census.input.selector;
    let written = named_nodes(selector);
    let is_written = |name: &&str| {
        written.contains(name) || census.input.topology.is_some_and(|it| it.contains(name))
    };
    if census.basis == Basis::Names
        && matches_only_named(selector)
        && census.declared.iter().all(is_written)
    {
        return;
    }
    let matches = |node: &KnownNode| selector.matches(&node.name, &node.tags);
    let is_in_scope = |node: &KnownNode| matches(node) || scope.matches(&node.name, &node.tags);
    let in_scope = census.input.known.iter().filter(|node| is_in_scope(node));
    let counts = in_scope.filter(|node| node.declares_count()).map(|node| node.replicas);
    let count = usize::from(counts.max().unwrap_or(0));
    // A replica that is not reachable may be one that matches.
    let is_elsewhere =
        |node: &KnownNode| node.holds_a_seat() && is_in_scope(node) && !matches(node);
    let elsewhere = census.by_name.values().filter(|node| is_elsewhere(node)).count();
    // If the others fill a count by themselves, they are another shard.
    let replicas = Some(count.saturating_sub(elsewhere)).filter(|it| *it > 0).unwrap_or(min_total);
    census.counts = [(None, replicas)].into();
    census.former.retain(|node| {
        node.relation == Relation::Left || (node.is_permitted_member() && !is_in_scope(node))
    });
}

/// Whether the lost node belongs to a shard that the `holders` do not fill, so that the replicas of
/// other shards must not replace it. A shard is a tag of `count` of the `peers` that ran alongside it,
/// itself included, which more than a surge of one lack. A shard without any holder may be the old
/// colour of a blue/green deployment.
pub(crate) fn is_of_unfilled_shard(
    lost: &KnownNode,
    (peers, holders): (&[&KnownNode], &[&KnownNode]),
    count: usize,
) -> bool {
    let with =
        |nodes: &[&KnownNode], tag: &str| nodes.iter().filter(|it| it.tags.contains(tag)).count();
    let is_shard =
        |tag: &&String| (count..peers.len().saturating_sub(1)).contains(&with(peers, tag));
    let mut shards = lost.tags.iter().filter(is_shard);
    let is_running = shards.clone().any(|tag| with(holders, tag) > 0);
    is_running && shards.all(|tag| with(holders, tag) < count)
}
