//! What the voters agree on. It has no clock: the same commands lead to the same table on each voter.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use nebula::lock::contract::{
    Claim, HeldLockInfo, LockHolder, MAX_COUNT, MAX_NAME_BYTES, MAX_WAITING, SessionId,
};
use serde::{Deserialize, Deserializer, Serialize};

use crate::runs::KeptRun;

/// The maximum number of nodes that are named among those that wait for a lock.
const MAX_NAMED: usize = 16;

/// A leader of the voters. The term alone would not do, since `openraft` 0.9 may elect two leaders in one.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct LeaderId {
    /// The term in which it leads.
    pub(crate) term: u64,
    /// The id of the voter.
    pub(crate) voter: u64,
}

/// A change of the table. Each can be repeated without another effect.
///
/// What a command does never changes, since voters of different releases must come to the same table. A new command is
/// added at the end, and written only if
/// [all voters know it](crate::engine::VoterEngine::all_know_new_commands).
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Command {
    /// Each leader begins with this. The first one of all lets tokens begin above this number.
    Begin {
        /// The number.
        token: u64,
    },
    /// Opens a session.
    Open {
        /// The session.
        session: SessionId,
        /// The name of its node.
        node: String,
    },
    /// Takes a lock.
    Acquire {
        /// Who wants it.
        claim: Claim,
        /// The name of the lock.
        name: String,
        /// Whether the claim waits for its turn if another one holds the lock.
        wait: bool,
    },
    /// Gives a lock back, or stops waiting for it.
    Release {
        /// Who held it or waited.
        claim: Claim,
        /// The name of the lock.
        name: String,
    },
    /// Ends a session at the request of its node.
    Close {
        /// The session.
        session: SessionId,
    },
    /// Ends a session of which a leader has heard nothing for too long. It has no effect in the log entry of any
    /// other leader or term, because that one may have heard of the session.
    Expire {
        /// The session.
        session: SessionId,
        /// Who has measured the time.
        by: LeaderId,
    },
    /// Lets later tokens be greater than this number. A leader writes the time, which is greater than all earlier
    /// tokens, also those that are missing in a damaged or restored file. The first release does not know it.
    RaiseToken {
        /// The number.
        above: u64,
    },
    /// Keeps the last run of a job, if the claim holds its lock. The first release does not know it.
    KeepRun {
        /// Who has the lock.
        claim: Claim,
        /// The name of the job and its lock.
        name: String,
        /// The run.
        run: KeptRun,
    },
}

/// The result of a [`Command`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Outcome {
    /// It has been done.
    Done,
    /// The claim holds the lock, with this token.
    Held(u64),
    /// The claim waits for its turn.
    Waiting,
    /// Another claim holds the lock.
    Taken,
    /// The session is not open.
    NoSession,
    /// There is no room.
    Full,
}

/// A lock that has another holder than before, or none.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct ChangedLock {
    /// Its name.
    pub(crate) name: String,
    /// Who holds it now.
    pub(crate) holder: Option<Claim>,
}

/// A lock that somebody holds.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct HeldLock {
    /// Who holds it.
    pub(crate) holder: Claim,
    /// Greater than the tokens of all locks that were granted before.
    pub(crate) token: u64,
    /// Who waits for it, in order.
    pub(crate) waiting: VecDeque<Claim>,
}

/// A session that is open.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
struct OpenSession {
    /// The name of its node.
    node: String,
    /// The locks that it holds or waits for, each with its ticket.
    claims: BTreeSet<(String, u64)>,
}

/// All sessions and locks.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct LockTable {
    /// The number above which tokens have begun. It tells groups of voters apart.
    began: u64,
    /// The last token.
    token: u64,
    sessions: BTreeMap<SessionId, OpenSession>,
    locks: BTreeMap<String, HeldLock>,
    /// Whether there was a command that 0.1.0-beta does not know.
    #[serde(deserialize_with = "missing_in_old_tables")]
    has_new_commands: bool,
    /// The last runs of jobs.
    #[serde(deserialize_with = "missing_in_old_tables")]
    runs: BTreeMap<String, KeptRun>,
    /// The ids of the voters that were given up in a [recovery](crate::recovery).
    #[serde(deserialize_with = "missing_in_old_tables")]
    expelled: Vec<u64>,
}

