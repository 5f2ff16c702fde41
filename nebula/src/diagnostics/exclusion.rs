//! Stops the actors and singletons of a node whose certificate is expired or revoked, and restores
//! them when the node is readmitted.
//!
//! The cluster has moved that work to other nodes, so here it would run twice. Each round compares
//! the services with the node's state, which also covers those that are started or activated
//! meanwhile. The reason in a service's status marks it as stopped by this module.

use std::sync::atomic::Ordering;
use std::time::Duration;

use macula::Mesh;
use nebula_supervisor::lifecycle::DesiredState;
use tokio::time::Instant;

use crate::builtin::spawn;
use crate::lock::singleton::is_singleton;
use crate::node::Node;
use crate::service::instance::ServiceHandle;

/// How long a node with a new certificate waits for a member, before it assumes that it is the only
/// one left. It redials its seeds at least twice in that time.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(40);

const EXCLUDED_REASON: &str = "the node's certificate is expired or revoked";
const READMITTED_REASON: &str = "the node has been readmitted";

/// Decides whether the node [is excluded](Node::is_excluded), and applies that to its services.
#[derive(Default)]
pub(super) struct Exclusion {
    /// While the node is excluded, the last time at which its certificate was unusable.
    last_unusable: Option<Instant>,
}

impl Exclusion {
    /// Call every second.
    pub(super) fn update(&mut self, node: &Node) {
        let mesh = node.mesh();
        if mesh.check_certificate().is_err() {
            self.last_unusable = Some(Instant::now());
        } else {
            self.last_unusable.take_if(|at| at.elapsed() >= REJOIN_TIMEOUT || has_rejoined(mesh));
        }
        let is_excluded = self.last_unusable.is_some();
        node.history().is_excluded.store(is_excluded, Ordering::Relaxed);
        if mesh.is_draining() {
            return;
        }
        for service in node.local_services() {
            let change = if is_excluded { stop(node, &service) } else { restore(node, &service) };
            if let Some((state, reason)) = change {
                // The service logs a failure, and retries its start.
                spawn(node, async move { drop(service.set_admin(state, reason).await) });
            }
        }
    }
}

/// Whether the node is connected to a member again, or has always been alone.
fn has_rejoined(mesh: &Mesh) -> bool {
    let has_met_peer = mesh.joining().borrow().met;
    !has_met_peer || mesh.view().nodes().iter().any(|member| mesh.peer(&member.id).connected)
}

fn stop(node: &Node, service: &ServiceHandle) -> Option<(DesiredState, &'static str)> {
    let status = service.status();
    let must_stop = if is_singleton(service) {
        status.admin != DesiredState::Inactive
    } else {
        // A service that is paused or drained has no actors, and keeps the operator's state.
        let is_keyed = node.served(service.name()).is_some_and(|it| it.info().is_keyed());
        is_keyed && status.admin == DesiredState::Active && !status.draining
    };
    must_stop.then_some((DesiredState::Inactive, EXCLUDED_REASON))
}

fn restore(node: &Node, service: &ServiceHandle) -> Option<(DesiredState, &'static str)> {
    let status = service.status();
    if status.admin != DesiredState::Inactive
        || *status.reason != *EXCLUDED_REASON
        || node.is_drained()
    {
        return None;
    }
    // A singleton that is paused takes part in the election.
    let state = if is_singleton(service) { DesiredState::Paused } else { DesiredState::Active };
    Some((state, READMITTED_REASON))
}
