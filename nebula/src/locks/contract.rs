//! The lock service of the Raft voters, which `nebula-voter` implements, and the constants that
//! both sides share.
//!
//! A node opens one session with the Raft leader, renews it periodically, and requests each lock as
//! a claim in that session. If the session expires, all its locks are released. The node stops
//! relying on them first, because `LEASE_DURATION` is shorter than `EXPIRES_AFTER`. A voter that is
//! not the leader rejects requests with `NotLeading`.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use macula_macros::{api, service};
use serde::{Deserialize, Serialize};

use crate::contract::context::Context;
use crate::contract::fields::{ForSingleton, HiddenName};
pub use crate::lease::clock::time_of_day;
pub use crate::lease::logic::view::MAX_RECORD_BYTES;

/// The service name that each voter advertises in the directory.
pub const SERVICE: &str = crate::contract::info::LOCK_SERVICE;
/// The maximum length of the name of a lock, in bytes.
pub const MAX_NAME_BYTES: usize = 128;
/// The maximum number of sessions, of locks, and of queued claims per lock.
pub const MAX_COUNT: usize = 1000;
/// The maximum number of queued claims across all locks.
pub const MAX_WAITING: usize = 10_000;
/// How long a long poll such as [`LockVoters::acquire`] stays open.
pub const MAX_WAIT: Duration = Duration::from_secs(20);

/// The duration of a lease, measured from when the node sent the last acknowledged renewal.
pub const LEASE_DURATION: Duration = Duration::from_millis(4500);
/// The Raft leader expires a session after this long without contact.
pub const EXPIRES_AFTER: Duration = Duration::from_millis(5500);

/// An extension of a voter's node, which its shutdown awaits before the node drains. The argument
/// resolves when the node's own admitted work has finished.
#[allow(clippy::type_complexity, reason = "an alias would be another public item")]
pub struct BeforeDrain(pub Box<dyn Fn(BoxFuture<'_, ()>) -> BoxFuture<'_, ()> + Send + Sync>);

impl fmt::Debug for BeforeDrain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BeforeDrain")
    }
}

/// A node's session, which all its locks share. The node picks a random id, so that opening a
/// session is idempotent.
pub type SessionId = u64;

/// A session's request for a lock.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Claim {
    /// The session.
    pub session: SessionId,
    /// A request id, unique within the session.
    pub ticket: u64,
}

/// The response to a claim.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum ClaimState {
    /// The claim holds the lock, with this fencing token.
    Held(u64),
    /// The claim is queued.
    Waiting(LockHolder),
    /// Another claim holds the lock, and this claim is not queued.
    Taken(LockHolder),
    /// The session is not open.
    NoSession,
    /// There are too many locks or queued claims.
    Full,
}

/// The holder of a lock.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LockHolder {
    /// The name of the node.
    pub node: String,
    /// The fencing token.
    pub token: u64,
}

/// A lock that is currently held.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct HeldLockInfo {
    /// The name of the lock.
    pub name: String,
    /// The current holder.
    pub holder: LockHolder,
    /// Number of queued claims.
    pub waiting: u64,
    /// The names of the first nodes in the queue.
    pub waiting_nodes: Vec<String>,
}

/// The record of a [lease](crate::lease), for which the voters are the arbiter.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LeaseRecord {
    /// `None` if the record does not exist.
    pub value: Option<Vec<u8>>,
    /// The highest fencing token that the voters have issued for a lock.
    pub token: u64,
}

/// The last finished run of a periodic job.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct JobRun {
    /// Start time in milliseconds since the Unix epoch, by its node's clock. Only used to
    /// distinguish runs.
    pub began: u64,
    /// Milliseconds since the run started.
    pub ago: u64,
}

/// The voter is not the Raft leader. If it has just lost leadership, the change may still be
/// committed.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NotLeading {
    /// The name of the current leader, if there is one.
    pub leader: Option<String>,
    /// Human-readable reason why there is no leader, or for the denial.
    pub reason: String,
    /// The access policy has denied the request, so no other voter would grant it either.
    pub is_denied: bool,
}

impl fmt::Display for NotLeading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.leader {
            Some(leader) => write!(f, "the Raft leader is {leader}"),
            None => f.write_str(&self.reason),
        }
    }
}

