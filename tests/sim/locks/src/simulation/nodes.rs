//! The nodes that contend for the lock.

use std::time::Duration;

use crate::lease::Lease;
use nebula::extend::locks::{Claim, SessionId};

use super::voters::Message;
use super::world::{Fault, MS, SimulatedEvent, VOTERS, VoterReply, World};
use crate::table::{Command, Outcome};

/// The lock that all nodes contend for.
pub(super) const LOCK: &str = "x";

#[derive(Default)]
pub(super) struct SimulatedNode {
    /// The voter to which the node sends requests.
    pub(super) asks: usize,
    pub(super) session: SessionId,
    /// `None` until the session is open.
    pub(super) lease: Option<Lease>,
    /// The time of the node's first request to open the session.
    opening: Duration,
    ticket: u64,
    /// The fencing token, if the node believes that it holds the lock.
    pub(super) token: Option<u64>,
    releases_at: u64,
}

impl SimulatedNode {
    pub(super) fn claim(&self) -> Claim {
        Claim { session: self.session, ticket: self.ticket }
    }
}

impl World {
    fn ask(&mut self, node: usize, message: Message) {
        let voter = self.nodes[node].asks;
        self.send(SimulatedEvent::ToVoter(voter, message));
    }

    pub(super) fn request(&mut self, node: usize, command: Command) {
        self.ask(node, Message::Apply { node, command });
    }

    /// Once a second, a node sends its requests and renews its session. In a rolling restart the
    /// interval is shorter, to mimic a real node that retries when it gets no reply.
    pub(super) fn node_timer(&mut self, at: usize) {
        let is_rolling = self.rolling.is_some();
        let period = if is_rolling { 250 } else { 1000 };
        let (now, next) = (self.node_clock(at), self.after_on_node(at, period));
        self.schedule(next, SimulatedEvent::NodeTimer(at));
        if is_rolling {
            if !self.job_timer(at) {
                return;
            }
        } else if self.below(60) == 0 {
            // The node's process dies, and a new process replaces it.
            let node = &mut self.nodes[at];
            (node.session, node.lease, node.token) = (0, None, None);
        }
        let is_over = self.nodes[at].lease.is_some_and(|lease| !lease.is_held(now));
        if self.nodes[at].session == 0 || (is_over && self.fault != Fault::Revival) {
            let session = 1 + self.below(u64::MAX - 1);
            let node = &mut self.nodes[at];
            (node.session, node.lease, node.token, node.opening) = (session, None, None, now);
        }
        if self.below(8) == 0 {
            self.nodes[at].asks = self.below(VOTERS as u64) as usize;
        }
        let node = &mut self.nodes[at];
        let (session, claim, name) = (node.session, node.claim(), LOCK.to_owned());
        if node.lease.is_none() {
            return self.request(at, Command::Open { session, node: String::new() });
        }
        if node.token.is_none() {
            self.request(at, Command::Acquire { claim, name, wait: true });
        } else if self.now >= node.releases_at && !is_rolling {
            (node.token, node.ticket) = (None, node.ticket + 1);
            self.request(at, Command::Release { claim, name });
        }
        self.ask(at, Message::Renew { node: at, session, sent: now });
    }

    pub(super) fn node_receives(&mut self, at: usize, reply: VoterReply) {
        let (now, held_for) = (self.node_clock(at), self.below(20_000 * MS));
        let (time, revives) = (self.now, self.fault == Fault::Revival);
        let node = &mut self.nodes[at];
        match reply {
            VoterReply::NotLeading => node.asks = (node.asks + 1) % VOTERS,
            VoterReply::Renewed { session, .. } if session != node.session => {}
            VoterReply::Renewed { is_open: false, .. } if node.lease.is_some() => {
                (node.session, node.lease, node.token) = (0, None, None);
            }
            VoterReply::Renewed { session, sent, claims, last_run, .. } => {
                match &mut node.lease {
                    Some(lease) if revives && !lease.is_held(now) => *lease = Lease::new(sent),
                    Some(lease) => lease.renew(sent, now),
                    None => {}
                }
                // A delayed request may have acquired a claim that is no longer wanted.
                let ticket = node.ticket;
                for (name, ticket) in claims.into_iter().filter(|(_, old)| *old < ticket) {
                    let claim = Claim { session, ticket };
                    self.request(at, Command::Release { claim, name });
                }
                if self.nodes[at].lease.is_some_and(|lease| lease.is_held(now)) {
                    self.job_learns(at, sent, last_run);
                }
            }
            VoterReply::Applied { by, command, outcome } => {
                node.asks = by;
                self.job_applied(at, &command, outcome);
                let node = &mut self.nodes[at];
                match (command, outcome) {
                    (Command::Open { session, .. }, Outcome::Done)
                        if session == node.session && node.lease.is_none() =>
                    {
                        node.lease = Some(Lease::new(node.opening));
                    }
                    (Command::Acquire { claim, .. }, Outcome::Held(token))
                        if claim == node.claim() && node.token.is_none() =>
                    {
                        (node.token, node.releases_at) = (Some(token), time + held_for);
                        self.job_begins(at);
                    }
                    _ => {}
                }
            }
        }
    }
}
