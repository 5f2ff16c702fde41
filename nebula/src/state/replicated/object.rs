//! The common implementation of counters, registers, sets and maps.
//!
//! Each object is a map from encoded keys to encoded values in the node's replica. Reads and writes
//! are local, and replication runs in the background.
//!
//! Another release of the program may encode an equal key differently, so one key can be stored
//! under several encodings. `KeyEncodings` finds them: a write applies to all of them, and a read
//! returns the one value that wins among them.

use std::fmt;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, ready};
use std::time::SystemTime;

use super::initial_sync::DiskSource;
use super::logic::exchange::ReplicatedState;
use super::logic::versions::{Kind, ObjectId, ValueLocation};
use super::service::{ReplicatedHub, SERVICE};
use crate::call::reply::NodeRef;
use crate::node::Node;
use crate::node::support::{others_serving, since_epoch};
use crate::state::SharedError;
use crate::state::encoded::Encoded;
use crate::state::handle::{KeyChange, ObjectHandle, WatchedObject};
use crate::state::hub::ObjectHub;
use crate::state::key_forms::{EntryDecoder, KeyEncodings};

/// An untyped handle to a replicated object.
pub(super) struct ReplicatedObject {
    pub(super) node: Node,
    pub(super) hub: Arc<ReplicatedHub>,
    pub(super) handle: ObjectHandle<ReplicatedState>,
}

impl ReplicatedObject {
    pub(super) fn open(node: &Node, kind: Kind, name: &str, decoder: EntryDecoder) -> Arc<Self> {
        let id = Arc::new(ObjectId { kind, name: name.to_owned() });
        let hub = ReplicatedHub::for_node(node);
        hub.with(|state| state.has_application_objects |= !name.starts_with("nebula."));
        let handle = ObjectHandle { hub: Arc::clone(&hub.hub), id, decoder };
        Arc::new(Self { node: node.clone(), hub, handle })
    }

    fn location(&self, key: &Encoded) -> ValueLocation {
        ValueLocation { object: Arc::clone(&self.handle.id), key: key.clone() }
    }

    /// Sets the value of a key.
    pub(super) fn put(
        &self,
        key: Encoded,
        value: Encoded,
    ) -> Result<ReplicatedWrite<'_>, SharedError> {
        self.handle.check_key(&key)?;
        let now = since_epoch(SystemTime::now()).as_millis() as u64;
        self.handle.with_key_lookup(|state, keys| {
            self.hub.check_writable()?;

            // An existing key keeps its stored encoding, so that the program that wrote it still
            // finds it.
            let stored = self.stored_locations(state, keys, &key);
            if stored.is_empty() {
                return state.replica.put(self.location(&key), now, value.clone());
            }
            stored
                .into_iter()
                .try_for_each(|location| state.replica.put(location, now, value.clone()))
        })?;

