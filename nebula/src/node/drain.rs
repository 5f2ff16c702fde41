//! Drains and resumes a running node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::serve::supervisor::lifecycle::DesiredState;
use futures_util::FutureExt;
use futures_util::future::join_all;
use macula::IncidentKind;
use nebula_util::cancel::SpawnOnDrop;
use tokio::time::timeout;

use crate::contract::info::is_internal_service;
use crate::node::Node;
use crate::node::history::DrainedService;
use crate::serve::instance::ServiceHandle;

const DRAIN_REASON: &str = "an operator has drained the node";
const RESUME_REASON: &str = "an operator has resumed the node";

/// Withdraws the services and waits for their calls. Returns the services that are still busy after
/// `drain_timeout`, and the singletons that have aborted a stream.
pub(crate) async fn drain(node: &Node, drain_timeout: Duration) -> Vec<String> {
    let task_node = node.clone();
    SpawnOnDrop::new(node.runtime(), async move { drain_services(&task_node, drain_timeout).await })
        .await
}

async fn drain_services(node: &Node, drain_timeout: Duration) -> Vec<String> {
    let history = node.history();
    if !history.is_drained.swap(true, Ordering::Relaxed) {
        tracing::info!(target: "nebula::diagnostics::service", "{DRAIN_REASON}");
        node.mesh().note_incident(IncidentKind::Drained, node.name(), "");
    }
    let drained = {
        let mut drained = history.drained.lock();
        for service in exported_services(node) {
            let status = service.status();
            // A service that was already stopped stays stopped when the node is resumed.
            let is_active = status.admin == DesiredState::Active && !status.draining;
            let is_singleton = service.stands_by() || service.is_elected();
            let is_recorded = drained.iter().any(|entry| entry.name == service.name());
            if (is_active || service.stands_by()) && !is_recorded {
                drained.push(DrainedService { name: service.name().to_owned(), is_singleton });
            }
        }
        drained.clone()
    };
    let withdraw = async |DrainedService { name, is_singleton }| {
        let service = node.service(&name)?;
        let has_drained = if is_singleton {
            // A singleton releases its lock only when deactivated, which waits for calls only during
            // the grace period, and fails if it then aborts a stream.
            let hand_over = async {
                let is_inactive = service.deactivate(DRAIN_REASON).await.is_ok();
                service.idle().await;
                is_inactive
            };
            timeout(drain_timeout, hand_over).await == Ok(true)
        } else {
            service.drain(drain_timeout).await.is_ok()
        };
        (!has_drained).then_some(name)
    };
    let (busy_features, busy) = tokio::join!(
        join_all(node.features().map(|feature| feature.drain(node, drain_timeout))),
        join_all(drained.into_iter().map(withdraw).map(FutureExt::boxed)),
    );
    busy.into_iter().chain(busy_features).flatten().collect()
}

/// Restores the services that [`drain`] withdrew. Returns the errors.
pub(crate) async fn resume(node: &Node) -> Vec<String> {
    let task_node = node.clone();
    SpawnOnDrop::new(node.runtime(), async move { resume_services(&task_node).await }).await
}

async fn resume_services(node: &Node) -> Vec<String> {
    let history = node.history();
    if history.is_drained.swap(false, Ordering::Relaxed) {
        tracing::info!(target: "nebula::diagnostics::service", "{RESUME_REASON}");
        node.mesh().note_incident(IncidentKind::Resumed, node.name(), "");
    }
    node.features().for_each(|feature| feature.resume(node));
    let drained = std::mem::take(&mut *history.drained.lock());
    let restore = async |DrainedService { name, is_singleton }| {
        let service: ServiceHandle = node.service(&name)?;
        let status = service.status();
        let result = match status.admin {
            // A singleton that is paused takes part in the election.
            DesiredState::Inactive if is_singleton => service.pause(RESUME_REASON).await,
            DesiredState::Active if !is_singleton => service.activate(RESUME_REASON).await,
            _ => Ok(()),
        };
        result.err().filter(|_| !is_singleton).map(|error| format!("`{name}`: {error}"))
    };
    join_all(drained.into_iter().map(restore).map(FutureExt::boxed))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// The application's services that other nodes can call, including those that are not running.
pub(crate) fn exported_services(node: &Node) -> impl Iterator<Item = ServiceHandle> {
    node.local_services().into_iter().filter(|service| {
        let is_global = node.served(service.name()).is_none_or(|served| served.info().is_global());
        is_global && !is_internal_service(service.name())
    })
}
