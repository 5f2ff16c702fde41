//! Decides when a call starts an attempt, keeps it, or abandons it.
//!
//! Guarantee: a call's oldest attempt is never abandoned once it was sent. If its node becomes
//! unresponsive, an idempotent call adds a *rival* attempt and takes the first reply, so it succeeds
//! whenever it would have succeeded by waiting. The exception is an upload, whose input only one
//! attempt can read.
//!
//! After a stall or a crash, a candidate must answer a ping before it gets an attempt, because
//! failures are correlated. If the fault is the caller's own network, none answers, so nothing is
//! retried.
//!
//! Limits: a call has at most two attempts in flight, and each added one is charged to the retry
//! budget. A stalled attempt counts towards the limit on [crashed nodes](super::failover) until it
//! recovers, because the call itself may be what freezes its nodes. A hedge that is stalled too
//! gives way to a rival.

use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::Progress;
use nebula_util::backoff::Backoff;
use tokio::time::Instant;

use super::candidate::{Candidate, Providers};
use super::failover::{RetryDecision, RetryInfo, RetryLimit};
use super::route::Route;

/// The backoff between two searches for a candidate that answers.
const SEARCH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// The attempts in flight, as far as they affect the next one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum InFlight {
    None,
    /// The newest attempt has sent nothing.
    Unsent,
    /// An attempt may be running.
    Running,
    /// All attempts are unresponsive: the oldest on the way to this node, or `is_beyond` it.
    Stalled {
        node: NodeId,
        is_beyond: bool,
        has_second: bool,
    },
}

/// What a driver tells the race about its attempts.
#[derive(Clone, Copy)]
pub(crate) struct Attempts {
    pub(crate) in_flight: InFlight,
    /// Whether the arguments can be resent, without which a stalled attempt gets no rival.
    pub(crate) can_be_resent: bool,
}

impl InFlight {
    /// Summarizes the attempts, oldest first.
    #[inline]
    pub(crate) fn new(mut attempts: impl Iterator<Item = (NodeId, Progress)>) -> Self {
        use Progress::{StalledBeyond, Unresponsive, Unsent};

        let Some((node, first)) = attempts.next() else { return Self::None };
        match (first, attempts.next().map(|(_, progress)| progress)) {
            (Unsent, None) | (_, Some(Unsent)) => Self::Unsent,
            (
                Unresponsive | StalledBeyond,
                second @ (None | Some(Unresponsive | StalledBeyond)),
            ) => {
                let is_beyond = first == StalledBeyond;
                Self::Stalled { node, is_beyond, has_second: second.is_some() }
            }
            _ => Self::Running,
        }
    }

    /// Whether an attempt is expected to reply.
    pub(crate) fn is_healthy(self) -> bool {
        matches!(self, Self::Unsent | Self::Running)
    }

    /// Whether a new lookup has a responsive node that was not `known`, or another path to the node of
    /// the stalled attempt.
    pub(crate) fn has_new_rival(
        self,
        providers: &impl Providers,
        is_known: impl Fn(NodeId) -> bool,
    ) -> bool {
        let is_new = |id| !is_known(id) || matches!(self, Self::Stalled { node, .. } if node == id);
        (0..providers.count()).any(|index| {
            is_new(providers.id(index))
                && !providers.describe(index).is_unreachable
                && self.admits(providers, index)
        })
    }

