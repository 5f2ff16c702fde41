//! The callers: how calls and attempts begin and end.

use std::time::Duration;

use macula::rpc::{DeadlineBudget, Phase, RpcError};
use rand::RngExt;
use tokio::time::Instant;

use super::call::{Attempt, CallMode, CallState, Outcome, Progress, Response};
use super::caller::{Caller, id};
use super::cluster::{Cluster, Event, PING_INTERVAL};
use super::invariants;
use super::server::Health;
use super::world::{MS, Time};
use crate::client::attempt::request;
use crate::client::error::attempt::Executed;
use crate::cluster::outlier_detector::{AttemptVerdict, EndedAttempt};
use crate::contract::policy::Policy;

/// A server is considered unresponsive after this long without a message.
const UNRESPONSIVE_AFTER: Time = 500 * MS;

impl Cluster {
    /// Starts an attempt of a call on a server.
    pub(super) fn start_attempt(&mut self, call: usize, server: usize) {
        let CallState { caller, deadline, term, .. } = self.call_states[call];
        let attempt = self.attempts.len();
        let (began, instant) = (self.world.now(), self.world.instant());
        let until = instant + Duration::from_micros(deadline - began);
        let one = &mut self.callers[caller];
        one.known[server].in_flight += 1;
        let away = !self.plan.callers_serve || caller != server;
        let node = id(server);
        let noted = away.then(|| {
            let is_probe = one.trouble.begins(&node, instant);
            EndedAttempt { node, began: instant, deadline: until, is_probe }
        });
        let life = self.servers[server].life;
        let (open, cancelled) = (true, false);
        self.attempts.push(Attempt {
            call,
            server,
            life,
            began,
            term,
            lease: None,
            open,
            cancelled,
            noted,
        });
        self.call_states[call].open.push(attempt);
        self.world.schedule(self.trip(attempt), Event::Arrives(attempt));
        if away {
            self.world.schedule(UNRESPONSIVE_AFTER, Event::Quiet(attempt));
        }
    }

    /// A message from a server has arrived.
    pub(super) fn on_message(&mut self, server: usize, attempt: usize, load: Option<u16>) {
        let Attempt { call, open, .. } = self.attempts[attempt];
        let (now, reports_load) = (self.world.now(), self.plan.load_interval.is_none());
        let known = &mut self.callers[self.call_states[call].caller].known[server];
        if let Some(load) = load {
            known.last_received = now;
            known.silent = false;
            known.trip = Some(2 * self.plan.trip);
            if reports_load {
                let ours = known.in_flight.saturating_sub(usize::from(open));
                known.foreign = Some((u32::from(load).saturating_sub(ours as u32), now));
            }
        }
    }

    /// A response to an attempt has arrived, possibly a duplicate.
    pub(super) fn on_response(&mut self, attempt: usize, response: Response) -> Result<(), String> {
        let call = self.attempts[attempt].call;
        if !self.attempts[attempt].open {
            return self.on_duplicate_response(call, attempt, response);
        }
        self.close_attempt(attempt, Some(verdict(&response)));
        if self.call_states[call].outcome.is_some() {
            return Ok(());
        }
        match self.call_states[call].progress {
            Progress::Unicast(_) => self.on_unicast_response(call, attempt, response),
            Progress::Fanout(_) => self.on_fanout_responses(call, vec![(attempt, response)]),
        }
    }

    /// Closes an attempt; without a verdict it is cancelled.
    pub(super) fn close_attempt(&mut self, attempt: usize, verdict: Option<AttemptVerdict>) {
        let now = self.world.instant();
        let one = &mut self.attempts[attempt];
        let call = &mut self.call_states[one.call];
        let (began, deadline) = (call.began, call.deadline);
        one.open = false;
        call.open.retain(|open| *open != attempt);
        self.callers[call.caller].known[one.server].in_flight -= 1;
        if let Some(noted) = one.noted.take() {
            let Caller { trouble, choices, .. } = &self.callers[call.caller];
            match verdict {
                Some(verdict) => {
                    let deadline = to_instant(now, self.world.now(), deadline);
                    trouble.ended(choices, "server", EndedAttempt { deadline, ..noted }, verdict);
                }
                None => trouble.dropped(choices, "server", noted),
            }
        }
        debug_assert!(began <= deadline);
        if verdict.is_none() && !one.cancelled {
            one.cancelled = true;
            let trip = self.trip(attempt);
            self.world.schedule(trip, Event::Cancel(attempt));
        }
    }

