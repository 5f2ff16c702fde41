//! Simulates the unicast calls of `client::driver`.

use std::time::Duration;

use super::call::{CallMode, Outcome, Progress, Response, Unicast};
use super::caller::id;
use super::cluster::{Cluster, Event};
use super::fanout::FanoutStrategy;
use super::invariants;
use super::world::Time;
use crate::client::attempt::failed::tests::failed_on;
use crate::client::error::attempt::{Attempt, Executed};
use crate::client::reply::NodeRef;
use crate::client::strategy::retry::{FailoverMachine, RetryDecision, RetryFacts};
use crate::cluster::choices::RoundRobinKey;
use crate::contract::policy::Policy;

impl Cluster {
    /// Creates the initial state of a call: failover state for unicast, a strategy for multicast.
    pub(super) fn progress(&self, caller: usize, policy: Policy) -> Progress {
        let hedges = matches!(self.plan.mode, CallMode::Hedged(_));
        match self.plan.mode {
            CallMode::Unicast(_) | CallMode::Keys(_) | CallMode::Hedged(_) => {
                let turns = (policy == Policy::RoundRobin).then(|| RoundRobinKey::for_method(7));
                let draw = self.callers[caller].choices.draw(turns);
                let failover = FailoverMachine::new(self.plan.servers, self.plan.idempotent);
                Progress::Unicast(Box::new(Unicast {
                    draw,
                    left: Vec::new(),
                    failover,
                    hedges,
                    first: None,
                }))
            }
            mode => Progress::Fanout(Some(FanoutStrategy::new(mode, self.plan.servers))),
        }
    }

    /// Runs `what` on the call's `Unicast` state, which is moved out meanwhile so that `what` can
    /// also borrow the cluster mutably.
    fn with<T>(&mut self, call: usize, what: impl FnOnce(&mut Self, &mut Unicast) -> T) -> T {
        let progress =
            std::mem::replace(&mut self.call_states[call].progress, Progress::Fanout(None));
        let Progress::Unicast(mut one) = progress else { unreachable!("not a unicast call") };
        let given = what(self, &mut one);
        self.call_states[call].progress = Progress::Unicast(one);
        given
    }

    /// Starts the first attempt of a call.
    pub(super) fn first(&mut self, call: usize) -> Result<(), String> {
        self.callers[self.call_states[call].caller].budget.deposit();
        self.round(call)?;
        self.next(call)
    }

    /// Orders the servers for one round, in which the call tries each server at most once.
    fn round(&mut self, call: usize) -> Result<(), String> {
        let (caller, policy) = (self.call_states[call].caller, self.call_states[call].policy);
        let local_server = self
            .local_server(caller)
            .map(|local_server| (local_server, self.servers[local_server].load()));
        let now = self.world.now();
        let (before, after) =
            self.callers[caller].candidates(local_server, now, self.world.instant());
        invariants::passed_over(&before, &after)?;
        self.with(call, |all, one| {
            let mut order = policy.order(&after, one.draw.turn, &mut one.draw.rng);
            invariants::order(&after, &order)?;
            all.world.line(format_args!("call {call} tries {order:?}"));
            order.reverse();
            one.left = order;
            if one.hedges {
                let usual = all.callers[caller].usual.get().as_micros() as Time;
                let second = all.world.schedule(usual, Event::Second(call));
                all.call_states[call].timers.push(second);
            }
            Ok(())
        })
    }

    fn next(&mut self, call: usize) -> Result<(), String> {
        let next = self.with(call, |_, one| {
            let next = one.left.pop();
            one.first = one.first.or(next);
            next
        });
        let Some(server) = next else {
            return Err(format!("call {call} has no candidate left"));
        };
        self.callers[self.call_states[call].caller].attempts += 1;
        self.start_attempt(call, server);
        Ok(())
    }

    /// Sends a hedged attempt once the first attempt has exceeded the latency estimate.
    pub(super) fn send_hedge(&mut self, call: usize) -> Result<(), String> {
        if self.call_states[call].outcome.is_some() {
            return Ok(());
        }
        let hedges = self.with(call, |all, one| {
            let hedges = std::mem::take(&mut one.hedges) && one.failover.has_next();
            hedges && one.failover.hedge(&all.callers[all.call_states[call].caller].budget)
        });
        if hedges { self.next(call) } else { Ok(()) }
    }

