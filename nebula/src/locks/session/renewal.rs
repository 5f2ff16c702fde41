//! The task that opens a session on the first lock request, and renews it every second. It closes
//! the session when it has been unused for a while, and when the node stops.
//!
//! Each acknowledged renewal extends the session's lease. If the lease expires, all locks of the
//! session are lost, and the task opens a new session while any lock is still requested.
//!
//! The reply to a renewal lists the claims that the voters have for the session, which the task
//! reconciles with the local ones:
//!
//! - If the voters lack a lock that they have granted, the session ends (`has_lost_lock`).
//! - If they have a claim that this node has dropped, it is released (`release_stale_claims`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use nebula_util::task;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::lease::Lease;
use super::limits::LockLimit;
use super::{LockManager, SessionState, VoterSession};
use crate::contract::fields::HiddenName;
use crate::locks::LockError;
use crate::locks::contract::{Claim, EXPIRES_AFTER, LEASE_DURATION, SessionId};
use crate::node::Node;

/// Session renewal interval.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Idle timeout of a session without locks.
const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Retry delay for opening or renewing a session.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Timeout for closing an open session, including at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maintains the sessions of a node until it stops.
pub(super) async fn run_until_node_stops(manager: Arc<LockManager>, node: Node) {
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

impl LockManager {
    /// Waits until the session's lease has expired.
    async fn lease_expired(&self, session: &VoterSession) {
        // Rechecks periodically, because timers do not count the time of a suspend.
        while !self.remaining(session).is_zero() {
            sleep(self.remaining(session).min(RENEWAL_INTERVAL)).await;
        }
    }

    /// Opens and renews sessions for as long as the node runs.
    async fn maintain_sessions(self: Arc<Self>) {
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
                        task::spawn(Arc::clone(&self).close_session(session.id, max_wait).boxed());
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
            let mut open = voters.open(id).to(target).no_wait();
            if let Some(name) = self.voters.hidden_name() {
                open.spec.options.set_field(&HiddenName(name.to_owned()));
            }
            open
        });

        if !opened.await? {
            if self.rejections.may_log() {
                LockLimit::Nodes.log();
            }
            return Err(LockError::Full);
        }

        let lease = Mutex::new(lease);
        let closed = CancellationToken::new();
        Ok(Arc::new(VoterSession { id, lease, granted: Mutex::default(), closed }))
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
            task::spawn(release.boxed());
        }
    }
}
