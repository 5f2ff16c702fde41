//! Server side of the diagnostics service.
//!
//! The methods are documented in `contract.rs`. The service exists before its node has started and
//! after it is dropped, and then returns empty replies.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::serve::supervisor::lifecycle::ServiceState;
use futures_util::StreamExt as _;
use futures_util::stream::{self, Stream};
use macula::identity::NodeId;
use macula::trust::Certificate;
use macula::trust::access::Permission;
use nebula_util::collect::CollectMap as _;

use super::calls::{outgoing_calls, route_view, served_calls, unreachable_peers};
use super::contract::{NodeDiagnostics, NodeDiagnosticsClient};
use crate::call::client::route_view::RouteView;
use crate::cluster::logic::departures::Departure;
use crate::contract::context::Context;
use crate::contract::info::DIAGNOSTICS_SERVICE;
use crate::node::Node;
use crate::node::drain::{drain, exported_services, resume};
use crate::node::history::ClusterHistory;
use crate::node::history::figures::PastFigures;
use crate::node::report::{
    NodeReport, ObjectsReport, RefusedPeer, ServiceReport, TimedEvent, WantedEvents,
};
use crate::observe::report::WorkSamples;
use crate::serve::instance::ServiceHandle;

/// Maximum length of the reason for a service's state, in bytes.
const MAX_REASON_BYTES: usize = 256;
/// The number of actors that a report lists for each keyed service.
const MAX_REPORTED_ACTORS: usize = 10;

/// A weak handle to the node. The cell is empty until the node has started, and its function
/// returns `None` once the node is dropped.
pub(crate) type NodeCell = Arc<OnceLock<Box<dyn Fn() -> Option<Node> + Send + Sync>>>;

/// The diagnostics service of one node.
pub(crate) struct DiagnosticsService(pub(crate) NodeCell);

impl DiagnosticsService {
    fn node(&self) -> Option<Node> {
        self.0.get()?()
    }
}

impl NodeDiagnostics for DiagnosticsService {
    async fn report(&self, cx: &Context) -> NodeReport {
        // The node is absent only during startup and shutdown.
        self.node().map_or_else(NodeReport::default, |node| redacted(report(&node), &node, cx))
    }

    #[cfg(feature = "events")]
    async fn events(
        &self,
        name: String,
        key: Option<String>,
        replays_retained: bool,
    ) -> impl Stream<Item = TimedEvent> {
        let wanted = WantedEvents { name, key, replays_retained };
        let tap = |node: Node| node.features().find_map(|feature| feature.tap(&node, &wanted));
        stream::iter(self.node().and_then(tap)).flatten()
    }

    async fn report_of(&self, cx: &Context, target: NodeId) -> Option<NodeReport> {
        let node = self.node()?;
        let report = NodeDiagnosticsClient::new(&node).report().to(target).no_wait().await.ok()?;
        Some(redacted(report, &node, cx))
    }

    async fn samples(&self, name: Option<String>, trace_id: Option<String>) -> WorkSamples {
        let find = |node: Node| node.work().samples(name.as_deref(), trace_id.as_deref());
        self.node().map(find).unwrap_or_default()
    }

    async fn facts(&self) -> Option<[Vec<u8>; 2]> {
        super::snapshot::export_facts(&self.node()?)
    }

    async fn cluster_history(&self) -> ClusterHistory {
        self.node().map(|node| ClusterHistory::local(node.live(), node.mesh())).unwrap_or_default()
    }

    async fn departures(&self) -> Vec<Departure> {
        self.node().map(|node| node.live().all_departures()).unwrap_or_default()
    }

    #[cfg(feature = "fleets")]
    async fn leaf_certificates(&self, name: String) -> Vec<(Certificate, Vec<NodeId>)> {
        let Some(node) = self.node() else { return Vec::new() };
        node.features().find_map(|feature| feature.certificates(&node, &name)).unwrap_or_default()
    }

    async fn figures(&self, span: Duration) -> Vec<PastFigures> {
        self.node().map(|node| node.history().metrics.lock().last(span)).unwrap_or_default()
    }

    async fn forget(&self, name: String) -> bool {
        self.node().is_some_and(|node| node.live().forget(&name))
    }

    async fn drain(&self, within: Duration) -> Vec<String> {
        let Some(node) = self.node() else { return Vec::new() };
        drain(&node, within).await
    }

    async fn resume(&self) -> Vec<String> {
        let Some(node) = self.node() else { return Vec::new() };
        resume(&node).await
    }

