//! State shared by the tasks and handlers of a bridge: [`BridgeState`].

use std::sync::Arc;

use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::bridging::Gate;
use nebula::extend::bridging::{BRIDGE_METHOD, CLUSTERS_METADATA, method_id};
use nebula::extend::bridging::{Handler, HandlerError, HandlerFuture, Incoming, Method, Service};
use nebula::extend::diagnostics::{IncidentCause, IncidentKind};
use nebula::extend::directory::{NodeRecord, View};
use nebula::nodes::NodeId;
use tokio_util::sync::CancellationToken;

use crate::names::outer_cluster_of;
use crate::offers::serving_records;
use crate::quota::UsageTable;

/// The direction in which a call crosses the bridge.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Direction {
    /// Another cluster calls a service of this cluster.
    Export,
    /// This cluster calls a service of another cluster.
    Import,
}

/// State shared by the tasks and handlers of a bridge.
#[derive(Debug)]
pub(crate) struct BridgeState {
    /// The name of the bridge's own cluster.
    pub(crate) cluster: String,
    /// The bridge's node in its own cluster.
    pub(crate) inner: Node,
    /// The bridge's node in the outer realm, which only bridges join.
    pub(crate) outer: Node,
    /// How much of its quota each remote cluster uses.
    pub(crate) usages: UsageTable,
    /// Cancelled to begin the shutdown.
    pub(crate) shutdown_requested: CancellationToken,
    /// Cancelled once the events are handed over and new calls are rejected.
    pub(crate) stopping: CancellationToken,
}

impl BridgeState {
    /// The bridge's node in the provider-side realm.
    pub(crate) fn provider_side(&self, direction: Direction) -> &Node {
        match direction {
            Direction::Export => &self.inner,
            Direction::Import => &self.outer,
        }
    }

    /// The bridge's node in the caller-side realm.
    pub(crate) fn caller_side(&self, direction: Direction) -> &Node {
        match direction {
            Direction::Export => &self.outer,
            Direction::Import => &self.inner,
        }
    }

    /// The other bridges of this cluster that serve a method.
    pub(crate) fn siblings(&self, service: &str, method: &str) -> Vec<NodeId> {
        let view = self.inner.membership().view();
        let providers = view.providers(method_id(service, method)).iter();
        providers.map(|provider| provider.node).filter(|node| *node != self.inner.id()).collect()
    }

    /// The serving bridges of other clusters in a view of the outer realm, each with its cluster.
    pub(crate) fn remote_bridges<'v>(
        &self,
        outer: &'v View,
    ) -> impl Iterator<Item = (&'v NodeRecord, &'v str)> {
        let bridges =
            serving_records(outer).filter_map(|record| Some((record, self.cluster_of(record)?)));
        bridges.filter(|(_, cluster)| *cluster != self.cluster)
    }

    /// Calls `read` with the cluster of an outer-realm node, if that node is a known bridge.
    pub(crate) fn with_cluster_of<T>(
        &self,
        node: NodeId,
        read: impl FnOnce(&str) -> T,
    ) -> Option<T> {
        let view = self.outer.membership().view();
        self.cluster_of(view.node(&node)?.record.as_ref()?).map(read)
    }

    /// The cluster of a bridge in the outer realm. If that realm requires certificates, the bridge
    /// must have proved the name.
    pub(crate) fn cluster_of<'r>(&self, record: &'r NodeRecord) -> Option<&'r str> {
        outer_cluster_of(record, self.outer.trust().requires_certificates())
    }

    /// Records an incident in this cluster that explains why an import or export is missing.
    pub(crate) fn report_missing(&self, name: &str, reason: &str) {
        self.report_missing_with_cause(name, IncidentCause::Other, reason);
    }

    pub(crate) fn report_missing_with_cause(&self, name: &str, cause: IncidentCause, reason: &str) {
        self.inner.incidents().note_with_cause(IncidentKind::MissingImport, cause, name, reason);
    }
}

/// The marker that identifies a node as a bridge of `cluster`.
pub(crate) fn bridge_marker(cluster: &str) -> Service {
    let (service, method) = BRIDGE_METHOD;
    let method = Method::new(method, method_id(service, method), [0; 8], Gate::new(1, 0));
    marker_service(service.to_owned(), [method]).metadata(CLUSTERS_METADATA, cluster)
}

/// A marker service with a method for each entry of a list.
pub(crate) fn list_marker<'e>(name: &str, entries: impl Iterator<Item = &'e String>) -> Service {
    let method =
        |entry: &String| Method::new(entry, method_id(name, entry), [0; 8], Gate::new(1, 0));
    marker_service(name.to_owned(), entries.map(method))
}

/// A marker service that exists only to appear in the directory.
fn marker_service(name: String, methods: impl IntoIterator<Item = Method>) -> Service {
    struct RejectingHandler;

    impl Handler for RejectingHandler {
        fn handle(&self, _: Incoming) -> HandlerFuture {
            Box::pin(async { Err(HandlerError::Malformed("marker method is not callable".into())) })
        }
    }

    Service::new(name, methods, Arc::new(RejectingHandler))
}
