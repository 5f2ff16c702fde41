//! The lock table, which is the replicated state machine. It reads no clock, so the same commands
//! produce the same table on every voter.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use nebula::extend::locks::{
    Claim, HeldLockInfo, LeaseRecord, LockHolder, MAX_COUNT, MAX_NAME_BYTES, MAX_WAITING, SessionId,
};
use serde::{Deserialize, Deserializer, Serialize};

use super::runs::KeptRun;

/// Maximum number of waiting nodes listed by name for a lock.
const MAX_NAMED_WAITERS: usize = 16;

/// Identifies a Raft leader. The term alone is not enough, because `openraft` may elect two
/// leaders in one term.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct LeaderId {
    /// The leader's term.
    pub(crate) term: u64,
    /// The id of the voter.
    pub(crate) voter: u64,
}

/// An idempotent change to the lock table.
///
/// This is a stored format. A command's semantics must never change, because a voter that replays
/// its log must compute the same table. Add new commands at the end.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Command {
    /// The first command of a leader that knows no base. The Raft group's very first `Begin`
    /// makes fencing tokens start above `token`.
    Begin {
        /// The base for fencing tokens.
        token: u64,
    },
    /// Opens a session.
    Open {
        /// The session.
        session: SessionId,
        /// The name of the session's node.
        node: String,
    },
    /// Acquires a lock.
    Acquire {
        /// The claim that requests the lock.
        claim: Claim,
        /// The name of the lock.
        name: String,
        /// Whether the claim queues if another claim holds the lock.
        wait: bool,
    },
    /// Releases a lock, or stops waiting for it.
    Release {
        /// The claim that held or waited for the lock.
        claim: Claim,
        /// The name of the lock.
        name: String,
    },
    /// Closes a session at the request of its node.
    Close {
        /// The session.
        session: SessionId,
    },
    /// Expires a session that a leader has not heard from for too long. A no-op unless the log
    /// entry was written by `by`, because a leader of another term may have received a renewal.
    Expire {
        /// The session.
        session: SessionId,
        /// The leader that measured the timeout.
        by: LeaderId,
    },
    /// Makes later fencing tokens greater than `above`.
    ///
    /// The leader writes the current time, which exceeds all earlier tokens, including any missing
    /// from a corrupt or restored file.
    RaiseToken {
        /// The lower bound for later tokens.
        above: u64,
    },
    /// Records the last run of a periodic job, if the claim holds the job's lock.
    KeepRun {
        /// The claim that holds the lock.
        claim: Claim,
        /// The name of the job and its lock.
        name: String,
        /// The run.
        run: KeptRun,
    },
    /// Replaces the record of a lease, if it is still `current`.
    SwapLease {
        /// The name of the lease.
        name: String,
        /// `None` if the record must not exist.
        current: Option<Vec<u8>>,
        /// The new record, which the voters do not interpret.
        new: Vec<u8>,
    },
}

/// The result of a [`Command`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Outcome {
    /// The command succeeded.
    Done,
    /// The claim holds the lock, with this fencing token.
    Held(u64),
    /// The claim is queued for the lock.
    Waiting,
    /// Another claim holds the lock, or the record of a lease has changed.
    Taken,
    /// The session is not open.
    NoSession,
    /// A capacity limit has been reached.
    Full,
}

/// A lock whose holder has changed, or that has become free.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct ChangedLock {
    /// The name of the lock.
    pub(crate) name: String,
    /// The current holder.
    pub(crate) holder: Option<Claim>,
}

/// A lock that is currently held.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct HeldLock {
    /// The holder.
    pub(crate) holder: Claim,
    /// The fencing token, greater than the tokens of all earlier grants.
    pub(crate) token: u64,
    /// The waiting claims, in FIFO order.
    pub(crate) waiting: VecDeque<Claim>,
}

/// An open session.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
struct OpenSession {
    /// The name of the session's node.
    node: String,
    /// The locks that the session holds or waits for, each with its ticket.
    claims: BTreeSet<(String, u64)>,
}

/// All sessions and locks.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct LockTable {
    /// The base value of the fencing tokens. Also identifies the Raft group.
    began: u64,
    /// The latest fencing token.
    token: u64,
    sessions: BTreeMap<SessionId, OpenSession>,
    locks: BTreeMap<String, HeldLock>,
    /// Unused. It keeps the position of the following fields in a stored snapshot.
    #[serde(deserialize_with = "default_if_missing")]
    reserved: bool,
    /// The last runs of periodic jobs.
    #[serde(deserialize_with = "default_if_missing")]
    runs: BTreeMap<String, KeptRun>,
    /// The ids of the voters expelled in a recovery.
    #[serde(deserialize_with = "default_if_missing")]
    expelled: Vec<u64>,
    /// The records of leases, by name.
    #[serde(deserialize_with = "default_if_missing")]
    leases: BTreeMap<String, Vec<u8>>,
}

