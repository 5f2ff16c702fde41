//! The states through which a race passes, in scripted calls.

use std::assert_matches;

use macula::rpc::Progress::{Sent, StalledBeyond, Unresponsive, Unsent};

use super::*;
use crate::call::routing::failover::RetryLimit;
use crate::contract::info::sticky_key::StickyKey;

const FIRST_PING: State = State::Pinging { is_fresh: false };
const FRESH_PING: State = State::Pinging { is_fresh: true };

/// Three nodes that need no dial.
fn connected() -> Caller {
    let mut caller = Caller::new(3);
    caller.nodes.iter_mut().for_each(|node| node.round_trip = Some(MS));
    caller
}

fn proxied() -> Caller {
    Caller { is_proxied: true, ..connected() }
}

fn keyed() -> Caller {
    Caller { policy: Policy::Pinned(StickyKey::of(&7)), ..connected() }
}

impl Model {
    fn state_after(&mut self, events: &[Event]) -> State {
        events.iter().for_each(|event| assert!(self.apply(*event), "the call has failed"));
        self.race.state()
    }

    fn stalled(caller: Caller) -> Self {
        let mut model = Self::with(caller, true);
        model.apply(Event::Progress(0, Unresponsive));
        model
    }
}

#[test]
fn call_is_stalled_if_all_its_attempts_are() {
    let node = NodeId::from_bytes([1; 32]);
    let stalled = |is_beyond, has_second| InFlight::Stalled { node, is_beyond, has_second };
    let cases: [(&[Progress], _, _); 9] = [
        (&[], InFlight::None, false),
        (&[Unsent], InFlight::Unsent, true),
        (&[Sent], InFlight::Running, true),
        (&[Unresponsive], stalled(false, false), false),
        (&[StalledBeyond], stalled(true, false), false),
        (&[Unresponsive, Unsent], InFlight::Unsent, true),
        (&[Unresponsive, Sent], InFlight::Running, true),
        (&[Sent, Unresponsive], InFlight::Running, true),
        (&[Unresponsive, StalledBeyond], stalled(false, true), false),
    ];
    for (attempts, summary, is_healthy) in cases {
        let in_flight = InFlight::new(attempts.iter().map(|progress| (node, *progress)));
        assert_eq!((in_flight, in_flight.is_healthy()), (summary, is_healthy), "{attempts:?}");
    }
}

#[test]
fn searches_back_off_until_the_attempt_recovers() {
    let waiting = |millis| State::Waiting { backoff: millis * MS, is_new_round: false };
    let mut model = Model::stalled(connected());
    for millis in [50, 100, 200, 400, 500, 500] {
        assert_eq!(model.race.state(), FIRST_PING);
        assert_eq!(model.race.has_searched_in_vain(), millis > 50);
        assert_eq!(model.state_after(&[Event::Waited(false)]), waiting(millis));
        model.apply(Event::Waited(false));
    }
    assert_eq!(model.state_after(&[Event::Progress(0, Sent)]), State::Running);
    let next_stall = [Event::Progress(0, Unresponsive), Event::Waited(false)];
    assert_eq!(model.state_after(&next_stall), waiting(50));
}

#[test]
fn call_is_stuck_once_the_first_search_is_over_and_all_attempts_are_stalled() {
    let is_stuck = |model: &Model, all: &[Progress]| model.race.is_stuck(all.iter().copied());
    let mut model = Model::stalled(connected());
    assert!(!is_stuck(&model, &[Unresponsive]));
    // Backing off, and then searching again.
    for _ in 0..2 {
        model.apply(Event::Waited(false));
        assert!(is_stuck(&model, &[Unresponsive]));
    }
    assert!(is_stuck(&model, &[StalledBeyond, Unresponsive]));
    assert!(!is_stuck(&model, &[Unresponsive, Sent]) && !is_stuck(&model, &[]));
    // A call that cannot be raced does not search.
    assert!(is_stuck(&Model::new(1, false), &[Unresponsive]));
}

