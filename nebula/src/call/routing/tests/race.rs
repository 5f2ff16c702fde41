//! Drives a race with arbitrary events.

mod transitions;

use macula::rpc::Progress;

use super::*;
use crate::call::routing::race::{Attempts, InFlight, Race, State, Step};

#[derive(Clone, Copy, Debug)]
enum Event {
    /// The attempt at this position changes its progress.
    Progress(usize, Progress),
    Crash(usize),
    Rejection(usize),
    /// The current wait ends, and the first rival has answered or none.
    Waited(bool),
    HedgeDue,
}

fn event() -> impl Strategy<Value = Event> {
    let progress = prop::sample::select(
        &[Progress::Sent, Progress::Unresponsive, Progress::StalledBeyond][..],
    );
    prop_oneof![
        4 => (0..2_usize, progress).prop_map(|(at, progress)| Event::Progress(at, progress)),
        1 => (0..2_usize).prop_map(Event::Crash),
        1 => (0..2_usize).prop_map(Event::Rejection),
        6 => any::<bool>().prop_map(Event::Waited),
        1 => Just(Event::HedgeDue),
    ]
}

/// The attempts of a call, as its driver keeps them.
struct Model {
    caller: Caller,
    route: Route,
    race: Race,
    attempts: Vec<(NodeId, Progress)>,
    /// The attempts that were started alongside another.
    added: usize,
    is_hedged: bool,
}

impl Model {
    fn new(count: u8, is_idempotent: bool) -> Self {
        Self::with(Caller::new(count), is_idempotent)
    }

    fn with(caller: Caller, is_idempotent: bool) -> Self {
        let (mut route, mut race) = (Route::new(is_idempotent), Race::default());
        race.begin_round(&mut route, &caller, caller.now);
        let mut model =
            Self { caller, route, race, attempts: Vec::new(), added: 0, is_hedged: false };
        model.settle();
        model
    }

    fn in_flight(&self) -> InFlight {
        InFlight::new(self.attempts.iter().copied())
    }

    fn settle(&mut self) {
        for _ in 0..10 {
            let in_flight = self.in_flight();
            match self.race.step(
                &mut self.route,
                &self.caller,
                Attempts { in_flight, can_be_resent: true },
            ) {
                None => return,
                Some(Step::Start { index, replaces }) => {
                    if replaces {
                        let is_unsent = self.attempts.pop().unwrap().1 == Progress::Unsent;
                        let is_stalled_hedge = self.is_hedged
                            && matches!(in_flight, InFlight::Stalled { has_second: true, .. });
                        assert!(is_unsent || is_stalled_hedge);
                    }
                    self.added += usize::from(!self.attempts.is_empty());
                    self.attempts.push((self.caller.id(index.unwrap()), Progress::Unsent));
                }
                Some(Step::Refresh { is_new_round }) => {
                    if is_new_round {
                        self.route.begin_round(&self.caller, self.caller.now);
                    }
                    self.race.on_refreshed(in_flight, is_new_round);
                }
            }
        }
        panic!("the race is spinning in {:?}", self.race);
    }

    /// Returns false if the call has failed.
    fn apply(&mut self, event: Event) -> bool {
        let Self { caller, route, race, attempts, is_hedged, .. } = self;
        let in_flight = InFlight::new(attempts.iter().copied());
        match event {
            Event::Progress(at, progress) if at < attempts.len() => attempts[at].1 = progress,
            Event::Crash(at) | Event::Rejection(at) if at < attempts.len() => {
                let error = if matches!(event, Event::Crash(_)) {
                    RpcError::Disconnected
                } else {
                    RpcError::Draining
                };
                attempts.remove(at);
                let failed = RetryInfo::from_error(&error, error.executed(), false);
                let in_flight = InFlight::new(attempts.iter().copied());
                match race.on_failure(
                    route,
                    caller,
                    in_flight,
                    failed,
                    MS,
                    caller.now + 3600 * SECOND,
                ) {
                    RetryDecision::GiveUp if attempts.is_empty() => return false,
                    RetryDecision::NewRound { .. } if attempts.is_empty() => {
                        race.begin_round(route, caller, caller.now)
                    }
                    _ => {}
                }
            }
            Event::Waited(has_answer)
                if !matches!(race.state(), State::Running | State::Exhausted) =>
            {
                let rivals = match race.state() {
                    State::Dialling => route.dial_alternatives().to_vec(),
                    State::Pinging { .. } => Race::rivals(route, caller, in_flight),
                    _ => Vec::new(),
                };
                let winner = rivals.first().filter(|_| has_answer).map(|candidate| candidate.index);
                race.on_waited(route, caller, in_flight, winner);
            }
            Event::HedgeDue
                if route.failover.idempotent && attempts.len() == 1 && in_flight.is_healthy() =>
            {
                *is_hedged |= race.hedge(route, caller);
            }
            _ => {}
        }
        self.settle();
        true
    }
}

proptest! {
    /// `settle` also checks that only an unsent attempt or a stalled hedge is replaced.
    #[test]
    fn race_is_bounded_and_never_idle(
        count in 1..5_u8,
        is_idempotent: bool,
        events in prop::collection::vec(event(), 0..100),
    ) {
        let mut model = Model::new(count, is_idempotent);
        for event in events {
            if !model.apply(event) {
                break;
            }
            prop_assert!(model.attempts.len() <= 1 + usize::from(is_idempotent));
            let is_waiting = matches!(model.race.state(), State::Pinging { .. });
            prop_assert!(!model.attempts.is_empty() || is_waiting, "{:?}", model.race);
        }
    }
}

#[test]
fn stalled_attempt_gets_a_rival_only_once_one_answers() {
    let mut model = Model::new(3, true);
    model.apply(Event::Progress(0, Progress::Unresponsive));
    for _ in 0..100 {
        model.apply(Event::Waited(false));
    }
    assert_eq!(model.added, 0);
    for _ in 0..100 {
        model.apply(Event::Waited(true));
        model.apply(Event::Progress(1, Progress::Sent));
    }
    assert_eq!((model.added, model.attempts.len()), (1, 2));
}

#[test]
fn crash_of_a_stalled_node_adds_no_attempt_beside_its_rival() {
    let mut model = Model::new(3, true);
    for event in [
        Event::Progress(0, Progress::Unresponsive),
        Event::Waited(true),
        Event::Progress(1, Progress::Sent),
        Event::Crash(0),
    ] {
        assert!(model.apply(event));
    }
    assert_eq!((model.added, model.race.state()), (1, State::Running));
}