    /// Starts the next round of a call after its backoff.
    pub(super) fn start_next_round(&mut self, call: usize) -> Result<(), String> {
        if self.call_states[call].outcome.is_some() {
            return Ok(());
        }
        let (hedged, servers) = (matches!(self.plan.mode, CallMode::Hedged(_)), self.plan.servers);
        self.with(call, |_, one| {
            one.hedges = hedged;
            one.failover.recount(servers);
        });
        self.round(call)?;
        self.next(call)
    }

    /// Handles the response to an attempt.
    pub(super) fn on_unicast_response(
        &mut self,
        call: usize,
        attempt: usize,
        response: Response,
    ) -> Result<(), String> {
        let at = self.world.now();
        let (server, began) = (self.attempts[attempt].server, self.attempts[attempt].began);
        if matches!(response, Response::Value(_) | Response::Error) {
            self.record_latency(call, began);
        }
        let failure = match response {
            Response::Value(value) => {
                invariants::check_value(value, self.call_states[call].key, server)?;
                let executed = Executed::Yes;
                return self
                    .finish_call(call, Outcome { at, by: Some(server), ok: true, executed });
            }
            Response::Error => {
                let (by, executed) = (Some(server), Executed::Yes);
                return self.finish_call(call, Outcome { at, by, ok: false, executed });
            }
            Response::Failure(failure) => failure,
        };
        let here = self.local_server(self.call_states[call].caller) == Some(server);
        let (failed, executed) = classify(failure, here, server);
        self.call_states[call].executed = self.call_states[call].executed.or(executed);
        let waits = !self.call_states[call].open.is_empty();
        let remaining = Duration::from_micros(self.call_states[call].deadline.saturating_sub(at));
        let step = self.with(call, |all, one| {
            let budget = &all.callers[all.call_states[call].caller].budget;
            one.failover.after_failure(failed, waits, remaining, budget, &mut one.draw.rng)
        });
        self.world.line(format_args!("call {call} {step:?}"));
        match step {
            None => Ok(()),
            Some(RetryDecision::GiveUp) => {
                let executed = self.call_states[call].executed;
                self.finish_call(call, Outcome { at, by: None, ok: false, executed })
            }
            Some(RetryDecision::TryNext) => self.next(call),
            Some(RetryDecision::StartOver { after }) => {
                // The next round has its own hedge delay.
                for second in self.call_states[call].timers.split_off(1) {
                    self.world.cancel(second);
                }
                self.world.schedule(after.as_micros() as Time, Event::Again(call));
                Ok(())
            }
        }
    }

    /// Feeds the duration of a hedged call into the latency estimate, as `CallDriver` does.
    fn record_latency(&mut self, call: usize, began: Time) {
        if !matches!(self.plan.mode, CallMode::Hedged(_)) {
            return;
        }
        let now = self.world.now();
        let usual = &self.callers[self.call_states[call].caller].usual;
        usual.observe(Duration::from_micros(now - began));
        for open in &self.call_states[call].open {
            let took = Duration::from_micros(now - self.attempts[*open].began);
            if took > usual.get() {
                usual.observe(took);
            }
        }
    }
}

/// Classifies a failure with the production retry rule. Returns the inputs to the retry decision,
/// and whether the method ran.
pub(super) fn classify(
    failure: macula::rpc::RpcError,
    here: bool,
    server: usize,
) -> (RetryFacts, Executed) {
    if let (true, macula::rpc::RpcError::Overloaded { retry_after }) = (here, &failure) {
        let busy = Some(*retry_after);
        return (
            RetryFacts {
                executed: Executed::No,
                again: false,
                busy,
                refused: false,
                waits: false,
                lost: false,
            },
            Executed::No,
        );
    }
    let failed = failed_on(NodeRef { id: id(server), name: "server".into() }, failure);
    (failed.retry.expect("the failure must allow failover"), failed.attempt.executed)
}

/// The log entry of a failed attempt.
pub(super) fn attempt(failure: &macula::rpc::RpcError, server: usize) -> Attempt {
    let node = NodeRef { id: id(server), name: "server".into() };
    failed_on(node, failure.clone()).attempt
}