/// Reads a field that older releases do not write. Only the last fields can be such ones. Older releases ignore them.
fn missing_in_old_tables<'de, T, D>(bytes: D) -> Result<T, D::Error>
where
    T: Default + Deserialize<'de>,
    D: Deserializer<'de>,
{
    Ok(T::deserialize(bytes).unwrap_or_default())
}

impl LockTable {
    /// Applies a command from a log entry of this leader. Adds the locks that have another holder to `changed`.
    pub(crate) fn apply(
        &mut self,
        from: LeaderId,
        command: &Command,
        changed: &mut Vec<ChangedLock>,
    ) -> Outcome {
        match command {
            Command::Begin { token } if self.began == 0 => {
                (self.began, self.token) = (*token, self.token.max(*token));
            }
            Command::Begin { .. } => {}
            Command::Open { session, node } => {
                if self.sessions.len() >= MAX_COUNT && !self.has_session(*session) {
                    return Outcome::Full;
                }
                self.sessions.entry(*session).or_default().node = node.clone();
            }
            Command::Acquire { claim, name, wait } => {
                return self.acquire(*claim, name, *wait, changed);
            }
            Command::Release { claim, name } => self.withdraw(name, *claim, changed),
            Command::Close { session } => self.close(*session, changed),
            Command::Expire { session, by } if *by == from => self.close(*session, changed),
            Command::Expire { .. } => {}
            Command::KeepRun { claim, name, run } => {
                self.has_new_commands = true;
                return self.keep_run(*claim, name, *run);
            }
            Command::RaiseToken { above } => {
                self.has_new_commands = true;
                if !cfg!(mutant = "tokens_fall_after_damage") {
                    self.token = self.token.max(*above);
                }
            }
        }
        Outcome::Done
    }

    /// Goes on without these voters. They may know of locks and tokens that this table lacks, so all locks are free, and
    /// later tokens are greater than `now`.
    pub(crate) fn expel(&mut self, voters: impl Iterator<Item = u64>, now: u64) {
        self.expelled.extend(voters);
        self.sessions.clear();
        self.locks.clear();
        self.token = self.token.max(now);
        // Voters of all releases stop when they meet a group that began earlier.
        self.began = self.began.saturating_sub(1);
    }

    /// The ids of the voters that were given up.
    pub(crate) fn expelled(&self) -> &[u64] {
        &self.expelled
    }

