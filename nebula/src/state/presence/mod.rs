//! Presence tracking: [`Presence`].
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | the public API |
//! | `state.rs` | the entries of all nodes, and the replication protocol |
//! | `entries.rs` | the entries of one key |
//! | `changes.rs` | the local change log, and changes received from peers |
//! | `service.rs` | the RPC service that carries the changes |

mod changes;
mod entries;
mod service;
mod state;
#[cfg(test)]
mod tests;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use nebula_codec::wire::Wire;

use self::entries::PresenceEntries;
pub(super) use self::service::close;
use self::service::{SERVICE, presence_hub};
use self::state::PresenceState;
use super::encoded::Encoded;
use super::handle::private::OpenObject;
use super::handle::{KeyChange, ObjectHandle, WatchedObject as _, impl_shared_object};
use super::hub::ObjectHub;
use super::key_forms::{EntryDecoder, KeyEncodings};
use super::protocol::ExchangeProtocol as _;
use super::{Change, Key, SharedError, Watch};
use crate::call::reply::NodeRef;
use crate::node::Node;
use crate::node::support::key::IntoKey;
use crate::node::support::{DIRECTORY_TIMEOUT, others_serving};

/// Cluster-wide presence tracking: an entry is visible on all nodes for as long as its owner holds
/// it.
///
/// A node's entries are removed everywhere when the node leaves, and a few seconds after it crashes
/// or becomes unreachable. Several entries can have the same key, such as a user with two devices.
///
/// During a partition, each side sees only its own entries. A [watched](Self::watch) change carries
/// all values of its key, so in a large chat room, give each visitor a separate key.
///
/// Entries are not forwarded. So if only the path between two nodes fails, and both stay members,
/// each keeps the stale entries of the other until they reconnect.
///
/// ```
/// use nebula::prelude::*;
/// use nebula::shared::{Key, Presence};
///
/// const ONLINE: Key<Presence<String, String>> = Key::new("online");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let node = Node::builder("web-1").realm("doc-presence").start().await?;
/// let online = node.shared(ONLINE);
///
/// let phone = online.track("ada", "phone".into())?;
/// assert_eq!(online.get("ada")?, ["phone"]);
/// drop(phone);
/// assert!(!online.contains("ada"));
/// # node.shutdown().await
/// # }
/// ```
pub struct Presence<K, V> {
    node: Node,
    object: Arc<ObjectHandle<PresenceState>>,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K: Wire, V: Wire> Presence<K, V> {
    /// Adds an entry, which all nodes see until the returned guard is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the key exceeds 1 KiB, the value exceeds 16 KiB, the entries of all nodes total 64
    /// MiB, or the node has stopped.
    pub fn track(&self, key: impl IntoKey<K>, value: V) -> Result<Tracked<V>, SharedError> {
        let key = key.with_key(Encoded::key)?;
        let value = Encoded::value(&value)?;
        let object = Arc::clone(&self.object);
        object.check_key(&key)?;
        let id = object.hub.change(|state| state.add(&object.id, key, value))?.id;
        Ok(Tracked { node: self.node.clone(), object, id, value: PhantomData })
    }

    /// The values of all entries with this key. Empty if there is none.
    ///
    /// # Errors
    ///
    /// [`SharedError::OtherType`] if this program cannot read one of them.
    pub fn get(&self, key: impl IntoKey<K>) -> Result<Vec<V>, SharedError> {
        let name = &self.object.id;
        let values = self.read(key, |state, keys, key| state.values(name, keys, key));
        values.iter().map(|value| value.decode(name)).collect()
    }

    /// Whether there is an entry with this key.
    pub fn contains(&self, key: impl IntoKey<K>) -> bool {
        let Ok(key) = key.with_key(Encoded::key) else { return false };
        let name = &self.object.id;
        self.object.with_key_lookup(|state, keys| {
            keys.equivalents(&key).any(|key| state.table.objects.find(&**name, key).is_some())
        })
    }

    /// The nodes that have entries with this key, including this node. Useful for routing a call to
    /// the nodes where a user is connected.
    pub fn nodes(&self, key: impl IntoKey<K>) -> Vec<NodeRef> {
        let mut nodes = self.read(key, |state, keys, key| {
            let objects = &state.table.objects;
            let stored =
                keys.equivalents(key).filter_map(|key| objects.find(&*self.object.id, key));
            stored.flat_map(PresenceEntries::nodes).map(|node| NodeRef::clone(node)).collect()
        });
        nodes.sort_by_key(|node| node.id);
        nodes.dedup_by_key(|node| node.id);
        nodes
    }

    /// Encodes `key`, and calls `read` with the locked state. A program with another version of the
    /// key type may have stored an equal key in another encoding, which `KeyEncodings` finds.
    fn read<R>(
        &self,
        key: impl IntoKey<K>,
        read: impl Fn(&PresenceState, &KeyEncodings, &Encoded) -> Vec<R>,
    ) -> Vec<R> {
        // A key that cannot be encoded was never added.
        let Ok(key) = key.with_key(Encoded::key) else { return Vec::new() };
        self.object.with_key_lookup(|state, keys| read(state, keys, &key))
    }

