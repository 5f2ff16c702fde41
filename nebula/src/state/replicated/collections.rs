//! The CRDT collections: [`Map`], [`Set`] and [`Register`].

use std::marker::PhantomData;
use std::sync::Arc;

use nebula_codec::wire::Wire;

use super::logic::versions::Kind;
use super::object::{ReplicatedObject, ReplicatedWrite};
use crate::node::Node;
use crate::node::support::key::IntoKey;
use crate::state::encoded::Encoded;
use crate::state::handle::private::OpenObject;
use crate::state::handle::{WatchedObject as _, impl_shared_object};
use crate::state::key_forms::EntryDecoder;
use crate::state::{Change, Key, SharedError, Watch};

/// A replicated map (a CRDT) that all nodes can modify.
///
/// Concurrent inserts of the same key are last-writer-wins, by the wall clocks of the writing
/// nodes. An insert wins over a concurrent removal.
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
/// assert_eq!(flags.get("dark-mode")?, Some(true));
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
    /// Sets the value of a key. It keeps the fields of the old value that `V` does not know.
    ///
    /// # Errors
    ///
    /// Fails if the key exceeds 1 KiB, the value exceeds 16 KiB, the shared objects total 64 MiB,
    /// or the node has stopped. Also fails if the old value has [another type](SharedError::OtherType);
    /// to replace it anyway, remove the key first. On error, the map is unchanged.
    pub fn insert(
        &self,
        key: impl IntoKey<K>,
        value: V,
    ) -> Result<ReplicatedWrite<'_>, SharedError> {
        let key = key.with_key(Encoded::key)?;
        let value = Encoded::replacement(self.object.get(&key), &value, self.object.name())?;
        self.object.put(key, value)
    }

    /// Removes a key, if present. A concurrent insert on another node wins over the removal.
    ///
    /// # Errors
    ///
    /// Fails if the key cannot be encoded or exceeds 1 KiB, or the node has stopped. On error, the
    /// map is unchanged.
    pub fn remove(&self, key: impl IntoKey<K>) -> Result<ReplicatedWrite<'_>, SharedError> {
        self.object.remove(key.with_key(Encoded::key)?)
    }

    /// The value of a key.
    ///
    /// # Errors
    ///
    /// [`SharedError::OtherType`] if this program cannot read it.
    pub fn get(&self, key: impl IntoKey<K>) -> Result<Option<V>, SharedError> {
        self.stored(key).map(|value| value.decode(self.object.name())).transpose()
    }

    /// Whether the map contains the key, even with a value that this program cannot read.
    pub fn contains(&self, key: impl IntoKey<K>) -> bool {
        self.stored(key).is_some()
    }

    fn stored(&self, key: impl IntoKey<K>) -> Option<Encoded> {
        // A key that cannot be encoded was never inserted.
        self.object.get(&key.with_key(Encoded::key).ok()?)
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
    ///
    /// # Errors
    ///
    /// [`SharedError::OtherType`] if this program cannot read one of them.
    pub fn entries(&self) -> Result<Vec<(K, V)>, SharedError> {
        let name = self.object.name();
        let entries = self.object.entries().into_iter();
        entries.map(|(key, value)| Ok((key.decode(name)?, value.decode(name)?))).collect()
    }

    /// Watches the map: first the existing keys, in no particular order, then each change. An entry that
    /// this program cannot read yields an error, after which the stream continues.
    pub fn watch(&self) -> Watch<Result<Change<K, V>, SharedError>> {
        Watch::new(Arc::clone(&self.object) as _, |name, change| {
            let key = change.key.decode(name);
            match change.values.first() {
                Some(value) => Some(key.and_then(|key| Ok(Change::Put(key, value.decode(name)?)))),
                None => change.was_present.then(|| key.map(Change::Gone)),
            }
        })
    }

    /// Waits up to 10 seconds for the initial sync: the state that the other nodes had when this
    /// node started. After a success, later calls return immediately.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// [`SharedError::NotSynced`] on timeout, and [`SharedError::SourceLeft`] if the node that had
    /// the state left too early. Also fails if this node has stopped.
    pub async fn synced(&self) -> Result<(), SharedError> {
        self.object.synced().await
    }
}

impl<K: Wire, V: Wire> OpenObject for Map<K, V> {
    fn open(node: &Node, key: Key<Self>) -> Self {
        let object =
            ReplicatedObject::open(node, Kind::MAP, key.name(), EntryDecoder::for_keys::<K>());
        Self { object, types: PhantomData }
    }
}

impl_shared_object!(Map<K, V> { object, types });

/// A replicated set (a CRDT) that all nodes can modify.
///
/// The set is add-wins: an insert wins over a concurrent removal of the same value.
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
/// assert_eq!(banned.values()?, ["mallory"]);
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
    /// The value was inserted.
    Inserted(T),
    /// The value was removed.
    Removed(T),
}

