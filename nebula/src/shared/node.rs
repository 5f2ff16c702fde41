//! The shared state methods of `Node`.

use super::handle::{Key, SharedObject};
use super::{presence, replicated};
use crate::node::Node;

impl Node {
    /// Opens an object that all nodes share, such as a [`Presence`](crate::shared::Presence). The
    /// first call starts replication with the other nodes that use shared objects.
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
        presence::take_part(self);
        replicated::take_part(self);
        T::open(self, key)
    }

    /// Persists all shared counters, registers, sets and maps in a local directory, after loading
    /// its contents.
    ///
    /// The objects then survive a stop or crash of all nodes, except for changes in the last second
    /// before a crash. Requires the `persist` feature.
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
    /// [`SharedError::Storage`](crate::shared::SharedError::Storage): the directory cannot be used, or another
    /// node uses it.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, persistence starts even if the future is dropped.
    #[cfg(feature = "persist")]
    pub async fn persist_shared(
        &self,
        dir: impl Into<std::path::PathBuf>,
    ) -> Result<(), super::error::SharedError> {
        replicated::persist(self, dir.into()).await
    }
}