    /// The number of locks that are held, and of claims that wait.
    #[allow(dead_code, reason = "only the feature `metrics` uses it")]
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.locks.len(), self.locks.values().map(|lock| lock.waiting.len()).sum())
    }

    /// The last run of a job.
    pub(crate) fn last_run(&self, name: &str) -> Option<KeptRun> {
        self.runs.get(name).copied()
    }

    fn keep_run(&mut self, claim: Claim, name: &str, run: KeptRun) -> Outcome {
        let holds = self.lock(name).is_some_and(|lock| lock.holder == claim);
        if !holds && !cfg!(mutant = "run_of_a_lost_job_is_kept") {
            return Outcome::Taken;
        }
        if self.runs.len() >= MAX_COUNT && !self.runs.contains_key(name) {
            let oldest = self.runs.iter().min_by_key(|(_, run)| run.written);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.runs.remove(&oldest);
            }
        }
        self.runs.insert(name.to_owned(), run);
        Outcome::Done
    }

    /// Whether a session is open.
    pub(crate) fn has_session(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// The open sessions, in order.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.sessions.keys().copied()
    }

    /// The number above which tokens have begun, or 0 before that. No other group of voters has the same one.
    pub(crate) fn began(&self) -> u64 {
        self.began
    }

    /// Whether all voters have known the commands that 0.1.0-beta does not.
    pub(crate) fn has_new_commands(&self) -> bool {
        self.has_new_commands
    }

    /// A lock, if somebody holds it.
    pub(crate) fn lock(&self, name: &str) -> Option<&HeldLock> {
        self.locks.get(name)
    }

    /// The node that holds a lock.
    pub(crate) fn holder(&self, name: &str) -> Option<LockHolder> {
        let lock = self.lock(name)?;
        let node = self.sessions.get(&lock.holder.session)?.node.clone();
        Some(LockHolder { node, token: lock.token })
    }

    /// All locks that somebody holds, by name.
    pub(crate) fn held(&self) -> impl Iterator<Item = HeldLockInfo> {
        self.locks.iter().filter_map(|(name, lock)| {
            let (holder, waiting) = (self.holder(name)?, lock.waiting.len() as u64);
            let node = |claim: &Claim| Some(self.sessions.get(&claim.session)?.node.clone());
            let waiting_nodes = lock.waiting.iter().filter_map(node).take(MAX_NAMED).collect();
            Some(HeldLockInfo { name: name.clone(), holder, waiting, waiting_nodes })
        })
    }

    /// Whether a claim that waited holds its lock now. `NoSession` if it does not even wait any more.
    pub(crate) fn claim_state(&self, claim: Claim, name: &str) -> Outcome {
        match self.lock(name) {
            Some(lock) if lock.holder == claim => Outcome::Held(lock.token),
            Some(lock) if lock.waiting.contains(&claim) => Outcome::Waiting,
            _ => Outcome::NoSession,
        }
    }

    /// The locks that a session holds or waits for, with its tickets. Its node releases those that it does not want
    /// any more: a request may have arrived after the release that was to end it.
    pub(crate) fn claims(&self, session: SessionId) -> Vec<(String, u64)> {
        let session = self.sessions.get(&session);
        session.map(|session| session.claims.iter().cloned().collect()).unwrap_or_default()
    }

    fn acquire(
        &mut self,
        claim: Claim,
        name: &str,
        wait: bool,
        changed: &mut Vec<ChangedLock>,
    ) -> Outcome {
        let Some(session) = self.sessions.get_mut(&claim.session) else {
            return Outcome::NoSession;
        };
        let waiting: usize = match wait && self.locks.contains_key(name) {
            true => self.locks.values().map(|lock| lock.waiting.len()).sum(),
            false => 0,
        };
        if let Some(lock) = self.locks.get_mut(name) {
            if lock.holder == claim {
                return Outcome::Held(lock.token);
            }
            if lock.waiting.contains(&claim) {
                return Outcome::Waiting;
            }
            if !wait {
                return Outcome::Taken;
            }
            if lock.waiting.len() >= MAX_COUNT || waiting >= MAX_WAITING {
                return Outcome::Full;
            }
            lock.waiting.push_back(claim);
            session.claims.insert((name.to_owned(), claim.ticket));
            return Outcome::Waiting;
        }
        if self.locks.len() >= MAX_COUNT || name.len() > MAX_NAME_BYTES {
            return Outcome::Full;
        }
        session.claims.insert((name.to_owned(), claim.ticket));
        self.token += 1;
        let lock = HeldLock { holder: claim, token: self.token, waiting: VecDeque::new() };
        self.locks.insert(name.to_owned(), lock);
        changed.push(ChangedLock { name: name.to_owned(), holder: Some(claim) });
        Outcome::Held(self.token)
    }

    /// Takes a claim off a lock. If it was the holder, the next one has the lock, with a new token.
    fn withdraw(&mut self, name: &str, claim: Claim, changed: &mut Vec<ChangedLock>) {
        if let Some(session) = self.sessions.get_mut(&claim.session) {
            session.claims.remove(&(name.to_owned(), claim.ticket));
        }
        let Some(lock) = self.locks.get_mut(name) else { return };
        if lock.holder != claim {
            return lock.waiting.retain(|waiting| *waiting != claim);
        }
        let next = lock.waiting.pop_front();
        changed.push(ChangedLock { name: name.to_owned(), holder: next });
        match next {
            Some(next) => {
                self.token += 1;
                (lock.holder, lock.token) = (next, self.token);
            }
            None => drop(self.locks.remove(name)),
        }
    }

    fn close(&mut self, session: SessionId, changed: &mut Vec<ChangedLock>) {
        for (name, ticket) in self.claims(session) {
            self.withdraw(&name, Claim { session, ticket }, changed);
        }
        self.sessions.remove(&session);
    }
}

