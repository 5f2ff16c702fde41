use macula::directory::standing::service_hash;
use macula::identity::NodeId;

use super::super::{Departure, RETENTION};
use super::*;
use crate::cluster::logic::roster::{MemberState, Relation};
use crate::cluster::{NodeFacts, NodeInfo};

const SERVICE: &str = "Store";

fn at(second: u64) -> Duration {
    RETENTION + Duration::from_secs(second)
}

/// A replica with a count of 3, whose tag is the first letter of its name.
fn live(name: &str, joined: u64) -> Occupant {
    let node =
        KnownNode::new(name, [name[..1].to_owned()].into(), Relation::Member(MemberState::Live));
    let node = KnownNode { replicas: 3, ..node };
    Occupant { node, known_since: at(joined), is_newcomer: true, presence: Presence::Responsive }
}

fn lost(name: &str, joined: u64, second: u64) -> Occupant {
    let presence = Presence::Lost { at: at(second), uptime: Duration::from_secs(second - joined) };
    Occupant { presence, ..live(name, joined) }
}

#[derive(Default)]
struct Observer {
    seats: Seats,
    table: DepartureTable,
}

impl Observer {
    /// Returns the lost members that still count after each of these seconds.
    fn sees(&mut self, occupants: &[Occupant], seconds: &[u64]) -> Vec<&str> {
        for occupant in occupants.iter().filter(|it| it.lost_at().is_some()) {
            let facts = NodeFacts::new(NodeId::from_bytes([1; 32]), &occupant.node.name);
            let facts = NodeFacts { services: [SERVICE.to_owned()].into_iter().collect(), ..facts };
            self.table.merge(vec![Departure::new(&NodeInfo::new(facts), false)], RETENTION);
        }
        let services = [(service_hash(SERVICE), occupants.to_vec())].into();
        for second in seconds {
            self.seats.update(&mut self.table, &services, at(*second));
        }
        self.table.iter().filter(|it| it.is_member()).map(|it| &*it.name).collect()
    }
}

#[test]
fn member_is_replaced_only_after_its_count_was_filled_without_interruption() {
    let mut observer = Observer::default();
    let filled = [live("a", 0), live("b", 0), live("d", 0), lost("c", 0, 100)];
    let mut suspect = filled.clone();
    suspect[1].presence = Presence::Suspect;
    for (occupants, seconds) in
        [(&filled, [100, 109]), (&suspect, [110, 110]), (&filled, [111, 120])]
    {
        assert_eq!(observer.sees(occupants, &seconds), ["c"]);
    }
    let later = [&filled[..], &[lost("e", 0, 120)]].concat();
    assert_eq!(observer.sees(&later, &[121]), ["e"], "`e` was only just lost");
    assert!(!observer.table.get("c").unwrap().is_missed());
}

#[test]
fn newcomer_takes_one_seat_beside_a_majority_of_the_others() {
    let replaced = [live("a", 0), live("b", 0), lost("c", 0, 100), live("d", 101)];
    assert!(Observer::default().sees(&replaced, &[101]).is_empty());
    // The lost ones may be a majority behind a partition.
    let minority = [live("a", 0), lost("b", 0, 100), lost("c", 0, 100), live("d", 101)];
    assert_eq!(Observer::default().sees(&minority, &[101, 200]), ["b", "c"]);
}

#[test]
fn only_a_late_and_short_lived_surplus_replica_is_released_without_a_successor() {
    let seated = [live("a", 0), live("b", 0), lost("c", 0, 200)];
    for (surplus, expected) in [
        (lost("d", 100, 110), &["c"][..]),
        (lost("d", 100, 140), &["c", "d"]),
        (lost("d", 1, 10), &["c", "d"]),
    ] {
        let occupants = [&seated[..], &[surplus]].concat();
        assert_eq!(Observer::default().sees(&occupants, &[200, 300]), expected);
    }
}

#[test]
fn members_of_one_shard_do_not_replace_those_of_another() {
    let shard = |tag| {
        [lost(&format!("{tag}0"), 0, 100), live(&format!("{tag}1"), 0), live(&format!("{tag}2"), 0)]
    };
    let mut declared = [&shard("x")[..], &shard("y"), &[live("y3", 101)]].concat();
    declared.iter_mut().for_each(|it| it.node.group = it.node.tags.first().cloned());
    assert_eq!(Observer::default().sees(&declared, &[101, 200]), ["x0"]);
}

#[test]
fn new_colour_replaces_an_old_one_that_was_killed() {
    let old = ["b0", "b1", "b2"].map(|name| lost(name, 0, 100));
    let new = ["g0", "g1", "g2"].map(|name| live(name, 20));
    assert!(Observer::default().sees(&[old, new].concat(), &[100, 110]).is_empty());
}

#[test]
fn replicas_of_a_failed_zone_are_replaced_in_another() {
    let zones =
        [live("e0", 0), lost("e1", 0, 100), lost("e2", 0, 100), live("u1", 95), live("u2", 99)];
    assert!(Observer::default().sees(&zones, &[100, 110]).is_empty());
}
