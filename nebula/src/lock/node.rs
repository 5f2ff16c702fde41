//! The methods of a node for locks.

use std::time::Duration;

use nebula_supervisor::children::Outcome;

use super::acquire::Acquire;
use super::error::LockError;
use super::holder::{self, FencingToken, HeldLock, Leader, LeaderWatch};
use super::jobs::{self, RecurringJob};
use crate::node::Node;
use crate::node::cluster::ClusterHandle;

impl Node {
    /// Requests a lock that one node of the cluster has at a time. Awaiting it waits until this node has it. The name
    /// has 1 to 128 bytes.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn write(token: nebula::lock::FencingToken) {}
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let lock = node.lock("invoices").timeout(Duration::from_secs(30)).await?;
    /// // The database refuses a token that is smaller than the last one of this lock.
    /// lock.hold(write(lock.token())).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`LockError`]: for example the cluster has no voter, or the timeout is over.
    pub fn lock(&self, name: impl Into<String>) -> Acquire<'_> {
        Acquire::new(self, name.into())
    }

    /// Runs a job on one node of the cluster at a time, and again after each `period`. Call it on each node that could
    /// run the job: one of them does, and another one goes on when that node stops or is cut off.
    ///
    /// The first run begins at once. A run that takes longer than the period delays the next one. A node that shuts down
    /// finishes its run. If it crashes, another one begins the run again. An error or a panic is logged, and the job goes on. It needs a
    /// voter, as [locks](Self::lock) do, and holds the lock with its name.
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
        jobs::every(self, name.into(), period, job)
    }
}

impl ClusterHandle<'_> {
    /// Returns who holds a lock, or runs the singleton of this name.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// match node.cluster().leader("invoices").await? {
    ///     Some(leader) => println!("{} does the invoices", leader.node),
    ///     None => println!("nobody does them"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The voters cannot be asked.
    pub async fn leader(self, name: impl Into<String>) -> Result<Option<Leader>, LockError> {
        holder::leader(self.0, name.into()).await
    }

    /// Returns all locks that somebody holds, and the singletons that run, by name. Without voters there are none.
    ///
    /// # Errors
    ///
    /// The voters cannot be asked, or run a release without this method.
    pub async fn held_locks(self) -> Result<Vec<HeldLock>, LockError> {
        holder::held_locks(self.0).await
    }

    /// Watches who holds a lock, or runs the singleton of this name.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) {
    /// let mut leaders = node.cluster().watch_leader("Billing");
    /// while let Some(leader) = leaders.changed().await {
    ///     match leader {
    ///         Some(leader) => println!("{leader} runs it"),
    ///         None => println!("nobody runs it"),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch_leader(self, name: impl Into<String>) -> LeaderWatch {
        LeaderWatch::new(self.0, name.into())
    }
}
