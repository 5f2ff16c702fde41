//! A node's session with the Raft voters, which all its locks share: [`LockManager`].
//!
//! One task opens the session on the first lock request, and renews it every second. The task
//! closes the session when it has been unused for a while, and when the node stops.
//!
//! The session has a lease (`lease.rs`), which each acknowledged renewal extends. If the lease
//! expires, all locks of the session are lost, and the task opens a new session while any lock is
//! still requested.
//!
//! A *claim* is a request for a lock, whether it waits or holds the lock, and its *ticket* is its
//! number on this node. The reply to a renewal lists the claims that the voters have for the
//! session, which the task reconciles with the local ones:
//!
//! - If the voters lack a lock that they have granted, the session ends (`has_lost_lock`).
//! - If they have a claim that this node has dropped, it is released (`release_stale_claims`).

mod clock;
mod lease;
mod limits;
pub(super) mod standby;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use macula::discard::Discard as _;
use macula::sync::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::clock::LeaseClock;
use self::lease::Lease;
use self::limits::{LockLimit, RejectionLog};
use self::standby::Standby;
use self::voters::VoterClient;
use super::LockError;
use super::contract::{Claim, EXPIRES_AFTER, LEASE_DURATION, SessionId};
use crate::contract::wire_keys::NAME_HEADER;
use crate::node::Node;
use crate::node::support::spawn;
use crate::observe::meter::locks::LockMeters;

/// Session renewal interval.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Idle timeout of a session without locks.
const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Retry delay for opening or renewing a session.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Timeout for closing an open session, including at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// What a lock is requested for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum LockPurpose {
    /// A request through `Node::lock`.
    Lock,
    /// The shard of an exclusive keyed service.
    #[cfg(feature = "actors")]
    Shard,
    /// A periodic job.
    Job,
    /// A singleton service. If it is global, the access policy must let this node serve it.
    Singleton { is_global: bool },
}