    /// Whether this candidate is worth a ping. A node that has reported a stall beyond it would only
    /// forward the call there again. The mesh pings unresponsive peers by itself.
    fn admits(self, providers: &impl Providers, index: usize) -> bool {
        let Self::Stalled { node, is_beyond, .. } = self else { return true };
        let candidate = providers.describe(index);
        let is_same_proxy = is_beyond && candidate.node == node && !providers.is_proxied();
        let is_unresponsive = candidate.is_unreachable && candidate.round_trip.is_some();
        !is_same_proxy && !is_unresponsive
    }
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum State {
    /// The route's next candidate gets an attempt.
    Starting,
    /// The same, in place of the newest attempt, which has sent nothing or is a stalled hedge.
    Replacing,
    /// The newest attempt waits for a dial. If that is slow, its alternatives are pinged.
    Dialling,
    /// The newest attempt waits for a full lane. If its node becomes unresponsive, its alternatives
    /// are pinged.
    Blocked,
    /// No further attempt is needed.
    #[default]
    Running,
    /// The [rivals](Race::rivals) are pinged. If none answers, the candidates are looked up again,
    /// unless they are `fresh`.
    Pinging { is_fresh: bool },
    /// The candidates are looked up again. They begin a round if `is_new_round`, and otherwise only if
    /// one of them is new.
    Refreshing { is_new_round: bool },
    /// Backing off before a new round, or before the next ping.
    Waiting { backoff: Duration, is_new_round: bool },
    /// The call may not be retried, and waits for its stalled attempt.
    Exhausted,
}

/// What the driver of a call must do.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Step {
    /// Start an attempt on this provider, if there is one. If it `replaces` the newest attempt, drop
    /// that first.
    Start { index: Option<usize>, replaces: bool },
    /// Look up the candidates, and report to [`Race::on_refreshed`].
    Refresh { is_new_round: bool },
}

/// The state of one call's attempts.
#[derive(Debug, Default)]
pub(crate) struct Race {
    state: State,
    /// The searches since the current stall began that have added no attempt.
    failed_searches: u32,
    /// Whether the route has already charged the next attempt, as a retry.
    is_charged: bool,
    /// The limit that has denied the last of those searches the rival that it had found.
    denial: Option<RetryLimit>,
    /// Whether a node that has failed the call may accept it later.
    has_transient_failure: bool,
    /// Whether the last step has started an attempt, which is then that of the route's current
    /// candidate.
    has_just_started: bool,
}

impl Race {
    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// Whether the attempts are stuck: all are stalled, and the first search for a rival is over.
    #[cfg(any(feature = "bridges", feature = "fleets"))]
    pub(crate) fn is_stuck(&self, attempts: impl Iterator<Item = Progress>) -> bool {
        let is_stalled =
            |progress| matches!(progress, Progress::Unresponsive | Progress::StalledBeyond);
        let is_searching =
            matches!(self.state, State::Pinging { .. }) && !self.has_searched_in_vain();
        let are_all_stalled = attempts.map(is_stalled).min() == Some(true);
        !is_searching && are_all_stalled
    }

    /// Whether a stalled attempt has found no rival so far.
    pub(crate) fn has_searched_in_vain(&self) -> bool {
        self.failed_searches > 0
    }

    /// Why a stalled attempt has no rival, if it has searched for one.
    pub(crate) fn rival_limit(&self) -> Option<RetryLimit> {
        self.has_searched_in_vain().then(|| self.denial.unwrap_or(RetryLimit::NoRival))
    }

    /// Begins a round of a call without an attempt in flight. `started` is the start of the call.
    #[inline]
    pub(crate) fn begin_round(
        &mut self,
        route: &mut Route,
        providers: &impl Providers,
        started: Instant,
    ) {
        // After a pause, a request on a stale connection would count as possibly executed.
        let is_stale = !route.has_begun() && providers.router().may_have_stale_connections(started);
        route.begin_round(providers, started);

        let is_suspicious = is_stale || (route.failover.has_lost_node() && providers.count() > 1);
        // Calls to an actor would overtake each other while they ping.
        self.state = if !is_suspicious || providers.policy().is_pinned() {
            State::Starting
        } else if is_stale && providers.is_proxied() {
            State::Refreshing { is_new_round: true }
        } else {
            State::Pinging { is_fresh: is_stale || providers.is_proxied() }
        };
    }

