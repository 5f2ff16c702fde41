//! Queries for operators' tools: which nodes should serve a service, and where a call would go.

use macula::identity::NodeId;
use macula::trust::Certificate;
#[cfg(feature = "json")]
use nebula_codec::wire::Wire;

#[cfg(feature = "json")]
use crate::call::client::raw::RawCall;
use crate::call::error::CallError;
#[cfg(feature = "json")]
use crate::cluster::Selector;
#[cfg(feature = "json")]
use crate::contract::info::description::ServiceDescription;
use crate::diagnostics::contract::NodeDiagnosticsClient;
pub use crate::diagnostics::quorums::machine_with_majority;
pub use crate::diagnostics::roster::{ServiceRoster, roster};
#[cfg(all(feature = "fleets", feature = "json"))]
pub use crate::fleets::leaf_targets::LeafTargets;
use crate::node::Node;

/// Asks another hub for the certificates of its leaves that have this name or key, with their
/// holders, and for one whose prefix covers the name.
///
/// This function is cancel safe.
///
/// # Errors
///
/// Returns the usual call errors.
#[cfg(feature = "fleets")]
pub async fn leaf_certificates(
    node: &Node,
    hub: NodeId,
    name: &str,
) -> Result<Vec<(Certificate, Vec<NodeId>)>, CallError> {
    NodeDiagnosticsClient::new(node).leaf_certificates(name.to_owned()).to(hub).no_wait().await
}

/// The selector that was set on a call.
#[cfg(feature = "json")]
pub fn selector<'a>(call: &'a RawCall<'_, impl Wire>) -> Option<&'a Selector> {
    call.selector()
}

/// Asks the node to which `call` would go for the description of the service. No method runs.
///
/// This function is cancel safe.
///
/// # Errors
///
/// Returns the errors of the call.
#[cfg(feature = "json")]
pub async fn describe(call: RawCall<'_>) -> Result<ServiceDescription, CallError> {
    call.describe().await
}

/// Asks the hubs where a multicast call to [leaves](RawCall::leaves) would go now.
///
/// This function is cancel safe.
#[cfg(all(feature = "fleets", feature = "json"))]
pub fn leaf_targets<V: Wire>(
    call: &RawCall<'_, V>,
) -> impl Future<Output = LeafTargets> + Send + use<V> {
    call.leaf_targets()
}

/// Whether the node has labels that have not reached the snapshot, so that it seems to have none.
pub fn awaits_labels(node: &crate::nodes::NodeInfo) -> bool {
    node.awaits_labels()
}
