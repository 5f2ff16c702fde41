//! The state of one kind of shared objects on a node.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use macula::sync::Mutex;
use nebula::Node;
use nebula::call::NodeRef;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::SharedError;
use super::equal_keys::KeyForms;
use super::metrics::SharedMetrics;
use super::peers::ExchangeProtocol;
use crate::builtin::run_in_task;

/// How long [`ObjectHub::confirmed`] waits.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long [`ObjectHub::synced`] waits.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
const SYNC_PERIOD: Duration = Duration::from_millis(20);

/// The keys of objects, by the id of the object and the types of the program.
type KeysOfObjects<I> = BTreeMap<(I, TypeId), Arc<Mutex<KeyForms>>>;

/// The state of one kind of objects on a node.
pub(super) struct ObjectHub<S: ExchangeProtocol> {
    state: Mutex<S>,
    /// The keys of objects, as they are read with some types.
    pub(super) keys: Mutex<KeysOfObjects<S::Id>>,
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

impl<S: ExchangeProtocol> ObjectHub<S> {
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
        let (wakers, stats) = (state.objects().take_wakers(), state.stats());
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        self.metrics.set(stats);
        result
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
            let last = self.with(|state| {
                state.write_gathered();
                state.last_change()
            });
            self.notify_changed();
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

    /// Ends the exchange. Reading still works.
    pub(super) fn close(&self, reason: SharedError) {
        let _ = self.closed.set(reason);
        self.stopping.cancel();
        self.with(|state| state.objects().wake_all());
        self.notify_changed();
        self.notify_progress();
    }
}
