//! A node's session with the Raft voters, which all its locks share: [`LockManager`].
//!
//! A *claim* is a request for a lock, whether it waits or holds the lock, and its *ticket* is its
//! number on this node. `renewal.rs` keeps a session open while there are claims.

mod lease;
mod limits;
mod renewal;
pub(super) mod standby;
pub(super) mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::lease::Lease;
use self::limits::RejectionLog;
use self::standby::Standby;
use self::voters::VoterClient;
use super::LockError;
use super::contract::{Claim, LEASE_DURATION, SessionId};
use crate::lease::clock::LeaseClock;
use crate::node::Node;
use crate::node::support::spawn;
use crate::observe::meter::locks::LockMeters;

/// What a lock is requested for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum LockPurpose {
    /// A request through `Node::lock`.
    Lock,
    /// A periodic job.
    Job,
    /// A singleton service. If it is global, the access policy must let this node serve it.
    Singleton { is_global: bool },
}

impl fmt::Display for LockPurpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lock => "lock request",
            Self::Job => "periodic job",
            Self::Singleton { .. } => "singleton",
        })
    }
}

/// A lock that this node has requested or holds.
#[derive(Clone, Debug)]
pub(super) struct LocalClaim {
    pub(super) name: Arc<str>,
    pub(super) purpose: LockPurpose,
}

/// Detects a name conflict. Returns the claim for `ticket`, and an earlier claim on the same name
/// by a job or a singleton.
fn find_name_conflict(
    claims: &BTreeMap<u64, LocalClaim>,
    ticket: u64,
) -> Option<(&LocalClaim, &LocalClaim)> {
    let waiting = claims.get(&ticket)?;
    let conflicts = |other: &&LocalClaim| {
        other.name == waiting.name
            && matches!(other.purpose, LockPurpose::Job | LockPurpose::Singleton { .. })
    };
    Some((waiting, claims.range(..ticket).map(|(_, other)| other).find(conflicts)?))
}

/// A session with the voters, which may already have expired or been closed.
pub(super) struct VoterSession {
    pub(super) id: SessionId,
    lease: Mutex<Lease>,
    /// The tickets of the locks granted in this session. A renewal removes the released ones.
    pub(super) granted: Mutex<BTreeSet<u64>>,
    /// Cancelled when the session expires or closes. [`LockManager::is_held`] may detect that
    /// earlier.
    pub(super) closed: CancellationToken,
}

/// Whether the node has a session now.
#[derive(Clone)]
pub(super) enum SessionState {
    /// No lock is requested, or the session is being opened.
    None,
    Open(Arc<VoterSession>),
    /// Opening failed at this instant. It is retried while a lock is requested.
    Failed(LockError, Instant),
    /// The node no longer acquires locks.
    Closed(LockError),
}

/// The locks of a node.
pub(super) struct LockManager {
    pub(super) voters: VoterClient,
    pub(super) standby: Standby,
    pub(super) rejections: RejectionLog,
    pub(super) meters: LockMeters,
    clock: LeaseClock,
    next_ticket: AtomicU64,
    /// The locks that this node has requested or holds, by ticket.
    claims: watch::Sender<BTreeMap<u64, LocalClaim>>,
    state: watch::Sender<SessionState>,
    /// Cancelled when the node stops.
    closing: CancellationToken,
}

impl LockManager {
    /// Returns the node's manager. The first call spawns the session task.
    pub(super) fn for_node(node: &Node) -> Arc<Self> {
        let mut is_new = false;
        let manager = node.extensions().get_or_insert_with(|| {
            is_new = true;
            Self {
                voters: VoterClient::new(node),
                standby: Standby::new(),
                rejections: RejectionLog::new(),
                meters: LockMeters::default(),
                clock: LeaseClock::new(),
                next_ticket: AtomicU64::new(0),
                claims: watch::Sender::default(),
                state: watch::Sender::new(SessionState::None),
                closing: CancellationToken::new(),
            }
        });

        if is_new {
            spawn(node, renewal::run_until_node_stops(Arc::clone(&manager), node.clone()));
        }
        manager
    }

    /// Whether the session's lease is still valid.
    pub(super) fn is_held(&self, session: &VoterSession) -> bool {
        !session.closed.is_cancelled() && !self.remaining(session).is_zero()
    }

