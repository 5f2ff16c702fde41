//! Stops the actors and singletons of a node whose certificate is expired or revoked, and restores
//! them when the node is readmitted. Likewise stops each service that the access policy no longer
//! lets the node serve.
//!
//! The cluster has moved that work to other nodes, so here it would run twice. Each round compares
//! the services with the node's state, which also covers those that are started or activated
//! meanwhile. The reason in a service's status marks it as stopped by this module.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::serve::supervisor::lifecycle::DesiredState;
use futures_util::FutureExt as _;
use macula::trust::access::Permission;
use tokio::time::Instant;

use crate::contract::info::is_application_service;
use crate::node::Node;
use crate::serve::instance::ServiceHandle;

/// How long a node with a new certificate waits for a member, before it assumes that it is the only
/// one left. It redials its seeds at least twice in that time.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(40);

const EXCLUDED_REASON: &str = "the node's certificate is expired or revoked";
const READMITTED_REASON: &str = "the node has been readmitted";
const DENIED_REASON: &str = "the policy does not let the node serve it";
const GRANTED_REASON: &str = "the policy lets the node serve it again";

/// Decides whether the node [is excluded](Node::is_excluded), and applies that to its services.
#[derive(Default)]
pub(crate) struct Exclusion {
    /// While the node is excluded, the last time at which its certificate was unusable.
    last_unusable: Option<Instant>,
}

impl Exclusion {
    /// Call every second.
    pub(crate) fn update(&mut self, node: &Node) {
        let mesh = node.mesh();
        if mesh.check_certificate().is_err() {
            self.last_unusable = Some(Instant::now());
        } else {
            self.last_unusable.take_if(|at| at.elapsed() >= REJOIN_TIMEOUT || has_rejoined(node));
        }
        let is_excluded = self.last_unusable.is_some();
        node.history().is_excluded.store(is_excluded, Ordering::Relaxed);
        if mesh.is_draining() {
            return;
        }
        for service in node.local_services() {
            let change = if is_denied(node, &service) {
                stop(&service, DENIED_REASON)
            } else if is_excluded {
                stop(&service, EXCLUDED_REASON).filter(|_| must_be_unique(node, &service))
            } else {
                restore(node, &service)
            };
            if let Some((state, reason)) = change {
                // The service logs a failure, and retries its start.
                let change = async move { drop(service.set_admin(state, reason).await) };
                node.runtime().spawn(change.boxed());
            }
        }
    }
}

/// Whether the node is connected to a member again, or has always been alone.
fn has_rejoined(node: &Node) -> bool {
    let mesh = node.mesh();
    let has_met_peer = mesh.joining().borrow().met;
    !has_met_peer
        || node.calling_node().proxies.iter().any(|proxy| proxy.is_connected(mesh))
        || mesh.view().nodes().iter().any(|member| mesh.peer(&member.id).connected)
}

/// Also keeps the denial in the audit log while it lasts.
fn is_denied(node: &Node, service: &ServiceHandle) -> bool {
    let needed = Permission::to_serve(service.name(), |_| None);
    let needed = needed.filter(|_| service.is_global() && is_application_service(service.name()));
    needed.is_some_and(|needed| node.mesh().authorize(node.id(), needed).is_err())
}

fn must_be_unique(node: &Node, service: &ServiceHandle) -> bool {
    service.is_singleton()
        || node.served(service.name()).is_some_and(|served| served.info().is_keyed())
}

fn stop(service: &ServiceHandle, reason: &'static str) -> Option<(DesiredState, &'static str)> {
    let status = service.status();
    let must_stop = if service.is_singleton() {
        status.admin != DesiredState::Inactive
    } else {
        // A service that is paused or drained has no actors, and keeps the operator's state.
        status.admin == DesiredState::Active && !status.draining
    };
    must_stop.then_some((DesiredState::Inactive, reason))
}

fn restore(node: &Node, service: &ServiceHandle) -> Option<(DesiredState, &'static str)> {
    let status = service.status();
    let reason = match &*status.reason {
        EXCLUDED_REASON => READMITTED_REASON,
        DENIED_REASON => GRANTED_REASON,
        _ => return None,
    };
    if status.admin != DesiredState::Inactive || node.is_drained() {
        return None;
    }
    // A singleton that is paused takes part in the election.
    let state = if service.is_singleton() { DesiredState::Paused } else { DesiredState::Active };
    Some((state, reason))
}
