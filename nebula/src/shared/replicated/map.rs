//! Keys with values: [`Map`].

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
use super::super::{Change, Key, SharedError, Watch};
use super::object::{ReplicatedObject, ReplicatedWrite};
use super::versions::Kind;

/// Keys with values that all nodes can change.
///
/// If two nodes insert the same key at the same time, the later value wins, by the clocks of these nodes. If one
/// inserts and the other removes, the insertion wins.
///
/// ```
/// use nebula::prelude::*;
/// use nebula::shared::{Key, Map};
///
/// const FLAGS: Key<Map<String, bool>> = Key::new("flags");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let node = Node::builder("web-1").realm("doc-map").start().await?;
/// let flags = node.shared(FLAGS);
/// flags.insert("dark-mode", true)?;
/// assert_eq!(flags.get("dark-mode"), Some(true));
/// flags.remove("dark-mode")?;
/// assert!(flags.is_empty());
/// # node.shutdown().await
/// # }
/// ```
pub struct Map<K, V> {
    object: Arc<ReplicatedObject>,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K: Wire, V: Wire> Map<K, V> {
    /// Sets the value of a key.
    ///
    /// # Errors
    ///
    /// The key is larger than 1 KiB or the value than 16 KiB, the shared objects take up 64 MiB, or the node
    /// has stopped. The map stays as it is then.
    pub fn insert(
        &self,
        key: impl IntoKey<K>,
        value: V,
    ) -> Result<ReplicatedWrite<'_>, SharedError> {
        self.object.put(key.with_key(Encoded::key)?, Encoded::value(&value)?)
    }

    /// Removes a key, if it is there.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub fn remove(&self, key: impl IntoKey<K>) -> Result<ReplicatedWrite<'_>, SharedError> {
        self.object.remove(key.with_key(Encoded::key)?)
    }

    /// The value of a key.
    pub fn get(&self, key: impl IntoKey<K>) -> Option<V> {
        // What cannot be encoded was never inserted.
        let key = key.with_key(Encoded::key).ok()?;
        self.object.get(&key)?.decode(self.object.name())
    }

    /// Whether a key is there.
    pub fn contains(&self, key: impl IntoKey<K>) -> bool {
        self.get(key).is_some()
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.object.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All keys with their values, in no particular order.
    pub fn entries(&self) -> Vec<(K, V)> {
        let name = self.object.name();
        let entries = self.object.entries().into_iter();
        entries.filter_map(|(key, value)| Some((key.decode(name)?, value.decode(name)?))).collect()
    }

    /// Follows the map: first the keys that are there, in no particular order, then each change.
    pub fn watch(&self) -> Watch<Change<K, V>> {
        Watch::new(Arc::clone(&self.object) as _, |name, change| {
            let key = change.key.decode(name)?;
            match change.values.first().and_then(|value| value.decode(name)) {
                Some(value) => Some(Change::Put(key, value)),
                None => change.was_there.then_some(Change::Gone(key)),
            }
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

impl<K: Wire, V: Wire> OpenObject for Map<K, V> {
    fn open(node: &Node, key: Key<Self>) -> Self {
        let object =
            ReplicatedObject::open(node, Kind::MAP, key.name(), KeyReader::for_entries::<K, V>());
        Self { object, types: PhantomData }
    }
}

impl_shared_object!(Map<K, V> { object, types });
