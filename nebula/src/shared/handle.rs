//! One object, as a program with its types reads it: [`ObjectHandle`].

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use macula::sync::Mutex;

use super::SharedError;
use super::encoded::Encoded;
use super::equal_keys::{KeyForms, KeyReader};
use super::hub::ObjectHub;
use super::peers::ExchangeProtocol;
use super::watch::KeyChange;
use super::watchers::PendingChange;
use crate::builtin::cbor::has_list;

/// The number of changed keys that are taken at the same time, to read them.
const MAX_READ_AT_ONCE: usize = 256;
/// The number of objects whose keys are remembered as a program reads them.
const MAX_KEY_FORMS: usize = 1024;
/// The number of keys of an object that must be encoded in the same way each time.
const MIN_STABLE: usize = 64;

/// An object that a program has opened.
pub(super) struct ObjectHandle<S: ExchangeProtocol> {
    pub(super) hub: Arc<ObjectHub<S>>,
    pub(super) id: S::Id,
    pub(super) reader: KeyReader,
}

impl<S: ExchangeProtocol> ObjectHandle<S> {
    /// Calls `work` with the state and with the keys of the object, as this program reads them.
    pub(super) fn with_keys<R>(&self, mut work: impl FnMut(&mut S, &KeyForms) -> R) -> R {
        let (id, keys) = (&self.id, self.key_forms());
        // This runs code of the application, which must not use the object itself.
        let mut keys = keys.lock();
        loop {
            let next = self.hub.with(|state| {
                let watch = || state.objects().watch(id, None);
                let watcher = *keys.watcher.get_or_insert_with(watch);
                let mut changed = Vec::new();
                while changed.len() < MAX_READ_AT_ONCE
                    && let Some(next) = state.objects().next_change(id, watcher, Waker::noop())
                {
                    changed.push((state.values(id, &KeyForms::default(), &next.key), next.key));
                }
                if changed.is_empty() { Ok(work(state, &keys)) } else { Err(changed) }
            });
            match next {
                Ok(result) => return result,
                Err(changed) => changed
                    .into_iter()
                    .for_each(|(values, key)| keys.update(key, &values, &self.reader, S::name(id))),
            }
        }
    }

    /// Like [`with_keys`](Self::with_keys), but `work` only looks for keys that are equal. Most types of keys need
    /// nothing for that.
    pub(super) fn with_equal_keys<R>(&self, mut work: impl FnMut(&mut S, &KeyForms) -> R) -> R {
        if self.reader.has_one_form {
            return self.hub.with(|state| work(state, &KeyForms::default()));
        }
        self.with_keys(work)
    }

    fn key_forms(&self) -> Arc<Mutex<KeyForms>> {
        let mut all = self.hub.keys.lock();
        let keys = Arc::clone(all.entry((self.id.clone(), self.reader.types)).or_default());
        if all.len() > MAX_KEY_FORMS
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

    /// Checks that a new key will be found.
    pub(super) fn check_key(&self, key: &Encoded) -> Result<(), SharedError> {
        // Only lists can change their order.
        if self.reader.has_one_form || !has_list(key, 2) {
            return Ok(());
        }
        let keys = self.key_forms();
        let mut keys = keys.lock();
        if keys.stable < MIN_STABLE {
            if !(self.reader.is_stable)(key) {
                return Err(SharedError::Unordered);
            }
            keys.stable += 1;
        }
        Ok(())
    }

    /// The next change for a watcher. `None` after the node has stopped.
    pub(super) fn poll_change(&self, watcher: u64, task: &Context<'_>) -> Poll<Option<KeyChange>> {
        let next = self.with_equal_keys(|state, keys| {
            let PendingChange { key, was_there } =
                state.objects().next_change(&self.id, watcher, task.waker())?;
            Some(KeyChange { values: state.values(&self.id, keys, &key), key, was_there })
        });
        let Some(mut change) = next else {
            return if self.hub.check_open().is_ok() { Poll::Pending } else { Poll::Ready(None) };
        };
        // The same key may still be stored in another form.
        if change.values.is_empty()
            && let Some(own) = self.reader.other_form(&change.key, S::name(&self.id))
        {
            change.values = self.with_equal_keys(|state, keys| state.values(&self.id, keys, &own));
        }
        Poll::Ready(Some(change))
    }
}

/// Implements `SharedObject` for a type with these fields, and `Clone` and `Debug` whatever its parameters implement.
macro_rules! impl_shared_object {
    ($name:ident<$($param:ident),+> { $($field:ident),+ }) => {
        impl<$($param: nebula::codec::Wire),+> $crate::shared::SharedObject for $name<$($param),+> {}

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
