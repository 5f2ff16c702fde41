//! Who holds a lock: [`Leader`].

use std::time::Duration;

use macula::text::Safe;
use nebula::Node;
use tokio::sync::watch;
use tokio::time::sleep;

use super::contract::{LockHolder, SERVICE};
use super::session::LockHub;
use super::{FencingToken, LockError};
use crate::builtin::{run_in_task, spawn};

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
    /// How many others wait for it.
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
                    tracing::debug!(%error, lock = name, "the leader is not known");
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
