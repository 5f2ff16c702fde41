//! The service through which nodes exchange their changes.
//!
//! A node's first use of a counter, register, set or map creates its `ReplicatedHub`. That starts
//! the service `ReplicaContract` and the background tasks, which call the same service on the other
//! nodes. The rules of the exchange are in `logic/exchange.rs`, and the reuse of writer ids is
//! explained in `logic/writer_ids.rs`.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use macula::identity::NodeId;
use macula_macros::{api, service};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify};
use tokio::time::sleep;

use super::custody::run_maintenance;
use super::fetch::{OutgoingTransfers, first_chunk, run_anti_entropy};
use super::logic::exchange::{Answer, Message, ReplicatedState};
use super::logic::replica::Replica;
use super::logic::versions::{ChangeId, Seen};
use super::reclaim::reclaim;
use crate::call::error::CallError;
use crate::contract::context::Context;
use crate::node::Node;
use crate::node::support::spawn;
use crate::serve::instance::Service;
use crate::state::hub::{ObjectHub, PeerClient};
use crate::state::protocol::ExchangeProtocol as _;

/// The batching interval for counter additions.
const COUNTER_FLUSH_INTERVAL: Duration = Duration::from_millis(10);
/// The timeout of a push grows with its size, or a slow link would repeat it forever.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BYTES_PER_SECOND: usize = 8 << 10;

/// A node's replica, with the state of its replication tasks.
pub(super) struct ReplicatedHub {
    pub(super) hub: Arc<ObjectHub<ReplicatedState>>,
    /// Notified when something was added to a counter.
    pub(super) counter_changed: Notify,
    pub(super) transfers: OutgoingTransfers,
    /// Held while state is copied for transfer to another node.
    pub(super) copy_lock: Arc<Mutex<()>>,
    /// Locked during a merge, and by tasks that must not see a partial merge.
    pub(super) merge_lock: Arc<Mutex<()>>,
    /// Locked while writer ids are reclaimed.
    pub(super) reclaim_lock: Mutex<()>,
    /// Whether persistence is enabled. Locked while it starts.
    #[cfg(feature = "persist")]
    pub(super) is_persisted: Mutex<bool>,
}

impl ReplicatedHub {
    /// The hub of a node. The first call starts replication.
    pub(super) fn for_node(node: &Node) -> Arc<Self> {
        Self::prepare(node, |state| state.initial_sync.is_in_use = true)
    }

    /// Like [`for_node`](Self::for_node). `prepare` runs before a new hub answers any peer.
    pub(super) fn prepare(node: &Node, prepare: impl FnOnce(&mut ReplicatedState)) -> Arc<Self> {
        let mut is_new = false;
        let hub = node.extensions().get_or_insert_with(|| {
            is_new = true;
            let mut state = ReplicatedState::new(Replica::new(rand::random()));
            state.start_buffering();
            Self {
                hub: Arc::new(ObjectHub::new(state, node, "replicated")),
                counter_changed: Notify::new(),
                transfers: OutgoingTransfers::default(),
                copy_lock: Arc::default(),
                merge_lock: Arc::default(),
                reclaim_lock: Mutex::default(),
                #[cfg(feature = "persist")]
                is_persisted: Mutex::default(),
            }
        });

        hub.with(prepare);
        if is_new {
            let handler = ReplicaService { hub: Arc::clone(&hub), upgrade_node: node.downgrade() };
            let service = Service::new(handler);
            let client = ReplicaContractClient::new(node);
            let writer_id = hub.with(|state| state.replica.writer());
            spawn(
                node,
                Arc::clone(&hub.hub).replicate(node.clone(), SERVICE, service, writer_id, client),
            );
            spawn(node, run_anti_entropy(Arc::clone(&hub), node.clone()));
            spawn(node, run_maintenance(Arc::clone(&hub), node.clone()));
            spawn(node, Arc::clone(&hub).flush_counters());
        }
        hub
    }

    /// Turns the additions that counters have accumulated into changes, until the hub closes.
    async fn flush_counters(self: Arc<Self>) {
        loop {
            tokio::select! {
                () = self.counter_changed.notified() => {}
                () = self.closed() => return,
            }
            self.with(ReplicatedState::flush_buffered);
            // Always notify, because another task may have flushed the additions.
            self.notify_changed();
            sleep(COUNTER_FLUSH_INTERVAL).await;
        }
    }
}

impl Deref for ReplicatedHub {
    type Target = Arc<ObjectHub<ReplicatedState>>;

    fn deref(&self) -> &Self::Target {
        &self.hub
    }
}

