//! Ends the session of a node's locks when the node stops.

use std::sync::Arc;

use nebula::{Node, Service, ServiceError, api, service};

use super::LockError;
use super::session::LockHub;
use crate::builtin::{StopHook, other_services_stopped};

/// A service that only this node can call. It exists because services are stopped before the node leaves its
/// cluster.
#[service(name = "nebula.lock-session")]
trait LockSession {
    /// Whether this node takes locks.
    #[api(idempotent)]
    async fn is_open(&self) -> bool;
}

struct LockSessionService;

impl LockSession for LockSessionService {
    async fn is_open(&self) -> bool {
        true
    }
}

/// Keeps the sessions of a node until it stops.
pub(super) async fn end_with_node(hub: Arc<LockHub>, node: Node) {
    let stop = StopHook::new("CloseSessionOnStop", &hub, close_session);
    let service = node.serve(Service::new(LockSessionService).plugin(stop)).await;
    let service = match service {
        Ok(service) => service,
        Err(error) => {
            if !matches!(error, ServiceError::NodeStopped) {
                tracing::error!(%error, "this node cannot take locks");
            }
            return hub.set_closed(error.into());
        }
    };
    let mut status = service.watch();
    tokio::select! {
        () = Arc::clone(&hub).keep_sessions() => {}
        // Without the stop hook, the node has crashed.
        _ = status.wait_for(|status| status.has_ended()) => {}
    }
    hub.set_closed(LockError::NodeStopped);
}

async fn close_session(hub: Arc<LockHub>, node: Option<Node>) -> nebula::Result<()> {
    if let Some(node) = node {
        // They may still need their locks.
        other_services_stopped(&node).await;
        hub.end_jobs().await;
    }
    hub.close().await;
    Ok(())
}
