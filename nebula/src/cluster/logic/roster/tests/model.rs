//! An exhaustive search for two disjoint majorities, with the product's rosters and departures.
//!
//! Replicas start, drain, resume, crash, stop and leave, alongside a second group. A caller learns of each change at any later time
//! or never, and may declare any replica lost, which covers partitions. Its peers may report any
//! loss or replacement. Callers are thus independent, so the search follows one, collects what it
//! may count in each state of the replicas, and then compares all pairs.

use std::time::Duration;

use macula::directory::standing::service_hash;

use super::*;
use crate::call::quorum::threshold::majority;
use crate::call::quorum::threshold::sealed::Required as _;
use crate::cluster::logic::departures::members::Membership;
use crate::cluster::logic::departures::seats::{Occupant, Presence, STABILIZATION_TIME, Seats};
use crate::cluster::logic::departures::{Departure, DepartureTable, RETENTION};
use crate::cluster::{NodeFacts, NodeInfo};

const SERVICE: &str = "Store";
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
enum Replica {
    Unborn,
    Starting,
    Serving,
    Drained,
    /// It rejects other callers, but votes for its own handlers.
    Stopping,
    Gone,
}

/// What a caller believes of a replica.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
enum Belief {
    Unknown,
    Starting,
    Serving,
    Drained,
    Stopping,
    Lost,
    /// It has left or was replaced.
    Released,
}

#[derive(Clone)]
struct State {
    replicas: Vec<Replica>,
    beliefs: Vec<Belief>,
    departures: Arc<DepartureTable>,
}

/// The votes that a caller can get, and what it needs.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Ballot {
    votes: usize,
    required: usize,
    counts_all_running: bool,
}

impl State {
    fn running(&self) -> impl Iterator<Item = usize> {
        let is_running = |it: &usize| {
            matches!(self.replicas[*it], Replica::Serving | Replica::Drained | Replica::Stopping)
        };
        (0..self.replicas.len()).filter(is_running)
    }

    /// Equal for states that differ only in the names of the replicas.
    fn key(&self) -> Vec<(Replica, Belief)> {
        let mut key = Vec::from_iter(self.replicas.iter().copied().zip(self.beliefs.clone()));
        key.sort_unstable();
        key
    }

    fn known(&self, model: &Model) -> Vec<KnownNode> {
        let reachable = NAMES.iter().zip(&self.beliefs).filter_map(|(name, belief)| {
            let relation = match belief {
                Belief::Starting => Relation::Member(Starting),
                Belief::Serving => Relation::Member(Live),
                Belief::Drained => Relation::Member(Withdrawn),
                Belief::Stopping => Relation::Left,
                Belief::Unknown | Belief::Lost | Belief::Released => return None,
            };
            let group = model.group().map(str::to_owned);
            Some(KnownNode { group, ..node(name, "db", relation, model.count) })
        });
        let departed = self.departures.iter();
        let departed = departed.filter_map(|it| KnownNode::departed(it, service_hash(SERVICE)));
        reachable.chain(departed).chain(model.other_group.iter().cloned()).collect()
    }

    fn with_replica(&self, index: usize, replica: Replica) -> Self {
        let mut next = self.clone();
        next.replicas[index] = replica;
        next
    }

    /// Changes the table, and reads the beliefs about departed replicas back from it.
    fn with_departures(&self, change: impl FnOnce(&mut DepartureTable)) -> Self {
        let mut next = self.clone();
        change(Arc::make_mut(&mut next.departures));
        for (name, belief) in NAMES.iter().zip(&mut next.beliefs) {
            if let Some(departure) = next.departures.get(name) {
                *belief = if departure.is_member() { Belief::Lost } else { Belief::Released };
            }
        }
        next
    }

    fn with_record(&self, index: usize, belief: Belief) -> Self {
        let mut next = self.with_departures(|it| it.prune([NAMES[index]].into_iter(), RETENTION));
        next.beliefs[index] = belief;
        next
    }

    fn successors(&self, model: &Model) -> Vec<Self> {
        let mut next = Vec::new();
        let mut visited = BTreeSet::new();
        for (index, pair) in self.replicas.iter().zip(&self.beliefs).enumerate() {
            if !visited.insert(pair) {
                continue;
            }
            let Reports { loss, leave, replacement } = &model.reports[index];
            let report = |it: &Departure| {
                self.with_departures(|table| table.merge(vec![it.clone()], RETENTION))
            };
            let (other, belief) = match pair.0 {
                Replica::Unborn => {
                    let first = if model.has_phases { Replica::Starting } else { Replica::Serving };
                    next.push(self.with_replica(index, first));
                    continue;
                }
                Replica::Starting => {
                    next.push(self.with_record(index, Belief::Starting));
                    next.extend(
                        [Replica::Serving, Replica::Gone].map(|it| self.with_replica(index, it)),
                    );
                    continue;
                }
                Replica::Stopping => (Replica::Gone, Belief::Stopping),
                Replica::Gone => {
                    next.extend([report(loss), report(leave), report(replacement)]);
                    continue;
                }
                Replica::Serving => (Replica::Drained, Belief::Serving),
                Replica::Drained => (Replica::Serving, Belief::Drained),
            };
            next.extend([other, Replica::Gone].map(|it| self.with_replica(index, it)));
            next.extend(model.has_phases.then(|| self.with_replica(index, Replica::Stopping)));
            next.extend([self.with_record(index, belief), report(loss), report(replacement)]);
        }
        if self.beliefs.contains(&Belief::Lost) {
            let known = self.known(model);
            let replaced = self.with_departures(|table| replace_lost_members(table, &known));
            let holders = known.iter().filter(|it| it.holds_a_seat() && it.tags.contains("db"));
            let is_filled = model.count > 0 && holders.count() >= model.count.into();
            assert_eq!(replaced.beliefs != self.beliefs, is_filled, "{known:?}");
            next.push(replaced);
        }
        next
    }

