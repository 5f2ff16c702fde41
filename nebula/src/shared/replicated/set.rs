//! Values without an order: [`Set`].

use std::marker::PhantomData;
use std::sync::Arc;

use nebula::Node;
use nebula::codec::Wire;
use nebula::pubsub::IntoKey;

use super::super::encoded::Encoded;
use super::super::equal_keys::KeyReader;
use super::super::handle::impl_shared_object;
use super::super::key::private::OpenObject;
use super::super::watch::WatchedObject as _;
use super::super::{Key, SharedError, Watch};
use super::object::{ReplicatedObject, ReplicatedWrite};
use super::versions::Kind;

/// Values that all nodes can insert and remove.
///
/// If one node inserts a value while another removes it, the insertion wins.
///
/// ```
/// use nebula::prelude::*;
/// use nebula::shared::{Key, Set};
///
/// const BANNED: Key<Set<String>> = Key::new("banned");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let node = Node::builder("web-1").realm("doc-set").start().await?;
/// let banned = node.shared(BANNED);
/// banned.insert("mallory")?;
/// assert!(banned.contains("mallory"));
/// assert_eq!(banned.values(), ["mallory"]);
/// # node.shutdown().await
/// # }
/// ```
pub struct Set<T> {
    object: Arc<ReplicatedObject>,
    value: PhantomData<fn() -> T>,
}

/// A change of a [`Set`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum SetChange<T> {
    /// The value is in the set now.
    Inserted(T),
    /// The value is not in the set any more.
    Removed(T),
}

impl<T: Wire> Set<T> {
    /// Inserts a value.
    ///
    /// # Errors
    ///
    /// The value is larger than 1 KiB, the shared objects take up 64 MiB, or the node has stopped. The set stays
    /// as it is then.
    pub fn insert(&self, value: impl IntoKey<T>) -> Result<ReplicatedWrite<'_>, SharedError> {
        self.object.put(value.with_key(Encoded::key)?, [][..].into())
    }

    /// Removes a value, if it is there.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub fn remove(&self, value: impl IntoKey<T>) -> Result<ReplicatedWrite<'_>, SharedError> {
        self.object.remove(value.with_key(Encoded::key)?)
    }

    /// Whether a value is there.
    pub fn contains(&self, value: impl IntoKey<T>) -> bool {
        // What cannot be encoded was never inserted.
        value.with_key(Encoded::key).is_ok_and(|value| self.object.get(&value).is_some())
    }

    /// The number of values.
    pub fn len(&self) -> usize {
        self.object.len()
    }

    /// Whether there are no values.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All values, in no particular order.
    pub fn values(&self) -> Vec<T> {
        let entries = self.object.entries();
        entries.iter().filter_map(|(value, _)| value.decode(self.object.name())).collect()
    }

    /// Follows the set: first the values that are there, in no particular order, then each change.
    pub fn watch(&self) -> Watch<SetChange<T>> {
        Watch::new(Arc::clone(&self.object) as _, |name, change| {
            let is_there = !change.values.is_empty();
            let told = if is_there { SetChange::Inserted } else { SetChange::Removed };
            change.key.decode(name).map(told)
        })
    }

    /// Waits until this node knows what the others knew when it started, at most 10 seconds. Later calls return at
    /// once.
    ///
    /// # Errors
    ///
    /// [`SharedError::NotSynced`]: it has not arrived in time. [`SharedError::SourceLeft`]: the node that had it
    /// has left too early. Or this node has stopped.
    pub async fn synced(&self) -> Result<(), SharedError> {
        self.object.synced().await
    }
}

impl<T: Wire> OpenObject for Set<T> {
    fn open(node: &Node, key: Key<Self>) -> Self {
        let object =
            ReplicatedObject::open(node, Kind::SET, key.name(), KeyReader::for_keys::<T>());
        Self { object, value: PhantomData }
    }
}

impl_shared_object!(Set<T> { object, value });
