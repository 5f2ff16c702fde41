//! The lock guard ([`Lock`]), and queries for the holders of locks ([`Leader`]).

use std::fmt;
use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use nebula_util::text::Safe;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use super::acquire::ClaimGuard;
use super::contract::{Claim, LEASE_DURATION, LockHolder, SERVICE};
use super::session::LockManager;
use super::{LockError, LockLost};
use crate::node::Node;
use crate::node::support::{run_in_task, spawn};

/// The fencing token of a lock grant. It is greater than the tokens of all earlier grants in the
/// cluster.
///
/// Your data store should keep the highest token of each lock, and reject transactions with a lower
/// one. This is the only protection against a process that was paused and does not yet know that it
/// has lost the lock. Tokens of different locks must not be compared.
///
/// ```
/// # use nebula::lock::FencingToken;
/// /// Begins each transaction. If it changes no row, another node has the lock.
/// fn check(token: FencingToken) -> String {
///     format!("UPDATE lock_tokens SET token = {token} WHERE lock = 'invoices' AND token <= {token}")
/// }
/// ```
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct FencingToken(u64);

impl FencingToken {
    pub(crate) fn new(value: u64) -> Self {
        Self(value)
    }

    /// The token's value, which is less than 2⁶³.
    pub fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A lock that this node holds: see [`Node::lock`](nebula::Node::lock). Dropping it releases the
/// lock.
///
/// The lease expires if this node cannot reach the Raft voters for 4.5 s. Another node can acquire
/// the lock after 5.5 s.
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    claim: ClaimGuard,
    token: FencingToken,
}

impl Lock {
    pub(super) fn new(claim: ClaimGuard, token: u64) -> Self {
        Self { claim, token: FencingToken(token) }
    }

    pub(super) fn claim(&self) -> Option<Claim> {
        self.claim.claim()
    }

    /// The name of the lock.
    pub fn name(&self) -> &str {
        &self.claim.name
    }

    /// The fencing token to send with each write.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Whether this node still holds the lock. The lock may be lost at any time after the check.
    pub fn is_held(&self) -> bool {
        self.claim.is_held()
    }

    /// Waits until the lock is lost.
    ///
    /// This method is cancel safe.
    pub async fn lost(&self) {
        if let Some(session) = &self.claim.session {
            session.closed.cancelled().await;
        }
    }

    /// Runs a future while the lock is held. If the lock is lost, the future is dropped at its next
    /// await.
    ///
    /// ```no_run
    /// # async fn close_the_books() {}
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let lock = node.lock("invoices").await?;
    /// lock.hold(close_the_books()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The lock was lost before the future completed.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`, and keeps the lock.
    pub async fn hold<F: Future>(&self, work: F) -> Result<F::Output, LockLost> {
        let mut work = pin!(work);
        let mut lost = pin!(self.lost());
        poll_fn(|cx| {
            // Also check the clock: timers fire late after the process was paused.
            if lost.as_mut().poll(cx).is_ready() || !self.is_held() {
                return Poll::Ready(Err(LockLost { name: self.name().to_owned() }));
            }
            work.as_mut().poll(cx).map(Ok)
        })
        .await
    }

    /// Releases the lock, and returns when the voters confirm. If they are unreachable for 4.5 s,
    /// it returns anyway, and the lock becomes free a second later.
    ///
    /// # Cancel safety
    ///
    /// The lock is released even if the future is dropped.
    pub async fn release(self) {
        self.claim.release().await;
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("name", &self.name())
            .field("token", &self.token)
            .field("is_held", &self.is_held())
            .finish()
    }
}

/// Timeout for reaching the voters.
const VOTER_TIMEOUT: Duration = Duration::from_secs(10);
/// Retry delay after the voters did not respond.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The node that holds a lock, or that runs a singleton.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Leader {
    /// The name of the node.
    pub node: String,
    /// The fencing token. A node gets a new token when it reacquires the lock.
    pub token: FencingToken,
}

impl Leader {
    fn new(holder: LockHolder) -> Self {
        Self { node: holder.node, token: FencingToken(holder.token) }
    }
}

/// `db-2 (token 17)`
impl fmt::Display for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (token {})", Safe(&self.node), self.token)
    }
}

/// A lock that is currently held: see
/// [`ClusterHandle::held_locks`](nebula::nodes::ClusterHandle::held_locks).
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct HeldLock {
    /// The name of the lock. For a singleton, this is the service name.
    pub name: String,
    /// The current holder.
    pub leader: Leader,
    /// Number of waiters in the queue. A node queues for at most 8 periodic jobs. For its other
    /// jobs, it acquires the lock when it becomes free, without queueing.
    pub waiting: u64,
    /// The names of the first 16 waiting nodes, in queue order.
    pub waiting_nodes: Vec<String>,
}