    /// The ballots of a caller that is no replica, and of a handler on each stopping replica.
    fn ballots(&self, model: &Model) -> Vec<Ballot> {
        let known = self.known(model);
        let live = known.iter().filter(|it| it.is(Live) && it.tags.contains("db"));
        let is_stopping = |it: &&KnownNode| {
            it.relation == Relation::Left && self.replicas[index_of(&it.name)] == Replica::Stopping
        };
        let callers = known.iter().filter(is_stopping).map(Some).chain([None]);
        Vec::from_iter(callers.map(|caller| {
            let providers = &Vec::from_iter(live.clone().chain(caller).map(reference));
            let (selector, known) = (&macula_selector::tag("db"), &known);
            let input = RosterInput { providers, selector, topology: None, known };
            let roster = Roster::new(input);
            let votes = roster.voters.iter().filter(|it| {
                self.replicas[index_of(&it.name)] == Replica::Serving
                    || caller.is_some_and(|caller| *caller.name == *it.name)
            });
            let counts =
                |index| roster.members.iter().any(|it| it.counts && it.name == NAMES[index]);
            Ballot {
                votes: votes.count(),
                required: majority().rule().required(roster.total, roster.voters.len()),
                counts_all_running: self.running().all(counts),
            }
        }))
    }
}

fn index_of(name: &str) -> usize {
    NAMES.iter().position(|it| *it == name).unwrap()
}

/// Lets the stabilization time pass with these nodes.
fn replace_lost_members(table: &mut DepartureTable, known: &[KnownNode]) {
    let members = known.iter().filter(|it| it.holds_a_seat() || it.is(Lost));
    let occupants = Vec::from_iter(members.map(|node| {
        let lost = Presence::Lost { at: RETENTION, uptime: RETENTION };
        let presence = if node.is(Lost) { lost } else { Presence::Responsive };
        Occupant { node: node.clone(), known_since: Duration::ZERO, is_newcomer: false, presence }
    }));
    let (mut seats, services) = (Seats::default(), [(service_hash(SERVICE), occupants)].into());
    for elapsed in [Duration::ZERO, STABILIZATION_TIME] {
        seats.update(table, &services, RETENTION + elapsed);
    }
}

/// What an observer may report of a replica.
struct Reports {
    loss: Departure,
    leave: Departure,
    replacement: Departure,
}

impl Reports {
    fn new(name: &str, count: u16, group: Option<&str>) -> Self {
        let info = NodeInfo::new(NodeFacts {
            services: [SERVICE.to_owned()].into_iter().collect(),
            tags: ["db".to_owned()].into_iter().collect(),
            ..NodeFacts::new(NodeId::from_bytes([1; 32]), name)
        });
        let counts = [(service_hash(SERVICE), count)].into();
        let membership = Membership::default().with_declarations(counts, group);
        let loss = Departure { membership, ..Departure::new(&info, false) };
        let mut table = DepartureTable::default();
        table.merge(vec![loss.clone()], RETENTION);
        let known = [(name, Lost), ("new", Live)];
        replace_lost_members(
            &mut table,
            &known.map(|(name, it)| node(name, "db", Relation::Member(it), 1)),
        );
        let replacement = table.read(RETENTION).remove(0);
        assert!(!replacement.is_member());
        Self { leave: Departure { has_left: true, ..loss.clone() }, loss, replacement }
    }
}

struct Model {
    count: u16,
    names: usize,
    /// Whether replicas take time to start and to stop.
    has_phases: bool,
    /// The replicas of a second group, which the caller does not select.
    other_group: Vec<KnownNode>,
    reports: Vec<Reports>,
}

impl Model {
    fn new(count: u16, names: usize, has_phases: bool, other_group: &[MemberState]) -> Self {
        let other_group = group("other", other_group, count);
        let model = Self { count, names, has_phases, other_group, reports: Vec::new() };
        Self { reports: NAMES.map(|name| Reports::new(name, count, model.group())).into(), ..model }
    }

    fn group(&self) -> Option<&'static str> {
        (!self.other_group.is_empty()).then_some("db")
    }
}

