//! Typed access to shared objects: naming them ([`Key`]), reading them, and watching their changes
//! ([`Watch`]).

use std::borrow::Cow;
use std::fmt;
use std::future::{Future, poll_fn};
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures_util::Stream;
use nebula_codec::keys::has_list;
use nebula_util::sync::Mutex;

use super::SharedError;
use super::encoded::Encoded;
use super::hub::ObjectHub;
use super::key_forms::{EntryDecoder, KeyEncodings};
use super::protocol::ExchangeProtocol;
use super::watchers::PendingChange;
use crate::node::Node;

/// The maximum length of a name in bytes.
const MAX_NAME_BYTES: usize = 128;

/// The name and type of a shared object.
///
/// All nodes that use the same name share one object, and their programs must agree on the key and
/// value types. Objects of different kinds are separate even under one name, such as a
/// [`Counter`](super::Counter) on one node and a [`Map`](super::Map) on another.
///
/// ```
/// use nebula::shared::{Key, Presence};
///
/// const ONLINE: Key<Presence<u64, String>> = Key::new("online");
/// assert_eq!(ONLINE.name(), "online");
/// ```
pub struct Key<T> {
    name: Cow<'static, str>,
    object: PhantomData<fn() -> T>,
}

impl<T> Key<T> {
    /// Creates a key with a static name.
    ///
    /// # Panics
    ///
    /// The name is empty or longer than 128 bytes. In a constant, this is a compile error.
    pub const fn new(name: &'static str) -> Self {
        assert!(!name.is_empty(), "shared object name must not be empty");
        assert!(name.len() <= MAX_NAME_BYTES, "shared object name must be at most 128 bytes");
        Self { name: Cow::Borrowed(name), object: PhantomData }
    }

    /// Creates a key with a name that is known only at run time, such as one per chat room.
    ///
    /// ```
    /// use nebula::shared::{Key, Presence};
    ///
    /// let room: Key<Presence<u64, String>> = Key::try_new(format!("room/{}", 7))?;
    /// # Ok::<(), nebula::shared::SharedError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`SharedError::Name`] if the name is empty or longer than 128 bytes.
    pub fn try_new(name: impl Into<String>) -> Result<Self, SharedError> {
        let name = name.into();
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Err(SharedError::Name { length: name.len(), limit: MAX_NAME_BYTES });
        }
        Ok(Self { name: Cow::Owned(name), object: PhantomData })
    }

    /// The name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl<T> Clone for Key<T> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), object: PhantomData }
    }
}

impl<T> fmt::Debug for Key<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Key").field(&self.name).finish()
    }
}

/// A type of shared objects, such as [`Presence`](super::Presence).
pub trait SharedObject: Sized + private::OpenObject {}

pub(super) mod private {
    use super::{Key, Node};

    /// Opens an object. Only the types in this module implement it.
    pub trait OpenObject {
        fn open(node: &Node, key: Key<Self>) -> Self
        where
            Self: Sized;
    }
}

/// The number of changed keys that are taken and decoded in one batch.
const READ_BATCH_SIZE: usize = 256;
/// The maximum number of objects whose [`KeyEncodings`] are cached.
const MAX_CACHED_OBJECTS: usize = 1024;
/// How many keys of an object are checked for a deterministic encoding.
const MAX_CHECKED_KEYS: usize = 64;

/// An object that a program has opened.
pub(super) struct ObjectHandle<S: ExchangeProtocol> {
    pub(super) hub: Arc<ObjectHub<S>>,
    pub(super) id: S::Id,
    pub(super) decoder: EntryDecoder,
}

impl<S: ExchangeProtocol> ObjectHandle<S> {
    /// Calls `work` with the state and the object's keys, as decoded by this program's key type.
    pub(super) fn with_keys<R>(&self, mut work: impl FnMut(&mut S, &KeyEncodings) -> R) -> R {
        let id = &self.id;
        let keys = self.key_encodings();
        // This runs application code, which must not use the object itself.
        let mut keys = keys.lock();
        loop {
            let next = self.hub.with(|state| {
                let watch = || state.objects().watch(id, None);
                let watcher = *keys.watcher.get_or_insert_with(watch);
                let mut changed = Vec::new();
                while changed.len() < READ_BATCH_SIZE
                    && let Some(next) = state.objects().next_change(id, watcher, Waker::noop())
                {
                    changed.push((state.first_value(id, &next.key).is_some(), next.key));
                }
                if changed.is_empty() { Ok(work(state, &keys)) } else { Err(changed) }
            });
            let changed = match next {
                Ok(result) => return result,
                Err(changed) => changed,
            };
            for (is_stored, key) in changed {
                keys.update(key, is_stored, &self.decoder, S::name(id));
            }
        }
    }

    /// Like [`with_keys`](Self::with_keys), but `work` only does equality lookups. Most key types
    /// have a single encoding, so such lookups need no [`KeyEncodings`].
    pub(super) fn with_key_lookup<R>(&self, mut work: impl FnMut(&mut S, &KeyEncodings) -> R) -> R {
        if self.decoder.has_single_encoding {
            return self.hub.with(|state| work(state, &KeyEncodings::default()));
        }
        self.with_keys(work)
    }

