//! The parts of a node's report that concern calls.

use std::collections::BTreeMap;
use std::time::Duration;

use macula::identity::NodeId;
use tokio::time::Instant;

use crate::call::client::route_view::RouteView;
use crate::call::method::CalledMethod;
use crate::call::options::Options;
use crate::call::plan::spec::CallSpec;
use crate::call::plan::state::ClientState;
use crate::cluster::Selector;
use crate::contract::info::is_internal_service;
use crate::node::Node;
use crate::node::report::MethodReport;
use crate::observe::calls::report::OutgoingCalls;
use crate::observe::running::RunningSummary;

/// Returns the length of the window, and the methods with recent or running calls.
pub(super) fn served_calls(node: &Node) -> (Duration, Vec<MethodReport>) {
    let (window, finished) = node.work().calls.recently_served(node.mesh().served_calls());
    let mut running = running_calls(node);
    let mut methods = Vec::from_iter(finished.into_iter().map(|calls| {
        let running = running.remove(&(calls.service.clone(), calls.method.clone()));
        (calls.service, calls.method, calls.counts, running.unwrap_or_default())
    }));
    let only_running = running.into_iter();
    methods.extend(
        only_running
            .map(|((service, method), running)| (service, method, Default::default(), running)),
    );
    let methods = methods.into_iter().map(|(service, method, counts, running)| MethodReport {
        service,
        method,
        calls: counts.ended + counts.refused,
        failed: counts.failed + counts.refused,
        refused: counts.refused,
        p50: counts.percentile(50),
        p99: counts.percentile(99),
        errors: counts.errors,
        running: running.count,
        long_running: running.long_running,
        oldest: running.oldest,
    });
    (window, methods.filter(|method| method.calls > 0 || method.running > 0).collect())
}

fn running_calls(node: &Node) -> BTreeMap<(String, String), RunningSummary> {
    let mut methods = BTreeMap::new();
    let services = node.calling_node().slots.all().into_iter();
    for served in services.filter(|served| !is_internal_service(served.info().service_name())) {
        for info in served.info().methods() {
            let Some(meter) = served.activity().get(info.position()) else { continue };
            let mut summary = meter.running(Instant::now());
            // Streams may run for days.
            summary.long_running *= u32::from(!info.has_streams());
            let name = (served.info().service_name().to_owned(), info.method_name().to_owned());
            methods.extend((summary.count > 0).then_some((name, summary)));
        }
    }
    methods
}

/// Returns the length of the window, and the node's own calls.
pub(super) fn outgoing_calls(node: &Node) -> (Duration, Vec<OutgoingCalls>) {
    let histories = &node.calling_node().histories;
    let (window, mut edges) = node.work().calls.report(Instant::now());
    for edge in &mut edges {
        let router = histories.routers.get(&edge.service, &edge.method);
        let is_ejected = |id| router.status(&id, Instant::now()).is_ejected;
        edge.is_ejected = edge.node_id.is_some_and(is_ejected);
    }
    (window, edges)
}

pub(super) fn unreachable_peers(node: &Node) -> Vec<NodeId> {
    let view = node.mesh().view();
    view.nodes().iter().map(|peer| peer.id).filter(|id| node.mesh().peer(id).suspect).collect()
}

pub(super) fn route_view(
    node: &Node,
    service: &str,
    method: &str,
    on: Option<Selector>,
) -> RouteView {
    let method = CalledMethod::named(service, method, node.contracts().find(service, method));
    let client_state = ClientState::by_name(node.calling_node(), &method);
    let options = on.into_iter().fold(Options::default(), Options::on);
    CallSpec { options, ..CallSpec::new(&client_state, method) }.route_view()
}
