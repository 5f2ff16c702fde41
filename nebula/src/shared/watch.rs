//! The changes of a shared object, as a stream: [`Watch`].

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::Stream;

use super::encoded::Encoded;

/// The changes of a shared object: first its content, then each change. Dropping it ends the watch.
///
/// Changes of one key that are not read yet become one: the last. So a slow reader never misses what
/// the object is now. It is also a [`Stream`].
#[must_use = "changes wait until `next` is awaited"]
pub struct Watch<T> {
    object: Arc<dyn WatchedObject>,
    id: u64,
    decode: DecodeChange<T>,
}

/// Makes an item of a change. `None` if there is nothing to tell, because this program cannot read it.
pub(super) type DecodeChange<T> = fn(name: &str, change: &KeyChange) -> Option<T>;

/// A key that has changed.
pub(super) struct KeyChange {
    pub(super) key: Encoded,
    /// Whether the watcher was told a value before.
    pub(super) was_there: bool,
    /// Its values now.
    pub(super) values: Vec<Encoded>,
}

/// An object with watchers.
pub(super) trait WatchedObject: Send + Sync {
    /// The name, for logs.
    fn name(&self) -> &str;

    /// Adds a watcher, and returns its id.
    fn watch(&self) -> u64;

    /// The next change. `None` after the node has stopped.
    fn poll_next(&self, id: u64, task: &mut Context<'_>) -> Poll<Option<KeyChange>>;

    /// Removes a watcher.
    fn unwatch(&self, id: u64);
}

impl<T> Watch<T> {
    pub(super) fn new(object: Arc<dyn WatchedObject>, decode: DecodeChange<T>) -> Self {
        let id = object.watch();
        Self { object, id, decode }
    }

    /// The next change. `None` when the node has stopped. It is cancel safe.
    pub async fn next(&mut self) -> Option<T> {
        poll_fn(|task| self.poll_change(task)).await
    }

    fn poll_change(&mut self, task: &mut Context<'_>) -> Poll<Option<T>> {
        // A loop that reads must let the tasks that receive changes run.
        ready!(pin!(tokio::task::coop::consume_budget()).poll(task));
        loop {
            let Some(change) = ready!(self.object.poll_next(self.id, task)) else {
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

    fn poll_next(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<T>> {
        self.get_mut().poll_change(task)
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
    /// The key has this value now.
    Put(K, V),
    /// The key has gone.
    Gone(K),
}