    /// The number of keys with at least one entry.
    pub fn len(&self) -> usize {
        let name = &self.object.id;
        self.object.with_keys(|state, keys| {
            let objects = &state.table.objects;
            let is_stored = |key: &Encoded| objects.find(&**name, key).is_some();
            keys.count(objects.count(&**name), is_stored)
        })
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All keys, each with the values of its entries, in no particular order.
    ///
    /// # Errors
    ///
    /// [`SharedError::OtherType`] if this program cannot read one of them.
    pub fn entries(&self) -> Result<Vec<(K, Vec<V>)>, SharedError> {
        let name = &self.object.id;
        let entries: Vec<_> = self.object.with_key_lookup(|state, keys| {
            let objects = &state.table.objects;
            let is_stored = |key: &Encoded| objects.find(&**name, key).is_some();
            // A key that is stored in several encodings is listed once, with the values of all.
            let all = objects.keys(&**name).filter(|(key, _)| keys.is_first(key, is_stored));
            all.map(|(key, _)| (key.clone(), state.values(name, keys, key))).collect()
        });
        entries.iter().map(|(key, values)| decode(name, key, values)).collect()
    }

    /// Watches the entries: first the existing ones, in no particular order, then each change.
    /// [`Change::Put`] carries the values of all entries of the key, whether the key is new or its
    /// entries have changed. An entry that this program cannot read yields an error, after which the
    /// stream continues.
    ///
    /// ```no_run
    /// # async fn example(online: nebula::shared::Presence<u64, String>) -> nebula::Result<()> {
    /// use nebula::shared::Change;
    ///
    /// let mut changes = online.watch();
    /// while let Some(change) = changes.next().await {
    ///     match change? {
    ///         Change::Put(user, devices) => println!("{user} is here with {devices:?}"),
    ///         Change::Gone(user) => println!("{user} has left"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(&self) -> Watch<Result<Change<K, Vec<V>>, SharedError>> {
        Watch::new(Arc::clone(&self.object) as _, |name, change| {
            let KeyChange { key, was_present, values } = change;
            if values.is_empty() {
                return was_present.then(|| key.decode(name).map(Change::Gone));
            }
            Some(decode(name, key, values).map(|(key, values)| Change::Put(key, values)))
        })
    }

    /// Waits up to 10 seconds until this node has the entries of all nodes. A newly started node
    /// lacks them for a few milliseconds.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// [`SharedError::NotSynced`] lists the nodes whose entries are missing. The entries arrive
    /// later, unless those nodes leave.
    pub async fn synced(&self) -> Result<(), SharedError> {
        let missing = |node: &Node, hub: &ObjectHub<PresenceState>| {
            let mut missing = others_serving(node, SERVICE);
            missing.retain(|other| !hub.with(|state| state.is_synced(other.id)));
            (!missing.is_empty()).then_some(missing)
        };
        self.node.cluster().refresh(DIRECTORY_TIMEOUT).await;
        Arc::clone(&self.object.hub).synced(&self.node, missing).await
    }
}

/// Starts replicating presence entries, unless already started.
pub(super) fn replicate(node: &Node) {
    presence_hub(node);
}

/// Decodes a key and the values of its entries.
fn decode<K: Wire, V: Wire>(
    name: &str,
    key: &Encoded,
    values: &[Encoded],
) -> Result<(K, Vec<V>), SharedError> {
    Ok((
        key.decode(name)?,
        values.iter().map(|value| value.decode(name)).collect::<Result<_, _>>()?,
    ))
}

impl<K: Wire, V: Wire> OpenObject for Presence<K, V> {
    fn open(node: &Node, key: Key<Self>) -> Self {
        let hub = presence_hub(node);
        let decoder = EntryDecoder::for_keys::<K>();
        let object = ObjectHandle { hub, id: key.name().into(), decoder };
        Self { node: node.clone(), object: Arc::new(object), types: PhantomData }
    }
}

impl_shared_object!(Presence<K, V> { node, object, types });

/// An entry of a [`Presence`]. Dropping it removes the entry.
#[must_use = "dropping this guard removes the entry; bind it to a variable such as `_entry`"]
pub struct Tracked<V> {
    node: Node,
    object: Arc<ObjectHandle<PresenceState>>,
    id: u64,
    value: PhantomData<fn(V)>,
}

impl<V: Wire> Tracked<V> {
    /// Sets the value of the entry.
    ///
    /// # Errors
    ///
    /// As for [`Presence::track`]. On error, the entry keeps its previous value.
    pub fn update(&self, value: V) -> Result<(), SharedError> {
        let value = Encoded::value(&value)?;
        self.object.hub.change(|state| state.update(self.id, value))
    }

    /// Waits up to 5 seconds until `nodes` other nodes have the entry with its current value.
    ///
    /// # Errors
    ///
    /// [`SharedError::NotConfirmed`] if too few nodes acknowledged it in time. The entry remains,
    /// and is still sent to all live nodes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future only stops the wait. The change is still replicated.
    pub async fn on(&self, nodes: usize) -> Result<(), SharedError> {
        Arc::clone(&self.object.hub).wait_for_acks(&self.node, nodes).await
    }
}

impl<V> Drop for Tracked<V> {
    fn drop(&mut self) {
        self.object.hub.with(|state| state.remove(self.id));
        self.object.hub.notify_changed();
    }
}

impl<V> fmt::Debug for Tracked<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tracked").field("name", &self.object.id).finish_non_exhaustive()
    }
}
