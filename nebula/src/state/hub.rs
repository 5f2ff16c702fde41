//! A node's replica of one kind of shared object, and the tasks that replicate its changes to
//! peers.
//!
//! A node has two `ObjectHub`s: one for presence, and one for counters, registers, sets and maps.
//! They are unrelated to the hubs of leaves. Each wraps a sans-I/O `ExchangeProtocol` in a mutex,
//! and supplies its tasks and timers:
//!
//! - `replicate` serves the service through which peers send their changes.
//! - `follow_peers` watches the directory, and starts one `send` task per peer.
//! - `send` asks the protocol for the next message, sends it, and passes the reply back.
//!
//! A local write goes through `change`, which wakes the `send` tasks. Callers that wait for
//! acknowledgements or for a sync are woken by `notify_progress`.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::backoff::Backoff;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::SharedError;
use super::key_forms::KeyEncodings;
use super::metrics::SharedMetrics;
use super::protocol::{ExchangeProtocol, SendDecision};
use crate::call::error::CallError;
use crate::call::reply::NodeRef;
use crate::contract::wire_keys::RUN_METADATA;
use crate::node::Node;
use crate::node::support::{node_of, run_in_task, spawn};
use crate::serve::discovery::ServiceInstance;
use crate::serve::instance::Service;

/// How long [`ObjectHub::wait_for_acks`] waits.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long [`ObjectHub::synced`] waits.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// The key forms of objects, by object id and by the Rust types used to read them. A *form* is one
/// of several encodings of an equal key: see `key_forms.rs`.
type KeyEncodingsByObject<I> = BTreeMap<(I, TypeId), Arc<Mutex<KeyEncodings>>>;

/// A node's state for one kind of object.
pub(super) struct ObjectHub<S: ExchangeProtocol> {
    state: Mutex<S>,
    /// The key forms of objects, for each set of types that reads them.
    pub(super) keys: Mutex<KeyEncodingsByObject<S::Id>>,
    /// Signalled when there is something to send.
    pub(super) changed: watch::Sender<()>,
    /// Signalled when a peer has acknowledged changes, or has sent changes of its own.
    progress: watch::Sender<()>,
    /// Why this node is not replicating, if it failed to start or has stopped.
    closed: OnceLock<SharedError>,
    /// Set when a stopping node is about to hand its last changes over to its peers.
    rejects_writes: AtomicBool,
    /// Cancelled after `closed` is set.
    stopping: CancellationToken,
    metrics: SharedMetrics,
}

impl<S: ExchangeProtocol> ObjectHub<S> {
    pub(super) fn new(state: S, node: &Node, kind: &'static str) -> Self {
        let changed = watch::Sender::default();
        let progress = watch::Sender::default();
        let closed = OnceLock::new();
        let stopping = CancellationToken::new();
        if node.server().unfinished.application_stopped.is_cancelled() {
            closed.set(SharedError::NodeStopped).discard("set only here");
        }
        let state = Mutex::new(state);
        let metrics = SharedMetrics::new(node.name(), kind);
        let (keys, rejects_writes) = Default::default();
        Self { state, keys, changed, progress, closed, rejects_writes, stopping, metrics }
    }

    /// Calls `work` with the locked state, and then wakes the watchers of changed objects and
    /// updates the metrics. `work` must not run application code.
    pub(super) fn with<R>(&self, work: impl FnOnce(&mut S) -> R) -> R {
        let mut state = self.state.lock();
        let result = work(&mut state);
        let wakers = state.objects().take_wakers();
        let stats = state.stats();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        self.metrics.set(stats);
        result
    }

    /// Mutates the state, and replicates the change.
    pub(super) fn change<R>(
        &self,
        work: impl FnOnce(&mut S) -> Result<R, SharedError>,
    ) -> Result<R, SharedError> {
        // Checked under the lock, so that nothing is changed after `close` has returned.
        let result = self.with(|state| self.check_writable().and_then(|()| work(state)))?;
        self.notify_changed();
        Ok(result)
    }

    /// Fails if this node is not replicating, or has stopped.
    pub(super) fn check_open(&self) -> Result<(), SharedError> {
        self.closed.get().cloned().map_or(Ok(()), Err)
    }

    /// Like [`check_open`](Self::check_open), but also fails during the final handover.
    pub(super) fn check_writable(&self) -> Result<(), SharedError> {
        self.check_open()?;
        if self.rejects_writes.load(Ordering::SeqCst) {
            Err(SharedError::NodeStopped)
        } else {
            Ok(())
        }
    }