/// Deserializes a field that a stored snapshot may lack. Such fields must come last.
fn default_if_missing<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Default + Deserialize<'de>,
    D: Deserializer<'de>,
{
    Ok(T::deserialize(deserializer).unwrap_or_default())
}

impl LockTable {
    /// Applies a command from a log entry written by `leader`. Appends the locks whose holder changed
    /// to `changed`.
    pub(crate) fn apply(
        &mut self,
        leader: LeaderId,
        command: &Command,
        changed: &mut Vec<ChangedLock>,
    ) -> Outcome {
        match command {
            Command::Begin { token } if self.began == 0 => {
                self.began = *token;
                self.token = self.token.max(*token);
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
            Command::Release { claim, name } => self.remove_claim(name, *claim, changed),
            Command::Close { session } => self.close(*session, changed),
            Command::Expire { session, by } if *by == leader => self.close(*session, changed),
            Command::Expire { .. } => {}
            Command::KeepRun { claim, name, run } => {
                return self.record_run(*claim, name, *run);
            }
            Command::SwapLease { name, current, new } => {
                return self.swap_lease(name, current.as_ref(), new);
            }
            Command::RaiseToken { above } => {
                self.token = self.token.max(*above);
            }
        }
        Outcome::Done
    }

    /// Expels `voters`. They may know of locks and tokens that this table lacks, so all locks are
    /// released and later fencing tokens are greater than `now`.
    pub(crate) fn expel(&mut self, voters: impl Iterator<Item = u64>, now: u64) {
        self.expelled.extend(voters);
        self.sessions.clear();
        self.locks.clear();
        self.token = self.token.max(now);
        // Backdate this group, because voters stop when they encounter an older group.
        self.began = self.began.saturating_sub(1);
    }

    /// The ids of the expelled voters.
    pub(crate) fn expelled(&self) -> &[u64] {
        &self.expelled
    }

    /// The numbers of held locks and of waiting claims.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.locks.len(), self.locks.values().map(|lock| lock.waiting.len()).sum())
    }

    /// The last run of a periodic job.
    pub(crate) fn last_run(&self, name: &str) -> Option<KeptRun> {
        self.runs.get(name).copied()
    }

    fn record_run(&mut self, claim: Claim, name: &str, run: KeptRun) -> Outcome {
        let is_holder = self.lock(name).is_some_and(|lock| lock.holder == claim);
        if !is_holder {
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

    pub(crate) fn lease(&self, name: &str) -> LeaseRecord {
        LeaseRecord { value: self.leases.get(name).cloned(), token: self.token }
    }

    pub(crate) fn has_leases(&self) -> bool {
        !self.leases.is_empty()
    }

    fn swap_lease(&mut self, name: &str, current: Option<&Vec<u8>>, new: &[u8]) -> Outcome {
        if self.leases.get(name) != current {
            return Outcome::Taken;
        }
        if current.is_none() && self.leases.len() >= MAX_COUNT {
            return Outcome::Full;
        }
        self.leases.insert(name.to_owned(), new.to_vec());
        Outcome::Done
    }

    /// Whether a session is open.
    pub(crate) fn has_session(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// The open sessions, sorted.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.sessions.keys().copied()
    }

    /// The base value of the fencing tokens, or 0 if not set yet. Unique to this Raft group.
    pub(crate) fn token_base(&self) -> u64 {
        self.began
    }

    /// Returns a lock if it is held.
    pub(crate) fn lock(&self, name: &str) -> Option<&HeldLock> {
        self.locks.get(name)
    }

    /// The node that holds a lock.
    pub(crate) fn holder(&self, name: &str) -> Option<LockHolder> {
        let lock = self.lock(name)?;
        let node = self.sessions.get(&lock.holder.session)?.node.clone();
        Some(LockHolder { node, token: lock.token })
    }

    /// All held locks, sorted by name.
    pub(crate) fn held(&self) -> impl Iterator<Item = HeldLockInfo> {
        self.locks.iter().filter_map(|(name, lock)| {
            let holder = self.holder(name)?;
            let waiting = lock.waiting.len() as u64;
            let node = |claim: &Claim| Some(self.sessions.get(&claim.session)?.node.clone());
            let waiting_nodes =
                lock.waiting.iter().filter_map(node).take(MAX_NAMED_WAITERS).collect();
            Some(HeldLockInfo { name: name.clone(), holder, waiting, waiting_nodes })
        })
    }

    /// Whether a waiting claim now holds its lock. Returns `NoSession` if the claim is neither the
    /// holder nor queued.
    pub(crate) fn claim_state(&self, claim: Claim, name: &str) -> Outcome {
        match self.lock(name) {
            Some(lock) if lock.holder == claim => Outcome::Held(lock.token),
            Some(lock) if lock.waiting.contains(&claim) => Outcome::Waiting,
            _ => Outcome::NoSession,
        }
    }

    /// The locks that a session holds or waits for, with their tickets. The session's node releases
    /// any that it no longer wants, because a request may arrive after the release that was meant
    /// to cancel it.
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
        let total_waiters: usize = if wait && self.locks.contains_key(name) {
            self.locks.values().map(|lock| lock.waiting.len()).sum()
        } else {
            0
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
            if lock.waiting.len() >= MAX_COUNT || total_waiters >= MAX_WAITING {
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

    /// Removes a claim from a lock. If the claim was the holder, the next waiter gets the lock with
    /// a new fencing token.
    fn remove_claim(&mut self, name: &str, claim: Claim, changed: &mut Vec<ChangedLock>) {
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
                lock.holder = next;
                lock.token = self.token;
            }
            None => drop(self.locks.remove(name)),
        }
    }

    fn close(&mut self, session: SessionId, changed: &mut Vec<ChangedLock>) {
        for (name, ticket) in self.claims(session) {
            self.remove_claim(&name, Claim { session, ticket }, changed);
        }
        self.sessions.remove(&session);
    }
}

#[cfg(test)]
mod tests {
    use nebula::extend::locks::JobRun;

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
            assert_eq!(table.token_base(), 100);
        }
    }

