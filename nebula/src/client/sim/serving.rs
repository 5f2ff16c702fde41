//! The servers: how they handle requests and change their state.

use std::time::Duration;

use macula::rpc::{Phase, RpcError};
use rand::RngExt;

use super::call::{Attempt, Response};
use super::cluster::{Cluster, Event, Run, value};
use super::invariants;
use super::server::{Admission, Health};
use super::world::MS;

impl Cluster {
    /// Changes the state of a server.
    pub(super) fn set_health(&mut self, server: usize, health: Health) -> Result<(), String> {
        self.world.line(format_args!("server {server} {health:?}"));
        let before = std::mem::replace(&mut self.servers[server].health, health);
        if before == Health::Silent {
            self.servers[server].awake_since = self.world.now();
        }
        if health == Health::Down && before != Health::Down {
            self.servers[server].crash();
            for attempt in 0..self.attempts.len() {
                let lost = &self.attempts[attempt];
                if lost.server == server && lost.open {
                    let gone = Response::Failure(RpcError::Disconnected);
                    self.world.schedule(self.plan.trip, Event::Answer(attempt, gone, None));
                }
            }
        }
        if before == Health::Silent {
            let here = |event: &mut Event| self.attempts[attempt_of(event)].server == server;
            let stuck: Vec<_> = self.stuck.extract_if(.., here).collect();
            if health != Health::Down {
                for event in stuck {
                    self.handle_event(event)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn on_request(&mut self, attempt: usize) -> Result<(), String> {
        let Attempt { call, server, life, .. } = self.attempts[attempt];
        let lost = match self.servers[server].health {
            Health::Down => Some(RpcError::Unreachable("refused".into())),
            _ if self.servers[server].life != life => Some(RpcError::Disconnected),
            _ => None,
        };
        if let Some(lost) = lost {
            self.respond(attempt, Response::Failure(lost));
            return Ok(());
        }
        if self.call_states[call].deadline <= self.world.now() {
            let late = RpcError::Deadline { phase: Phase::Queue };
            self.respond(attempt, Response::Failure(late));
            return Ok(());
        }
        self.leased(attempt);
        let left = Duration::from_micros(self.call_states[call].deadline - self.world.now());
        let admitted = self.servers[server].admit(attempt, left);
        self.longest = self.longest.max(self.servers[server].load());
        match admitted {
            Admission::Runs => self.start_handler(attempt)?,
            Admission::Waits => {}
            Admission::Refused(retry_after) => {
                self.respond(attempt, Response::Failure(RpcError::Overloaded { retry_after }));
            }
        }
        Ok(())
    }

    /// Starts the handler of an attempt.
    fn start_handler(&mut self, attempt: usize) -> Result<(), String> {
        let Attempt { call, server, life, .. } = self.attempts[attempt];
        let at = self.world.now();
        self.runs.push(Run { call, server, at });
        self.ran.entry(call).or_default().push(server);
        let drawn = self.world.rng.random_range(self.plan.body / 2..=self.plan.body * 3 / 2);
        let (takes, response) = match self.servers[server].health {
            Health::Slow(times) => {
                (drawn * times, Response::Value(value(self.call_states[call].key, server)))
            }
            Health::Failing => (0, Response::Error),
            _ => (drawn, Response::Value(value(self.call_states[call].key, server))),
        };
        self.done.insert(attempt, response);
        if self.plan.hang > 0 && self.world.rng.random_range(0..1000) < self.plan.hang {
            return invariants::may_run(self, call);
        }
        self.world.schedule(takes, Event::Ends(attempt, life));
        self.needs(attempt, takes);
        invariants::may_run(self, call)
    }

    /// Releases an attempt's slot on its server, so that queued attempts may start.
    pub(super) fn release(&mut self, attempt: usize) -> Result<(), String> {
        let server = self.attempts[attempt].server;
        for next in self.servers[server].release(attempt) {
            self.start_handler(next)?;
        }
        Ok(())
    }

    pub(super) fn respond(&mut self, attempt: usize, response: Response) {
        let load = self.server_of(attempt).load() as u16;
        let load =
            (!matches!(response, Response::Failure(RpcError::Unreachable(_)))).then_some(load);
        let trip = self.trip(attempt);
        if self.world.rng.random_range(0..1000) < self.plan.twice {
            let later = self.world.rng.random_range(0..50 * MS);
            self.world.schedule(trip + later, Event::Answer(attempt, response.clone(), None));
        }
        self.world.schedule(trip, Event::Answer(attempt, response, load));
    }
}

fn attempt_of(event: &Event) -> usize {
    match event {
        Event::Arrives(attempt)
        | Event::Ends(attempt, _)
        | Event::Renews(attempt, _)
        | Event::Expires(attempt, _)
        | Event::Cancel(attempt) => *attempt,
        other => unreachable!("{other:?} is never deferred for a frozen server"),
    }
}