#[cfg(test)]
mod tests {
    use nebula::lock::contract::JobRun;

    use super::*;

    const LEADER: LeaderId = LeaderId { term: 1, voter: 1 };

    fn apply(table: &mut LockTable, from: LeaderId, command: &Command) -> Outcome {
        table.apply(from, command, &mut Vec::new())
    }

    fn acquire(session: SessionId, ticket: u64, wait: bool) -> Command {
        Command::Acquire { claim: Claim { session, ticket }, name: "x".into(), wait }
    }

    fn table(sessions: &[SessionId]) -> LockTable {
        let mut table = LockTable::default();
        apply(&mut table, LEADER, &Command::Begin { token: 100 });
        for session in sessions {
            let node = format!("node-{session}");
            assert_eq!(
                apply(&mut table, LEADER, &Command::Open { session: *session, node }),
                Outcome::Done
            );
        }
        table
    }

    #[test]
    fn lock_goes_to_the_next_claim_with_a_greater_token() {
        let mut table = table(&[1, 2, 3]);
        let commands = [
            (acquire(1, 0, false), Outcome::Held(101)),
            (acquire(1, 0, false), Outcome::Held(101)),
            (acquire(2, 0, false), Outcome::Taken),
            (acquire(2, 1, true), Outcome::Waiting),
            (acquire(3, 0, true), Outcome::Waiting),
            (
                Command::Release { claim: Claim { session: 1, ticket: 0 }, name: "x".into() },
                Outcome::Done,
            ),
            (acquire(2, 1, true), Outcome::Held(102)),
            (Command::Close { session: 2 }, Outcome::Done),
            (acquire(2, 2, true), Outcome::NoSession),
            (acquire(3, 0, true), Outcome::Held(103)),
            (Command::Close { session: 3 }, Outcome::Done),
        ];
        for (command, outcome) in commands {
            assert_eq!(apply(&mut table, LEADER, &command), outcome, "{command:?}");
        }
        assert_eq!(table.lock("x"), None);
        assert_eq!(apply(&mut table, LEADER, &acquire(1, 1, false)), Outcome::Held(104));
    }

    #[test]
    fn session_is_expired_only_by_the_leader_that_measured_the_time() {
        let mut table = table(&[1]);
        let expire = Command::Expire { session: 1, by: LEADER };
        for from in [LeaderId { term: 2, ..LEADER }, LeaderId { voter: 2, ..LEADER }] {
            apply(&mut table, from, &expire);
            assert!(table.has_session(1));
        }
        apply(&mut table, LEADER, &expire);
        assert!(!table.has_session(1));
    }

    #[test]
    fn tokens_rise_above_the_time_of_each_leader() {
        let mut table = table(&[1]);
        for (above, token) in
            [(50, 101), (500, 501), (500, 502), (0, 503), (1 << 50, (1 << 50) + 1)]
        {
            assert_eq!(apply(&mut table, LEADER, &Command::RaiseToken { above }), Outcome::Done);
            assert_eq!(apply(&mut table, LEADER, &acquire(1, token, false)), Outcome::Held(token));
            let claim = Claim { session: 1, ticket: token };
            apply(&mut table, LEADER, &Command::Release { claim, name: "x".into() });
            assert_eq!(table.began(), 100);
        }
    }

    /// The table as 0.1.0-beta has it.
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct FirstTable {
        began: u64,
        token: u64,
        sessions: BTreeMap<SessionId, OpenSession>,
        locks: BTreeMap<String, HeldLock>,
    }

