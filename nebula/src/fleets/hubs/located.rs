//! The result of a lookup, in the form that calls use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use macula::Mesh;
use macula::fleet::{Address, Batches, Recipient};
use macula::identity::NodeId;
use macula::rpc::NodeClock;
use tokio::time::Instant;

use super::protocol::{Filter, Listed, Listing, Lookup, NodeKind};
use crate::cluster::Selector;
use crate::cluster::logic::snapshot::NodeRef;

/// How long a result is used. It is short, because a hub takes a restarted device's former
/// connection for alive, and a call on that has an unknown outcome.
const TTL: Duration = Duration::from_secs(1);
/// The same for the members that a leaf calls, whose lookup costs a round trip of the device.
const MEMBERS_TTL: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Located {
    /// Sorted by name.
    pub(crate) nodes: Arc<[NodeRef]>,
    /// Sorted by id.
    locations: Box<[Location]>,
    /// The listing, without its nodes.
    pub(crate) summary: Listing,
    /// Leaves of other hubs may match too.
    pub(crate) may_match_more: bool,
    pub(crate) address: Address,
    /// Set if the hubs fan the call out.
    pub(crate) batches: Option<Arc<Batches>>,
    expires_at: Instant,
    is_stale: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct Location {
    pub(crate) recipient: Recipient,
    pub(crate) signature: [u8; 8],
    pub(crate) types: Option<[u8; 8]>,
    pub(crate) round_trip: Option<Duration>,
}

impl Located {
    pub(crate) fn new(lookup: &Lookup, mut listing: Listing) -> Self {
        let listed = std::mem::take(&mut listing.nodes).into_iter();
        let mut locations: Box<[_]> = listed.map(Location::new).collect();
        let nodes: Arc<[_]> = locations.iter().map(Location::node).collect();
        locations.sort_unstable_by_key(|location| location.recipient.node);

        let is_settled = || {
            listing.missing.iter().all(|name| !listing.reasons.contains_key(name))
                && locations.iter().all(|location| location.round_trip.is_some())
        };
        let is_exhausted = lookup.filter.is_exhausted_by(nodes.iter().map(|node| &*node.name));
        let ttl = match lookup.kind {
            _ if nodes.is_empty() || lookup.pings => Duration::ZERO,
            // A member that joins may have what the others lack.
            _ if lookup.tries_all && !is_exhausted => TTL,
            NodeKind::Members if is_settled() && !lookup.filter.has_labels() => MEMBERS_TTL,
            _ => TTL,
        };

        let (service, method) =
            lookup.method.clone().map(|method| (method.service, method.name)).unwrap_or_default();
        let selector = match &lookup.filter {
            // The recipient checks what is authenticated, and its handler knows about its labels.
            Filter::Selector(selector) if *selector != Selector::any() => {
                selector.without_labels().to_string()
            }
            _ => String::new(),
        };

        listing.hubs.clear();
        Self {
            may_match_more: lookup.kind == NodeKind::Leaves && !is_exhausted,
            nodes,
            locations,
            summary: listing,
            address: Address { service, method, selector },
            batches: None,
            expires_at: Instant::now() + ttl,
            is_stale: AtomicBool::new(false),
        }
    }

    pub(crate) fn get(&self, node: &NodeId) -> Option<&Location> {
        let index = self.locations.binary_search_by_key(node, |location| location.recipient.node);
        self.locations.get(index.ok()?)
    }

    /// Makes the next call look its nodes up again.
    pub(crate) fn invalidate(&self) {
        self.is_stale.store(true, Relaxed);
    }

    pub(crate) fn is_fresh(&self) -> bool {
        !self.is_stale.load(Relaxed) && Instant::now() < self.expires_at
    }
}

impl Location {
    fn new(listed: Listed) -> Self {
        let Listed { id, name, hub, clock, signature, types, round_trip, .. } = listed;
        let recipient =
            Recipient { node: id, name: name.into(), hub, clock: NodeClock::new(clock) };
        Self { recipient, signature, types, round_trip }
    }

    fn node(&self) -> NodeRef {
        NodeRef { id: self.recipient.node, name: Arc::clone(&self.recipient.name) }
    }

    /// Whether the node's hub has left or is unresponsive. A leaf cannot tell.
    pub(crate) fn has_lost_hub(&self, mesh: &Mesh) -> bool {
        let hub = &self.recipient.hub;
        !mesh.is_via_hub()
            && (mesh.peer(hub).suspect || mesh.with_view(|view| view.node(hub).is_none()))
    }
}