#[test]
fn rival_is_new_if_it_is_responsive_and_unknown_or_another_path_to_the_stalled_node() {
    let mut caller = connected();
    let [first, second] = [0, 1].map(|index| caller.id(index));
    let stalled = |is_beyond| InFlight::Stalled { node: first, is_beyond, has_second: false };
    assert!(!InFlight::None.has_new_rival(&caller, |_| true));
    assert!(stalled(false).has_new_rival(&caller, |_| true));
    assert!(!stalled(true).has_new_rival(&caller, |_| true));
    assert!(stalled(true).has_new_rival(&proxied(), |_| true));
    assert!(stalled(true).has_new_rival(&caller, |id| id != second));
    caller.nodes[1].is_unreachable = true;
    assert!(!InFlight::None.has_new_rival(&caller, |id| id != second));
}

#[test]
fn rivals_omit_unresponsive_peers_but_not_failed_dials() {
    let rivals = |model: &mut Model| {
        let in_flight = model.in_flight();
        Race::rivals(&mut model.route, &model.caller, in_flight).len()
    };
    assert_eq!(rivals(&mut Model::stalled(connected())), 2);
    assert_eq!(rivals(&mut Model::stalled(keyed())), 1);
    for (round_trip, count) in [(Some(MS), 1), (None, 2)] {
        let mut caller = connected();
        caller.nodes[2] = Candidate { is_unreachable: true, round_trip, ..caller.nodes[2] };
        assert_eq!(rivals(&mut Model::stalled(caller)), count);
    }
}

#[test]
fn unsent_attempt_is_replaced_by_a_candidate_that_answers() {
    for (caller, waiting) in [(Caller::new(3), State::Dialling), (connected(), State::Blocked)] {
        let mut model = Model::with(caller, false);
        assert_eq!(model.race.state(), waiting);
        let (in_flight, winner) = (model.in_flight(), model.route.alternatives()[1]);
        model.race.on_waited(&mut model.route, &model.caller, in_flight, Some(winner.index));
        model.settle();
        assert_eq!(model.attempts, [(winner.node, Unsent)]);
    }
    for caller in [proxied(), keyed(), Caller::new(1)] {
        assert_eq!(Model::with(caller, false).race.state(), State::Running);
    }
}

#[test]
fn only_a_retry_after_a_crash_waits_for_a_ping() {
    let state_after = |caller, failures: &[Event]| {
        let mut model = Model::with(caller, true);
        (model.state_after(failures), model.attempts.len())
    };
    let (crash, rejection) = (Event::Crash(0), Event::Rejection(0));
    assert_eq!(state_after(connected(), &[rejection]), (State::Blocked, 1));
    assert_eq!(state_after(connected(), &[crash]), (FIRST_PING, 0));
    assert_eq!(state_after(proxied(), &[crash]), (FRESH_PING, 0));
    let later = [crash, Event::Waited(true), rejection];
    assert_eq!(state_after(connected(), &later), (FIRST_PING, 0));
    // Without an attempt to wait for, a slow candidate is better than none.
    assert_eq!(state_after(connected(), &[crash, Event::Waited(false)]).1, 1);
    assert_eq!(state_after(proxied(), &[crash, Event::Waited(false)]).1, 1);
}

#[test]
fn first_attempt_after_a_pause_waits_for_a_ping_unless_it_is_keyed() {
    let first_state = |mut caller: Caller| {
        caller.routers.tick(caller.now, |_| true);
        caller.now += 4 * SECOND;
        let mut race = Race::default();
        race.begin_round(&mut Route::new(true), &caller, caller.now);
        race.state()
    };
    assert_eq!(first_state(connected()), FRESH_PING);
    assert_eq!(first_state(proxied()), State::Refreshing { is_new_round: true });
    assert_eq!(first_state(keyed()), State::Starting);
}

