//! How keyed services take part in the shutdown and the diagnostics of a node.
//!
//! *Admitted work* is what a stopping node has accepted and must still finish. It may call actors,
//! so they are deactivated in these stages:
//!
//! 1. `HandOver`: a service with another provider is drained immediately, and its keys move there.
//!    The others first wait for admitted work.
//! 2. `SupportWork`: a drained service reopens for local calls if admitted work has no other
//!    provider to call.
//! 3. `Deactivate`: admitted work has ended, so the services that are still or again open are
//!    drained.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join, join_all};
use nebula_util::discard::Discard as _;
use nebula_util::wait::deadline_after;
use tokio::time::{Instant, sleep, timeout};

use super::report::{ActorList, ErasedActors};
use crate::contract::error::Error;
use crate::node::Node;
use crate::node::feature::{Feature, FinalCheck, Stage, Stopping};
use crate::node::report::ObjectsReport;
use crate::node::support::others_serving;
use crate::serve::instance::ServiceHandle;
use crate::serve::supervisor::lifecycle::DesiredState;

/// How often a shutdown checks on actors and their other providers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct KeyedServices;

impl Feature for KeyedServices {
    fn stop<'a>(&'a self, node: &'a Node, stage: Stage) -> Option<Stopping<'a>> {
        let part = match stage {
            Stage::HandOver { grace } => return Some(hand_over(node, grace).boxed()),
            Stage::SupportWork => {
                reopen_for_admitted_work(node).map(|never| match never {}).boxed()
            }
            Stage::Deactivate { timeout } => {
                let mut services = keyed_services(node);
                services.retain(|keyed| keyed.actors.is_local_only() || !keyed.is_closed(node));
                if !services.is_empty() {
                    admit_all_local_calls(node);
                }
                async move { drain(&services, timeout).await }.boxed()
            }
            _ => return None,
        };

        Some(part.map(|()| None).boxed())
    }

    fn actors(
        &self,
        service: &ServiceHandle,
        key: Option<&str>,
        limit: usize,
    ) -> Option<ObjectsReport> {
        Some(service.extensions().get::<ActorList>()?.0.upgrade()?.report(key, limit))
    }
}

struct KeyedService {
    service: ServiceHandle,
    actors: Arc<dyn ErasedActors>,
}

impl KeyedService {
    fn is_closed(&self, node: &Node) -> bool {
        node.served(self.service.name()).is_none_or(|served| served.is_fully_closed())
    }

    fn has_other_provider(&self, node: &Node) -> bool {
        !others_serving(node, self.service.name()).is_empty()
    }
}

fn keyed_services(node: &Node) -> Vec<KeyedService> {
    let with_actors = |service: ServiceHandle| {
        let actors = service.extensions().get::<ActorList>()?.0.upgrade()?;
        Some(KeyedService { service, actors })
    };
    node.local_services().into_iter().filter_map(with_actors).collect()
}

/// Deactivates all actors while the rest of the node still runs, because `on_leave` may use it.
/// Returns the check that reports the remaining actors at the end of the shutdown.
async fn hand_over(node: &Node, grace: Duration) -> Option<FinalCheck> {
    let services = keyed_services(node);
    let actors = Vec::from_iter(services.iter().map(|keyed| Arc::clone(&keyed.actors)));
    let (movable, only_here): (Vec<_>, Vec<_>) =
        services.into_iter().partition(|keyed| keyed.has_other_provider(node));

    tokio::select! {
        biased;
        _ = join(drain(&movable, grace), deactivate_after_work(node, &only_here, grace)) => {}
        never = reopen_for_admitted_work(node) => match never {},
    }

    let name = node.name().to_owned();
    Some(Box::new(move || check_deactivated(&actors, &name, grace)))
}

/// Drains the services concurrently. Failures are ignored here, because `check_deactivated` reports
/// the remaining actors.
async fn drain(services: &[KeyedService], timeout: Duration) {
    join_all(services.iter().map(|keyed| keyed.service.drain(timeout).boxed())).await;
}

/// Deactivates the actors of services that have no other provider. Admitted work may use them for
/// half of the grace period, so that `on_leave` has the other half. Work that is slower activates
/// them again, which is safe because stop hooks and Raft voters outlast that work.
async fn deactivate_after_work(node: &Node, services: &[KeyedService], grace: Duration) {
    if services.is_empty() {
        return;
    }
    let deadline = deadline_after(grace);
    node.restrict_to_nested_calls();
    let has_finished = timeout(grace / 2, node.admitted_work_finished()).await.is_ok();

    admit_all_local_calls(node);
    if has_finished {
        return drain(services, deadline.saturating_duration_since(Instant::now())).await;
    }
    services.iter().for_each(|keyed| keyed.actors.serve_only_local_calls());
    while services.iter().any(|keyed| keyed.actors.is_deactivating()) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

/// Lifts the restriction of services to calls that are nested in admitted work. `on_leave` may save
/// its state through another task, whose calls are not nested.
fn admit_all_local_calls(node: &Node) {
    node.calling_node().slots.all().iter().for_each(|served| served.lift_restriction());
}

/// Lets admitted work activate the actors of a drained service on this node again, once it cannot
/// call them elsewhere: the last other provider may be stopping at the same time.
async fn reopen_for_admitted_work(node: &Node) -> Infallible {
    let services = keyed_services(node);
    if services.is_empty() {
        std::future::pending::<()>().await;
    }

    loop {
        sleep(POLL_INTERVAL).await;
        for keyed in &services {
            let status = keyed.service.status();
            let is_drained = status.admin == DesiredState::Active
                && status.draining
                && keyed.is_closed(node)
                && keyed.actors.count() == 0;
            let has_work = || node.admitted_work_finished().now_or_never().is_none();

            if is_drained && !keyed.has_other_provider(node) && has_work() {
                keyed.actors.serve_only_local_calls();
                keyed.service.restrict_to_admitted_work();
                keyed.service.activate("shutdown").await.discard("calls then find no provider");
            }
        }
    }
}

/// Returns an error if actors are left.
fn check_deactivated(
    services: &[Arc<dyn ErasedActors>],
    node: &str,
    grace: Duration,
) -> Option<Error> {
    let actors_left: usize = services.iter().map(|actors| actors.count()).sum();
    (actors_left > 0).then(|| {
        Error::msg(format!(
            "{actors_left} actors on `{node}` were not deactivated within the grace period of \
             {grace:?}; increase it with `.grace(..)`, or make `on_leave` faster",
        ))
    })
}
