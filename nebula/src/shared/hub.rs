//! The state of one kind of shared objects on a node.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::iter::once;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use macula::sync::Mutex;
use nebula::call::NodeRef;
use nebula::{Node, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::SharedError;
use super::encoded::Encoded;
use super::equal_keys::{KeyReader, ReadKeys};
use super::hand_over::hand_over;
use super::metrics::{Figures, SharedMetrics};
use super::objects::ObjectTable;
use super::peers::{DirectoryPeers, Next, Peers};
use super::watchers::ChangedKey;
use crate::builtin::cbor::has_list;
use crate::builtin::{other_services_stopped, run_in_task};

/// The number of changed keys that are taken at the same time, to read them.
const MAX_READ_AT_ONCE: usize = 256;
/// The number of objects whose keys are remembered as a program reads them.
const MAX_READ_KEYS: usize = 1024;
/// The number of keys of an object that must be encoded in the same way each time.
const MIN_STABLE: usize = 64;

/// How long [`Hub::confirmed`] waits.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long [`Hub::synced`] waits.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
const SYNC_PERIOD: Duration = Duration::from_millis(20);

/// The state of one kind of objects: the rules, without a clock, tasks or a network.
pub(super) trait ExchangeProtocol: Send + 'static {
    /// Whether changes matter after their node has left. Then it hands them over before it stops.
    const IS_LASTING: bool;
    /// What it remembers of another node.
    type Peer: Default + Send;
    /// What one node sends to another.
    type Message: Send + 'static;
    type Answer: Send + 'static;
    /// The id of an object.
    type Id: Clone + Ord + Send + 'static;
    /// What an object has for a key.
    type Entry;

    fn objects(&mut self) -> &mut ObjectTable<Self::Id, Self::Entry>;

    /// What is shown for keys that are equal.
    fn values<'k>(&self, id: &Self::Id, keys: impl Iterator<Item = &'k Encoded>) -> Vec<Encoded>;

    fn peers(&mut self) -> &mut Peers<Self::Peer>;

    /// Sets the other nodes that are there. Returns those that are new.
    fn set_peers(&mut self, listed: DirectoryPeers) -> Vec<Arc<NodeRef>>;

    /// Turns what was gathered into changes.
    fn write_gathered(&mut self) {}

    /// The number of the last change of this node.
    fn last_change(&self) -> u64;

    /// What to send to another node.
    fn next(&mut self, peer: NodeId) -> Next<Self::Message>;

    /// Another node has answered the last message, or `None`. Returns whether the next one may follow at
    /// once.
    fn answered(&mut self, peer: NodeId, answer: Option<Self::Answer>) -> bool;

    fn figures(&self) -> Figures;

    /// Begins to hand over to the other nodes what must outlive this one. With `only_sends`, they cannot fetch it
    /// any more. Returns whether there is anything.
    fn begin_hand_over(&mut self, _only_sends: bool) -> bool {
        false
    }

    /// Whether another node has all of that.
    fn has_handed_over(&self, _to: NodeId) -> bool {
        true
    }

    /// How often others have fetched something.
    fn fetches(&self) -> u64 {
        0
    }
}

/// The keys of objects, by the id of the object and the types of the program.
type KeysOfObjects<I> = BTreeMap<(I, TypeId), Arc<Mutex<ReadKeys>>>;

/// The state of one kind of objects on a node.
pub(super) struct Hub<S: ExchangeProtocol> {
    state: Mutex<S>,
    /// The keys of objects, as they are read with some types.
    keys: Mutex<KeysOfObjects<S::Id>>,
    /// Changed when there is something to send.
    pub(super) changed: watch::Sender<()>,
    /// Changed when another node has confirmed changes, or has sent its own.
    progress: watch::Sender<()>,
    /// Why this node does not take part, or does not any more.
    closed: OnceLock<SharedError>,
    /// Cancelled after `closed` is set.
    stopping: CancellationToken,
    metrics: SharedMetrics,
}

impl<S: ExchangeProtocol> Hub<S> {
    pub(super) fn new(state: S, node: &Node, kind: &'static str) -> Self {
        let (changed, progress) = (watch::Sender::default(), watch::Sender::default());
        let (closed, stopping) = (OnceLock::new(), CancellationToken::new());
        if node.mesh().is_draining() {
            let _ = closed.set(SharedError::NodeStopped);
        }
        let (state, metrics) = (Mutex::new(state), SharedMetrics::new(node.name(), kind));
        Self { state, keys: Mutex::default(), changed, progress, closed, stopping, metrics }
    }

