mod model;
mod properties;

use MemberState::{Denied, Live, Lost, Starting, Withdrawn};
use macula::identity::NodeId;

use super::*;

fn node(name: &str, tag: &str, relation: Relation, replicas: u16) -> KnownNode {
    KnownNode { replicas, ..KnownNode::new(name, [tag.to_owned()].into(), relation) }
}

/// Members named `a`, `b` and so on, with the tag `db`.
fn members(states: &[MemberState], count: u16) -> Vec<KnownNode> {
    let member = |(name, state): (char, &MemberState)| {
        node(&name.to_string(), "db", Relation::Member(*state), count)
    };
    ('a'..).zip(states).map(member).collect()
}

fn roster(known: &[KnownNode], selector: &str, topology: Option<&Topology>) -> Roster {
    let selector = if selector.is_empty() { Selector::any() } else { selector.parse().unwrap() };
    let is_provider = |it: &&KnownNode| {
        it.relation == Relation::Member(Live) && selector.matches(&it.name, &it.tags)
    };
    let providers = Vec::from_iter(known.iter().filter(is_provider).map(reference));
    let (providers, selector) = (&providers, &selector);
    Roster::new(RosterInput { providers, selector, topology, known })
}

fn reference(node: &KnownNode) -> NodeRef {
    NodeRef { id: NodeId::from_bytes([0; 32]), name: (*node.name).into() }
}

fn in_group(node: KnownNode, group: &str) -> KnownNode {
    let name = format!("{group}-{}", node.name);
    KnownNode { name, tags: [group.to_owned()].into(), group: Some(group.to_owned()), ..node }
}

fn group(tag: &str, states: &[MemberState], count: u16) -> Vec<KnownNode> {
    members(states, count).into_iter().map(|node| in_group(node, tag)).collect()
}

fn topology(names: &str, tag: &str) -> Topology {
    names.split(' ').fold(Topology::new(), |topology, name| topology.node(name, [tag]).unwrap())
}

#[test]
fn member_counts_in_every_state() {
    let roster = roster(&members(&[Live, Withdrawn, Starting, Denied, Lost], 0), "", None);
    assert_eq!((roster.total, roster.voters.len(), roster.has_fixed_total()), (5, 1, false));
    assert_eq!(*roster.missing, ["b", "c", "d", "e"]);
}

#[test]
fn total_is_never_below_the_largest_count() {
    let mut known = members(&[Live, Live], 3);
    assert_eq!(roster(&known, "", None).total, 3);
    known[1].replicas = 5;
    assert_eq!(roster(&known, "&db", None).total, 5);
    // The count of a replica that the selector excludes does not apply.
    known[1].tags = ["west".to_owned()].into();
    assert_eq!(roster(&known, "&db", None).total, 3);
    assert_eq!(roster(&known, "@a", None).total, 1);
}

#[test]
fn replicas_with_other_tags_do_not_lower_the_total() {
    // Two were rolled out with a wrong tag; three are another shard.
    for others in [2, 3] {
        let mut known = members(&vec![Live; 1 + others], 3);
        known[1..].iter_mut().for_each(|node| node.tags = ["other".to_owned()].into());
        assert_eq!(roster(&known, "&db", None).total, 3);
        known[0].replicas = 0;
        assert!(!roster(&known, "&db", None).has_fixed_total());
    }
}

#[test]
fn starting_replica_neither_raises_the_total_nor_holds_a_seat() {
    let known = members(&[Live, Live, Withdrawn, Starting], 3);
    assert_eq!(roster(&known, "", None).total, 3);
    assert_eq!(known.iter().filter(|node| node.holds_a_seat()).count(), 3);
}

#[test]
fn count_covers_its_whole_group_if_the_selector_matches_a_part() {
    let mut known = members(&[Live, Live, Live], 3);
    known[2].tags = ["west".to_owned()].into();
    let roster = roster(&known, "&db", None);
    assert_eq!((roster.replicas, roster.total, &*roster.missing), (3, 3, &["c".to_owned()][..]));
}

#[test]
fn surplus_of_one_group_fills_no_vacancy_of_another() {
    let known = [group("x", &[Live, Live], 3), group("y", &[Live; 4], 3)].concat();
    let (x, both) = (roster(&known, "&x", None), roster(&known, "", None));
    assert_eq!((x.total, x.unnamed, x.basis), (3, 1, Basis::Count));
    assert_eq!((both.total, both.unnamed, both.basis), (7, 1, Basis::Observation));
    assert!(!roster(&known[..2], "&x | &y", None).has_fixed_total(), "`y` may be partitioned");
}

#[test]
fn group_is_declared_in_a_rolling_restart() {
    let mut known = group("x", &[Live, Live, Live], 3);
    known[1..].iter_mut().for_each(|node| node.group = None);
    assert_eq!(roster(&known, "&x", None).total, 3);
}

#[test]
fn declared_node_without_the_service_counts_unless_the_selector_excludes_it() {
    let declared = topology("a b c", "db").node("web", ["web"]).unwrap();
    let mut known = members(&[Live, Live], 0);
    known.push(node("web", "web", Relation::Unrelated, 0));
    // A replica joins before it serves.
    known.push(node("c", "db", Relation::Unrelated, 0));

    for (selector, total) in [("", 4), ("&db", 3), ("&db | @web", 4)] {
        assert_eq!(roster(&known, selector, Some(&declared)).total, total, "{selector}");
    }
}

#[test]
fn denied_node_of_another_role_cannot_raise_the_total_or_the_count() {
    let mut known = members(&[Live, Live, Live], 3);
    known.push(node("web", "web", Relation::Member(Denied), 99));
    assert_eq!(roster(&known, "", None).total, 3);
}

#[test]
fn only_full_names_define_a_total() {
    let known = [node("db@h1", "db", Relation::Member(Live), 0)];
    assert!(!roster(&known, "@db", None).has_fixed_total());
    assert!(roster(&known, r#"@"db@h1""#, None).has_fixed_total());
}

#[test]
fn absences_name_each_member_with_its_state_and_a_remedy() {
    let roster = roster(&members(&[Live, Withdrawn, Lost], 5), "", None);
    assert_eq!(
        Absences::new("Store", "put", &roster, false).to_string(),
        "`Store.put` counts 5 members: b is drained, paused or not ready; c is lost; \
         2 declared replicas are not up; restart or replace lost members; \
         return withdrawn members to service, as `nebula resume` does; \
         start the members that are down"
    );
}
