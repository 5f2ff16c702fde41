//! Carries the [claims](super::logic::claims) by which publishers invalidate each other's retained
//! events.
//!
//! Each publisher of a type with `keep_last` serves a `RetainerService`, and runs one `send_claims`
//! task for each other publisher of that type.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use macula::directory::View;
use macula::identity::NodeId;
use macula::trust::access::Permission;
use nebula_util::backoff::Backoff;
use nebula_util::fnv::{FNV_OFFSET, fnv1a, method_id};
use tokio::sync::Notify;

use super::logic::claims::Claim;
use crate::contract::context::Context;
use crate::events::contract::{EventRetainer, EventRetainerClient};
use crate::events::topic::Topic;
use crate::node::Node;
use crate::serve::instance::{Service, ServiceError};

/// The name prefix of the services that receive claims.
pub(crate) const RETAINER_PREFIX: &str = "nebula.retained.";
const CLAIM_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// The name includes the key type, because keys of different types cannot be compared.
fn service_name(topic: &Topic) -> String {
    let hash = fnv1a(topic.type_keys.key.unwrap_or(FNV_OFFSET), topic.service.as_bytes());
    format!("{RETAINER_PREFIX}{hash:016x}")
}

/// The nodes that retain events of this type.
pub(crate) fn retaining_nodes(topic: &Topic, node: &Node, view: &View) -> BTreeSet<NodeId> {
    let providers = view.providers(method_id(&service_name(topic), "claim"));
    let needed = Permission::Publish(topic.info.name);
    let nodes = providers.iter().map(|provider| provider.node);
    nodes.filter(|id| node.mesh().denial(*id, needed).is_none()).collect()
}

/// Starts the service that receives claims. Publishing works without it.
pub(crate) async fn receive_claims(topic: &Arc<Topic>, node: &Node) {
    let service = Service::new(RetainerService { topic: Arc::clone(topic), node: node.clone() })
        .name(service_name(topic));
    if let Err(error) = node.serve(service).await
        && !matches!(error, ServiceError::NameTaken(_) | ServiceError::NodeStopped)
    {
        tracing::warn!(target: "nebula::pubsub::hub", event = topic.info.name, %error, "other publishers cannot invalidate this node's retained events");
    }
}

struct RetainerService {
    topic: Arc<Topic>,
    node: Node,
}

impl EventRetainer for RetainerService {
    async fn claim(&self, cx: &Context, claims: Vec<Claim>) -> Vec<bool> {
        let Some(caller) = cx.caller() else { return Vec::new() };
        if self.node.mesh().authorize(caller.id, Permission::Publish(self.topic.info.name)).is_err()
        {
            return Vec::new();
        }
        let apply = |claim: &Claim| {
            // This node's next event of the key is then newer, even if its clock lags.
            self.topic.newest_event_times.lock().add(&claim.key, claim.time);
            self.topic.outbox.lock().on_claim(caller.id, claim)
        };
        claims.iter().map(apply).collect()
    }
}

/// Sends claims to a publisher until their queue is closed.
pub(crate) async fn send_claims(topic: Arc<Topic>, node: Node, peer: NodeId, wake: Arc<Notify>) {
    let client = match EventRetainerClient::named(&node, &service_name(&topic)) {
        Ok(client) => client,
        Err(error) => {
            return tracing::error!(target: "nebula::pubsub::hub", %error, "cannot send claims");
        }
    };

    let advance =
        |acknowledged: Vec<Claim>| topic.outbox.lock().advance_claims(peer, &wake, &acknowledged);

    let mut backoff = CLAIM_BACKOFF;
    let mut acknowledged = Vec::new();
    while let Some(claims) = advance(std::mem::take(&mut acknowledged)) {
        if claims.is_empty() {
            topic.notify_changed();
            wake.notified().await;
            continue;
        }

        match client.claim(claims.clone()).to(peer).no_wait().await {
            Ok(are_shared) => {
                // A peer that keeps its event has in effect sent the same claim.
                for (claim, _) in claims.iter().zip(are_shared).filter(|(_, is_shared)| *is_shared)
                {
                    topic.outbox.lock().on_claim(peer, claim);
                }
                backoff.reset();
                acknowledged = claims;
            }
            Err(error) => {
                tracing::debug!(target: "nebula::pubsub::hub", %error, "cannot send claims; retrying");
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}