    /// Calls `work` with the state. It must not run code of the application.
    pub(super) fn with<R>(&self, work: impl FnOnce(&mut S) -> R) -> R {
        let mut state = self.state.lock();
        let result = work(&mut state);
        let (wakers, figures) = (state.objects().take_wakers(), state.figures());
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        self.metrics.set(figures);
        result
    }

    /// Calls `work` with the state and with the keys of an object, as the reader reads them.
    pub(super) fn with_keys<R>(
        &self,
        (id, name, reader): (&S::Id, &str, &KeyReader),
        mut work: impl FnMut(&mut S, &ReadKeys) -> R,
    ) -> R {
        let keys = self.read_keys(id, reader);
        // This runs code of the application, which must not use the object itself.
        let mut keys = keys.lock();
        loop {
            let next = self.with(|state| {
                let watch = || state.objects().watch(id, None);
                let watcher = *keys.watcher.get_or_insert_with(watch);
                let mut changed = Vec::new();
                while changed.len() < MAX_READ_AT_ONCE
                    && let Some(next) = state.objects().next_change(id, watcher, Waker::noop())
                {
                    changed.push((state.values(id, once(&next.key)), next.key));
                }
                if changed.is_empty() { Ok(work(state, &keys)) } else { Err(changed) }
            });
            match next {
                Ok(result) => return result,
                Err(changed) => changed
                    .into_iter()
                    .for_each(|(values, key)| keys.update(key, &values, reader, name)),
            }
        }
    }

    /// Like [`with_keys`](Self::with_keys), but `work` only looks for keys that are equal. Most types of keys need
    /// nothing for that.
    pub(super) fn with_equal_keys<R>(
        &self,
        object: (&S::Id, &str, &KeyReader),
        mut work: impl FnMut(&mut S, &ReadKeys) -> R,
    ) -> R {
        if object.2.has_one_form {
            return self.with(|state| work(state, &ReadKeys::default()));
        }
        self.with_keys(object, work)
    }

    fn read_keys(&self, id: &S::Id, reader: &KeyReader) -> Arc<Mutex<ReadKeys>> {
        let mut all = self.keys.lock();
        let keys = Arc::clone(all.entry((id.clone(), reader.types)).or_default());
        if all.len() > MAX_READ_KEYS
            && let Some(((id, _), old)) =
                all.extract_if(.., |_, old| Arc::strong_count(old) == 1).next()
        {
            drop(all);
            let watcher = old.lock().watcher.take();
            self.with(|state| watcher.inspect(|watcher| state.objects().unwatch(&id, *watcher)));
        }
        keys
    }

    /// Checks that a new key will be found.
    pub(super) fn check_key(
        &self,
        id: &S::Id,
        reader: &KeyReader,
        key: &Encoded,
    ) -> Result<(), SharedError> {
        // Only lists can change their order.
        if reader.has_one_form || !has_list(key, 2) {
            return Ok(());
        }
        let keys = self.read_keys(id, reader);
        let mut keys = keys.lock();
        if keys.stable < MIN_STABLE {
            if !(reader.is_stable)(key) {
                return Err(SharedError::Unordered);
            }
            keys.stable += 1;
        }
        Ok(())
    }

    /// Changes the state, and sends the change.
    pub(super) fn change<R>(
        &self,
        work: impl FnOnce(&mut S) -> Result<R, SharedError>,
    ) -> Result<R, SharedError> {
        // Checked under the lock, so that nothing is changed after `close` has returned.
        let result = self.with(|state| self.check_open().and_then(|()| work(state)))?;
        self.notify_changed();
        Ok(result)
    }

    /// The next change of an object for a watcher. `None` after the node has stopped.
    pub(super) fn poll_change(
        &self,
        id: &S::Id,
        watcher: u64,
        task: &Context<'_>,
    ) -> Poll<Option<ChangedKey>> {
        match self.with(|state| state.objects().next_change(id, watcher, task.waker())) {
            Some(change) => Poll::Ready(Some(change)),
            None if self.check_open().is_err() => Poll::Ready(None),
            None => Poll::Pending,
        }
    }

