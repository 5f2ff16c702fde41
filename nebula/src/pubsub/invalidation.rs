//! Carries the [claims](super::logic::claims) by which publishers invalidate each other's retained
//! events.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use macula::directory::View;
use macula::identity::NodeId;
use macula::trust::access::Permission;
use nebula_util::backoff::Backoff;
use nebula_util::fnv::{FNV_OFFSET, fnv1a, method_id};
use tokio::sync::Notify;

use super::contract::{EventRetainer, EventRetainerClient};
use super::logic::claims::Claim;
use super::topic::Topic;
use crate::context::Context;
use crate::node::Node;
use crate::service::instance::{Service, ServiceError};

/// The name prefix of the services that receive claims.
pub(super) const RETAINER_PREFIX: &str = "nebula.retained.";
const CLAIM_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// The name includes the key type, because keys of different types cannot be compared.
fn service_name(topic: &Topic) -> String {
    let hash = fnv1a(topic.type_keys.key.unwrap_or(FNV_OFFSET), topic.service.as_bytes());
    format!("{RETAINER_PREFIX}{hash:016x}")
}

/// The nodes that retain events of this type.
pub(super) fn retaining_nodes(topic: &Topic, node: &Node, view: &View) -> BTreeSet<NodeId> {
    let providers = view.providers(method_id(&service_name(topic), "claim"));
    let needed = Permission::Publish(topic.info.name);
    providers
        .iter()
        .map(|it| it.node)
        .filter(|it| node.mesh().denial(*it, needed).is_none())
        .collect()
}

/// Starts the service that receives claims. Publishing works without it.
pub(super) async fn receive_claims(topic: &Arc<Topic>, node: &Node) {
    let service =
        Service::new(RetainerService(Arc::clone(topic), node.clone())).name(service_name(topic));
    match node.serve(service).await {
        Ok(_) | Err(ServiceError::NameTaken(_) | ServiceError::NodeStopped) => {}
        Err(error) => tracing::warn!(
            target: "nebula::pubsub::hub",
            event = topic.info.name,
            %error,
            "other publishers cannot invalidate this node's retained events"
        ),
    }
}

struct RetainerService(Arc<Topic>, Node);

impl EventRetainer for RetainerService {
    async fn claim(&self, cx: &Context, claims: Vec<Claim>) {
        let Some(caller) = cx.caller() else { return };
        if self.1.mesh().authorize(caller.id, Permission::Publish(self.0.info.name)).is_err() {
            return;
        }
        for claim @ (key, time) in &claims {
            // This node's next event of the key is then newer, even if its clock lags.
            self.0.newest_event_times.lock().add(key, *time);
            self.0.outbox.lock().on_claim(caller.id, claim);
        }
    }
}

/// Sends claims to a publisher until their queue is closed.
pub(super) async fn send_claims(topic: Arc<Topic>, node: Node, peer: NodeId, wake: Arc<Notify>) {
    let client = match EventRetainerClient::named(&node, &service_name(&topic)) {
        Ok(client) => client,
        Err(error) => {
            return tracing::error!(target: "nebula::pubsub::hub", %error, "cannot send claims");
        }
    };
    let advance = |acknowledged: Vec<Claim>| {
        let mut outbox = topic.outbox.lock();
        let queue = outbox.claims.queues.get_mut(&peer)?;
        Arc::ptr_eq(&queue.wake, &wake).then(|| queue.advance(&acknowledged))
    };
    let mut backoff = CLAIM_BACKOFF;
    let mut acknowledged = Vec::new();
    while let Some(claims) = advance(std::mem::take(&mut acknowledged)) {
        if claims.is_empty() {
            topic.notify_changed();
            wake.notified().await;
        } else if let Err(error) = client.claim(claims.clone()).to(peer).no_wait().await {
            tracing::debug!(target: "nebula::pubsub::hub", %error, "cannot send claims; retrying");
            tokio::time::sleep(backoff.next_delay()).await;
        } else {
            backoff.reset();
            acknowledged = claims;
        }
    }
}
