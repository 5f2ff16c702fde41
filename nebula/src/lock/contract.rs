//! The service of the voters, which the crate `nebula-voter` implements, and the rules that both sides share. These
//! items are not for programs, and are no stable API.

use std::fmt;
use std::time::{Duration, SystemTime};

use macula_macros::{api, service};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::builtin::since_epoch;
use crate::context::Context;

/// The name of the service, which the directory lists for each voter.
pub const SERVICE: &str = crate::contract::LOCK_SERVICE;
/// The header of [`LockVoters::open`] in which a hidden node tells its name, which no directory has.
pub const NAME_HEADER: &str = "nebula-hidden-name";
/// The maximum length of the name of a lock, in bytes.
pub const MAX_NAME_BYTES: usize = 128;
/// The maximum number of sessions, of locks, and of claims that wait for a lock.
pub const MAX_COUNT: usize = 1000;
/// The maximum number of claims that wait for any lock.
pub const MAX_WAITING: usize = 10_000;
/// How long a call that waits for a change, such as [`LockVoters::acquire`], stays open.
pub const MAX_WAIT: Duration = Duration::from_secs(20);

/// The duration of a lease. It begins when the node sends a renewal that is then answered.
pub const LEASE_DURATION: Duration = Duration::from_millis(4500);
/// The leader of the voters ends a session of which it has heard nothing for this time.
pub const EXPIRES_AFTER: Duration = Duration::from_millis(5500);

/// The time since 1970 by the clock of this machine. Tests in virtual time can advance it with tokio's clock.
pub fn time_of_day() -> Duration {
    let (now, real) = (Instant::now().into_std(), std::time::Instant::now());
    let time = since_epoch(SystemTime::now());
    // Tokio's clock is the real one otherwise.
    (time + now.saturating_duration_since(real)).saturating_sub(real.saturating_duration_since(now))
}

/// The session of a node, which all its locks share. The node chooses a random number, so that the request which
/// opens it can be repeated.
pub type SessionId = u64;

/// A request of a session for a lock.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Claim {
    /// The session.
    pub session: SessionId,
    /// A number that the session never uses for another request.
    pub ticket: u64,
}

/// The answer to a claim.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum ClaimState {
    /// It holds the lock, with this token.
    Held(u64),
    /// It waits for its turn.
    Waiting(LockHolder),
    /// It does not wait, and another claim holds the lock.
    Taken(LockHolder),
    /// The session is not open.
    NoSession,
    /// There are too many locks, or claims that wait.
    Full,
}

/// Who holds a lock.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LockHolder {
    /// The name of the node.
    pub node: String,
    /// The token of the lock.
    pub token: u64,
}

/// A lock that somebody holds.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct HeldLockInfo {
    /// Its name.
    pub name: String,
    /// Who holds it.
    pub holder: LockHolder,
    /// How many others wait for it.
    pub waiting: u64,
    /// The names of the first nodes that wait for it. Voters of older releases do not say them.
    #[serde(default)]
    pub waiting_nodes: Vec<String>,
}

/// The last run of a recurring job that has ended.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct JobRun {
    /// When it began, in milliseconds since 1970 by the clock of its node. It only tells runs apart.
    pub began: u64,
    /// How long ago it began, in milliseconds.
    pub ago: u64,
}

/// The voter that was asked does not lead. A change may still be made, if it led until now.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NotLeading {
    /// The name of the voter that leads, if one does.
    pub leader: Option<String>,
    /// Why none leads, for people.
    pub reason: String,
}

impl fmt::Display for NotLeading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.leader {
            Some(leader) => write!(f, "the voter {leader} leads"),
            None => f.write_str(&self.reason),
        }
    }
}

/// Served by each voter. All requests can be repeated.
#[doc(hidden)]
// Calls that wait must leave room for renewals.
#[service(global, name = "nebula.locks", max_concurrent = 30_000)]
pub trait LockVoters {
    /// Opens a session of the caller. `false` if there are too many.
    #[api(idempotent, timeout = "2s")]
    async fn open(&self, cx: &Context, session: SessionId) -> Result<bool, NotLeading>;

    /// Renews a session. Returns the locks that it holds or waits for, with their tickets. `None` if it is not open.
    #[api(idempotent, timeout = "1s")]
    async fn renew(&self, session: SessionId) -> Result<Option<Vec<(String, u64)>>, NotLeading>;

    /// Ends a session.
    #[api(idempotent, timeout = "2s")]
    async fn close(&self, session: SessionId) -> Result<(), NotLeading>;

    /// Takes a lock. With `wait`, the call stays open until the claim holds it, or for [`MAX_WAIT`].
    #[api(idempotent, timeout = "25s", max_concurrent = 12_000)]
    async fn acquire(
        &self,
        claim: Claim,
        name: String,
        wait: bool,
    ) -> Result<ClaimState, NotLeading>;

    /// Gives a lock back, or stops waiting for it.
    #[api(idempotent, timeout = "2s")]
    async fn release(&self, claim: Claim, name: String) -> Result<(), NotLeading>;

    /// Who holds a lock.
    #[api(idempotent, timeout = "2s")]
    async fn holder(&self, name: String) -> Result<Option<LockHolder>, NotLeading>;

    /// All locks that somebody holds, by name. Voters of older releases do not know this method.
    #[api(idempotent, timeout = "2s")]
    async fn held(&self) -> Result<Vec<HeldLockInfo>, NotLeading>;

    /// Keeps the last run of the job whose lock the claim holds. `false` if it is not kept: the claim does not hold the
    /// lock, or not all voters know this yet. Voters of older releases do not know this method and the next one.
    #[api(idempotent, timeout = "2s")]
    async fn keep_run(&self, claim: Claim, name: String, run: JobRun) -> Result<bool, NotLeading>;

    /// The last run of a job.
    #[api(idempotent, timeout = "2s")]
    async fn last_run(&self, name: String) -> Result<Option<JobRun>, NotLeading>;

    /// Waits until the token of the holder is another one than `known`, at most for [`MAX_WAIT`].
    #[api(idempotent, timeout = "25s", max_concurrent = 12_000)]
    async fn changed_holder(
        &self,
        name: String,
        known: Option<u64>,
    ) -> Result<Option<LockHolder>, NotLeading>;

    /// Waits until nobody holds one of these locks, at most for [`MAX_WAIT`]. Returns some of those that are free.
    /// Voters of older releases do not know this method.
    #[api(idempotent, timeout = "25s", max_concurrent = 2_000)]
    async fn free_locks(&self, names: Vec<String>) -> Result<Vec<String>, NotLeading>;
}
