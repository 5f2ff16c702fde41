//! The voters: a minimal Raft, and the replies to lease renewals.

use std::rc::Rc;
use std::time::Duration;

use super::nodes::LOCK;
use super::world::{Fault, SimulatedEvent, VOTERS, VoterReply, World};
use nebula::extend::locks::{EXPIRES_AFTER, LEASE_DURATION, SessionId};

use crate::runs::{KeptRun, RunTimes};
use crate::session_times::SessionTimes;
use crate::table::{Command, LeaderId, LockTable, Outcome};

/// The entries, each with its term.
type LogEntries = Rc<Vec<(u64, Command)>>;

#[derive(Clone)]
pub(super) enum Message {
    /// Requests a vote. `last` is the term and index of the candidate's last entry.
    RequestVote {
        term: u64,
        from: usize,
        last: (u64, usize),
    },
    Vote {
        term: u64,
        from: usize,
    },
    /// Carries the whole log. If `log` is `None`, the message is a heartbeat that only confirms
    /// that `from` is still the leader.
    Append {
        term: u64,
        from: usize,
        log: Option<LogEntries>,
        agreed: usize,
        round: u64,
    },
    Appended {
        term: u64,
        from: usize,
        length: usize,
        round: u64,
    },
    Renew {
        node: usize,
        session: SessionId,
        sent: Duration,
    },
    Apply {
        node: usize,
        command: Command,
    },
}

/// A renewal that awaits its reply.
struct PendingRenewal {
    node: usize,
    session: SessionId,
    sent: Duration,
    term: u64,
    /// The heartbeat round that a majority must acknowledge.
    round: u64,
    /// The term and index of the entry that must be applied, once the round has succeeded.
    applied: Option<(u64, usize)>,
}

/// A node's command that is waiting to be applied.
struct PendingCommand {
    length: usize,
    node: usize,
    term: u64,
    command: Command,
}

#[derive(Default)]
pub(super) struct Voter {
    pub(super) is_up: bool,
    pub(super) is_cut: bool,
    // On disk:
    term: u64,
    voted_for: Option<usize>,
    log: LogEntries,
    /// The last term in which this voter was the leader.
    led: u64,
    // In memory:
    leads: bool,
    votes: usize,
    elects_at: u64,
    agreed: usize,
    applied: usize,
    table: LockTable,
    /// The log lengths of all voters, and the last rounds that they have acknowledged.
    lengths: [usize; VOTERS],
    answered: [u64; VOTERS],
    round: u64,
    times: SessionTimes,
    run_times: RunTimes,
    renewals: Vec<PendingRenewal>,
    pending: Vec<PendingCommand>,
}

impl Voter {
    fn last_entry(&self) -> (u64, usize) {
        (self.log.last().map_or(0, |(term, _)| *term), self.log.len())
    }

    /// The last round that a majority has acknowledged.
    fn majority_round(&self) -> u64 {
        let mut answered = self.answered;
        answered.sort_unstable();
        answered[VOTERS / 2]
    }
}

/// In the simulation, a term has one leader.
fn leader(term: u64) -> LeaderId {
    LeaderId { term, voter: 0 }
}

impl World {
    fn send_to_voter(&mut self, from: usize, to: usize, message: Message) {
        if !self.voters[from].is_cut && !self.voters[to].is_cut {
            self.send(SimulatedEvent::ToVoter(to, message));
        }
    }

    pub(super) fn postpone_election(&mut self, voter: usize) {
        let wait = 700 + self.below(700);
        self.voters[voter].elects_at = self.after_on_voter(voter, wait);
    }

    pub(super) fn crash(&mut self, voter: usize) {
        let Voter { is_cut, term, voted_for, log, led, .. } =
            std::mem::take(&mut self.voters[voter]);
        self.voters[voter] = Voter { is_cut, term, voted_for, log, led, ..Voter::default() };
    }

    pub(super) fn restart(&mut self, at: usize) {
        let now = self.now;
        let voter = &mut self.voters[at];
        // Raft allows a leader to resume its term after a restart, so locks must be safe then too.
        voter.leads |= !voter.is_up && voter.term > 0 && voter.led == voter.term;
        voter.lengths[at] = voter.log.len();
        // Keep round numbers monotonic across restarts, so that a late reply to an old round is not
        // mistaken for a reply to a new round.
        voter.round = now;
        voter.is_up = true;
        self.postpone_election(at);
    }

