//! The service through which nodes exchange their presence entries. It is an ordinary nebula
//! service.

use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};

use macula::identity::NodeId;
use macula_macros::{api, service};

use super::state::{Answer, Message, PresenceState};
use crate::call::error::CallError;
use crate::call::reply::NodeRef;
use crate::contract::context::Context;
use crate::node::Node;
use crate::node::support::spawn;
use crate::serve::instance::Service;
use crate::state::handle::{KeyChange, ObjectHandle, WatchedObject};
use crate::state::hub::{ObjectHub, PeerClient};
use crate::state::{MAX_RECEIVED_BYTES, SharedError};

/// The presence hub of a node. The first call starts replication.
pub(super) fn presence_hub(node: &Node) -> Arc<ObjectHub<PresenceState>> {
    let mut is_new = false;
    let run_id = rand::random();
    let hub = node.extensions().get_or_insert_with(|| {
        is_new = true;
        let this_node = NodeRef { id: node.id(), name: node.name().into() };
        ObjectHub::new(PresenceState::new(this_node, run_id), node, "presence")
    });

    if is_new && node.has_stopped_admitting() {
        // No peer would send its entries to this node, or take this node's.
        hub.close(SharedError::NodeStopped);
    } else if is_new {
        let service = Service::new(PresenceService(Arc::clone(&hub)));
        let client = PresenceExchangeClient::new(node);
        spawn(node, Arc::clone(&hub).replicate(node.clone(), SERVICE, service, run_id, client));
    }

    hub
}

/// Stops replication, if it has started.
pub(in crate::state) fn close(node: &Node) {
    if let Some(hub) = node.extensions().get::<ObjectHub<PresenceState>>() {
        hub.close(SharedError::NodeStopped);
    }
}

impl PeerClient<PresenceState> for PresenceExchangeClient {
    async fn send(&self, peer: NodeId, message: Message) -> Result<Answer, CallError> {
        self.exchange(message).to(peer).no_wait().await
    }
}

/// The service that other nodes call.
struct PresenceService(Arc<ObjectHub<PresenceState>>);

impl PresenceExchange for PresenceService {
    async fn exchange(&self, cx: &Context, message: Message) -> Answer {
        let Some(caller) = cx.caller() else { return Answer::Unknown };
        let (answer, needs_resend) = self.0.with(|state| state.receive(caller.id, message));
        if answer == Answer::Full {
            tracing::error!(
                target: "nebula::shared::presence::service",
                node = %caller.name,
                "rejecting presence entries from peer: limit of {MAX_RECEIVED_BYTES} bytes reached"
            );
        }

        if needs_resend {
            self.0.notify_changed();
        }
        self.0.notify_progress();
        answer
    }
}

impl WatchedObject for ObjectHandle<PresenceState> {
    fn name(&self) -> &str {
        &self.id
    }

    fn watch(&self) -> u64 {
        self.hub.with(|state| state.table.objects.watch(&self.id, None))
    }

    fn poll_next(&self, id: u64, cx: &mut TaskContext<'_>) -> Poll<Option<KeyChange>> {
        self.poll_change(id, cx)
    }

    fn unwatch(&self, id: u64) {
        self.hub.with(|state| state.table.objects.unwatch(&self.id, id));
    }
}

/// The service name, which the directory lists for each participating node.
pub(super) const SERVICE: &str = "nebula.presence";

/// Served by each node that uses a [`Presence`](super::Presence).
#[service(global, name = "nebula.presence")]
pub(super) trait PresenceExchange {
    /// Applies changes to the caller's entries. Safe to retry.
    #[api(idempotent, timeout = "10s")]
    async fn exchange(&self, cx: &Context, message: Message) -> Answer;
}
