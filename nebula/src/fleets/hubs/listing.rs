//! Lists the leaves of this hub, or the members, that match a lookup.
//!
//! This runs on a hub. A listing has the eligible `nodes`, each with a reading of its clock, which
//! the caller needs to sign a call to it. Of the other nodes, it has the `reasons` why some were
//! excluded, for error messages, and names those as `missing` that should take the call but cannot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use macula::Mesh;
use macula::directory::{MethodRecord, NodeRecord, NodeStatus, standing};
use macula::fleet::Leaf;
use macula::identity::NodeId;
use macula::rpc::NodeClock;
use macula::rpc::RpcError;
use macula::trust::access::Permission;
use nebula_util::sync::Mutex;
use rand::seq::SliceRandom;
use tokio::time::Instant;

use super::protocol::{Details, Filter, Listed, Listing, Lookup, MethodFilter};
use crate::cluster::Selector;
use crate::cluster::{VersionRequirement, short_name};
use crate::contract::info::is_internal_service;
use crate::contract::info::signature::SignatureKey;
use crate::contract::wire_keys::CLUSTERS_METADATA;

const CLOCK_TTL: Duration = Duration::from_secs(60);
const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_PINGED: usize = 16;

pub(crate) async fn list_leaves(mesh: &Mesh, lookup: &Lookup) -> Listing {
    ping(mesh, lookup, matching_leaves(mesh, lookup)).await
}

/// If the lookup asks for it, pings the first `MAX_PINGED` responsive nodes, and marks every node
/// that has not answered as unresponsive. A call that has lost a node asks for this, because
/// failures may be correlated.
async fn ping(mesh: &Mesh, lookup: &Lookup, mut listing: Listing) -> Listing {
    if lookup.pings {
        let responsive = listing.nodes.iter().filter(|node| node.is_responsive());
        let pinged = Vec::from_iter(responsive.take(MAX_PINGED).map(|node| node.id));
        let alive = Box::pin(mesh.answering(&pinged, PING_TIMEOUT)).await;
        for node in listing.nodes.iter_mut().filter(|node| !alive.contains(&node.id)) {
            node.round_trip = None;
        }
    }
    listing
}

fn matching_leaves(mesh: &Mesh, lookup: &Lookup) -> Listing {
    let mut leaves = match (&lookup.filter, lookup.filter.names()) {
        (Filter::Node(id), _) => Vec::from_iter(mesh.leaf(id)),
        (_, Some(names)) => {
            let names = BTreeSet::from_iter(names.into_iter().map(short_name));
            names.into_iter().flat_map(|name| mesh.leaves_with_short_name(name)).collect()
        }
        (_, None) => mesh.leaves(),
    };
    leaves.retain(|leaf| lookup.filter.matches(leaf.record()));

    // If some must be left out, a random sample stays, with the responsive leaves first.
    if leaves.len() > lookup.limit as usize {
        leaves.shuffle(&mut rand::rng());
        leaves.sort_by_cached_key(|leaf| leaf.round_trip().is_none());
    }

    let mut listing = Listing::default();
    let matcher = lookup.method.as_ref().map(|method| Matcher::new(mesh, method));
    // As with members, a selector says which nodes should have the service, so a matching leaf
    // without it is missing. That does not hold for `any()`, or for a selector that lists names.
    let expects_service = matches!(&lookup.filter, Filter::Selector(selector) if *selector != Selector::any())
        && lookup.filter.names().is_none();

    for leaf in &leaves {
        let NodeRecord { name, services, .. } = leaf.record();
        if let Some(method) = lookup.method.as_ref().filter(|_| expects_service)
            && services.iter().all(|service| service.name != method.service)
        {
            listing.missing.insert(name.clone());
            continue;
        }

        if lookup.method.as_ref().is_some_and(|m| withholds(mesh, leaf.record(), &m.service)) {
            listing.exclude(name, "has the service, but it is paused, drained or starting".into());
            listing.missing.insert(name.clone());
            continue;
        }

        let method = match &matcher {
            Some(matcher) => {
                let Some(method) = matcher.find(leaf.record(), &mut listing) else { continue };
                Some(method)
            }
            None => None,
        };

        if lookup.is_for_leaf && !method.is_some_and(|method| leaf.is_open(method.id)) {
            listing
                .exclude(&leaf.record().name, "does not serve it with `open_to_leaves()`".into());
        } else if listing.nodes.len() == lookup.limit as usize {
            listing.is_truncated = true;
            break;
        } else {
            listing.nodes.push(describe(mesh, leaf, method));
            if leaf.has_clone() {
                listing.unlisted.clones.insert(name.clone());
            }
        }
    }
    listing
}

/// Whether a leaf has a service and the permission to serve it, but does not advertise it now. Its
/// `standing` entries also list the services that are paused, drained or starting.
fn withholds(mesh: &Mesh, record: &NodeRecord, service: &str) -> bool {
    record.status == NodeStatus::Serving
        && record.services.iter().all(|own| own.name != service)
        && record.standing(standing::service_hash(service)).is_some()
        && Permission::to_serve(service, |_| None)
            .is_none_or(|needed| mesh.denial(record.node, needed).is_none())
}

/// The entry of a leaf in a listing. Its tags and services are included only without a `method`.
pub(crate) fn describe(mesh: &Mesh, leaf: &Leaf, method: Option<&MethodRecord>) -> Listed {
    let record = leaf.record();
    let details = || {
        let services = record.services.iter();
        let services = services.map(|entry| (entry.name.clone(), entry.version.clone()));
        Box::new(Details { tags: record.tags.clone(), services: services.collect() })
    };

    Listed {
        id: record.node,
        name: record.name.clone(),
        hub: mesh.id(),
        clock: leaf.clock.at(Instant::now()),
        signature: method.map(|method| method.key).unwrap_or_default(),
        types: method.and_then(|method| leaf.types_key(method.id)),
        age: leaf.age(),
        idle_time: leaf.idle_time(),
        round_trip: leaf.round_trip(),
        details: method.is_none().then(details),
    }
}