    pub(super) fn voter_timer(&mut self, at: usize) {
        // In a rolling restart, followers poll more often, because voters whose election timers
        // fire on the same tick cause split votes.
        let looks_often = self.rolling.is_some() && !self.voters[at].leads;
        let next = self.after_on_voter(at, if looks_often { 50 } else { 200 });
        self.schedule(next, SimulatedEvent::VoterTimer(at));
        if !self.voters[at].is_up {
            return;
        }
        if self.voters[at].leads {
            if self.is_up_to_date(at) {
                let (now, _) = self.voter_times(at);
                let Voter { run_times, applied, .. } = &mut self.voters[at];
                run_times.record_commit_index(*applied as u64, *applied as u64, now);
            }
            self.begin_round(at, true);
            self.expire_sessions(at);
        } else if self.now >= self.voters[at].elects_at {
            self.start_election(at);
        }
    }

    fn start_election(&mut self, at: usize) {
        self.postpone_election(at);
        let voter = &mut self.voters[at];
        (voter.term, voter.voted_for, voter.votes) = (voter.term + 1, Some(at), 1);
        let (term, last) = (voter.term, voter.last_entry());
        for other in (0..VOTERS).filter(|other| *other != at) {
            self.send_to_voter(at, other, Message::RequestVote { term, from: at, last });
        }
    }

    /// Whether a voter has applied everything that was committed in the current term.
    pub(super) fn is_up_to_date(&self, at: usize) -> bool {
        let Voter { is_up, applied, log, term, .. } = &self.voters[at];
        let has_own = applied.checked_sub(1).is_some_and(|last| log[last].0 == *term);
        *is_up && has_own && *applied >= self.agreed.0
    }

    /// Leadership transfer: when the leader stops, the voter with the most up-to-date log starts an
    /// election immediately.
    pub(super) fn transfer_leadership(&mut self, at: usize) {
        let others = (0..VOTERS).filter(|other| *other != at);
        let successor = others.max_by_key(|other| self.voters[*other].last_entry());
        if let Some(successor) = successor.filter(|_| self.voters[at].leads) {
            self.start_election(successor);
        }
    }

    fn expire_sessions(&mut self, at: usize) {
        let limit = if self.fault == Fault::NoMargin { LEASE_DURATION } else { EXPIRES_AFTER };
        let now = self.voter_clock(at);
        let voter = &mut self.voters[at];
        let (open, by): (Vec<_>, _) = (voter.table.sessions().collect(), leader(voter.term));
        for session in voter.times.expired(&open, now, limit) {
            // The proposal may be delayed on its way to the log, even into another term.
            self.send(SimulatedEvent::Propose(at, Command::Expire { session, by }));
        }
    }

    /// Asks all other voters to confirm this voter's leadership, and sends them its log. Returns
    /// the round number.
    fn begin_round(&mut self, at: usize, with_log: bool) -> u64 {
        let with_log = with_log && !self.disks_stall;
        let voter = &mut self.voters[at];
        voter.round += 1;
        voter.answered[at] = voter.round;
        let (term, agreed, round) = (voter.term, voter.agreed, voter.round);
        let log = with_log.then(|| Rc::clone(&voter.log));
        for other in (0..VOTERS).filter(|other| *other != at) {
            let log = log.clone();
            self.send_to_voter(at, other, Message::Append { term, from: at, log, agreed, round });
        }
        round
    }

    /// Appends a command to the log, if the voter is the leader. Returns the new length of the log.
    pub(super) fn propose(&mut self, at: usize, command: Command) -> Option<usize> {
        let is_leader = |voter: &Voter| voter.is_up && voter.leads;
        if !is_leader(&self.voters[at]) {
            if self.fault == Fault::AnyTerm && matches!(command, Command::Expire { .. }) {
                return self.propose(self.voters.iter().position(is_leader)?, command);
            }
            return None;
        }
        let voter = &mut self.voters[at];
        let command = match command {
            Command::Expire { session, .. } if self.fault == Fault::AnyTerm => {
                Command::Expire { session, by: leader(voter.term) }
            }
            command => command,
        };
        Rc::make_mut(&mut voter.log).push((voter.term, command));
        voter.lengths[at] = voter.log.len();
        let length = voter.log.len();
        self.begin_round(at, true);
        Some(length)
    }

    fn see_term(&mut self, at: usize, term: u64) {
        let voter = &mut self.voters[at];
        if term > voter.term {
            (voter.term, voter.voted_for, voter.leads) = (term, None, false);
            // Renewals whose round has succeeded only wait for the log.
            voter.renewals.retain(|renewal| renewal.applied.is_some());
        }
    }

