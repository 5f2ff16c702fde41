//! The shared state methods of `Node`.

use super::handle::{Key, SharedObject};
use super::{SharedError, presence, replicated};
use crate::node::Node;
use crate::node::support::run_in_task;

impl Node {
    /// Opens an object that all nodes share, such as a [`Presence`](crate::shared::Presence). The
    /// first call starts replication with the other nodes that use shared objects. If the node
    /// is already shutting down by then, it cannot use a `Presence`.
    ///
    /// ```no_run
    /// use nebula::shared::{Key, Presence};
    ///
    /// const ONLINE: Key<Presence<u64, String>> = Key::new("online");
    ///
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let online = node.shared(ONLINE);
    /// let phone = online.track(42, "phone".into())?;
    /// println!("{} users are here", online.len());
    /// # Ok(())
    /// # }
    /// ```
    pub fn shared<T: SharedObject>(&self, key: Key<T>) -> T {
        // A node replicates all kinds of objects, so that it already has the state of objects that
        // it opens later.
        presence::replicate(self);
        replicated::replicate(self);
        T::open(self, key)
    }

    /// Lets starting nodes reuse the writer ids that crashed nodes left in shared state, so that
    /// the state stops growing. Returns the number of ids. Takes about two seconds, and is what
    /// `nebula reclaim` runs.
    ///
    /// No value changes, provided that no node is partitioned from the cluster, and that no stopped
    /// node has changes on disk which the cluster lacks. See
    /// [Restarts](crate::guide::shared_state#restarts).
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// println!("reclaimed {} ids", node.reclaim_writer_ids().await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`SharedError::NotReclaimed`] if a node is unresponsive, starting or stopping, or was lost
    /// in the last day and is not [forgotten](crate::nodes::ClusterHandle::forget).
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the ids are reclaimed even if the future is dropped.
    ///
    /// # Writer ids
    ///
    /// A node numbers its changes under a *writer id*. Each id takes 70 bytes in every replica,
    /// plus 150 bytes per counter that was updated under it, and is never deleted.
    ///
    /// **Reuse.** A node that shuts down hands its id to the next node that starts. This is safe
    /// with replicas of any age, because nothing is deleted.
    ///
    /// **Startup.** Obtaining an id takes at most two seconds. Until then, a node does not
    /// replicate its writes, and a counter's `watch()` does not show them. Once synced, the node
    /// drops the older values of the keys that it has written by then. A node that writes during a
    /// longer sync adds a new id, and switches to the reused one after the sync.
    ///
    /// **Reclaiming.** An id is abandoned if its node crashes, or if no node is left to take it.
    /// `nebula doctor` suggests reclaiming from 256 abandoned ids on. Reclaiming does not shrink
    /// the state, but stops its growth until the reclaimed ids are used up.
    ///
    /// A lost node prevents reclaiming even if it was too short-lived for `doctor` to report it. An
    /// on-disk copy that is merely out of date is harmless.
    pub async fn reclaim_writer_ids(&self) -> Result<usize, SharedError> {
        let node = self.clone();
        run_in_task(self, async move { replicated::request_reclaim(&node).await }).await
    }

    /// Persists all shared counters, registers, sets and maps in a local directory, after loading
    /// its contents.
    ///
    /// The objects then survive a stop or crash of all nodes, except for changes in the last second
    /// before a crash. Requires the `persist` feature.
    ///
    /// Call this before the first [`shared`](Self::shared). The loaded state is merged with that of
    /// the other nodes. Changes are flushed four times a second, and at shutdown.
    ///
    /// No node syncs from this one while it loads. That also holds after an existing file has
    /// failed to load, until one of these happens:
    ///
    /// - a retry succeeds;
    /// - this node opens an object;
    /// - this node has fetched the state from a synced peer.
    ///
    /// If the file is corrupt, the error names it: delete it, and the node resyncs from the others.
    ///
    /// While the disk is full or failing, the node keeps running, logs the error once a minute and
    /// sets `nebula_shared_storage_failing` to 1. It flushes everything once the disk recovers.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// node.persist_shared("/var/lib/shop/web-1").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`SharedError::Storage`]: the file cannot be opened or read, or another node uses it. A failed
    /// write is retried instead.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, persistence starts even if the future is dropped.
    #[cfg(feature = "persist")]
    pub async fn persist_shared(
        &self,
        dir: impl Into<std::path::PathBuf>,
    ) -> Result<(), SharedError> {
        replicated::persist(self, dir.into()).await
    }
}
