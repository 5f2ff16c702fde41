//! The service through which nodes exchange their changes.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nebula::call::CallError;
use nebula::{Context, Node, NodeId, Service};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::super::hub::ObjectHub;
use super::super::peers::ExchangeProtocol as _;
use super::super::sending::PeerClient;
use super::contract::{FirstPiece, ReplicaExchange, ReplicaExchangeClient};
use super::exchange::{Answer, Message, ReplicatedState};
use super::fetch::{OutgoingTransfers, first_piece, keep_in_step};
use super::hand_over::finish;
use super::state::Replica;
use super::versions::Seen;
use crate::builtin::{StopHook, spawn};

/// What was added to counters in this time is written together.
const WRITE_COUNTERS_EVERY: Duration = Duration::from_millis(10);

/// The values that a node has.
pub(super) struct ReplicatedHub {
    pub(super) hub: Arc<ObjectHub<ReplicatedState>>,
    /// Notified when something was added to a counter.
    pub(super) added: Notify,
    pub(super) transfers: OutgoingTransfers,
    /// Whether there is a copy on disk. Locked while one begins.
    #[cfg(feature = "persist")]
    pub(super) is_persisted: tokio::sync::Mutex<bool>,
}

impl ReplicatedHub {
    /// The values of a node. The first call starts the exchange with other nodes.
    pub(super) fn of(node: &Node) -> Arc<Self> {
        let mut is_new = false;
        let hub = node.extensions().get_or_insert_with(|| {
            is_new = true;
            let state = ReplicatedState::new(Replica::new(rand::random()));
            Self {
                hub: Arc::new(ObjectHub::new(state, node, "replicated")),
                added: Notify::new(),
                transfers: OutgoingTransfers::default(),
                #[cfg(feature = "persist")]
                is_persisted: tokio::sync::Mutex::default(),
            }
        });
        if is_new {
            let stop = StopHook::new("CloseOnStop", &hub, finish);
            let service = Service::new(ReplicaService(Arc::clone(&hub))).plugin(stop);
            let (client, run) =
                (ReplicaExchangeClient::new(node), hub.with(|state| state.replica.writer()));
            spawn(node, Arc::clone(&hub.hub).take_part(node.clone(), service, run, client));
            spawn(node, keep_in_step(Arc::clone(&hub), node.clone()));
            spawn(node, Arc::clone(&hub).write_counters());
        }
        hub
    }

    async fn write_counters(self: Arc<Self>) {
        loop {
            tokio::select! {
                () = self.added.notified() => {}
                () = self.closed() => return,
            }
            self.with(ReplicatedState::write_gathered);
            // Always, since others may have written what was added.
            self.notify_changed();
            sleep(WRITE_COUNTERS_EVERY).await;
        }
    }
}

impl Deref for ReplicatedHub {
    type Target = Arc<ObjectHub<ReplicatedState>>;

    fn deref(&self) -> &Self::Target {
        &self.hub
    }
}

impl PeerClient<ReplicatedState> for ReplicaExchangeClient {
    async fn send(&self, peer: NodeId, message: Message) -> Result<Answer, CallError> {
        self.exchange(message).to(peer).no_wait().await
    }
}

/// The service that other nodes call.
struct ReplicaService(Arc<ReplicatedHub>);

impl ReplicaExchange for ReplicaService {
    async fn exchange(&self, cx: &Context, message: Message) -> Answer {
        let Some(caller) = cx.caller() else { return Answer::Behind };
        let answer = self.0.with(|state| state.receive(caller.id, message));
        self.0.notify_progress();
        answer
    }

    async fn fetch(&self, cx: &Context, since: Seen) -> FirstPiece {
        let Some(caller) = cx.caller() else { return FirstPiece::default() };
        self.0.with(|state| state.fetched(caller.id, Some(&since)));
        first_piece(&self.0, caller.id, &since).await
    }

    async fn fetch_more(&self, cx: &Context, transfer: u64, position: u64) -> Option<Bytes> {
        let caller = cx.caller()?.id;
        self.0.with(|state| state.fetched(caller, None));
        self.0.transfers.next(caller, transfer, position)
    }
}