    pub(super) fn receive(&mut self, at: usize, message: Message) {
        match message {
            Message::RequestVote { term, from, last } => {
                self.see_term(at, term);
                let voter = &mut self.voters[at];
                let has_vote = voter.voted_for.is_none_or(|voted_for| voted_for == from);
                if term == voter.term && last >= voter.last_entry() && has_vote {
                    voter.voted_for = Some(from);
                    self.postpone_election(at);
                    self.send_to_voter(at, from, Message::Vote { term, from: at });
                }
            }
            Message::Vote { term, from } => {
                self.see_term(at, term);
                let voter = &mut self.voters[at];
                if term != voter.term || voter.leads || voter.voted_for != Some(at) {
                    return;
                }
                // One bit per voter; the lowest is this voter's own vote.
                voter.votes |= 1 << (from + 1);
                if voter.votes.count_ones() as usize > VOTERS / 2 {
                    self.lead(at);
                }
            }
            Message::Append { term, from, log, agreed, round } => {
                self.take_log(at, from, (term, round), log, agreed);
            }
            Message::Appended { term, from, length, round } => {
                self.see_term(at, term);
                let voter = &mut self.voters[at];
                if term == voter.term && voter.leads {
                    voter.lengths[from] = voter.lengths[from].max(length);
                    voter.answered[from] = voter.answered[from].max(round);
                    self.commit(at);
                }
            }
            Message::Renew { node, session, sent } => self.renew(at, node, session, sent),
            Message::Apply { node, mut command } => {
                if let Command::KeepRun { run: KeptRun { written, by, .. }, .. } = &mut command {
                    (*written, *by) = (self.voter_times(at).1, at as u64);
                }
                if let Command::Acquire { claim, name, .. } = &command
                    && self.rolling.is_some()
                    && self.voters[at].leads
                {
                    // Mirrors the real service, so that a waiting node does not fill the log.
                    let outcome = self.voters[at].table.claim_state(*claim, name);
                    if outcome == Outcome::Waiting {
                        return;
                    }
                    if outcome != Outcome::NoSession {
                        let reply = VoterReply::Applied { by: at, command, outcome };
                        return self.send(SimulatedEvent::ToNode(node, reply));
                    }
                }
                let Some(length) = self.propose(at, command.clone()) else {
                    return self.send(SimulatedEvent::ToNode(node, VoterReply::NotLeading));
                };
                let voter = &mut self.voters[at];
                voter.pending.push(PendingCommand { length, node, term: voter.term, command });
            }
        }
    }

    fn lead(&mut self, at: usize) {
        let has_old_times = self.fault == Fault::OldTimes;
        let voter = &mut self.voters[at];
        (voter.leads, voter.led) = (true, voter.term);
        (voter.lengths, voter.answered) = ([0; VOTERS], [0; VOTERS]);
        if !has_old_times {
            voter.times.set_leader(leader(voter.term));
        }
        self.propose(at, Command::Begin { token: 0 });
        if self.rolling.is_some() {
            // The clock of another voter may be ahead.
            let above = self.voter_times(at).1;
            self.propose(at, Command::RaiseToken { above });
        }
    }

    fn take_log(
        &mut self,
        at: usize,
        from: usize,
        (term, round): (u64, u64),
        log: Option<LogEntries>,
        agreed: usize,
    ) {
        self.see_term(at, term);
        let own_term = self.voters[at].term;
        if term < own_term {
            let refused = Message::Appended { term: own_term, from: at, length: 0, round: 0 };
            return self.send_to_voter(at, from, refused);
        }
        self.postpone_election(at);
        let mut length = 0;
        if let Some(log) = log {
            let (now, _) = self.voter_times(at);
            let voter = &mut self.voters[at];
            let is_own = agreed.checked_sub(1).is_some_and(|last| log[last].0 == term);
            if is_own {
                voter.run_times.record_commit_index(agreed as u64, voter.applied as u64, now);
            }
            length = log.len();
            let has_last = |(term, _): &(u64, Command)| {
                voter.log.get(length - 1).is_some_and(|own| own.0 == *term)
            };
            if !log.last().is_none_or(has_last) {
                voter.log = log;
            }
            voter.agreed = voter.agreed.max(agreed.min(length));
            self.apply(at);
        }
        self.send_to_voter(at, from, Message::Appended { term, from: at, length, round });
    }