    #[test]
    fn tables_are_read_by_older_and_newer_releases() {
        let mut new = table(&[1, 2]);
        for session in [1, 2] {
            apply(&mut new, LEADER, &acquire(session, 0, true));
        }
        let bytes = postcard::to_stdvec(&new).unwrap();
        let first: FirstTable = postcard::from_bytes(&bytes).unwrap();
        assert_eq!((first.token, &first.locks), (101, &new.locks));
        let old_bytes = postcard::to_stdvec(&first).unwrap();
        assert_eq!(postcard::from_bytes::<LockTable>(&old_bytes).unwrap(), new);
        apply(&mut new, LEADER, &Command::RaiseToken { above: 0 });
        let bytes = postcard::to_stdvec(&new).unwrap();
        assert_eq!(postcard::from_bytes::<LockTable>(&bytes).unwrap(), new);
        assert_eq!(postcard::from_bytes::<FirstTable>(&bytes).unwrap(), first);
    }

    #[test]
    fn table_refuses_what_exceeds_its_limits() {
        let mut table = table(&(0..MAX_COUNT as u64).collect::<Vec<_>>());
        let open = Command::Open { session: u64::MAX, node: String::new() };
        assert_eq!(apply(&mut table, LEADER, &open), Outcome::Full);
        let claim = Claim { session: 0, ticket: 0 };
        for number in 0..=MAX_COUNT {
            let command = Command::Acquire { claim, name: number.to_string(), wait: true };
            let is_held = matches!(apply(&mut table, LEADER, &command), Outcome::Held(_));
            assert_eq!(is_held, number < MAX_COUNT);
        }
        assert_eq!(table.claims(0).len(), MAX_COUNT);
    }

    #[test]
    fn run_of_a_job_is_kept_only_by_the_holder_of_its_lock() {
        let mut table = table(&[1, 2]);
        let keep = |session, name: &str, written| {
            let (claim, name) = (Claim { session, ticket: 0 }, name.to_owned());
            let run = JobRun { began: written, ago: 0 };
            Command::KeepRun { claim, name, run: KeptRun { run, written, by: 1 } }
        };
        apply(&mut table, LEADER, &acquire(1, 0, true));
        apply(&mut table, LEADER, &acquire(2, 0, true));
        for (command, outcome, last) in [
            (keep(2, "x", 5), Outcome::Taken, None),
            (keep(1, "y", 5), Outcome::Taken, None),
            (keep(1, "x", 6), Outcome::Done, Some(6)),
            (Command::Close { session: 1 }, Outcome::Done, Some(6)),
            (keep(1, "x", 7), Outcome::Taken, Some(6)),
            (keep(2, "x", 8), Outcome::Done, Some(8)),
            (Command::Close { session: 2 }, Outcome::Done, Some(8)),
        ] {
            assert_eq!(apply(&mut table, LEADER, &command), outcome, "{command:?}");
            assert_eq!(table.last_run("x").map(|run| run.written), last, "{command:?}");
        }
        let bytes = postcard::to_stdvec(&table).unwrap();
        assert_eq!(postcard::from_bytes::<LockTable>(&bytes).unwrap(), table);
    }

    #[test]
    fn table_forgets_the_oldest_runs() {
        let mut table = table(&[1]);
        for number in 0..2 * MAX_COUNT as u64 {
            let (claim, name) = (Claim { session: 1, ticket: number }, number.to_string());
            apply(&mut table, LEADER, &Command::Acquire { claim, name: name.clone(), wait: false });
            let run = KeptRun { run: JobRun { began: 0, ago: 0 }, written: number, by: 1 };
            let keep = Command::KeepRun { claim, name: name.clone(), run };
            assert_eq!(apply(&mut table, LEADER, &keep), Outcome::Done);
            apply(&mut table, LEADER, &Command::Release { claim, name });
        }
        assert_eq!(table.runs.len(), MAX_COUNT);
        assert_eq!(table.last_run("999"), None);
        assert!(table.last_run("1000").is_some());
    }
}
