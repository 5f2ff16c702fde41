//! The distributed lock methods of `Node`.

use std::time::Duration;

use super::acquire::Acquire;
use super::error::LockError;
use super::holder::{self, FencingToken, HeldLock, Leader, LeaderWatch};
use super::periodic::{self, RecurringJob};
use crate::node::Node;
use crate::node::cluster::ClusterHandle;
use crate::serve::supervisor::children::Outcome;

impl Node {
    /// Requests a cluster-wide lock. Awaiting the request waits until this node holds the lock. The
    /// name has 1 to 128 bytes.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn write(token: nebula::lock::FencingToken) {}
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let lock = node.lock("invoices").timeout(Duration::from_secs(30)).await?;
    /// // The database rejects a token that is lower than the last token of this lock.
    /// lock.hold(write(lock.token())).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`LockError`], for example if the cluster has no Raft voter or the request times
    /// out.
    pub fn lock(&self, name: impl Into<String>) -> Acquire<'_> {
        Acquire::new(self, name.into())
    }

    /// Runs a job every `period`, on one node of the cluster at a time.
    ///
    /// Call this on every node that could run the job. One node runs it, and another takes over
    /// when that node stops or is partitioned.
    ///
    /// The first run starts immediately. A run that exceeds the period delays the next. A node that
    /// [shuts down](Self::shutdown) finishes its run first. If the run is aborted or fails
    /// meanwhile, or the node crashes, another node restarts it. Other errors and panics are logged,
    /// and the job continues.
    /// The job holds the [lock](Self::lock) of the same name, so it needs a Raft voter.
    ///
    /// The period is at least 1 ms. The voters store the time of the last run, so the schedule
    /// survives restarts, and an overdue run starts immediately. Code that blocks its thread is not
    /// cancelled when the lock is lost, so only the fencing token protects its data.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use nebula::lock::FencingToken;
    /// # async fn send_invoices(token: FencingToken) -> std::io::Result<()> { Ok(()) }
    /// # fn example(node: &nebula::Node) {
    /// node.every("invoices", Duration::from_secs(60), send_invoices);
    /// # }
    /// ```
    pub fn every<F, R>(&self, name: impl Into<String>, period: Duration, job: F) -> RecurringJob
    where
        F: Fn(FencingToken) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        periodic::every(self, name.into(), period, job)
    }
}

impl ClusterHandle<'_> {
    /// Returns the node that holds the lock, or runs the singleton, of this name.
    ///
    /// This method is cancel safe.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// match node.cluster().leader("invoices").await? {
    ///     Some(leader) => println!("{} holds the lock", leader.node),
    ///     None => println!("the lock is free"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the Raft voters are unavailable.
    pub async fn leader(self, name: impl Into<String>) -> Result<Option<Leader>, LockError> {
        holder::leader(self.0, name.into()).await
    }

    /// Returns all held locks and running singletons, by name. Empty if there are no Raft voters.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the voters are unavailable, as after a crash or in a partition.
    pub async fn held_locks(self) -> Result<Vec<HeldLock>, LockError> {
        holder::held_locks(self.0).await
    }

    /// Watches which node holds the lock, or runs the singleton, of this name.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) {
    /// let mut leaders = node.cluster().watch_leader("Billing");
    /// while let Some(leader) = leaders.changed().await {
    ///     match leader {
    ///         Some(leader) => println!("the leader is {leader}"),
    ///         None => println!("no leader"),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch_leader(self, name: impl Into<String>) -> LeaderWatch {
        LeaderWatch::new(self.0, name.into())
    }
}