    #[test]
    fn stored_table_is_read_without_its_optional_fields() {
        let mut table = table(&[1, 2]);
        for session in [1, 2] {
            apply(&mut table, LEADER, &acquire(session, 0, true));
        }

        let LockTable { began, token, sessions, locks, .. } = table.clone();
        let bytes = postcard::to_vec(&(began, token, sessions, locks)).unwrap();
        assert_eq!(postcard::from_bytes::<LockTable>(&bytes).unwrap(), table);
    }

    #[test]
    fn full_queue_of_one_lock_leaves_capacity_for_other_locks() {
        let mut table = table(&[1, 2]);
        let last = MAX_COUNT as u64 + 1;
        for ticket in 0..=last {
            let outcome = apply(&mut table, LEADER, &acquire(1, ticket, true));
            assert_eq!(outcome == Outcome::Full, ticket == last);
        }
        for (ticket, outcome) in [(0, Outcome::Held(102)), (1, Outcome::Waiting)] {
            let claim = Claim { session: 2, ticket };
            let command = Command::Acquire { claim, name: "y".into(), wait: true };
            assert_eq!(apply(&mut table, LEADER, &command), outcome);
        }
    }

    #[test]
    fn table_rejects_commands_beyond_its_limits() {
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
        let bytes = postcard::to_vec(&table).unwrap();
        assert_eq!(postcard::from_bytes::<LockTable>(&bytes).unwrap(), table);
    }

    #[test]
    fn table_evicts_the_oldest_runs() {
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

    /// Session 1 holds the lock `x`, and sessions 2 and 3 wait for it.
    fn contended() -> LockTable {
        let mut table = table(&[1, 2, 3]);
        for session in 1..=3 {
            apply(&mut table, LEADER, &acquire(session, 0, true));
        }
        table
    }

    #[test]
    fn table_reports_its_holders_and_waiters() {
        let table = contended();
        assert_eq!(table.counts(), (1, 2));
        assert_eq!(Vec::from_iter(table.sessions()), [1, 2, 3]);
        let held = table.held().next().unwrap();
        assert_eq!((&*held.holder.node, held.holder.token), ("node-1", 101));
        assert_eq!(held.waiting_nodes, ["node-2", "node-3"]);
    }

    #[test]
    fn waiter_that_leaves_does_not_affect_other_claims() {
        let mut table = contended();
        apply(&mut table, LEADER, &Command::Close { session: 2 });
        let states = [1, 2, 3].map(|session| table.claim_state(Claim { session, ticket: 0 }, "x"));
        assert_eq!(states, [Outcome::Held(101), Outcome::NoSession, Outcome::Waiting]);
    }

    #[test]
    fn later_leaders_keep_the_identity_of_the_group() {
        let mut table = table(&[]);
        apply(&mut table, LEADER, &Command::Begin { token: 500 });
        assert_eq!(table.token_base(), 100);
        apply(&mut table, LEADER, &Command::RaiseToken { above: 500 });
        assert_eq!(table.token_base(), 100);
    }

    #[test]
    fn expelling_voters_frees_all_locks_and_raises_the_tokens() {
        let mut table = contended();
        table.expel([7, 8].into_iter(), 500);
        assert_eq!(table.expelled(), [7, 8]);
        assert_eq!(apply(&mut table, LEADER, &acquire(1, 0, false)), Outcome::NoSession);
        apply(&mut table, LEADER, &Command::Open { session: 4, node: "new".into() });
        assert_eq!(apply(&mut table, LEADER, &acquire(4, 0, false)), Outcome::Held(501));
    }

    #[test]
    fn lock_name_may_have_exactly_the_maximum_length() {
        for (excess, outcome) in [(0, Outcome::Held(101)), (1, Outcome::Full)] {
            let claim = Claim { session: 1, ticket: 0 };
            let name = "x".repeat(MAX_NAME_BYTES + excess);
            let command = Command::Acquire { claim, name, wait: false };
            assert_eq!(apply(&mut table(&[1]), LEADER, &command), outcome);
        }
    }
}