    fn remaining(&self, session: &VoterSession) -> Duration {
        let lease = session.lease.lock();
        lease.remaining(self.clock.now())
    }

    /// The session, if one is open.
    pub(super) fn session(&self) -> Option<Arc<VoterSession>> {
        match &*self.state.borrow() {
            SessionState::Open(session) => Some(Arc::clone(session)),
            _ => None,
        }
    }

    pub(super) fn watch(&self) -> watch::Receiver<SessionState> {
        self.state.subscribe()
    }

    /// Why the node has no session.
    pub(super) fn unavailable(&self) -> LockError {
        match &*self.state.borrow() {
            SessionState::Failed(error, _) | SessionState::Closed(error) => error.clone(),
            _ => LockError::Unavailable { reason: "timed out waiting for a reply".to_owned() },
        }
    }

    /// Adds a request for a lock, and returns its ticket.
    pub(super) fn add_claim(&self, claim: LocalClaim) -> u64 {
        let ticket = self.next_ticket.fetch_add(1, Ordering::Relaxed);
        self.claims.send_modify(|claims| drop(claims.insert(ticket, claim)));
        ticket
    }

    /// Warns if a request is blocked by a local job or singleton, which holds the lock
    /// indefinitely.
    pub(super) fn warn_of_name_conflict(&self, ticket: u64) {
        let claims = self.claims.borrow();
        if let Some((waiting, blocker)) = find_name_conflict(&claims, ticket) {
            tracing::warn!(
                target: "nebula::lock::session",
                lock = &*waiting.name,
                "a {} is blocked until a {} with the same name on this node stops; give them \
                 different names",
                waiting.purpose,
                blocker.purpose
            );
        }
    }

    /// Removes a request locally. The caller must also notify the voters with
    /// [`release`](Self::release).
    pub(super) fn remove_claim(&self, ticket: u64) {
        self.claims.send_modify(|claims| drop(claims.remove(&ticket)));
    }

    /// Releases a lock, or leaves its queue. If the call fails, the next renewal detects the stale
    /// claim.
    pub(super) async fn release(&self, claim: Claim, name: &str) {
        let released = self.voters.call_leader(LEASE_DURATION, |voters, target| {
            voters.release(claim, name.to_owned()).to(target).no_wait()
        });
        if let Err(error) = released.await {
            tracing::debug!(
                target: "nebula::lock::session",
                %error,
                lock = name,
                "cannot notify the Raft voters of a lock release"
            );
        }
    }

    /// Whether this node holds or has requested a lock.
    pub(super) fn has_claims(&self) -> bool {
        !self.claims.borrow().is_empty()
    }

    /// Closes the session at shutdown, so that its locks become available immediately.
    pub(super) async fn close(&self) {
        self.closing.cancel();
        self.closed().await;
    }

    /// Waits until the node no longer acquires locks.
    pub(super) async fn closed(&self) {
        let is_closed = |state: &SessionState| matches!(state, SessionState::Closed(_));
        self.watch().wait_for(is_closed).await.discard("the manager owns the sender");
    }

    /// Permanently fails all lock operations.
    pub(super) fn set_closed(&self, reason: LockError) {
        self.closing.cancel();
        if let SessionState::Open(session) = self.state.send_replace(SessionState::Closed(reason)) {
            session.closed.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINGLETON: LockPurpose = LockPurpose::Singleton { is_global: true };

    #[test]
    fn later_claim_is_warned_of_a_job_or_singleton_with_its_name() {
        use LockPurpose::{Job, Lock};
        let local_claims = [
            ("a", Job),
            ("b", Job),
            ("a", Job),
            ("b", SINGLETON),
            ("a", Lock),
            ("c", Lock),
            ("c", Job),
            ("d", SINGLETON),
        ];
        let claim = |(name, purpose): &(&str, LockPurpose)| LocalClaim {
            name: (*name).into(),
            purpose: *purpose,
        };
        let claims = (0..).zip(local_claims.iter().map(claim)).collect();
        let warned = (0..9).filter_map(|ticket| {
            let (waiting, blocker) = find_name_conflict(&claims, ticket)?;
            Some((ticket, waiting.purpose, blocker.purpose))
        });
        // A job waits for an ordinary lock without a warning, because that lock will be released.
        assert_eq!(
            warned.collect::<Vec<_>>(),
            [(2, Job, Job), (3, SINGLETON, Job), (4, Lock, Job)]
        );
    }
}