    pub(super) fn deadline(&mut self, call: usize) -> Result<(), String> {
        // The server's clock reaches the deadline at the same time.
        let open = self.call_states[call].open.clone();
        for attempt in &open {
            if self.attempts[*attempt].lease.is_some() {
                // The attempt expires with its lease on the server.
                invariants::extensions_arrive(self, *attempt)?;
            } else if self.server_of(*attempt).health != Health::Silent {
                self.release(*attempt)?;
            } else {
                self.stuck.push(Event::Cancel(*attempt));
            }
        }
        let late = || Response::Failure(RpcError::Deadline { phase: Phase::Run });
        if let Progress::Fanout(_) = self.call_states[call].progress {
            for attempt in &open {
                self.close_attempt(*attempt, Some(verdict(&late())));
            }
            if self.call_states[call].outcome.is_some() {
                return Ok(());
            }
            return self.on_fanout_responses(
                call,
                open.into_iter().map(|attempt| (attempt, late())).collect(),
            );
        }
        for attempt in open {
            if self.attempts[attempt].open {
                self.on_response(attempt, late())?;
            }
        }
        Ok(())
    }

    /// Checks whether the server of an attempt is unresponsive.
    pub(super) fn check_responsiveness(&mut self, attempt: usize) -> Result<(), String> {
        let Attempt { call, server, began, open, .. } = self.attempts[attempt];
        let (caller, now) = (self.call_states[call].caller, self.world.now());
        let known = &mut self.callers[caller].known[server];
        let dead = self.servers[server].health == Health::Silent;
        if !open || self.call_states[call].outcome.is_some() {
            return Ok(());
        }
        if !dead {
            // The server responds to pings.
            known.last_received = now;
            self.world.schedule(UNRESPONSIVE_AFTER, Event::Quiet(attempt));
            return Ok(());
        }
        if now - known.last_received.max(began) < UNRESPONSIVE_AFTER {
            self.world.schedule(UNRESPONSIVE_AFTER, Event::Quiet(attempt));
            return Ok(());
        }
        if !known.silent {
            known.silent = true;
            self.world.schedule(PING_INTERVAL, Event::Ping(caller, server));
        }
        if !self.call_states[call].idempotent || self.plan.servers == 1 {
            return Ok(());
        }
        // The cancellation arrives when the server responds again.
        self.stuck.push(Event::Cancel(attempt));
        self.attempts[attempt].cancelled = true;
        self.on_response(attempt, Response::Failure(RpcError::Silent))
    }

    /// Starts a call.
    pub(super) fn start_call(&mut self, caller: usize) -> Result<(), String> {
        let call = self.call_states.len();
        let key = match self.plan.mode {
            CallMode::Keys(keys) => self.world.rng.random_range(0..keys),
            _ => call as u64,
        };
        let now = self.world.now();
        self.callers[caller].calls += 1;
        let timer = self.world.schedule(self.plan.timeout, Event::Deadline(call));
        let policy = match self.plan.mode {
            CallMode::Unicast(policy) | CallMode::Hedged(policy) => policy,
            CallMode::Keys(_) => Policy::sticky(key),
            _ => Policy::Random,
        };
        let progress = self.progress(caller, policy);
        let until = self.world.instant() + Duration::from_micros(self.plan.timeout);
        let (room, steps) = self.plan.room;
        self.call_states.push(CallState {
            caller,
            began: now,
            deadline: now + self.plan.timeout,
            term: DeadlineBudget::new(until, Duration::from_micros(room), steps),
            key,
            policy,
            idempotent: self.plan.idempotent,
            open: Vec::new(),
            progress,
            executed: Executed::No,
            outcome: None,
            timers: vec![timer],
        });
        match self.call_states[call].progress {
            Progress::Unicast(_) => self.first(call),
            Progress::Fanout(_) => {
                for server in 0..self.plan.servers {
                    self.start_attempt(call, server);
                }
                Ok(())
            }
        }
    }

    /// Completes a call with its result.
    pub(super) fn finish_call(&mut self, call: usize, outcome: Outcome) -> Result<(), String> {
        self.world.line(format_args!("call {call} {outcome:?}"));
        self.call_states[call].outcome = Some(outcome);
        let over = !matches!(self.call_states[call].progress, Progress::Fanout(_))
            || self.call_states[call].idempotent;
        if over {
            for timer in std::mem::take(&mut self.call_states[call].timers) {
                self.world.cancel(timer);
            }
            for attempt in self.call_states[call].open.clone() {
                self.close_attempt(attempt, None);
            }
        }
        invariants::outcome(self, call)
    }
}

/// The verdict of outlier detection about a response, computed as for real calls.
fn verdict(response: &Response) -> AttemptVerdict {
    match response {
        Response::Value(_) | Response::Error => AttemptVerdict::Answered,
        Response::Failure(failure) => request::verdict(failure),
    }
}

/// Converts a simulated time into an `Instant`, given the current time on both clocks.
fn to_instant(instant: Instant, now: Time, time: Time) -> Instant {
    match time.checked_sub(now) {
        Some(left) => instant + Duration::from_micros(left),
        None => instant - Duration::from_micros(now - time),
    }
}