    /// Follows the attempts in flight, and returns the driver's next step, if it has one.
    #[inline]
    pub(crate) fn step(
        &mut self,
        route: &mut Route,
        providers: &impl Providers,
        attempts: Attempts,
    ) -> Option<Step> {
        let Attempts { in_flight, can_be_resent } = attempts;
        let has_two_stalled = matches!(in_flight, InFlight::Stalled { has_second: true, .. });
        let may_race = can_be_resent && route.failover.may_race(1 + u32::from(has_two_stalled));
        let has_just_started = std::mem::take(&mut self.has_just_started);

        // The state first follows what has happened to the attempts since the last step.
        match (self.state, in_flight) {
            (State::Starting | State::Replacing, _)
            | (State::Dialling | State::Blocked, InFlight::Unsent) => {}
            (State::Running, InFlight::Unsent) if has_just_started => {
                self.on_blocked(route, providers);
            }
            (State::Running | State::Dialling | State::Blocked, InFlight::Stalled { .. })
                if may_race =>
            {
                self.search(providers);
            }
            // The search for a rival continues, or the call has used up its retries.
            (_, InFlight::Stalled { .. }) if may_race => {}
            // Without an attempt, only the end of a wait or of a lookup changes the state.
            (_, InFlight::None) => {}
            // An attempt is healthy or no rival is allowed, so any search ends.
            _ => (self.state, self.failed_searches) = (State::Running, 0),
        }

        match self.state {
            State::Starting | State::Replacing => {
                let step = Step::Start {
                    index: route.next(providers),
                    replaces: self.state == State::Replacing,
                };
                let may_switch =
                    !route.dial_alternatives().is_empty() && !providers.policy().is_pinned();
                let state = if may_switch { State::Dialling } else { State::Running };
                *self = Self {
                    state,
                    failed_searches: 0,
                    is_charged: false,
                    has_just_started: true,
                    ..*self
                };
                Some(step)
            }
            State::Refreshing { is_new_round } => Some(Step::Refresh { is_new_round }),
            _ => None,
        }
    }

    /// An actor has one node, and the candidates of a proxy share the lane to that proxy.
    #[cold]
    fn on_blocked(&mut self, route: &mut Route, providers: &impl Providers) {
        if route.has_next() && !providers.is_proxied() && !providers.policy().is_pinned() {
            if route.current().is_none() {
                // A call that has joined a batch has no ranking yet.
                route.untried(providers);
            }
            self.state = State::Blocked;
        }
    }

    /// Only a proxy can tell which of its providers answer, so it is asked again.
    fn search(&mut self, providers: &impl Providers) {
        self.state = if providers.is_proxied() {
            State::Refreshing { is_new_round: true }
        } else {
            State::Pinging { is_fresh: false }
        };
    }

    /// The candidates to ping, best first. An actor has one node, however fast the others are.
    pub(crate) fn rivals(
        route: &mut Route,
        providers: &impl Providers,
        in_flight: InFlight,
    ) -> Vec<Candidate> {
        let limit = if providers.policy().is_pinned() { 1 } else { usize::MAX };
        let untried = route.untried(providers).iter();
        untried
            .filter(|rival| in_flight.admits(providers, rival.index))
            .take(limit)
            .copied()
            .collect()
    }

    /// Ends the wait of the current state. `winner` is the candidate that has answered first.
    pub(crate) fn on_waited(
        &mut self,
        route: &mut Route,
        providers: &impl Providers,
        in_flight: InFlight,
        winner: Option<usize>,
    ) {
        let is_idle = in_flight == InFlight::None;
        self.state = match (self.state, winner) {
            (State::Dialling | State::Blocked, Some(index)) => {
                route.switch_to(index);
                State::Replacing
            }
            (State::Pinging { .. }, Some(index)) => {
                route.demote(|candidate| candidate.index != index);
                if is_idle { State::Starting } else { self.add_rival(route, providers, in_flight) }
            }
            (State::Pinging { is_fresh: false }, None) => State::Refreshing { is_new_round: false },
            // The candidates may just be slow, and the call has nothing else to wait for.
            (State::Pinging { .. }, None) if is_idle => State::Starting,
            (State::Pinging { .. }, None) => self.search_later(None),
            (State::Waiting { is_new_round: true, .. }, _) => {
                State::Refreshing { is_new_round: true }
            }
            (State::Waiting { .. }, _) => State::Pinging { is_fresh: false },
            _ => State::Running,
        };
    }

