//! [Fleets](crate::guide::fleets): calls from and to leaves, being a hub, and listing and watching leaves.
//!
//! macula keeps the attachments and signs the calls, and [`hubs`] finds the leaves.

mod candidates;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
#[cfg(feature = "metrics")]
mod gauges;
mod handover;
mod hub;
pub(crate) mod hubs;
pub(crate) mod isolation;
#[cfg(feature = "json")]
pub(crate) mod leaf_targets;
pub(crate) mod leaves;
mod report;
mod route;
#[cfg(feature = "testing")]
mod settle;
mod subscribers;
mod targets;
pub(crate) mod watch;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::HUB;
use macula::Mesh;
use macula::directory::View;
use macula::identity::NodeId;
use macula::trust::Certificate;

use self::candidates::HubQuery;
use self::hub::HubService;
use self::hubs::cache::Locations;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::method::CalledMethod;
use crate::call::plan::no_candidates::NoCandidates;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::proxy::{ProviderQuery, Proxied, ProxiedTargets, Proxy, Role};
use crate::call::quorum::fanout::FanoutKind;
use crate::node::Node;
use crate::node::feature::{Feature, Setup, Stage, Stopping};
use crate::node::report::NodeReport;

pub(crate) struct Fleets {
    locations: Arc<Locations>,
    hub: Option<Arc<HubService>>,
}

impl Fleets {
    pub(crate) fn install(setup: &mut Setup<'_>) -> Self {
        let locations = Locations::new();
        setup.proxies.push(Box::new(Hubs(Arc::clone(&locations))));
        let hub = (setup.tags.contains(HUB) && !setup.is_hidden).then(Arc::<HubService>::default);
        setup.services.extend(hub.as_ref().map(HubService::export));
        Self { locations, hub }
    }
}

impl Feature for Fleets {
    fn start(&self, node: &Node) {
        self.locations.roster.cluster.get_or_init(|| Arc::clone(&node.calling_node().live));
        self.locations.roster.refresh(node.mesh());
        self.hub.as_ref().inspect(|hub| hub.start(node, &self.locations));
    }

    fn stop<'a>(&'a self, node: &'a Node, stage: Stage) -> Option<Stopping<'a>> {
        match stage {
            Stage::HandOver { grace } => Some(handover::stop(node, grace).map(|()| None).boxed()),
            Stage::Close => Some(handover::finish_streams(node).map(|()| None).boxed()),
            _ => None,
        }
    }

    fn drain<'a>(&'a self, node: &'a Node, timeout: Duration) -> BoxFuture<'a, Option<String>> {
        handover::drain(node, timeout).map(|is_done| (!is_done).then(|| HUB.to_owned())).boxed()
    }

    fn resume(&self, node: &Node) {
        handover::resume(node);
    }

    #[cfg(feature = "testing")]
    fn why_unsettled(&self, leaf: &Node, members: &[&Node]) -> Option<&'static str> {
        settle::is_detached(leaf, members).then_some("has no hub")
    }

    fn report(&self, node: &Node, report: &mut NodeReport) {
        report.hub = report::report(node.mesh());
    }

    fn certificates(&self, node: &Node, name: &str) -> Option<Vec<(Certificate, Vec<NodeId>)>> {
        Some(report::leaf_certificates(node.mesh(), name))
    }
}

/// The proxy of all calls to leaves, and of all remote calls of a leaf.
struct Hubs(Arc<Locations>);

impl Proxy for Hubs {
    fn role(&self, mesh: &Mesh, method: &CalledMethod) -> Option<Role> {
        let is_numerous = method.is_served_by_leaves();
        (is_numerous || mesh.is_via_hub() && method.is_global())
            .then_some(Role::Exclusive { is_numerous })
    }

    fn known(&self, query: ProviderQuery<'_>, _: &View) -> Option<Result<Proxied, NoCandidates>> {
        HubQuery::unicast(&self.0, query).map(|query| query.cached()).transpose()
    }

    fn find<'a>(
        &'a self,
        query: ProviderQuery<'a>,
    ) -> BoxFuture<'a, Result<Proxied, NoCandidates>> {
        Box::pin(async move { HubQuery::unicast(&self.0, query)?.find().await })
    }

    fn find_targets<'a>(
        &'a self,
        query: ProviderQuery<'a>,
        kind: FanoutKind,
    ) -> BoxFuture<'a, Result<ProxiedTargets, NoCandidates>> {
        targets::find_targets(&self.0, query, kind).boxed()
    }

    fn report(&self, call: &OutgoingCall) -> CandidateReport {
        call.empty_report().with_fatal_error(
            "only the hubs know the nodes for this call; make the call, or list them with \
             `cluster().leaves(..)`",
        )
    }

    fn is_connected(&self, mesh: &Mesh) -> bool {
        mesh.hub().is_some()
    }

    fn refresh(&self, mesh: &Mesh) {
        self.0.roster.refresh(mesh);
    }

    fn expire(&self) -> Option<BTreeSet<NodeId>> {
        Some(self.0.expire()).filter(|choices| !choices.is_empty() || !self.0.is_empty())
    }
}