impl PeerClient<ReplicatedState> for ReplicaContractClient {
    async fn send(&self, peer: NodeId, message: Message) -> Result<Answer, CallError> {
        let transfer_time = Duration::from_secs((message.bytes() / MIN_BYTES_PER_SECOND) as u64);
        self.exchange(message).timeout(EXCHANGE_TIMEOUT + transfer_time).to(peer).no_wait().await
    }
}

/// The service that other nodes call, with a weak handle to its node.
struct ReplicaService {
    hub: Arc<ReplicatedHub>,
    upgrade_node: Box<dyn Fn() -> Option<Node> + Send + Sync>,
}

impl ReplicaContract for ReplicaService {
    async fn exchange(&self, cx: &Context, message: Message) -> Answer {
        let Some(caller) = cx.caller() else { return Answer::Behind };
        let merge_lock = self.hub.merge_lock.lock().await;
        let answer = self.hub.with(|state| state.receive(caller.id, message));
        drop(merge_lock);
        self.hub.notify_progress();
        answer
    }

    async fn fetch(&self, cx: &Context, since: Seen) -> Option<FirstPiece> {
        let caller = cx.caller()?;
        self.hub.with(|state| state.record_fetch(caller.id, Some(&since)));
        self.hub.buffering_stopped().await;
        first_chunk(&self.hub, caller.id, &since).await
    }

    async fn fetch_more(&self, cx: &Context, transfer: u64, position: u64) -> Option<Bytes> {
        let caller = cx.caller()?.id;
        self.hub.with(|state| state.record_fetch(caller, None));
        self.hub.transfers.next(caller, transfer, position)
    }

    async fn borrow_id(&self) -> Option<ChangeId> {
        self.hub.with(ReplicatedState::take_spare_id)
    }

    async fn accept_ids(&self, ids: Vec<ChangeId>) -> bool {
        // The caller's last changes may be waiting for this lock.
        let _merging = self.hub.merge_lock.lock().await;
        self.hub.with(|state| state.accept_ids(&ids))
    }

    async fn owned_ids(&self) -> Option<Vec<u64>> {
        self.hub.with(|state| state.owned_ids())
    }

    async fn reclaim_ids(&self) -> Result<u64, String> {
        reclaim(&self.hub, &(self.upgrade_node)().ok_or("the node has stopped")?).await
    }
}

/// The service name, which the directory lists for each participating node.
pub(super) const SERVICE: &str = crate::contract::info::REPLICA_SERVICE;

/// Served by each node that uses a counter, a register, a set or a map.
#[service(global, name = "nebula.replica")]
pub(super) trait ReplicaContract {
    /// Applies the caller's changes, or compares version vectors. Safe to retry.
    #[api(idempotent, timeout = "10s")]
    async fn exchange(&self, cx: &Context, message: Message) -> Answer;

    /// Returns the delta after the version vector `since`, or its first chunk. `None` if this node
    /// cannot send its state now.
    #[api(idempotent, timeout = "10s")]
    async fn fetch(&self, cx: &Context, since: Seen) -> Option<FirstPiece>;

    /// Returns the chunk that starts at `position`. `None` if the caller has started another
    /// transfer, or this transfer has expired.
    #[api(idempotent, timeout = "10s")]
    async fn fetch_more(&self, cx: &Context, transfer: u64, position: u64) -> Option<Bytes>;

    /// Transfers a spare writer id to the caller, as the last change under that id.
    #[api(timeout = "1s")]
    async fn borrow_id(&self) -> Option<ChangeId>;

    /// Transfers writer ids from the caller, unless the reply is `false`. Must not be retried,
    /// because the ids may have moved on.
    #[api(timeout = "1s")]
    async fn accept_ids(&self, ids: Vec<ChangeId>) -> bool;

    /// Lists the writer ids that this node owns. `None` while it is starting or stopping.
    #[api(idempotent, timeout = "10s")]
    async fn owned_ids(&self) -> Option<Vec<u64>>;

    /// Takes ownership of the writer ids that no node owns, and returns their number.
    #[api(timeout = "60s")]
    async fn reclaim_ids(&self) -> Result<u64, String>;
}

/// The first chunk of a [`Delta`](super::logic::versions::Delta), encoded with field names.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct FirstPiece {
    /// Whether this node has completed its initial sync.
    pub(super) is_synced: bool,
    /// The transfer id for [`fetch_more`](ReplicaContract::fetch_more).
    pub(super) transfer: u64,
    /// The total length of all chunks; 0 if there is nothing new.
    pub(super) length: u64,
    pub(super) bytes: Bytes,
}