/// For each number of voting and of running replicas, the ballots with which a caller succeeds.
type Outcomes = BTreeMap<(usize, usize), BTreeSet<Ballot>>;

fn explore(model: &Model) -> Outcomes {
    let first = State {
        replicas: vec![Replica::Unborn; model.names],
        beliefs: vec![Belief::Unknown; model.names],
        departures: Arc::default(),
    };
    let (mut visited, mut pending) = (BTreeSet::from([first.key()]), vec![first]);
    let mut outcomes = Outcomes::new();
    while let Some(state) = pending.pop() {
        let may_vote = |it: &&Replica| matches!(it, Replica::Serving | Replica::Stopping);
        let sizes = (state.replicas.iter().filter(may_vote).count(), state.running().count());
        for ballot in state.ballots(model).into_iter().filter(|it| it.votes >= it.required) {
            outcomes.entry(sizes).or_default().insert(ballot);
        }
        pending.extend(state.successors(model).into_iter().filter(|it| visited.insert(it.key())));
    }
    outcomes
}

/// Whether two callers that satisfy `condition` can get their votes from different replicas. The
/// replicas are interchangeable, so it is enough that there are enough of them.
fn has_disjoint_majorities(
    outcomes: &Outcomes,
    condition: impl Fn(usize, [Ballot; 2]) -> bool,
) -> bool {
    assert!(!outcomes.is_empty(), "no caller ever has a majority");
    outcomes.iter().any(|((serving, running), ballots)| {
        let mut pairs = ballots.iter().flat_map(|a| ballots.iter().map(|b| [*a, *b]));
        pairs.any(|[a, b]| condition(*running, [a, b]) && a.required + b.required <= *serving)
    })
}

fn check(model: &Model) {
    let limit = usize::from(model.count);
    let outcomes = explore(model);
    assert!(!has_disjoint_majorities(&outcomes, |running, _| running <= limit));
    assert!(!has_disjoint_majorities(&outcomes, |running, ballots| {
        running == limit + 1 && ballots.iter().any(|it| it.counts_all_running)
    }));
    let needs_condition = has_disjoint_majorities(&outcomes, |_, _| true);
    assert_eq!(needs_condition, model.names > limit);
}

#[test]
fn majorities_of_three_replicas_intersect_exactly_under_the_stated_condition() {
    check(&Model::new(3, 4, false, &[]));
}

#[test]
fn majorities_intersect_while_replicas_start_and_stop_beside_another_group() {
    check(&Model::new(3, 3, true, &[Live, Live, Live, Live, Lost]));
}

#[test]
#[ignore = "nightly: a surge in all phases"]
fn nightly_majorities_intersect_while_four_replicas_start_and_stop() {
    check(&Model::new(3, 4, true, &[Live, Live, Lost]));
}

#[test]
#[ignore = "nightly: five names"]
fn nightly_majorities_intersect_among_five_names() {
    check(&Model::new(3, 5, false, &[]));
}

#[test]
fn majorities_without_a_count_can_be_disjoint() {
    assert!(has_disjoint_majorities(&explore(&Model::new(0, 2, false, &[])), |_, _| true));
}

/// The sets of voters, as bit masks, with which a caller that has this topology can succeed.
fn majorities_of(topology: &Topology, names: usize) -> BTreeSet<usize> {
    const BELIEFS: [Option<MemberState>; 4] = [None, Some(Live), Some(Withdrawn), Some(Lost)];
    let mut majorities = BTreeSet::new();
    for beliefs in 0..BELIEFS.len().pow(names as u32) {
        let known = Vec::from_iter((0..names).filter_map(|index| {
            let state = BELIEFS[(beliefs >> (2 * index)) % BELIEFS.len()]?;
            Some(node(NAMES[index], "db", Relation::Member(state), 0))
        }));
        let roster = roster(&known, "&db", Some(topology));
        let voters: usize = roster.voters.iter().map(|it| 1 << index_of(&it.name)).sum();
        let required = majority().rule().required(roster.total, roster.voters.len());
        let is_majority = |it: &usize| it & voters == *it && it.count_ones() as usize >= required;
        majorities.extend((0..1 << names).filter(is_majority));
    }
    majorities
}

#[test]
fn majorities_of_two_topologies_intersect_if_they_differ_by_one_voter() {
    let topologies = Vec::from_iter((1..16).map(|mask| {
        let names = (0..4).filter(|index| mask & (1 << index) != 0).map(|index| NAMES[index]);
        let topology = topology(&Vec::from_iter(names).join(" "), "db");
        (majorities_of(&topology, 4), topology)
    }));
    let selector = "&db".parse().unwrap();
    let mut unsafe_changes = BTreeSet::new();
    for (ours, one) in &topologies {
        for (theirs, other) in &topologies {
            if ours.iter().any(|a| theirs.iter().any(|b| a & b == 0)) {
                unsafe_changes.insert(changed_voters(one, other, &selector));
            }
        }
    }
    assert_eq!(unsafe_changes.first(), Some(&2));
}