    #[cfg(all(feature = "events", feature = "json"))]
    async fn event_schema(&self, name: String) -> Option<String> {
        let node = self.node()?;
        let schema = node.features().find_map(|feature| feature.schema(&node, &name))?;
        schema.await
    }

    async fn objects(
        &self,
        service: String,
        key: Option<String>,
        most: u32,
    ) -> Option<ObjectsReport> {
        let node = self.node()?;
        report_actors(&node, &node.service(&service)?, key.as_deref(), most as usize)
    }

    async fn route_view(&self, service: String, method: String, on: Option<String>) -> RouteView {
        let on = on.and_then(|selector| selector.parse().ok());
        self.node().map(|node| route_view(&node, &service, &method, on)).unwrap_or_default()
    }
}

/// Removes the samples and the actors' keys from a report, unless the caller may fetch samples.
fn redacted(mut report: NodeReport, node: &Node, cx: &Context) -> NodeReport {
    let needed = Permission::Administer(DIAGNOSTICS_SERVICE, "samples");
    if cx.caller().is_none_or(|caller| node.mesh().denial(caller.id, needed).is_some()) {
        report.work.iter_mut().for_each(|work| work.examples.clear());
        let actors = report.services.iter_mut().filter_map(|service| service.objects.as_mut());
        actors.for_each(|actors| actors.busiest.clear());
    }
    report
}

/// This node's recent activity.
pub(super) fn report(node: &Node) -> NodeReport {
    let (window, methods) = served_calls(node);
    let (outgoing_window, outgoing) = outgoing_calls(node);
    let refused_calls = node.mesh().refused_calls().into_iter().filter(|(_, count)| *count > 0);
    let refused_peers = node.mesh().refusals().into_iter().rev();

    // Membership changes are reported by `cluster_history` instead.
    let mut incidents = node.mesh().incidents();
    incidents.retain(|incident| !incident.kind.is_about_members());
    let (work, omitted_work) = node.work().report(tokio::time::Instant::now());
    let mut report = NodeReport {
        window,
        methods,
        outgoing,
        outgoing_window,
        unreachable: unreachable_peers(node),
        trust: Some(node.mesh().trust_status()),
        work,
        omitted_work,
        quorums: super::quorums::quorums(node),
        refused_calls: refused_calls
            .map(|(reason, count)| (reason.to_owned(), count))
            .collect_map(),
        failed_calls: node.work().calls.failed_calls(),
        refused_peers: refused_peers
            .map(|refused| RefusedPeer {
                addr: refused.addr.to_string(),
                reason: refused.reason,
                cause: refused.cause,
            })
            .collect(),
        contract_conflicts: node
            .live()
            .check_contracts(node.mesh(), &node.calling_node().contracts),
        incidents,
        services: exported_services(node).map(|service| report_service(node, &service)).collect(),
        ..NodeReport::default()
    };
    node.features().for_each(|feature| feature.report(node, &mut report));
    report
}

fn report_service(node: &Node, service: &ServiceHandle) -> ServiceReport {
    let status = service.status();
    let served = node.served(service.name());
    let state = match status.running {
        _ if service.stands_by() => "stands by",
        ServiceState::Running if status.draining => "draining",
        ServiceState::Running if !service.accepts_calls() => "not ready",
        state => state.as_str(),
    };

    let reason = status.error.as_ref().map_or(&status.reason, |failure| &failure.message);
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);

    // The load includes the queued calls.
    let (calls, queued) = served.as_ref().map_or((0, 0), |served| (served.load(), served.queued()));
    let selectors = served.iter().map(|served| served.info()).flat_map(|info| {
        let methods = info.methods().iter();
        methods.filter_map(|method| {
            Some((method.method_name().to_owned(), info.default_selector(method)?.to_string()))
        })
    });
    let selectors = selectors.collect_map();
    let (max_concurrent, queue) = served.map_or((0, 0), |served| served.limits());

    ServiceReport {
        name: service.name().to_owned(),
        takes_calls: service.accepts_calls(),
        state: state.to_owned(),
        reason: reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].to_owned(),
        since: status.since.elapsed().unwrap_or_default(),
        running: count(calls.saturating_sub(queued)),
        queued: count(queued),
        max_concurrent,
        queue,
        selectors,
        objects: report_actors(node, service, None, MAX_REPORTED_ACTORS),
    }
}

/// Lists up to `limit` actors of a service, or only the actor of `key`. Returns `None` unless the
/// service is keyed.
pub(super) fn report_actors(
    node: &Node,
    service: &ServiceHandle,
    key: Option<&str>,
    limit: usize,
) -> Option<ObjectsReport> {
    node.features().find_map(|feature| feature.actors(service, key, limit))
}
