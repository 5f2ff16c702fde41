//! The contract of the diagnostics service.

use std::time::Duration;

use futures_util::stream::Stream;
use macula::identity::NodeId;
use macula::trust::Certificate;
use macula_macros::{api, service};

use crate::call::client::route_view::RouteView;
use crate::cluster::logic::departures::Departure;
use crate::contract::context::Context;
use crate::contract::info::MethodInfo;
use crate::contract::payload::method::Service;
use crate::node::history::ClusterHistory;
use crate::node::history::figures::PastFigures;
use crate::node::report::{NodeReport, ObjectsReport, TimedEvent};
use crate::observe::report::WorkSamples;

/// Node diagnostics. Served by every node that is not hidden.
#[service(global, name = "nebula.node", max_concurrent = 112)]
pub(crate) trait NodeDiagnostics {
    /// Returns the node's recent activity.
    #[api(idempotent, timeout = "5s")]
    async fn report(&self, cx: &Context) -> NodeReport;

    /// Streams the events of this name that the node publishes from now on, filtered by a key
    /// pattern. With `replays_retained`, it starts with the last event of each key that is retained.
    // Each reader holds a permit while it reads. The remaining permits are for reports.
    #[cfg(feature = "events")]
    #[api(timeout = "5s", max_concurrent = 48)]
    async fn events(
        &self,
        name: String,
        key: Option<String>,
        replays_retained: bool,
    ) -> impl Stream<Item = TimedEvent>;

    /// Fetches the report of another node, if that node is reachable from this one.
    #[api(idempotent, timeout = "5s", max_concurrent = 48)]
    async fn report_of(&self, cx: &Context, node: NodeId) -> Option<NodeReport>;

    /// Returns the membership changes that this node knows of.
    #[api(idempotent, timeout = "5s")]
    async fn cluster_history(&self) -> ClusterHistory;

    /// Returns the node's metrics for the last `span`, oldest first.
    #[api(idempotent, timeout = "5s")]
    async fn figures(&self, span: Duration) -> Vec<PastFigures>;

    /// Marks the lost node of this name as not expected back. Returns whether this node knows of
    /// its departure.
    #[api(idempotent, timeout = "5s")]
    async fn forget(&self, name: String) -> bool;

    /// Takes the node out of rotation. Returns the services that are still busy after `within`.
    #[api(idempotent, max_concurrent = 4)]
    async fn drain(&self, within: Duration) -> Vec<String>;

    /// Puts the node back into rotation. Returns one message per service that failed to resume.
    #[api(idempotent, timeout = "60s", max_concurrent = 4)]
    async fn resume(&self) -> Vec<String>;

    /// Returns the JSON schema of this event type as a string, if the node knows the type.
    #[cfg(all(feature = "events", feature = "json"))]
    #[api(idempotent, timeout = "5s", max_concurrent = 4)]
    async fn event_schema(&self, name: String) -> Option<String>;

    /// Lists up to `most` of a keyed service's busiest actors, or only the actor of `key`. Returns
    /// `None` if the node has no such service.
    #[api(idempotent, timeout = "5s", max_concurrent = 4)]
    async fn objects(
        &self,
        service: String,
        key: Option<String>,
        most: u32,
    ) -> Option<ObjectsReport>;

    /// Returns how the node would route a call of this method now.
    #[api(idempotent, timeout = "5s", max_concurrent = 4)]
    async fn route_view(&self, service: String, method: String, on: Option<String>) -> RouteView;

    /// Returns the departures of `cluster_history`, without its many incidents.
    #[api(idempotent, timeout = "5s")]
    async fn departures(&self) -> Vec<Departure>;

    /// Returns the certificates of attached leaves that have this name or key, with their holders,
    /// and one whose prefix covers the name.
    #[cfg(feature = "fleets")]
    #[api(idempotent, timeout = "5s", max_concurrent = 4)]
    async fn leaf_certificates(&self, name: String) -> Vec<(Certificate, Vec<NodeId>)>;

    /// Returns samples of work, filtered by name and trace.
    #[api(idempotent, timeout = "5s", max_concurrent = 4)]
    async fn samples(&self, name: Option<String>, trace_id: Option<String>) -> WorkSamples;

    /// Returns the node's latest sample and its current gauges, each encoded as in a datagram.
    #[api(idempotent, timeout = "5s")]
    async fn facts(&self) -> Option<[Vec<u8>; 2]>;
}

/// Returns the method of this name, for a call that bypasses the client.
pub(crate) fn method(name: &str) -> &'static MethodInfo {
    let mut methods = <NodeDiagnosticsClient as Service>::INFO.methods().iter();
    methods.find(|method| method.method_name() == name).expect("the contract has this method")
}
