use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;

use super::call::{Attempt, CallState, Plan, Response};
use super::caller::Caller;
use super::invariants;
use super::server::{Health, Server};
use super::world::{SECOND, Time, World};

/// The interval at which an unresponsive server is pinged.
pub(super) const PING_INTERVAL: Time = SECOND;

#[derive(Debug)]
pub(super) enum Event {
    /// A caller starts its next call.
    Call(usize),
    Arrives(usize),
    /// The handler of an attempt finishes, in this incarnation of its server.
    Ends(usize, u64),
    /// A server's response to an attempt, with the server's load.
    Answer(usize, Response, Option<u16>),
    Cancel(usize),
    /// The handler of an attempt may need an extension, in this incarnation of its server.
    Renews(usize, u64),
    /// The lease of an attempt expires, unless it was extended in the meantime.
    Expires(usize, u64),
    /// The caller receives an extension of the deadline by this duration.
    Extended(usize, Duration),
    Deadline(usize),
    /// The hedge of a call is due.
    Second(usize),
    /// A call starts its next round.
    Again(usize),
    /// A caller checks whether the server of an attempt is unresponsive.
    Quiet(usize),
    /// A caller pings an unresponsive server.
    Ping(usize, usize),
    /// Every caller receives every server's load report.
    Loads,
}

/// A handler that was started.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) call: usize,
    pub(super) server: usize,
    pub(super) at: Time,
}

/// The callers, the servers and the history of the simulation.
pub(super) struct Cluster {
    pub(super) plan: Plan,
    pub(super) world: World<Event>,
    pub(super) servers: Vec<Server>,
    pub(super) callers: Vec<Caller>,
    pub(super) call_states: Vec<CallState>,
    pub(super) attempts: Vec<Attempt>,
    /// The handlers that servers have started.
    pub(super) runs: Vec<Run>,
    /// The servers that ran each call.
    pub(super) ran: BTreeMap<usize, Vec<usize>>,
    /// The results of running handlers, by attempt.
    pub(super) done: BTreeMap<usize, Response>,
    /// Events deferred while their server is unresponsive, in order.
    pub(super) stuck: Vec<Event>,
    /// Attempts whose handlers finished in time, so their callers must receive the response.
    pub(super) expected_successes: Vec<usize>,
    /// The number of extended deadlines, and of handlers that were aborted at their deadline.
    pub(super) extended: usize,
    pub(super) expired: usize,
    /// The highest number of running and queued calls at one server.
    pub(super) longest: usize,
    /// Whether callers have stopped making calls.
    pub(super) quiet: bool,
}

impl Cluster {
    pub(super) fn new(seed: u64, plan: Plan) -> Self {
        let mut world = World::new(seed, plan.traced);
        let servers =
            (0..plan.servers).map(|_| Server::new(plan.concurrency, plan.queue_size)).collect();
        let caller = |n| Caller::new(seed * 1000 + n as u64, plan.servers, plan.budget);
        let callers = (0..plan.callers).map(caller).collect();
        for caller in 0..plan.callers {
            let first = world.rng.random_range(0..=plan.call_interval);
            world.schedule(first, Event::Call(caller));
        }
        if let Some(every) = plan.load_interval {
            world.schedule(every, Event::Loads);
        }
        Self {
            plan,
            world,
            servers,
            callers,
            call_states: Vec::new(),
            attempts: Vec::new(),
            runs: Vec::new(),
            ran: BTreeMap::new(),
            done: BTreeMap::new(),
            stuck: Vec::new(),
            expected_successes: Vec::new(),
            extended: 0,
            expired: 0,
            longest: 0,
            quiet: false,
        }
    }

    /// Runs the simulation for the duration `time`.
    pub(super) fn run(&mut self, time: Time) -> Result<(), String> {
        let end = self.world.now() + time;
        while let Some(event) = self.world.next(end) {
            self.world.line(format_args!("{event:?}"));
            self.handle_event(event)?;
            invariants::hold(self)?;
        }
        Ok(())
    }

    /// Stops new calls, and runs until all calls have ended.
    pub(super) fn finish(&mut self) -> Result<(), String> {
        self.quiet = true;
        let rest = self.plan.timeout + self.plan.room.0 + 5 * SECOND;
        self.run(rest)?;
        invariants::at_the_end(self)
    }

    pub(super) fn handle_event(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Call(_) if self.quiet => {}
            Event::Call(caller) => {
                let call_interval = self.world.rng.random_range(0..=2 * self.plan.call_interval);
                self.world.schedule(call_interval, Event::Call(caller));
                return self.start_call(caller);
            }
            Event::Arrives(attempt)
            | Event::Ends(attempt, _)
            | Event::Renews(attempt, _)
            | Event::Expires(attempt, _)
            | Event::Cancel(attempt)
                if self.server_of(attempt).health == Health::Silent =>
            {
                self.stuck.push(event);
            }
            Event::Arrives(attempt) => return self.on_request(attempt),
            Event::Ends(attempt, life) => {
                if self.server_of(attempt).life == life
                    && self.server_of(attempt).running.contains_key(&attempt)
                {
                    let response = self.done.remove(&attempt).unwrap_or(Response::Error);
                    self.ends_in_time(attempt);
                    self.release(attempt)?;
                    self.respond(attempt, response);
                }
            }
            Event::Cancel(attempt) => return self.release(attempt),
            Event::Renews(attempt, life) => self.renews(attempt, life),
            Event::Expires(attempt, life) => return self.expires(attempt, life),
            Event::Extended(attempt, by) => return self.is_extended(attempt, by),
            Event::Answer(attempt, response, load) => {
                self.on_message(self.attempts[attempt].server, attempt, load);
                return self.on_response(attempt, response);
            }
            Event::Deadline(call) => return self.deadline(call),
            Event::Second(call) => return self.send_hedge(call),
            Event::Again(call) => return self.start_next_round(call),
            Event::Quiet(attempt) => return self.check_responsiveness(attempt),
            Event::Ping(caller, server) => {
                let known = &mut self.callers[caller].known[server];
                if self.servers[server].health == Health::Silent {
                    self.world.schedule(PING_INTERVAL, Event::Ping(caller, server));
                } else {
                    (known.silent, known.last_received) = (false, self.world.now());
                }
            }
            Event::Loads => {
                if let Some(every) = self.plan.load_interval {
                    self.world.schedule(every, Event::Loads);
                }
                let now = self.world.now();
                for caller in &mut self.callers {
                    for (known, server) in caller.known.iter_mut().zip(&self.servers) {
                        let others = server.load().saturating_sub(known.in_flight);
                        known.foreign = Some((others as u32, now));
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn server_of(&self, attempt: usize) -> &Server {
        &self.servers[self.attempts[attempt].server]
    }

    /// The caller's local server, if any.
    pub(super) fn local_server(&self, caller: usize) -> Option<usize> {
        self.plan.callers_serve.then_some(caller)
    }

    pub(super) fn trip(&self, attempt: usize) -> Time {
        let Attempt { call, server, .. } = self.attempts[attempt];
        if self.local_server(self.call_states[call].caller) == Some(server) {
            0
        } else {
            self.plan.trip
        }
    }
}

/// The value that a server returns on success.
pub(super) fn value(key: u64, server: usize) -> u64 {
    key * 100 + server as u64
}
