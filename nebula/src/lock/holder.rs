//! A lock that this node holds ([`Lock`]), and who holds others ([`Leader`]).

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use macula::text::Safe;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use super::acquire::ClaimGuard;
use super::contract::{Claim, LockHolder, SERVICE};
use super::session::LockHub;
use super::{LockError, LockLost};
use crate::builtin::{run_in_task, spawn};
use crate::node::Node;

/// The number of a grant of a lock. It is greater than the numbers of all locks that were granted before it, in the
/// whole cluster.
///
/// Whatever stores the data keeps the greatest token of each lock, and refuses transactions with a smaller one. Only
/// this protects the data from a process that was paused, and does not know yet that it has lost the lock. Tokens of
/// different locks must not be compared.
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
    pub(super) fn new(token: u64) -> Self {
        Self(token)
    }

    /// The number, which is less than 2⁶³.
    pub fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A lock that this node holds: see [`Node::lock`](nebula::Node::lock). Dropping it gives it back.
///
/// It is lost if this node does not reach the voters for 4.5 s. Then another node gets it after 5.5 s.
#[must_use = "dropping a lock gives it back"]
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

    /// Its name.
    pub fn name(&self) -> &str {
        &self.claim.name
    }

    /// The token to send with each write.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Whether this node still holds it. It may be lost at any time after that.
    pub fn is_held(&self) -> bool {
        self.claim.is_held()
    }

    /// Waits until the lock is lost.
    pub async fn lost(&self) {
        if let Some(session) = &self.claim.session {
            session.ended.cancelled().await;
        }
    }

    /// Runs a future for as long as the lock is held. If it is lost, the future is dropped at its next await.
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
    /// The lock was lost before the future was ready.
    pub async fn hold<F: Future>(&self, work: F) -> Result<F::Output, LockLost> {
        let (mut work, mut lost) = (pin!(work), pin!(self.lost()));
        poll_fn(|task| {
            // The clock is asked too: timers are late after the process was paused.
            if lost.as_mut().poll(task).is_ready() || !self.is_held() {
                return Poll::Ready(Err(LockLost { name: self.name().to_owned() }));
            }
            work.as_mut().poll(task).map(Ok)
        })
        .await
    }

    /// Gives it back, and returns when the voters know. If they cannot be reached for 4.5 s, it returns too: the lock is
    /// free a second later.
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

/// How long the voters are looked for.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after the voters did not answer.
const PAUSE: Duration = Duration::from_secs(1);

/// The node that holds a lock, or that runs a singleton.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Leader {
    /// Its name.
    pub node: String,
    /// The token of the lock. The same node has another one when it gets the lock again.
    pub token: FencingToken,
}

impl Leader {
    fn new(holder: LockHolder) -> Self {
        Self { node: holder.node, token: FencingToken::new(holder.token) }
    }
}

/// `db-2 (token 17)`
impl std::fmt::Display for Leader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (token {})", Safe(&self.node), self.token)
    }
}

/// A lock that somebody holds: see [`ClusterHandle::held_locks`](nebula::ClusterHandle::held_locks).
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct HeldLock {
    /// Its name, which is that of the service for a singleton.
    pub name: String,
    /// Who holds it.
    pub leader: Leader,
    /// How many others wait in its queue. A node queues for at most 8 recurring jobs, and takes the others
    /// when they are free.
    pub waiting: u64,
    /// The names of the first 16 nodes that wait for it, in their order. Voters of older releases do not say them.
    pub waiting_nodes: Vec<String>,
}

/// All locks that somebody holds.
pub(super) async fn held_locks(node: &Node) -> Result<Vec<HeldLock>, LockError> {
    if !node.cluster().services().iter().any(|service| service == SERVICE) {
        // The question would wait for the first voter.
        return Ok(Vec::new());
    }
    let hub = LockHub::of(node);
    let ask =
        async move { hub.voters.ask(TIMEOUT, |voters, to| voters.held().to(to).no_wait()).await };
    let locks = run_in_task(node, ask).await?.into_iter().map(|lock| HeldLock {
        name: lock.name,
        leader: Leader::new(lock.holder),
        waiting: lock.waiting,
        waiting_nodes: lock.waiting_nodes,
    });
    Ok(locks.collect())
}

/// Who holds a lock now.
pub(super) async fn leader(node: &Node, name: String) -> Result<Option<Leader>, LockError> {
    let hub = LockHub::of(node);
    let ask = async move {
        hub.voters.ask(TIMEOUT, |voters, to| voters.holder(name.clone()).to(to).no_wait()).await
    };
    Ok(run_in_task(node, ask).await?.map(Leader::new))
}

/// The changes of a lock's holder: see [`ClusterHandle::watch_leader`](nebula::ClusterHandle::watch_leader).
#[derive(Debug)]
pub struct LeaderWatch {
    leader: watch::Receiver<Option<Leader>>,
}

impl LeaderWatch {
    pub(super) fn new(node: &Node, name: String) -> Self {
        let (sender, leader) = watch::channel(None);
        spawn(node, follow(node.clone(), name, sender));
        Self { leader }
    }

    /// The leader as soon as it is known, and then after each change. `Some(None)` means that there is none now, and
    /// `None` that the node has stopped. A slow reader misses leaders, but not the last one. It is cancel safe.
    pub async fn changed(&mut self) -> Option<Option<Leader>> {
        self.leader.changed().await.ok()?;
        Some(self.leader.borrow_and_update().clone())
    }
}

/// Asks the voters for each change, until nobody wants to know any more or the node stops.
async fn follow(node: Node, name: String, leader: watch::Sender<Option<Leader>>) {
    let hub = LockHub::of(&node);
    let changes = async {
        // No lock has this token, so the first answer comes at once.
        let mut known = Some(u64::MAX);
        loop {
            let changed = hub.voters.ask(TIMEOUT, |voters, to| {
                voters.changed_holder(name.clone(), known).to(to).no_wait()
            });
            match changed.await {
                Ok(holder) => {
                    let token = holder.as_ref().map(|holder| holder.token);
                    if token != known {
                        known = token;
                        leader.send_replace(holder.map(Leader::new));
                    }
                }
                Err(error) => {
                    tracing::debug!(
                        target: "nebula::lock::holder",
                        %error,
                        lock = name,
                        "the leader is not known"
                    );
                    sleep(PAUSE).await;
                }
            }
        }
    };
    tokio::select! {
        () = changes => {}
        () = leader.closed() => {}
        () = hub.closed() => {}
    }
}