/// The lock service, served by each Raft voter. All requests are idempotent.
// Long polls must leave capacity for renewals.
#[service(global, name = "nebula.locks", max_concurrent = 30_000)]
pub trait LockVoters {
    /// Opens a session for the caller. Returns `false` if there are too many sessions.
    #[api(idempotent, timeout = "2s")]
    async fn open(&self, cx: &Context, session: SessionId) -> Result<bool, NotLeading>;

    /// Renews a session. Returns the locks that it holds or waits for, with their tickets, or
    /// `None` if the session is not open, or must expire because it holds a lock without its grant.
    #[api(idempotent, timeout = "1s")]
    async fn renew(
        &self,
        cx: &Context,
        session: SessionId,
    ) -> Result<Option<Vec<(String, u64)>>, NotLeading>;

    /// Closes a session.
    #[api(idempotent, timeout = "2s")]
    async fn close(&self, session: SessionId) -> Result<(), NotLeading>;

    /// Acquires a lock. With `wait`, long-polls until the claim holds the lock, for at most
    /// [`MAX_WAIT`].
    #[api(idempotent, timeout = "25s", max_concurrent = 12_000)]
    async fn acquire(
        &self,
        cx: &Context,
        claim: Claim,
        name: String,
        wait: bool,
    ) -> Result<ClaimState, NotLeading>;

    /// Releases a lock, or cancels the request for it.
    #[api(idempotent, timeout = "2s")]
    async fn release(&self, claim: Claim, name: String) -> Result<(), NotLeading>;

    /// Returns the holder of a lock.
    #[api(idempotent, timeout = "2s")]
    async fn holder(&self, name: String) -> Result<Option<LockHolder>, NotLeading>;

    /// Returns all held locks, by name.
    #[api(idempotent, timeout = "2s")]
    async fn held(&self) -> Result<Vec<HeldLockInfo>, NotLeading>;

    /// Records the last run of the periodic job whose lock the claim holds. Returns `false` if the
    /// run is not recorded, because the claim does not hold the lock.
    #[api(idempotent, timeout = "2s")]
    async fn keep_run(&self, claim: Claim, name: String, run: JobRun) -> Result<bool, NotLeading>;

    /// Returns the last run of a periodic job.
    #[api(idempotent, timeout = "2s")]
    async fn last_run(&self, name: String) -> Result<Option<JobRun>, NotLeading>;

    /// Reads the record of a lease.
    #[api(idempotent, timeout = "1s")]
    async fn read_lease(&self, cx: &Context, name: String) -> Result<LeaseRecord, NotLeading>;

    /// Replaces the record of a lease if it is still `current`, and returns whether it was. Returns
    /// `None` if the record is too large, or if there are too many.
    #[api(idempotent, timeout = "1s")]
    async fn swap_lease(
        &self,
        cx: &Context,
        name: String,
        current: Option<Vec<u8>>,
        new: Vec<u8>,
    ) -> Result<Option<bool>, NotLeading>;

    /// Asks this voter to delay its shutdown, because the caller is shutting down too and still
    /// uses locks or leases.
    #[api(idempotent, timeout = "500ms")]
    async fn delay_shutdown(&self);

    /// Long-polls until the holder's fencing token differs from `known`, for at most [`MAX_WAIT`].
    #[api(idempotent, timeout = "25s", max_concurrent = 12_000)]
    async fn changed_holder(
        &self,
        name: String,
        known: Option<u64>,
    ) -> Result<Option<LockHolder>, NotLeading>;

    /// Long-polls until one of these locks is free, for at most [`MAX_WAIT`]. Returns some of the
    /// free locks.
    #[api(idempotent, timeout = "25s", max_concurrent = 2_000)]
    async fn free_locks(&self, names: Vec<String>) -> Result<Vec<String>, NotLeading>;
}

/// The name that a hidden node, which no directory lists, gives when it opens a session.
pub fn hidden_name(cx: &Context) -> Option<String> {
    cx.unrecorded_headers().field().map(|HiddenName(name)| name)
}

/// Whether the caller requests the lock of a singleton.
pub fn is_for_singleton(cx: &Context) -> bool {
    cx.unrecorded_headers().has_field::<ForSingleton>()
}