    /// Like [`poll_change`](Self::poll_change), with what `read` returns for the changed key at the same moment.
    pub(super) fn poll_change_with<R>(
        &self,
        object: (&S::Id, &str, &KeyReader),
        watcher: u64,
        task: &Context<'_>,
        read: impl Fn(&mut S, &ReadKeys, &Encoded) -> R,
    ) -> Poll<Option<(ChangedKey, R)>> {
        let next = self.with_equal_keys(object, |state, keys| {
            let change = state.objects().next_change(object.0, watcher, task.waker())?;
            let values = read(state, keys, &change.key);
            Some((change, values))
        });
        match next {
            Some(change) => Poll::Ready(Some(change)),
            None if self.check_open().is_err() => Poll::Ready(None),
            None => Poll::Pending,
        }
    }

    /// An error if this node does not take part, or has stopped.
    pub(super) fn check_open(&self) -> Result<(), SharedError> {
        self.closed.get().cloned().map_or(Ok(()), Err)
    }

    /// Waits until this node does not take part any more.
    pub(super) async fn closed(&self) {
        self.stopping.cancelled().await;
    }

    /// There is something to send.
    pub(super) fn notify_changed(&self) {
        self.changed.send_replace(());
    }

    /// Something has arrived, here or at another node.
    pub(super) fn notify_progress(&self) {
        self.progress.send_replace(());
    }

    /// Waits until `is_done` returns `true`, or the node has stopped.
    pub(super) async fn wait_until(&self, is_done: impl Fn() -> bool) -> Result<(), SharedError> {
        let mut progress = self.progress.subscribe();
        loop {
            progress.mark_unchanged();
            self.check_open()?;
            if is_done() {
                return Ok(());
            }
            let _ = progress.changed().await;
        }
    }

    /// Waits until so many other nodes have all changes that this node has made until now.
    pub(super) async fn confirmed(
        self: Arc<Self>,
        node: &Node,
        nodes: usize,
    ) -> Result<(), SharedError> {
        let wait = async move {
            let last = self.last_change();
            let reached = || self.with(|state| state.peers().count_confirmed(last));
            match timeout(CONFIRM_TIMEOUT, self.wait_until(|| reached() >= nodes)).await {
                Ok(result) => result,
                Err(_) => Err(SharedError::NotConfirmed { reached: reached(), wanted: nodes }),
            }
        };
        run_in_task(node, wait).await
    }

    /// Waits until `missing` returns `None`. Otherwise it returns the nodes from which something is missing, as far
    /// as they are known.
    pub(super) async fn synced(
        self: Arc<Self>,
        node: &Node,
        missing: impl Fn(&Node, &Self) -> Option<Vec<NodeRef>> + Send + Sync + 'static,
    ) -> Result<(), SharedError> {
        let owned = node.clone();
        let wait = async move {
            let over = Instant::now() + SYNC_TIMEOUT;
            let mut progress = self.progress.subscribe();
            loop {
                progress.mark_unchanged();
                self.check_open()?;
                let Some(missing) = missing(&owned, &self) else { return Ok(()) };
                if over <= Instant::now() {
                    return Err(SharedError::NotSynced(missing));
                }
                // Nodes also leave without a message.
                let _ = timeout(SYNC_PERIOD, progress.changed()).await;
            }
        };
        run_in_task(node, wait).await
    }

    /// The number of the last change of this node. All up to it are being sent.
    fn last_change(&self) -> u64 {
        let last = self.with(|state| {
            state.write_gathered();
            state.last_change()
        });
        self.notify_changed();
        last
    }

    /// Ends the exchange because the node stops. The services of the application may use the objects until they
    /// have stopped too.
    pub(super) async fn finish(&self, node: Option<Node>) {
        if let Some(node) = node {
            other_services_stopped(&node).await;
            hand_over(self, &node, true).await;
        }
        self.close(SharedError::NodeStopped);
    }

    /// Ends the exchange. Reading still works.
    pub(super) fn close(&self, reason: SharedError) {
        let _ = self.closed.set(reason);
        self.stopping.cancel();
        self.with(|state| state.objects().wake_all());
        self.notify_changed();
        self.notify_progress();
    }
}