/// All locks that are currently held.
pub(super) async fn held_locks(node: &Node) -> Result<Vec<HeldLock>, LockError> {
    if !node.cluster().services().iter().any(|service| service == SERVICE) {
        if may_have_unreachable_voters(node) {
            let reason = format!("no voter is reachable from {}", node.name());
            return Err(LockError::Unavailable { reason });
        }
        // The query would otherwise block until a voter appears.
        return Ok(Vec::new());
    }

    let manager = LockManager::for_node(node);
    let lookup = async move {
        manager
            .voters
            .call_leader(VOTER_TIMEOUT, |voters, target| voters.held().to(target).no_wait())
            .await
    };

    let locks = run_in_task(node, lookup).await?.into_iter().map(|lock| HeldLock {
        name: lock.name,
        leader: Leader::new(lock.holder),
        waiting: lock.waiting,
        waiting_nodes: lock.waiting_nodes,
    });
    Ok(locks.collect())
}

/// Whether voters that the service directory lacks may be running behind a partition.
fn may_have_unreachable_voters(node: &Node) -> bool {
    let mesh = node.mesh();
    // Either this node is partitioned itself, or it has lost a voter that may still be running.
    let sees_cluster = mesh.has_joined() && !mesh.is_isolated();
    !sees_cluster
        || node.live().all_departures().iter().any(|lost| lost.was_voter && lost.may_still_run())
}

/// The current holder of a lock.
pub(super) async fn leader(node: &Node, name: String) -> Result<Option<Leader>, LockError> {
    let manager = LockManager::for_node(node);
    let lookup = async move {
        manager
            .voters
            .call_leader(VOTER_TIMEOUT, |voters, target| {
                voters.holder(name.clone()).to(target).no_wait()
            })
            .await
    };
    Ok(run_in_task(node, lookup).await?.map(Leader::new))
}

/// Watches a lock for changes of its holder: see
/// [`ClusterHandle::watch_leader`](nebula::nodes::ClusterHandle::watch_leader).
#[derive(Debug)]
pub struct LeaderWatch {
    leader: watch::Receiver<KnownLeader>,
}

/// `None` while the holder of a lock is unknown, and `Some(None)` if the lock is known to be free.
type KnownLeader = Option<Option<Leader>>;

impl LeaderWatch {
    pub(super) fn new(node: &Node, name: String) -> Self {
        let (sender, leader) = watch::channel(None);
        spawn(node, watch_holder(node.clone(), name, sender));
        Self { leader }
    }

    /// Returns the leader as soon as it is known, and then after each change.
    ///
    /// `Some(None)` means that there is currently no leader, and `None` that the node has stopped.
    /// A slow reader may skip leaders, but always sees the latest. This method is cancel safe.
    ///
    /// A leader that the voters no longer confirm also yields `Some(None)`: see
    /// [`is_known`](Self::is_known).
    pub async fn changed(&mut self) -> Option<Option<Leader>> {
        self.leader.changed().await.ok()?;
        Some(self.leader.borrow_and_update().clone().flatten())
    }

    /// Tells a lock that is free from one whose holder is unknown: returns `false` before the
    /// first response of the voters, and while the watch reports no leader for lack of one.
    pub fn is_known(&self) -> bool {
        self.leader.borrow().is_some()
    }
}

/// Long-polls the voters for changes, until the watch is dropped or the node stops.
async fn watch_holder(node: Node, name: String, leader: watch::Sender<KnownLeader>) {
    let manager = LockManager::for_node(&node);
    let changes = async {
        loop {
            let known = leader.borrow().clone();
            let is_local = known.iter().flatten().any(|leader| leader.node == node.name());
            // The voters reply as soon as the holder's token differs from this one.
            let token = match known {
                Some(holder) => holder.map(|holder| holder.token.get()),
                // No grant has this token, so the long poll returns immediately.
                None => Some(u64::MAX),
            };
            let changed = manager.voters.call_leader(LEASE_DURATION, |voters, target| {
                voters.changed_holder(name.clone(), token).to(target).no_wait()
            });

            // If this node is the holder, the end of its session shows that it has lost the lock,
            // even if the voters are unreachable.
            let lost_locally = async {
                match manager.session().filter(|_| is_local) {
                    Some(session) => session.closed.cancelled().await,
                    None => pending().await,
                }
            };

            let holder = tokio::select! {
                changed = changed => changed,
                () = lost_locally => Err(manager.unavailable()),
            };

            match holder {
                Ok(holder) => {
                    let new = Some(holder.map(Leader::new));
                    leader.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
                }
                Err(error) => {
                    tracing::debug!(
                        target: "nebula::lock::holder",
                        %error,
                        lock = name,
                        "cannot look up the lock holder"
                    );
                    // Mark the holder as unknown.
                    leader.send_if_modified(|leader| leader.take().is_some());
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    };

    tokio::select! {
        () = changes => {}
        () = leader.closed() => {}
        () = manager.closed() => {}
    }
}