#[test]
fn rival_that_was_rejected_is_tried_again_in_a_new_round() {
    let mut model = Model::stalled(Caller::new(2));
    let state = model.state_after(&[Event::Waited(true), Event::Rejection(1)]);
    assert_matches!(state, State::Waiting { is_new_round: true, .. });
    assert_eq!(model.state_after(&[Event::Waited(false)]), FRESH_PING);
}

#[test]
fn hedged_call_replaces_a_failed_attempt() {
    let mut model = Model::with(connected(), true);
    model.state_after(&[Event::Progress(0, Sent), Event::HedgeDue, Event::Progress(1, Sent)]);
    assert_eq!(model.attempts.len(), 2);
    model.apply(Event::Rejection(0));
    assert_eq!((model.added, model.attempts.len()), (2, 2));
}

#[test]
fn stalled_hedge_gives_way_to_one_rival() {
    let mut caller = Caller::new(5);
    caller.nodes.iter_mut().for_each(|node| node.round_trip = Some(MS));
    let mut model = Model::with(caller, true);
    model.state_after(&[Event::Progress(0, Sent), Event::HedgeDue]);
    let stalls = [Event::Progress(0, Unresponsive), Event::Progress(1, Unresponsive)];
    assert_eq!(model.state_after(&stalls), FIRST_PING);

    let before = model.attempts.clone();
    model.apply(Event::Waited(true));
    assert_eq!((model.attempts[0], model.attempts[1].1), (before[0], Unsent));
    assert_ne!(model.attempts[1].0, before[1].0);
    assert_eq!(model.state_after(&stalls), State::Running, "the call may freeze its nodes");
}

#[test]
fn hedged_call_survives_the_crashes_of_both_attempts_but_no_third() {
    let mut model = Model::with(Caller::new(5), true);
    model.state_after(&[Event::Progress(0, Sent), Event::HedgeDue, Event::Progress(1, Sent)]);
    assert_eq!(model.state_after(&[Event::Crash(1), Event::Crash(0)]), FIRST_PING);
    model.apply(Event::Waited(true));
    assert!(!model.apply(Event::Crash(0)));
}

#[test]
fn rival_is_kept_after_a_recovery_and_serves_the_next_stall() {
    let mut model = Model::stalled(Caller::new(3));
    model.state_after(&[Event::Waited(true), Event::Progress(1, Sent)]);
    let rival = model.attempts[1];
    for progress in [Sent, Unresponsive, Sent] {
        assert_eq!(model.state_after(&[Event::Progress(0, progress)]), State::Running);
        assert_eq!((model.added, &model.attempts[1..]), (1, &[rival][..]));
    }
}

#[test]
fn stalled_call_names_the_limit_that_denies_it_a_rival() {
    let mut model = Model::stalled(connected());
    assert_eq!(model.race.rival_limit(), None);
    model.apply(Event::Waited(false));
    assert_eq!(model.race.rival_limit(), Some(RetryLimit::NoRival));

    while model.caller.router.retries().withdraw() {}
    model.state_after(&[Event::Waited(false), Event::Waited(true)]);
    assert_eq!(model.race.rival_limit(), Some(RetryLimit::Budget));
}

#[test]
fn driver_can_stop_the_retries() {
    let mut model = Model::with(connected(), true);
    model.race.stop_retrying();
    assert_eq!(model.state_after(&[Event::Progress(0, Unresponsive)]), State::Exhausted);
}

#[test]
fn new_attempt_forgets_the_searches_before_it() {
    let mut model = Model::stalled(Caller::new(3));
    let events = [false, false, true].map(Event::Waited);
    assert_eq!(model.state_after(&events), State::Dialling);
    assert!(!model.race.has_searched_in_vain());
}

#[test]
fn rival_of_a_retry_is_charged_too() {
    let mut model = Model::with(connected(), true);
    model.state_after(&[Event::Rejection(0), Event::Progress(0, Unresponsive)]);
    let before = model.route.failover.charged();
    model.apply(Event::Waited(true));
    model.route.failover.credit_hedges();
    assert_eq!((model.attempts.len(), model.route.failover.charged()), (2, before + 1));
}