        self.hub.notify_changed();
        Ok(ReplicatedWrite(self))
    }

    /// Removes a key.
    pub(super) fn remove(&self, key: Encoded) -> Result<ReplicatedWrite<'_>, SharedError> {
        let now = since_epoch(SystemTime::now()).as_millis() as u64;
        self.handle.with_key_lookup(|state, keys| {
            self.hub.check_writable()?;
            // A removal affects only values that this node has seen. Before the initial sync, it is
            // therefore recorded, and repeated once the peers' state has arrived.
            let recorded =
                state.early_removals.record(self.location(&key), now, self.handle.decoder);
            // The record has a size limit. An isolated node ignores that error, because it may stay
            // isolated for days, and must not lose the ability to remove keys.
            if state.initial_sync.is_fetching() {
                recorded?;
            }

            for location in self.stored_locations(state, keys, &key) {
                state.replica.remove(&location);
            }
            Ok::<_, SharedError>(())
        })?;

        self.hub.notify_changed();
        Ok(ReplicatedWrite(self))
    }

    /// The locations of the stored keys that are equal to `key`.
    fn stored_locations(
        &self,
        state: &ReplicatedState,
        keys: &KeyEncodings,
        key: &Encoded,
    ) -> Vec<ValueLocation> {
        let objects = &state.replica.store.objects;
        let stored =
            keys.equivalents(key).filter(|key| !objects.get(&*self.handle.id, key).is_empty());
        stored.map(|key| self.location(key)).collect()
    }

    /// The value of a key.
    pub(super) fn get(&self, key: &Encoded) -> Option<Encoded> {
        self.handle.with_key_lookup(|state, keys| {
            state.replica.store.get_winner(&self.handle.id, keys.equivalents(key)).cloned()
        })
    }

    /// The number of keys.
    pub(super) fn len(&self) -> usize {
        self.handle.with_keys(|state, keys| {
            let objects = &state.replica.store.objects;
            let is_stored = |key: &Encoded| !objects.get(&*self.handle.id, key).is_empty();
            keys.count(objects.count(&*self.handle.id), is_stored)
        })
    }

    /// All keys with their values.
    pub(super) fn entries(&self) -> Vec<(Encoded, Encoded)> {
        self.handle.with_key_lookup(|state, keys| {
            let store = &state.replica.store;
            let is_stored = |key: &Encoded| !store.objects.get(&*self.handle.id, key).is_empty();
            let entries = store.entries(&self.handle.id);
            let entries = entries.filter(|(key, _)| keys.is_first(key, is_stored));

            let value = |key, value| {
                if keys.are_unique() {
                    value
                } else {
                    store.get_winner(&self.handle.id, keys.equivalents(key)).unwrap_or(value)
                }
            };
            entries.map(|(key, stored)| (key.clone(), value(key, stored).clone())).collect()
        })
    }

    /// Waits until this node has the state of its peers and of its disk. Fails with `SourceLeft` if
    /// a peer has left before its state arrived.
    pub(super) async fn synced(&self) -> Result<(), SharedError> {
        // Returns `None` when the wait is over, and otherwise the nodes that a timeout would name.
        let missing = |node: &Node, hub: &ObjectHub<ReplicatedState>| {
            let view = node.mesh().view();
            let is_present = |node| view.node(&node).is_some();
            let remote_providers = others_serving(node, SERVICE);
            hub.with(|state| {
                if state.initial_sync.disk == DiskSource::Loading {
                    Some(vec![NodeRef { id: node.id(), name: node.name().into() }])
                } else if state.initial_sync.is_usable() {
                    // A peer that has left without a message cannot confirm that this node got its
                    // state elsewhere, from a disk or another peer. That is assumed, unless this
                    // node has no changes of other writers at all, which makes the loss certain.
                    let local = state.replica.writer();
                    if state.replica.seen().iter().any(|(writer, _)| writer != local) {
                        state.sources.forget_silent(is_present);
                    }

                    let mut missing = state.sources.live(is_present);
                    // Lost state is worth a wait only while another node may have a copy of it.
                    let lost =
                        state.sources.lost(is_present).filter(|_| !remote_providers.is_empty());
                    missing.extend(lost);
                    Some(missing).filter(|missing| !missing.is_empty())
                } else {
                    Some(remote_providers.clone())
                }
            })
        };

        let result = Arc::clone(&self.hub.hub).synced(&self.node, missing).await;
        if !matches!(result, Ok(()) | Err(SharedError::NotSynced(_))) {
            return result;
        }

        // Lost state takes precedence over both success and a timeout.
        let view = self.node.mesh().view();
        let lost = self.hub.with(|state| state.sources.lost(|node| view.node(&node).is_some()));
        lost.map_or(result, |node| Err(SharedError::SourceLeft(node)))
    }
}

impl WatchedObject for ReplicatedObject {
    fn name(&self) -> &str {
        &self.handle.id.name
    }

    fn watch(&self) -> u64 {
        // A counter always has a value.
        let initial_key = (self.handle.id.kind == Kind::COUNTER).then(|| [][..].into());
        self.hub.with(|state| state.replica.store.objects.watch(&self.handle.id, initial_key))
    }

    fn poll_next(&self, id: u64, cx: &mut TaskContext<'_>) -> Poll<Option<KeyChange>> {
        let mut change = ready!(self.handle.poll_change(id, cx));
        if let Some(change) = change.as_mut().filter(|_| self.handle.id.kind == Kind::COUNTER) {
            // A counter's keys are the nodes that have added to it, and its value is their sum.
            while let Poll::Ready(Some(_)) = self.handle.poll_change(id, cx) {}
            let sum = self.hub.with(|state| state.replica.store.sum(&self.handle.id));
            change.values = vec![sum.to_le_bytes()[..].into()];
        }
        Poll::Ready(change)
    }

    fn unwatch(&self, id: u64) {
        self.hub.with(|state| state.replica.store.objects.unwatch(&self.handle.id, id));
    }
}

/// A write that is applied locally and replicates in the background. Waiting for replication is
/// optional.
pub struct ReplicatedWrite<'o>(pub(super) &'o ReplicatedObject);

impl ReplicatedWrite<'_> {
    /// Waits up to 5 seconds until `nodes` other nodes have the change.
    ///
    /// # Errors
    ///
    /// [`SharedError::NotConfirmed`] if too few nodes acknowledged it in time. The change is still
    /// applied locally, and sent to all live nodes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future only stops the wait. The change is still replicated.
    pub async fn on(self, nodes: usize) -> Result<(), SharedError> {
        Arc::clone(&self.0.hub.hub).wait_for_acks(&self.0.node, nodes).await
    }
}

impl fmt::Debug for ReplicatedWrite<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Written").field(&self.0.handle.id.name).finish()
    }
}