    /// Ends a [`Step::Refresh`], which may have begun a round.
    pub(crate) fn on_refreshed(&mut self, in_flight: InFlight, has_begun_round: bool) {
        self.state = match in_flight {
            _ if has_begun_round => State::Pinging { is_fresh: true },
            InFlight::None => State::Starting,
            _ => self.search_later(None),
        };
    }

    /// Gives the next candidate an attempt beside the oldest one, unless a limit is reached.
    fn add_rival(
        &mut self,
        route: &mut Route,
        providers: &impl Providers,
        in_flight: InFlight,
    ) -> State {
        if !self.is_charged
            && let Err(limit) = route.failover.add_attempt(providers.router().retries())
        {
            return self.search_later(Some(limit));
        }

        // At most two attempts are in flight, so the stalled second one gives way.
        if matches!(in_flight, InFlight::Stalled { has_second: true, .. }) {
            route.failover.write_off_attempt();
            return State::Replacing;
        }

        State::Starting
    }

    fn search_later(&mut self, denial: Option<RetryLimit>) -> State {
        self.denial = denial;
        let backoff = SEARCH_BACKOFF.delay(self.failed_searches);
        self.failed_searches = self.failed_searches.saturating_add(1);
        State::Waiting { backoff, is_new_round: self.has_transient_failure }
    }

    /// Adds an attempt alongside the only one, which is slow. Returns false if that is not possible.
    pub(crate) fn hedge(&mut self, route: &mut Route, providers: &impl Providers) -> bool {
        let is_granted = matches!(self.state, State::Running | State::Dialling | State::Blocked)
            && route.hedge(providers);
        if is_granted {
            self.state = State::Starting;
        }
        is_granted
    }

    /// Handles an attempt that has failed permanently, while another is in flight.
    pub(crate) fn stop_retrying(&mut self) {
        self.state = State::Exhausted;
    }

    /// Handles an attempt that has failed after `elapsed`, and is no longer `in_flight`. Only if no
    /// other attempt is, the driver must act on `GiveUp` and `NewRound`.
    pub(crate) fn on_failure(
        &mut self,
        route: &mut Route,
        providers: &impl Providers,
        in_flight: InFlight,
        failed: RetryInfo,
        elapsed: Duration,
        deadline: Instant,
    ) -> RetryDecision {
        self.has_transient_failure |= failed.may_retry_node || failed.overload_delay.is_some();

        // While the other attempt is healthy, the call waits for that one.
        let budget = providers.router().retries();
        if in_flight.is_healthy() && !route.failover.may_hedge_again(failed, budget) {
            route.record_failure(providers, failed, elapsed);
            self.state = State::Running;
            return RetryDecision::GiveUp;
        }

        let may_repeat =
            self.has_transient_failure && matches!(in_flight, InFlight::Stalled { .. });
        if may_repeat {
            // The call has to wait anyway, so it does not fail fast on overload.
            route.failover.allow_new_round();
        }
        let decision = if may_repeat && Self::rivals(route, providers, in_flight).is_empty() {
            // Unresponsive candidates do not delay the next round, but stay in case they recover.
            route.decide(providers, failed, elapsed, deadline, false)
        } else {
            route
                .after_failure(providers, failed, elapsed, deadline, in_flight.is_healthy())
                .unwrap_or(RetryDecision::GiveUp)
        };

        self.is_charged = decision != RetryDecision::GiveUp;
        match decision {
            RetryDecision::GiveUp => self.stop_retrying(),
            RetryDecision::NewRound { after } => {
                self.state = State::Waiting { backoff: after, is_new_round: true };
            }
            RetryDecision::TryNext if in_flight.is_healthy() => self.state = State::Starting,
            // Failures are correlated, so after a crash or beside a stall the next node must answer
            // a ping first.
            RetryDecision::TryNext if failed.lost => self.search(providers),
            RetryDecision::TryNext
                if in_flight != InFlight::None || route.failover.has_lost_node() =>
            {
                self.state = State::Pinging { is_fresh: providers.is_proxied() };
            }
            RetryDecision::TryNext => self.state = State::Starting,
        }
        decision
    }
}