impl<T: Wire> Set<T> {
    /// Inserts a value.
    ///
    /// # Errors
    ///
    /// Fails if the value exceeds 1 KiB, the shared objects total 64 MiB, or the node has stopped.
    /// On error, the set is unchanged.
    pub fn insert(&self, value: impl IntoKey<T>) -> Result<ReplicatedWrite<'_>, SharedError> {
        self.object.put(value.with_key(Encoded::key)?, [][..].into())
    }

    /// Removes a value, if present.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be encoded or exceeds 1 KiB, or the node has stopped. On error,
    /// the set is unchanged.
    pub fn remove(&self, value: impl IntoKey<T>) -> Result<ReplicatedWrite<'_>, SharedError> {
        self.object.remove(value.with_key(Encoded::key)?)
    }

    /// Whether the set contains the value.
    pub fn contains(&self, value: impl IntoKey<T>) -> bool {
        // A value that cannot be encoded was never inserted.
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
    ///
    /// # Errors
    ///
    /// [`SharedError::OtherType`] if this program cannot read one of them.
    pub fn values(&self) -> Result<Vec<T>, SharedError> {
        let entries = self.object.entries();
        entries.iter().map(|(value, _)| value.decode(self.object.name())).collect()
    }

    /// Watches the set: first the existing values, in no particular order, then each change. A value that
    /// this program cannot read yields an error, after which the stream continues.
    pub fn watch(&self) -> Watch<Result<SetChange<T>, SharedError>> {
        Watch::new(Arc::clone(&self.object) as _, |name, change| {
            let is_present = !change.values.is_empty();
            let to_change = if is_present { SetChange::Inserted } else { SetChange::Removed };
            Some(change.key.decode(name).map(to_change))
        })
    }

    /// Waits up to 10 seconds for the initial sync: the state that the other nodes had when this
    /// node started. After a success, later calls return immediately.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// [`SharedError::NotSynced`] on timeout, and [`SharedError::SourceLeft`] if the node that had
    /// the state left too early. Also fails if this node has stopped.
    pub async fn synced(&self) -> Result<(), SharedError> {
        self.object.synced().await
    }
}

impl<T: Wire> OpenObject for Set<T> {
    fn open(node: &Node, key: Key<Self>) -> Self {
        let object =
            ReplicatedObject::open(node, Kind::SET, key.name(), EntryDecoder::for_keys::<T>());
        Self { object, value: PhantomData }
    }
}

impl_shared_object!(Set<T> { object, value });

/// A replicated register (a CRDT): a single value that all nodes can replace.
///
/// Concurrent writes are last-writer-wins, by the wall clocks of the writing nodes.
///
/// ```
/// use nebula::prelude::*;
/// use nebula::shared::{Key, Register};
///
/// const BANNER: Key<Register<String>> = Key::new("banner");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let node = Node::builder("web-1").realm("doc-register").start().await?;
/// let banner = node.shared(BANNER);
/// assert_eq!(banner.get()?, None);
/// banner.set("closed on Monday".into())?;
/// assert_eq!(banner.get()?.as_deref(), Some("closed on Monday"));
/// # node.shutdown().await
/// # }
/// ```
pub struct Register<T> {
    object: Arc<ReplicatedObject>,
    value: PhantomData<fn() -> T>,
}

/// The only key of a register.
fn key() -> Encoded {
    [][..].into()
}

impl<T: Wire> Register<T> {
    /// Sets the value. It keeps the fields of the old value that `T` does not know.
    ///
    /// # Errors
    ///
    /// Fails if the value exceeds 16 KiB, the shared objects total 64 MiB, or the node has stopped.
    /// Also fails if the old value has [another type](SharedError::OtherType), so give a register with a
    /// new type a new name. On error, the register keeps its value.
    pub fn set(&self, value: T) -> Result<ReplicatedWrite<'_>, SharedError> {
        let value = Encoded::replacement(self.object.get(&key()), &value, self.object.name())?;
        self.object.put(key(), value)
    }

    /// The value. `None` if it was never set.
    ///
    /// # Errors
    ///
    /// [`SharedError::OtherType`] if this program cannot read it.
    pub fn get(&self) -> Result<Option<T>, SharedError> {
        self.object.get(&key()).map(|value| value.decode(self.object.name())).transpose()
    }

    /// Watches the value: first the current one, if set, then each change. Unread changes are
    /// coalesced. A value that this program cannot read yields an error, after which the stream continues.
    pub fn watch(&self) -> Watch<Result<T, SharedError>> {
        Watch::new(Arc::clone(&self.object) as _, |name, change| {
            Some(change.values.first()?.decode(name))
        })
    }

    /// Waits up to 10 seconds for the initial sync: the state that the other nodes had when this
    /// node started. After a success, later calls return immediately.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// [`SharedError::NotSynced`] on timeout, and [`SharedError::SourceLeft`] if the node that had
    /// the state left too early. Also fails if this node has stopped.
    pub async fn synced(&self) -> Result<(), SharedError> {
        self.object.synced().await
    }
}

impl<T: Wire> OpenObject for Register<T> {
    fn open(node: &Node, key: Key<Self>) -> Self {
        let object = ReplicatedObject::open(
            node,
            Kind::REGISTER,
            key.name(),
            EntryDecoder::for_keys::<u64>(),
        );
        Self { object, value: PhantomData }
    }
}

impl_shared_object!(Register<T> { object, value });
