//! What a bridge needs: the naming conventions that it shares with callers, and an [`Endpoint`]
//! that serves and forwards undecoded calls. The crate `nebula-federation` is built on this.
//!
//! A bridge exposes the service `Stock` of the cluster `hq` as `Stock@hq`, and `Stock` in any of
//! its clusters as `nebula.bridged.Stock`. Neither name has the wire ids of `Stock`, so fan-outs
//! and quorums never mistake a bridge for a provider of `Stock`.
//!
//! ```
//! use nebula::extend::bridging::{any_cluster, in_cluster};
//!
//! assert_eq!(in_cluster("Stock", "hq"), "Stock@hq");
//! assert_eq!(any_cluster("Stock"), "nebula.bridged.Stock");
//! ```

use std::time::Duration;

use macula::Mesh;
use macula::identity::NodeId;
pub use macula::rpc::admission::Gate;
pub use macula::rpc::{CastTerms, Handler, HandlerError, HandlerFuture, Incoming, Method, Service};
pub use macula::{HeldServices, ServeError};
pub use nebula_util::fnv::method_id;

pub use crate::bridges::drain_guard::DrainGuard;
pub use crate::contract::fields::{RequiredVersion, WaitingActors};
pub use crate::contract::info::bridges::{
    BRIDGE_METHOD, IMPORTS_PREFIX, UNRESPONSIVE_MARKER, any_cluster, in_cluster, versions_of,
};
pub use crate::contract::wire_keys::{
    CLUSTERS_METADATA, KNOWN_CLUSTERS_METADATA, VERSIONS_METADATA, VIA_HEADER,
};
pub use crate::forward::{Forwarder, Hop, Target, ordered_key};
use crate::node::Node;

/// Creates a forwarder that sends calls of these methods from `node`. It `is_last_hop` if its
/// targets run them.
pub fn forwarder(node: &Node, service: &str, methods: &[&str], is_last_hop: bool) -> Forwarder {
    Forwarder::new(node.calling_node(), service, methods, is_last_hop)
}

/// Whether the node has [overload protection](crate::NodeBuilder::overload_protection).
pub fn has_overload_protection(node: &Node) -> bool {
    node.server().has_overload_protection
}

/// One node of a bridge. It serves raw [`Service`]s, which have no lifecycle and no plugins.
#[derive(Clone, Debug)]
pub struct Endpoint(Mesh);

impl Endpoint {
    /// Returns the endpoint of a node.
    pub fn new(node: &Node) -> Self {
        Self(node.mesh().clone())
    }

    /// Whether `other` has the same realm name or cluster secret.
    pub fn shares_realm_or_cookie(&self, other: &Self) -> bool {
        self.0.shares_realm_or_cookie(&other.0)
    }

    /// Adds a service and publishes the change.
    ///
    /// # Errors
    ///
    /// The name or a wire id is taken, or the node's record would exceed a limit.
    pub fn serve(&self, service: Service) -> Result<(), ServeError> {
        self.0.serve(service)
    }

    /// Removes a service if it exists. In-flight calls continue.
    pub fn remove_service(&self, name: &str) {
        self.0.remove_service(name);
    }

    /// Defers publishing changes of services until the guard is dropped.
    pub fn hold_services(&self) -> HeldServices {
        self.0.hold_services()
    }

    /// Replaces the peers that this node keeps a connection to, as [`Mesh::keep_connected`] does.
    pub fn keep_connected(
        &self,
        required: impl IntoIterator<Item = NodeId>,
        optional: impl IntoIterator<Item = NodeId>,
    ) {
        self.0.keep_connected(required, optional);
    }

    /// Pings or dials a peer, which updates whether it is suspect.
    ///
    /// This method is cancel safe.
    pub async fn probe(&self, node: NodeId) {
        self.0.probe(node).await;
    }

    /// Drains two endpoints together, because each forwarded call needs both. Returns `false` if
    /// calls were still running after `grace`, and have been aborted.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, both endpoints keep rejecting new calls.
    pub async fn drain_with(&self, other: &Self, grace: Duration) -> bool {
        let (first, second) = (&self.0, &other.0);
        for mesh in [first, second] {
            mesh.drain();
            mesh.limit_wait_for_lost_peers(grace);
        }

        let idle = async {
            while first.serving() + second.serving() > 0 {
                first.until_idle().await;
                second.until_idle().await;
            }
        };
        let is_idle = tokio::time::timeout(grace, idle).await.is_ok();
        if !is_idle {
            tokio::join!(first.shutdown(Duration::ZERO), second.shutdown(Duration::ZERO));
        }
        is_idle
    }
}