    fn key_encodings(&self) -> Arc<Mutex<KeyEncodings>> {
        let mut all = self.hub.keys.lock();
        let keys = Arc::clone(all.entry((self.id.clone(), self.decoder.type_id)).or_default());
        if all.len() > MAX_CACHED_OBJECTS
            && let Some(((id, _), old)) =
                all.extract_if(.., |_, old| Arc::strong_count(old) == 1).next()
        {
            drop(all);
            let watcher = old.lock().watcher.take();
            self.hub
                .with(|state| watcher.inspect(|watcher| state.objects().unwatch(&id, *watcher)));
        }
        keys
    }

    /// Checks that a new key has a deterministic encoding, so that lookups will find it.
    pub(super) fn check_key(&self, key: &Encoded) -> Result<(), SharedError> {
        // Only lists can have a nondeterministic order.
        if self.decoder.has_single_encoding || !has_list(key, 2) {
            return Ok(());
        }
        let keys = self.key_encodings();
        let mut keys = keys.lock();
        if keys.checked_keys < MAX_CHECKED_KEYS {
            if !(self.decoder.is_deterministic)(key) {
                return Err(SharedError::Unordered);
            }
            keys.checked_keys += 1;
        }
        Ok(())
    }

    /// The next change for a watcher. `None` after the node has stopped.
    pub(super) fn poll_change(&self, watcher: u64, cx: &Context<'_>) -> Poll<Option<KeyChange>> {
        let next = self.with_key_lookup(|state, keys| {
            let PendingChange { key, was_present } =
                state.objects().next_change(&self.id, watcher, cx.waker())?;
            Some(KeyChange { values: state.values(&self.id, keys, &key), key, was_present })
        });
        let Some(mut change) = next else {
            return if self.hub.check_open().is_ok() { Poll::Pending } else { Poll::Ready(None) };
        };
        // The same key may still be stored under another encoding.
        if change.values.is_empty()
            && let Some(local) = self.decoder.reencode_if_different(&change.key, S::name(&self.id))
        {
            change.values =
                self.with_key_lookup(|state, keys| state.values(&self.id, keys, &local));
        }
        Poll::Ready(Some(change))
    }
}

/// Implements `SharedObject` for a type with these fields, and `Clone` and `Debug` without bounds
/// on its type parameters.
macro_rules! impl_shared_object {
    ($name:ident<$($param:ident),+> { $($field:ident),+ }) => {
        impl<$($param: nebula_codec::wire::Wire),+> $crate::state::SharedObject for $name<$($param),+> {}

        impl<$($param),+> Clone for $name<$($param),+> {
            fn clone(&self) -> Self {
                Self { $($field: self.$field.clone()),+ }
            }
        }

        impl<$($param),+> std::fmt::Debug for $name<$($param),+> {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let name = self.object.name();
                f.debug_struct(stringify!($name)).field("name", &name).finish_non_exhaustive()
            }
        }
    };
}
pub(super) use impl_shared_object;

/// A stream of a shared object's current content, followed by each change. Dropping it ends the
/// watch.
///
/// Unread changes to one key are coalesced into the latest, so a slow reader always catches up with
/// the current state. Implements [`Stream`].
///
/// Reading the stream is cancel safe: a dropped `next()` loses no item.
#[must_use = "changes stay pending until `next` is awaited"]
pub struct Watch<T> {
    object: Arc<dyn WatchedObject>,
    id: u64,
    decode: DecodeChange<T>,
}

/// Converts a change to a stream item. `None` if there is nothing to report.
pub(super) type DecodeChange<T> = fn(name: &str, change: &KeyChange) -> Option<T>;

/// A key that has changed.
pub(super) struct KeyChange {
    pub(super) key: Encoded,
    /// Whether the watcher has seen a value for this key before.
    pub(super) was_present: bool,
    /// The current values of the key.
    pub(super) values: Vec<Encoded>,
}

/// An object with watchers.
pub(super) trait WatchedObject: Send + Sync {
    /// The name, for logs.
    fn name(&self) -> &str;

    /// Adds a watcher, and returns its id.
    fn watch(&self) -> u64;

    /// The next change. `None` after the node has stopped.
    fn poll_next(&self, id: u64, cx: &mut Context<'_>) -> Poll<Option<KeyChange>>;

    /// Removes a watcher.
    fn unwatch(&self, id: u64);
}

impl<T> Watch<T> {
    pub(super) fn new(object: Arc<dyn WatchedObject>, decode: DecodeChange<T>) -> Self {
        let id = object.watch();
        Self { object, id, decode }
    }

    /// Receives the next change. Returns `None` once the node has stopped. This method is cancel
    /// safe.
    pub async fn next(&mut self) -> Option<T> {
        poll_fn(|cx| self.poll_change(cx)).await
    }

    fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        // A reading loop must yield to the tasks that receive changes.
        ready!(pin!(tokio::task::coop::consume_budget()).poll(cx));
        loop {
            let Some(change) = ready!(self.object.poll_next(self.id, cx)) else {
                return Poll::Ready(None);
            };
            if let Some(change) = (self.decode)(self.object.name(), &change) {
                return Poll::Ready(Some(change));
            }
        }
    }
}

impl<T> Stream for Watch<T> {
    type Item = T;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.get_mut().poll_change(cx)
    }
}

impl<T> Drop for Watch<T> {
    fn drop(&mut self) {
        self.object.unwatch(self.id);
    }
}

impl<T> fmt::Debug for Watch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("object", &self.object.name()).finish_non_exhaustive()
    }
}

/// A change of one key.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Change<K, V> {
    /// The key was inserted or updated, and now has this value.
    Put(K, V),
    /// The key was removed.
    Gone(K),
}