    /// Commits the entries that are replicated on a majority, if the last of them is from the
    /// leader's own term.
    fn commit(&mut self, at: usize) {
        let voter = &mut self.voters[at];
        let mut lengths = voter.lengths;
        lengths.sort_unstable();
        let length = lengths[VOTERS / 2];
        if length > voter.agreed && voter.log[length - 1].0 == voter.term {
            voter.agreed = length;
            let ((agreed, table), mut changed) = (&mut self.agreed, Vec::new());
            for (term, command) in &voter.log[(*agreed).min(length)..length] {
                table.apply(leader(*term), command, &mut changed);
                // One command may grant the lock several times.
                let last = changed.drain(..).next_back();
                if let Some(lock) = last.filter(|lock| lock.holder.is_some()) {
                    let token = table.lock(&lock.name).map_or(0, |lock| lock.token);
                    self.has_old_token |= token <= self.last_token;
                    self.last_token = token;
                }
            }
            *agreed = (*agreed).max(length);
        }
        self.apply(at);
    }

    fn renew(&mut self, at: usize, node: usize, session: SessionId, sent: Duration) {
        if !self.voters[at].leads {
            return self.send(SimulatedEvent::ToNode(node, VoterReply::NotLeading));
        }
        let now = self.voter_clock(at);
        self.voters[at].times.record_renewal(session, now);
        let round = match self.fault {
            Fault::NoRound => 0,
            Fault::EarlierRound => {
                let earlier = self.voters[at].majority_round() + 1;
                earlier.min(self.begin_round(at, false))
            }
            _ => self.begin_round(at, false),
        };
        let voter = &mut self.voters[at];
        voter.renewals.push(PendingRenewal {
            node,
            session,
            sent,
            term: voter.term,
            round,
            applied: None,
        });
        self.answer_renewals(at);
    }

    /// Replies to the renewals whose round has succeeded, as soon as everything committed by then
    /// is applied.
    fn answer_renewals(&mut self, at: usize) {
        let waits = self.fault != Fault::NoWait;
        let voter = &mut self.voters[at];
        let majority = voter.majority_round();
        // The first entry of the leader's own term.
        let first = voter.log.partition_point(|(term, _)| *term < voter.term) + 1;
        let applied =
            (voter.applied.checked_sub(1).map_or(0, |last| voter.log[last].0), voter.applied);
        let (leads, term, agreed) = (voter.leads, voter.term, voter.agreed);
        let is_ready = |renewal: &mut PendingRenewal| {
            if renewal.applied.is_none()
                && leads
                && renewal.term == term
                && majority >= renewal.round
            {
                renewal.applied = Some((term, first.max(agreed)));
            }
            renewal.applied.is_some_and(|needed| !waits || applied >= needed)
        };
        let ready: Vec<_> = voter.renewals.extract_if(.., is_ready).collect();
        for PendingRenewal { node, session, sent, .. } in ready {
            let (now, time_of_day) = self.voter_times(at);
            let Voter { table, run_times, .. } = &self.voters[at];
            let (is_open, claims) = (table.has_session(session), table.claims(session));
            let present =
                |kept| run_times.with_current_age(LOCK, kept, now, time_of_day, at as u64);
            let last_run = table.last_run(LOCK).map(present);
            let reply = VoterReply::Renewed { session, sent, is_open, claims, last_run };
            self.send(SimulatedEvent::ToNode(node, reply));
        }
    }

    fn apply(&mut self, at: usize) {
        let (now, _) = self.voter_times(at);
        let voter = &mut self.voters[at];
        let mut replies = Vec::new();
        while voter.applied < voter.agreed {
            let (term, command) = voter.log[voter.applied].clone();
            voter.applied += 1;
            let outcome = voter.table.apply(leader(term), &command, &mut Vec::new());
            if let (Command::KeepRun { name, .. }, Outcome::Done) = (&command, outcome) {
                voter.run_times.record_applied(name, voter.applied as u64, now);
            }
            let done = voter.pending.extract_if(.., |pending| pending.length == voter.applied);
            // Another leader may have written a different command at this index.
            let own = done.filter(|pending| pending.term == term);
            replies
                .extend(own.map(|PendingCommand { node, command, .. }| (node, command, outcome)));
        }
        for (node, command, outcome) in replies {
            self.send(SimulatedEvent::ToNode(
                node,
                VoterReply::Applied { by: at, command, outcome },
            ));
        }
        self.answer_renewals(at);
    }
}