    /// Rejects all further writes. Replication continues.
    pub(super) fn reject_writes(&self) {
        self.rejects_writes.store(true, Ordering::SeqCst);
    }

    /// Waits until this node stops replicating.
    pub(super) async fn closed(&self) {
        self.stopping.cancelled().await;
    }

    /// Signals that there is something to send.
    pub(super) fn notify_changed(&self) {
        self.changed.send_replace(());
    }

    /// Signals replication progress: this node or a peer has received changes.
    pub(super) fn notify_progress(&self) {
        self.progress.send_replace(());
    }

    pub(super) fn watch_progress(&self, node: &Node) -> ProgressWatch {
        ProgressWatch { progress: self.progress.subscribe(), view: node.mesh().watch_view() }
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
            progress.changed().await.discard("the sender outlives this wait");
        }
    }

    /// Waits until `nodes` peers have acknowledged all changes that this node has made so far.
    pub(super) async fn wait_for_acks(
        self: Arc<Self>,
        node: &Node,
        nodes: usize,
    ) -> Result<(), SharedError> {
        let wait = async move {
            let deadline = Instant::now() + ACK_TIMEOUT;

            // The number of the last change is not final while a starting node may still renumber
            // its changes, or while a removal waits for the initial sync.
            self.wait_until(|| !self.with(|state| state.is_buffering())).await?;
            let removed =
                self.wait_until(|| nodes == 0 || !self.with(|state| state.has_pending_removals()));
            let unconfirmed = SharedError::NotConfirmed { reached: 0, wanted: nodes };
            timeout_at(deadline, removed).await.map_err(|_| unconfirmed)??;

            let last_change = self.with(|state| {
                state.flush_buffered();
                state.last_change()
            });
            self.notify_changed();

            let acked_peer_count = || self.with(|state| state.peers().count_acked(last_change));
            match timeout_at(deadline, self.wait_until(|| acked_peer_count() >= nodes)).await {
                Ok(result) => result,
                Err(_) => {
                    Err(SharedError::NotConfirmed { reached: acked_peer_count(), wanted: nodes })
                }
            }
        };
        run_in_task(node, wait).await
    }

    /// Waits until `missing` returns `None`. Until then, `missing` lists the known nodes whose
    /// state has not arrived, for the timeout error.
    pub(super) async fn synced(
        self: Arc<Self>,
        node: &Node,
        missing: impl Fn(&Node, &Self) -> Option<Vec<NodeRef>> + Send + Sync + 'static,
    ) -> Result<(), SharedError> {
        let task_node = node.clone();
        let wait = async move {
            let deadline = Instant::now() + SYNC_TIMEOUT;
            let mut progress = self.watch_progress(&task_node);
            loop {
                self.check_open()?;
                let Some(missing) = missing(&task_node, &self) else { return Ok(()) };
                if deadline <= Instant::now() {
                    return Err(SharedError::NotSynced(missing));
                }
                timeout_at(deadline, progress.changed()).await.discard("the loop checks again");
            }
        };
        run_in_task(node, wait).await
    }

    /// Stops replication. Reads still work.
    pub(super) fn close(&self, reason: SharedError) {
        self.closed.set(reason).discard("the first reason counts");
        self.stopping.cancel();
        self.with(|state| state.objects().wake_all());
        self.notify_changed();
        self.notify_progress();
    }
}

/// Watches replication progress and the directory, since no message signals a node's departure.
pub(super) struct ProgressWatch {
    progress: watch::Receiver<()>,
    view: watch::Receiver<u64>,
}

impl ProgressWatch {
    /// Waits for a change since the last call.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            _ = self.progress.changed() => {}
            Ok(()) = self.view.changed() => {}
        }
    }
}

/// The batching interval between two sends to a peer. Beyond [`PEERS_PER_INTERVAL`] peers, the
/// interval scales with the peer count, which bounds the call rate of a node that writes
/// continuously.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
const PEERS_PER_INTERVAL: usize = 32;

/// The backoff after a failed send.
const SEND_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));

/// Sends messages to other nodes.
pub(super) trait PeerClient<S: ExchangeProtocol>: Send + Sync + 'static {
    fn send(
        &self,
        peer: NodeId,
        message: S::Message,
    ) -> impl Future<Output = Result<S::Answer, CallError>> + Send;
}