/// Lists members for this hub's leaves, and caches their clocks by id and incarnation.
#[derive(Debug, Default)]
pub(crate) struct MemberLister(Mutex<BTreeMap<(NodeId, u64), NodeClock>>);

impl MemberLister {
    pub(crate) async fn list(
        &self,
        mesh: &Mesh,
        lookup: &Lookup,
        method: &MethodFilter,
    ) -> Listing {
        let view = mesh.view();
        let mut listing = Listing::default();
        let matcher = Matcher::new(mesh, method);
        let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
        let records =
            records.filter(|record| lookup.filter.matches_member(mesh, record) == Some(true));
        let mut found = Vec::from_iter(
            records.filter_map(|record| Some((record, matcher.find(record, &mut listing)?.key))),
        );

        // If the limit cuts the list, a random sample stays, with the responsive members first.
        found.shuffle(&mut rand::rng());
        found.sort_by_cached_key(|(record, _)| mesh.peer(&record.node).suspect);
        // A suspected member whose name has already appeared is that node before its restart.
        let mut names = BTreeSet::new();
        found.retain(|(record, _)| names.insert(&record.name) || !mesh.peer(&record.node).suspect);
        listing.is_truncated = found.len() > lookup.limit as usize;
        found.truncate(lookup.limit as usize);

        let clocks = join_all(found.iter().map(|(record, _)| self.clock(mesh, record))).await;
        for ((record, signature), clock) in found.into_iter().zip(clocks) {
            let peer = mesh.peer(&record.node);
            let reason = match clock {
                Ok(clock) => {
                    listing.nodes.push(Listed {
                        id: record.node,
                        name: record.name.clone(),
                        hub: record.node,
                        clock: clock.at(Instant::now()),
                        signature,
                        types: None,
                        age: Duration::ZERO,
                        idle_time: Duration::ZERO,
                        round_trip: (!peer.suspect).then(|| peer.round_trip.unwrap_or_default()),
                        details: None,
                    });
                    continue;
                }
                Err(error) => format!("does not answer the hub: {error}"),
            };
            listing.exclude(&record.name, reason);
            listing.missing.insert(record.name.clone());
        }

        ping(mesh, lookup, listing).await
    }

    /// Reads a member's clock, unless a reading of the last `CLOCK_TTL` is cached.
    async fn clock(&self, mesh: &Mesh, record: &NodeRecord) -> Result<NodeClock, RpcError> {
        let key = (record.node, record.incarnation);
        if let Some(clock) = self.0.lock().get(&key).filter(|clock| clock.age() < CLOCK_TTL) {
            return Ok(*clock);
        }

        let clock = mesh.read_clock(record.node, Instant::now() + CLOCK_TIMEOUT).await?;
        let mut clocks = self.0.lock();
        clocks.retain(|_, cached| cached.age() < CLOCK_TTL);
        clocks.insert(key, clock);
        Ok(clock)
    }
}

/// Checks whether nodes can take calls of a lookup's method.
struct Matcher<'a> {
    mesh: &'a Mesh,
    method: &'a MethodFilter,
    /// The lookup's version requirement, if any. If it is invalid, its error excludes every node.
    version: Option<Result<VersionRequirement, String>>,
}

impl<'a> Matcher<'a> {
    fn new(mesh: &'a Mesh, method: &'a MethodFilter) -> Self {
        let parse = |text: &String| text.parse::<VersionRequirement>().map_err(|e| e.to_string());
        Self { mesh, method, version: method.version.as_ref().map(parse) }
    }

    /// Returns the node's method, or adds to the listing why the node is not eligible.
    fn find<'r>(&self, record: &'r NodeRecord, listing: &mut Listing) -> Option<&'r MethodRecord> {
        let MethodFilter { service, name, signatures, .. } = self.method;
        let Some(service) = record.services.iter().find(|offer| offer.name == *service) else {
            if listing.reasons.is_empty() {
                listing.exclude(&record.name, "does not serve it".into());
            }
            return None;
        };

        let needed = Permission::to_serve(&service.name, |key| service.metadata.get(key));
        let version_mismatch = match &self.version {
            Some(Ok(wanted)) => wanted.rejection_reason(&service.version),
            Some(Err(error)) => Some(error.clone()),
            None => None,
        };

        // `signatures` has the accepted keys, best first. If it is empty, any signature is
        // accepted.
        let methods = || service.methods.iter().filter(|method| method.name == *name);
        let best = signatures.iter().find_map(|key| methods().find(|method| method.key == *key));

        let reason = if is_internal_service(&service.name)
            || service.metadata.get(CLUSTERS_METADATA).is_some()
        {
            "has a built-in or bridged service of this name, which hubs do not forward to".into()
        } else if let Some(Err(denial)) = needed.map(|p| self.mesh.authorize(record.node, p)) {
            format!("is ignored: {denial}")
        } else if record.status != NodeStatus::Serving {
            "is shutting down".into()
        } else if let Some(reason) = version_mismatch {
            reason
        } else if let Some(method) = best.or_else(|| methods().find(|_| signatures.is_empty())) {
            return Some(method);
        } else {
            listing.missing.insert(record.name.clone());
            match methods().next().map(|method| SignatureKey::from_bytes(method.key)) {
                Some(theirs) => format!("serves only signature {theirs} of the method"),
                None => "serves the service without this method".into(),
            }
        };
        listing.exclude(&record.name, reason);
        None
    }
}
