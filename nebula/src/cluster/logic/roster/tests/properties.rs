//! For any declarations, tags and node states, no observation lowers a total.

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

const GROUPS: [&str; 2] = ["x", "y"];
const ZONES: [&str; 3] = ["eu", "us", "db"];
const SELECTORS: [&str; 11] = [
    "",
    "&x",
    "&y",
    "&eu",
    "&db",
    "!&us",
    "&x &eu",
    "&x | &y",
    "&eu | &us",
    "!@n0",
    "@n0 | @n1 | @n2",
];
/// The states in which a provider declares its count.
const PROVIDER_STATES: [Relation; 5] = [
    Relation::Member(Live),
    Relation::Member(Withdrawn),
    Relation::Member(Starting),
    Relation::Member(Lost),
    Relation::Left,
];
const OTHER_STATES: [Relation; 2] = [Relation::Member(Denied), Relation::Unrelated];

/// Nodes in any state and with any tags, whose counts differ.
fn nodes() -> impl Strategy<Value = Vec<KnownNode>> {
    let states = select([&PROVIDER_STATES[..], &PROVIDER_STATES, &OTHER_STATES].concat());
    let node = (select(&GROUPS[..]), btree_set(select(&ZONES[..]), 0..3), states, 1..6_u16);
    (vec(node, 1..8), any::<bool>()).prop_map(|(nodes, has_groups)| {
        let nodes = nodes.into_iter().enumerate();
        Vec::from_iter(nodes.map(|(index, (group, zones, relation, count))| {
            let tags = zones.into_iter().chain([group]).map(str::to_owned).collect();
            let has_service = matches!(relation, Relation::Member(_) | Relation::Left);
            KnownNode {
                replicas: if has_service { count } else { 0 },
                group: (has_groups && has_service).then(|| group.to_owned()),
                ..KnownNode::new(&format!("n{index}"), tags, relation)
            }
        }))
    })
}

/// The totals of a majority and of a call to all.
fn totals(roster: &Roster) -> [usize; 2] {
    let live = roster.members.iter().filter(|member| member.state == Live).count();
    [roster.total, live + roster.missing.len() + roster.unnamed]
}

fn parse(selector: &str) -> Selector {
    selector.parse().unwrap_or_else(|_| Selector::any())
}

fn topology_of(nodes: &[KnownNode]) -> Topology {
    let add = |topology: Topology, node: &KnownNode| topology.node(&node.name, &node.tags).unwrap();
    nodes.iter().fold(Topology::new(), add)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn topology_and_selector_alone_define_the_total(
        nodes in nodes(),
        selector in select(&SELECTORS[..10]),
    ) {
        let topology = topology_of(&nodes);
        let declared = nodes.iter().filter(|it| parse(selector).matches(&it.name, &it.tags)).count();
        for seen in 0..=nodes.len() {
            prop_assert_eq!(totals(&roster(&nodes[..seen], selector, Some(&topology))), [declared; 2]);
        }
    }

    #[test]
    fn named_nodes_count_whether_they_are_known_or_not(nodes in nodes(), has_topology: bool) {
        let topology = has_topology.then(|| topology_of(&nodes));
        for seen in 0..=nodes.len() {
            prop_assert_eq!(totals(&roster(&nodes[..seen], SELECTORS[10], topology.as_ref())), [3; 2]);
        }
    }

    #[test]
    fn every_matching_provider_contributes_its_count_in_every_state(
        nodes in nodes(),
        selector in select(&SELECTORS[..10]),
    ) {
        let mut counts = BTreeMap::<_, usize>::new();
        let matching = nodes.iter().filter(|it| parse(selector).matches(&it.name, &it.tags));
        for node in matching.filter(|it| PROVIDER_STATES.contains(&it.relation)) {
            let count = counts.entry(&node.group).or_default();
            *count = usize::from(node.replicas).max(*count);
        }
        let declared: usize = counts.values().sum();
        prop_assert!(totals(&roster(&nodes, selector, None)).iter().all(|total| *total >= declared));
    }

    #[test]
    fn further_node_never_lowers_a_fixed_total(nodes in nodes(), selector in select(&SELECTORS[..])) {
        for seen in 0..nodes.len() {
            let [before, after] = [seen, seen + 1].map(|it| roster(&nodes[..it], selector, None));
            let ([majority, all], later) = (totals(&before), totals(&after));
            let has_fallen = later[0] < majority || later[1] < all;
            prop_assert!(!(before.has_fixed_total() && has_fallen), "{before:?} {after:?}");
        }
    }

    #[test]
    fn loss_of_a_member_never_lowers_a_total(nodes in nodes(), selector in select(&SELECTORS[..])) {
        let before = totals(&roster(&nodes, selector, None));
        for index in (0..nodes.len()).filter(|index| nodes[*index].holds_a_seat()) {
            let mut nodes = nodes.clone();
            nodes[index].relation = Relation::Member(Lost);
            prop_assert_eq!(totals(&roster(&nodes, selector, None)), before);
        }
    }
}
