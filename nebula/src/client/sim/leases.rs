//! Simulates deadline extension, using the production code for server leases and caller deadlines.
//! Each side keeps its own deadline, and only extension messages pass between them.

use std::time::Duration;

use macula::rpc::{CallControl, DeadlineBudget, Phase, RpcError};

use super::call::{Attempt, Progress, Response};
use super::cluster::{Cluster, Event};
use super::server::Health;
use super::world::{MS, Time};

/// The server-side lease of an attempt.
pub(super) struct ServerLease {
    pub(super) lease: CallControl,
    /// When the handler finishes, unless it is aborted.
    ends: Time,
    /// Whether an extension was rejected.
    refused: bool,
    /// Whether an extension was granted so late that the caller times out before it arrives.
    pub(super) late: bool,
}

impl Cluster {
    /// Starts the lease when a request arrives at its server.
    pub(super) fn leased(&mut self, attempt: usize) {
        let Attempt { call, life, term, began, .. } = self.attempts[attempt];
        if self.plan.room.1 == 0 || !matches!(self.call_states[call].progress, Progress::Unicast(_))
        {
            return;
        }
        let sent = self.world.instant() - Duration::from_micros(self.world.now() - began);
        let left = term.deadline().saturating_duration_since(sent);
        let term = DeadlineBudget::new(self.world.instant() + left, term.room(), term.extensions());
        let lease = CallControl::new(term);
        self.attempts[attempt].lease =
            Some(ServerLease { lease, ends: 0, refused: false, late: false });
        self.world.schedule(left.as_micros() as Time, Event::Expires(attempt, life));
    }

    /// Sets how long an attempt's handler takes.
    pub(super) fn needs(&mut self, attempt: usize, takes: Time) {
        let (now, life) = (self.world.now(), self.attempts[attempt].life);
        if let Some(leased) = &mut self.attempts[attempt].lease {
            leased.ends = now + takes;
            self.renews(attempt, life);
        }
    }

    /// Extends the lease of a handler that needs more time, early enough for the extension to reach
    /// the caller before its deadline.
    pub(super) fn renews(&mut self, attempt: usize, life: u64) {
        let ahead = Duration::from_micros(4 * self.plan.trip + MS);
        let (now, server) = (self.world.instant(), self.server_of(attempt));
        if server.life != life || !server.running.contains_key(&attempt) {
            return;
        }
        let (step, trip) = (Duration::from_micros(self.plan.step), self.trip(attempt));
        let Some(leased) = &mut self.attempts[attempt].lease else { return };
        let rest = Duration::from_micros(leased.ends.saturating_sub(self.world.now()));
        while leased.lease.deadline() < now + rest + ahead {
            let early = leased.lease.deadline().saturating_duration_since(now + ahead);
            if !early.is_zero() {
                let after = early.as_micros() as Time;
                self.world.schedule(after, Event::Renews(attempt, life));
                return;
            }
            // The caller's deadline is earlier by the latency of the request.
            let here = leased.lease.deadline().saturating_duration_since(now);
            match leased.lease.extend(step) {
                Ok(by) => {
                    leased.late |= here <= Duration::from_micros(2 * trip);
                    self.extended += 1;
                    self.world.schedule(trip, Event::Extended(attempt, by));
                }
                Err(_) => {
                    leased.refused = true;
                    return;
                }
            }
        }
    }

    /// Handles a lease timer: ends the attempt, unless the lease was extended in the meantime.
    pub(super) fn expires(&mut self, attempt: usize, life: u64) -> Result<(), String> {
        let server = self.server_of(attempt);
        let waits = server.waiting.iter().any(|(waiting, _)| *waiting == attempt);
        let here = server.running.contains_key(&attempt) || waits;
        let now = self.world.instant();
        let Some(leased) = self.attempts[attempt].lease.as_ref() else { return Ok(()) };
        if self.server_of(attempt).life != life || !here {
            return Ok(());
        }
        if !leased.lease.expire() {
            let later = leased.lease.deadline().saturating_duration_since(now);
            self.world.schedule(later.as_micros() as Time, Event::Expires(attempt, life));
            return Ok(());
        }
        self.expired += 1;
        if waits {
            let late = RpcError::Deadline { phase: Phase::Queue };
            self.respond(attempt, Response::Failure(late));
        }
        self.release(attempt)
    }

    /// A handler has finished in time, so its caller must receive the response.
    pub(super) fn ends_in_time(&mut self, attempt: usize) {
        let Some(leased) = &self.attempts[attempt].lease else { return };
        leased.lease.end();
        let waited = self.attempts[attempt].open;
        // After a late extension, the caller times out before any message can arrive.
        if waited && !leased.refused && !leased.late && self.stayed_responsive(attempt) {
            self.expected_successes.push(attempt);
        }
    }

    /// Whether the server of an attempt is up and has been responsive since the attempt began.
    /// Otherwise its response may arrive too late.
    pub(super) fn stayed_responsive(&self, attempt: usize) -> bool {
        let (one, server) = (&self.attempts[attempt], self.server_of(attempt));
        let there = !matches!(server.health, Health::Silent | Health::Down);
        there && server.life == one.life && server.awake_since <= one.began
    }

    /// Delivers an extension to an attempt's caller, which grants it within its own deadline
    /// budget.
    pub(super) fn is_extended(&mut self, attempt: usize, by: Duration) -> Result<(), String> {
        let Attempt { call, open, .. } = self.attempts[attempt];
        if !open || self.call_states[call].outcome.is_some() {
            return Ok(());
        }
        let now = self.world.instant();
        let granted = self.call_states[call].term.extend(by, now);
        if granted != Ok(by) {
            return Err(format!("call {call} granted {granted:?} of the requested {by:?}"));
        }
        self.call_states[call].deadline += by.as_micros() as Time;
        let left = self.call_states[call].deadline - self.world.now();
        let timer = self.world.schedule(left, Event::Deadline(call));
        let before = std::mem::replace(&mut self.call_states[call].timers[0], timer);
        self.world.cancel(before);
        Ok(())
    }
}
