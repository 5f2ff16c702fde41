//! Reports how this node would route a call.

use std::time::Duration;

use macula::identity::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::call::candidates::Candidates;
use crate::call::plan::spec::CallSpec;
use crate::call::reply::NodeRef;
use crate::call::routing::route::Route;

/// Maximum number of eligible nodes in a view.
const MAX_CANDIDATES: usize = 256;

/// How one node routes the calls of a method: see
/// [`Diagnostics::route_view`](crate::extend::diagnostics::Diagnostics::route_view).
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RouteView {
    /// Up to 256 eligible nodes, in the order in which one call would try them now. Most policies
    /// are randomized, so the order of similar nodes varies.
    pub candidates: Vec<RouteCandidate>,
    /// The names of the other nodes, each with the reason why it is not eligible.
    pub excluded: Vec<(String, String)>,
}

/// An eligible node, as a caller sees it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RouteCandidate {
    /// The node's name.
    pub name: String,
    /// The node's id.
    pub id: NodeId,
    /// The node's running and queued calls, if the caller is connected to it.
    pub load: Option<u16>,
    /// The caller's own calls in flight to the service on that node.
    pub in_flight: u32,
    /// The smoothed round-trip time, if the caller is connected to the node.
    pub round_trip: Option<Duration>,
    /// Whether the node is unresponsive, or the caller's last dials failed.
    pub is_unreachable: bool,
    /// Whether outlier detection has ejected the node, and no probe has succeeded.
    pub is_ejected: bool,
    /// Whether the node has rejected a call as overloaded, and its `retry_after` has not passed.
    pub is_shedding: bool,
}

impl CallSpec<'_> {
    /// Ranks the eligible nodes as a call would now, and says why the other nodes are excluded.
    pub(crate) fn route_view(&self) -> RouteView {
        let candidates = self.inspect(|query, _| {
            let local_node = query.local_node;
            let call = query.call;
            let found = Candidates::find_now(local_node, call).ok()?;
            let nodes = local_node.live.nodes();
            let router = call.router()?;

            let describe = |NodeRef { id, name }: &NodeRef| {
                let peer = local_node.mesh.peer(id);
                let status = router.status(id, Instant::now());
                RouteCandidate {
                    name: name.to_string(),
                    id: *id,
                    load: nodes.get(*id).and_then(|node| node.load()),
                    in_flight: status.in_flight,
                    round_trip: peer.round_trip,
                    is_unreachable: peer.suspect,
                    is_ejected: status.is_ejected,
                    is_shedding: status.is_shedding,
                }
            };

            let order = Route::preview(&found.providers(call)?).into_iter();
            let order = order.take(MAX_CANDIDATES).filter_map(|next| found.nodes.get(next.index));

            // Other nodes would deny a call that the access policy forbids.
            let is_denied = query.call_denial().is_some();
            let allowed = order.filter(|node| !is_denied || node.id == local_node.id());
            Some(allowed.map(describe).collect())
        });
        let candidates: Vec<RouteCandidate> = candidates.flatten().unwrap_or_default();

        let why = self.why();
        let is_candidate = |name: &str| candidates.iter().any(|candidate| candidate.name == name);
        let excluded = why.nodes().filter(|(name, _)| !is_candidate(name));
        let excluded = excluded.map(|(name, why)| (name.to_owned(), why.to_owned())).collect();
        RouteView { candidates, excluded }
    }
}