impl fmt::Display for LockPurpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lock => "lock request",
            #[cfg(feature = "actors")]
            Self::Shard => "shard",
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
            spawn(node, run_until_node_stops(Arc::clone(&manager), node.clone()));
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

    /// Waits until the session's lease has expired.
    async fn lease_expired(&self, session: &VoterSession) {
        // Rechecks periodically, because timers do not count the time of a suspend.
        while !self.remaining(session).is_zero() {
            sleep(self.remaining(session).min(RENEWAL_INTERVAL)).await;
        }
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

    /// Opens and renews sessions for as long as the node runs.
    pub(super) async fn maintain_sessions(self: Arc<Self>) {
        let mut claims = self.claims.subscribe();
        loop {
            tokio::select! {
                () = self.closing.cancelled() => return,
                // The sender lives as long as this task.
                _ = claims.wait_for(|claims| !claims.is_empty()) => {}
            }

            let opened = tokio::select! {
                () = self.closing.cancelled() => return,
                opened = self.open() => opened,
            };

            match opened {
                Ok(session) => {
                    self.state.send_replace(SessionState::Open(Arc::clone(&session)));
                    let is_open = self.keep_renewing(&session).await;
                    // Invalidate the session locally before the voters grant its locks to others.
                    session.closed.cancel();
                    self.state.send_replace(SessionState::None);

                    // Even an expired session is closed, because the voters may keep it for a few
                    // more seconds, and a new leader restarts the expiry timer. That happens in the
                    // background, so that it does not delay the next session.
                    let max_wait = if is_open { CLOSE_TIMEOUT } else { 2 * EXPIRES_AFTER };
                    let closed =
                        tokio::spawn(Arc::clone(&self).close_session(session.id, max_wait).boxed());
                    if is_open {
                        closed.await.discard("the runtime has stopped, so the session expires");
                    }
                }
                Err(error) => {
                    self.state.send_replace(SessionState::Failed(error, Instant::now()));
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Closes a session at the voters, so that its locks become available immediately.
    async fn close_session(self: Arc<Self>, session: SessionId, max_wait: Duration) {
        let closed = self
            .voters
            .call_leader(max_wait, |voters, target| voters.close(session).to(target).no_wait());
        timeout(max_wait, closed).await.discard("the voters expire a session that stays open");
    }

    /// Opens a new session. Fails with `LockError::Full` if the voters have too many.
    async fn open(&self) -> Result<Arc<VoterSession>, LockError> {
        let id = rand::random();
        // The lease starts now, because the voters may register the session at any later time.
        let lease = Lease::new(self.clock.now());

        let opened = self.voters.call_leader(LEASE_DURATION, |voters, target| {
            let open = voters.open(id).to(target).no_wait();
            match self.voters.hidden_name() {
                Some(name) => open.header(NAME_HEADER, name),
                None => open,
            }
        });

        if opened.await? {
            let closed = CancellationToken::new();
            Ok(Arc::new(VoterSession {
                id,
                lease: Mutex::new(lease),
                granted: Mutex::default(),
                closed,
            }))
        } else {
            if self.rejections.may_log() {
                LockLimit::Nodes.log();
            }
            Err(LockError::Full)
        }
    }

    /// Renews a session until it ends. Returns `true` if it is still open but no longer needed, and
    /// `false` if it has expired or was invalidated.
    async fn keep_renewing(self: &Arc<Self>, session: &VoterSession) -> bool {
        let is_open = tokio::select! {
            biased;
            () = session.closed.cancelled() => return false,
            () = self.closing.cancelled() => return true,
            () = self.lease_expired(session) => false,
            is_open = self.renew_until_idle(session) => is_open,
        };
        if !is_open {
            let claims = self.claims.borrow();
            let locks: Vec<_> = claims.values().map(|claim| &claim.name).collect();
            tracing::info!(
                target: "nebula::lock::session",
                ?locks,
                "lock session expired; these locks were held or requested in it"
            );
        }
        is_open
    }

    /// Renews the session periodically. Returns `true` once it has been idle for long enough, and
    /// `false` if the voters have expired it, or have lost one of its locks.
    async fn renew_until_idle(self: &Arc<Self>, session: &VoterSession) -> bool {
        let mut last_used = Instant::now();
        let mut latency = Duration::ZERO;
        loop {
            // The rest of the lease must outlast a Raft election, which takes longer with distant
            // voters. So the interval shrinks as the latency grows.
            let interval = RENEWAL_INTERVAL.saturating_sub(2 * latency);
            // A new lease may be nearly expired, because it starts at the first attempt to open the
            // session.
            sleep(interval.min(self.remaining(session) / 4)).await;
            if !self.claims.borrow().is_empty() {
                last_used = Instant::now();
            } else if last_used.elapsed() >= SESSION_IDLE_TIMEOUT {
                return true;
            }

            // Only the locks granted so far are checked, because the response need not list a lock
            // that is granted while the renewal is in flight.
            let granted = session.granted.lock().clone();
            let started_at = Instant::now();
            match self.renew(session).await {
                Ok(Some(claims)) => {
                    if self.has_lost_lock(session, granted, &claims) {
                        return false;
                    }
                    latency = started_at.elapsed();
                    self.standby.wake_claimed(&claims);
                    self.release_stale_claims(session, claims);
                }
                Ok(None) => return false,
                Err(error) => {
                    tracing::debug!(
                        target: "nebula::lock::session",
                        %error,
                        "cannot renew the lock session"
                    );
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Renews the session once. Returns the lock name and the ticket of each claim that the voters
    /// have for it, or `None` if they have ended the session.
    async fn renew(&self, session: &VoterSession) -> Result<Option<Vec<(String, u64)>>, LockError> {
        // The lease counts from when the acknowledged attempt was sent. `call_leader` may make
        // several attempts, each of which overwrites this time.
        let sent_at = Mutex::new(Duration::ZERO);

        let renewed = self.voters.call_leader(LEASE_DURATION, |voters, target| {
            *sent_at.lock() = self.clock.now();
            voters.renew(session.id).to(target).no_wait()
        });
        let claims = renewed.await?;
        if claims.is_some() {
            let sent_at = *sent_at.lock();
            let mut lease = session.lease.lock();
            lease.renew(sent_at, self.clock.now());
        }
        Ok(claims)
    }

    /// Whether a renewal lacks a lock that was `granted` before it and is still held. The voters
    /// may then grant that lock again. Also removes the released locks from `session.granted`.
    fn has_lost_lock(
        &self,
        session: &VoterSession,
        mut granted: BTreeSet<u64>,
        claims: &[(String, u64)],
    ) -> bool {
        // A claim is removed locally before its release is sent. So if the voters lack a claim that
        // still exists locally, this node has not released it.
        let local_claims = self.claims.borrow();
        session.granted.lock().retain(|ticket| local_claims.contains_key(ticket));
        for (_, ticket) in claims {
            granted.remove(ticket);
        }

        let Some(lost) = granted.iter().find_map(|ticket| local_claims.get(ticket)) else {
            return false;
        };
        tracing::warn!(
            target: "nebula::lock::session",
            lock = &*lost.name,
            "the Raft voters have lost the grant of a held lock; ending the session"
        );
        true
    }

    /// Releases stale claims: a request may have arrived after the release that was meant to cancel
    /// it. Runs in its own task, so that renewals continue.
    fn release_stale_claims(self: &Arc<Self>, session: &VoterSession, claims: Vec<(String, u64)>) {
        let local_claims = self.claims.borrow();
        let stale = claims.into_iter().filter(|(_, ticket)| !local_claims.contains_key(ticket));
        let stale: Vec<_> = stale.collect();

        if !stale.is_empty() {
            let manager = Arc::clone(self);
            let session = session.id;
            let release = async move {
                for (name, ticket) in stale {
                    manager.release(Claim { session, ticket }, &name).await;
                }
            };
            tokio::spawn(release.boxed());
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

/// Maintains the sessions of a node until it stops.
async fn run_until_node_stops(manager: Arc<LockManager>, node: Node) {
    // The shutdown would not close a session that began after the application had stopped.
    if !node.server().unfinished.application_stopped.is_cancelled() {
        tokio::select! {
            biased;
            () = manager.closed() => {}
            () = Arc::clone(&manager).maintain_sessions() => {}
            () = manager.standby.poll_free_locks(&manager.voters) => {}
        }
    }
    manager.set_closed(LockError::NodeStopped);

    // The node's extensions own the manager, which refers to the node. Break that reference cycle,
    // unless a shutdown is still in progress, which does so itself.
    if node.has_stopped() {
        node.extensions().remove::<LockManager>();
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