impl<S: ExchangeProtocol> ObjectHub<S> {
    /// Replicates with all nodes that serve the same service, until the hub is [closed](Self::close).
    /// `run` is a random id that distinguishes this node's runs.
    ///
    /// If the node is already shutting down, it cannot start the service. It then receives no
    /// changes, but still sends its own.
    pub(super) async fn replicate(
        self: Arc<Self>,
        node: Node,
        name: &str,
        service: Service,
        run: u64,
        client: impl PeerClient<S>,
    ) {
        let service = match node.serve(service.metadata(RUN_METADATA, format!("{run:x}"))).await {
            Ok(service) => Some(service),
            Err(_) if node.has_stopped_admitting() => None,
            Err(error) => {
                tracing::error!(
                    target: "nebula::shared::hub",
                    %error,
                    "cannot start shared state replication"
                );
                return self.close(error.into());
            }
        };

        let ended = async {
            if let Some(service) = service {
                service.watch().wait_for(|status| status.has_ended()).await.discard("it is gone");
            }
            // During a graceful shutdown, sending outlasts the service, until the hub is closed.
            if node.has_stopped_admitting() && !node.has_stopped() {
                self.closed().await;
            }
        };

        tokio::select! {
            () = Arc::clone(&self).follow_peers(node.clone(), name.into(), Arc::new(client)) => {}
            () = ended => {}
        }
        self.close(SharedError::NodeStopped);
    }

    /// Sends changes to all nodes that serve the service, as they join and leave.
    async fn follow_peers(
        self: Arc<Self>,
        node: Node,
        service: String,
        client: Arc<impl PeerClient<S>>,
    ) {
        let mut instances = node.cluster().watch(move |cluster| cluster.instances(&service));
        while let Some(instances) = instances.changed().await {
            let listed =
                instances.into_iter().filter(|instance| !instance.local).filter_map(listed_peer);
            let listed = listed.collect();
            for peer in self.with(|state| state.set_peers(listed)) {
                spawn(&node, Arc::clone(&self).send(peer, Arc::clone(&client)));
            }
            self.notify_changed();
            self.notify_progress();
        }
    }

    /// Sends all changes to another node until it leaves.
    async fn send(self: Arc<Self>, peer: Arc<NodeRef>, client: Arc<impl PeerClient<S>>) {
        let mut changed = self.changed.subscribe();
        let mut backoff = SEND_BACKOFF;
        loop {
            changed.mark_unchanged();
            if self.check_open().is_err() {
                return;
            }

            // `last_change` is read with the message, to tell later whether the peer has caught up.
            let (next, last_change) = self.with(|state| {
                // A restarted peer has its own send task.
                let is_present = state.peers().has(&peer);
                let next = if is_present { state.next(peer.id) } else { SendDecision::Left };
                (next, state.last_change())
            });
            let message = match next {
                SendDecision::Left => return,
                SendDecision::Idle => {
                    changed.changed().await.discard("the sender outlives this wait");
                    continue;
                }
                SendDecision::Send(message) => message,
            };

            let answer = client.send(peer.id, message).await;
            let answer = answer
                .inspect_err(|error| {
                    tracing::debug!(
                        target: "nebula::shared::hub",
                        %error,
                        "cannot send shared state; retrying"
                    )
                })
                .ok();

            // `is_progress` means that the next message may follow without a backoff. `acked` is
            // the last local change that the peer has acknowledged, or `None` until it reports one.
            let (is_progress, acked, peers) = self.with(|state| {
                let is_progress = state.peers().has(&peer) && state.on_reply(peer.id, answer);
                let acked = state.peers().get(peer.id).and_then(|peer| peer.acked);
                (is_progress, acked, state.peers().len())
            });
            if is_progress && acked.is_none() {
                // After a change of the writer id, all peers must report their positions again.
                self.notify_changed();
            }

            // A reply that acknowledges nothing new may still complete a handover.
            self.notify_progress();
            if !is_progress {
                sleep(backoff.next_delay()).await;
                continue;
            }

            backoff.reset();

            // A peer that has caught up gets further changes in batches.
            let has_caught_up = acked.is_some_and(|acked| acked >= last_change);
            if has_caught_up {
                sleep(BATCH_INTERVAL * (peers / PEERS_PER_INTERVAL).max(1) as u32).await;
            }
        }
    }
}

/// The node and run id of a service instance in the directory.
fn listed_peer(instance: ServiceInstance) -> Option<(NodeId, (NodeRef, u64))> {
    let run = run_id(&instance)?;
    Some((instance.node, (node_of(instance), run)))
}

/// The run id that a service instance announces.
fn run_id(instance: &ServiceInstance) -> Option<u64> {
    u64::from_str_radix(instance.metadata.get(RUN_METADATA)?, 16).ok()
}
