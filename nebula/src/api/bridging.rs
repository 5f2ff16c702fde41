//! Naming conventions shared by callers and bridges, and types for forwarding events. You need them
//! only to implement a bridge, which the `nebula-federation` crate already does.
//!
//! A bridge exposes the service `Stock` of the cluster `hq` as `Stock@hq`, and `Stock` in any of
//! its clusters as `nebula.bridged.Stock`. Neither name has the wire ids of `Stock`, so fan-outs
//! and quorums never mistake a bridge for a provider of `Stock`.
//!
//! ```
//! use nebula::bridging::{any_cluster, in_cluster};
//!
//! assert_eq!(in_cluster("Stock", "hq"), "Stock@hq");
//! assert_eq!(any_cluster("Stock"), "nebula.bridged.Stock");
//! ```

#[cfg(feature = "bridges")]
pub use crate::bridges::drain_guard::DrainGuard;
pub use crate::contract::info::bridges::{
    BRIDGE_METHOD, IMPORTS_PREFIX, UNRESPONSIVE_MARKER, any_cluster, in_cluster, method_id,
    versions_of,
};
pub use crate::contract::info::hints::CallHints;
pub use crate::contract::wire_keys::{
    CLUSTERS_METADATA, HINTS_HEADER, KNOWN_CLUSTERS_METADATA, READABLE_TYPES_HEADER,
    VERSION_HEADER, VERSIONS_METADATA, VIA_HEADER,
};
#[cfg(feature = "events")]
pub use crate::events::bridging::{
    Delivery, EventCursor, EventSet, GroupBacklog, ObserverGuard, OpaqueBatch, WorkerReplies,
};
#[cfg(all(feature = "events", feature = "json"))]
#[doc(hidden)]
pub use crate::events::tools::feed::FeedItem;
#[cfg(all(feature = "events", feature = "json"))]
#[doc(hidden)]
pub use crate::events::tools::gateway_feed::{EventFeed, event_feed};
#[cfg(feature = "bridges")]
#[doc(hidden)]
pub use crate::forward::{Forwarder, Hop, Target, ordered_key};

/// Creates a forwarder that sends calls of these methods from `node`. It `is_last_hop` if its
/// targets run them. Not a stable API.
#[cfg(feature = "bridges")]
#[doc(hidden)]
pub fn forwarder(
    node: &crate::Node,
    service: &str,
    methods: &[&str],
    is_last_hop: bool,
) -> Forwarder {
    Forwarder::new(node.calling_node(), service, methods, is_last_hop)
}

/// Whether the node has [overload protection](crate::NodeBuilder::overload_protection). Not a
/// stable API.
#[doc(hidden)]
pub fn has_overload_protection(node: &crate::Node) -> bool {
    node.server().has_overload_protection
}
