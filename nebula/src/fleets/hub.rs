//! The service of a hub, and the handover of its leaves.
//!
//! A *leaf* is a node that is no member of the cluster, and is attached to one member, its *hub*.
//! Calls from and to leaves go through the hubs' service `nebula.hub`:
//!
//! - `lookup` lists the leaves or members that can take a call, and `changes` serves watchers.
//! - `forward` and `multicast` forward signed calls to their next hop.
//! - The other methods carry events, and are implemented in `events/relay/`.
//!
//! A hub that drains or stops first asks its leaves to move to other hubs: see `handover.rs`.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use macula::HUB;
use macula::Mesh;
use macula::fleet::{FORWARD, MULTICAST};
use macula::rpc::admission::Gate;
use macula::rpc::{
    Answer, CastTerms, CastWindow, Handler, HandlerError, HandlerFuture, Incoming, Method, Service,
    StopReason,
};
use macula_selector::has_labels;
use nebula_util::discard::Discard as _;

use serde::Serialize;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::TaskTracker;

use crate::call::plan::roster::{CallRoster, settled_roster};
use crate::call::reply::NodeRef;
use crate::cluster::Selector;
use crate::cluster::labels::selects;
use crate::contract::fields::CallHints;
use crate::events::leaves as events;
use crate::events::leaves::{
    APPEND, CLOSE, CONFIRM, ENQUEUE, OPEN, REPLICATE, SUBSCRIBE, SUBSCRIBERS, UNSUBSCRIBE, UPLOAD,
};
use crate::events::relay::service::serve as serve_events;
use crate::fleets::candidates::SAMPLE_SIZE;
use crate::fleets::hubs::cache::Locations;
use crate::fleets::hubs::listing::{MemberLister, list_leaves};
use crate::fleets::hubs::lookup::{Awaited, look_up};
use crate::fleets::hubs::protocol::{
    Filter, LOOKUP, Listing, Lookup, MAX_LISTED_FOR_LEAF, MethodFilter, NodeKind,
};
use crate::fleets::isolation::{is_isolated, shed_leaves_while_cut_off};
use crate::fleets::watch::changes::{CHANGES, list_changes};
use crate::forward::{Forwarder, Hop, Target};
use crate::node::Node;

/// The name, the wire id and the limit of calls in flight of each method. An incoming call
/// identifies its method by the index in this table. `forward` must stay first, because the
/// forwarder knows only index 0.
const METHODS: [(&str, u64, usize); 14] = [
    ("forward", FORWARD, 1 << 17),
    ("multicast", MULTICAST, 1024),
    ("lookup", LOOKUP, 1 << 14),
    ("changes", CHANGES, 1024),
    ("append", APPEND, 1024),
    ("subscribe", SUBSCRIBE, 1024),
    ("upload", UPLOAD, 1 << 16),
    ("confirm", CONFIRM, 1 << 16),
    ("replicate", REPLICATE, 1024),
    ("unsubscribe", UNSUBSCRIBE, 1024),
    ("subscribers", SUBSCRIBERS, 64),
    ("enqueue", ENQUEUE, 1 << 16),
    ("open", OPEN, 1024),
    ("close", CLOSE, 1 << 16),
];
/// A window of casts is at most this fraction of the calls that a leaf may have in flight.
const WINDOWS_PER_QUOTA: u32 = 4;
const MAX_LEAF_LOOKUP_BYTES: usize = 64 << 10;
/// The interval at which open streams are authorized again.
const REAUTHORIZE_INTERVAL: Duration = Duration::from_secs(1);

/// The handler of `nebula.hub`. It exists before its node, so that a hub's first record already has
/// the service, and gets its `Hub` in `start`.
#[derive(Default)]
pub(crate) struct HubService(OnceLock<Weak<Hub>>);

/// The state of a running hub, which the node's extensions own.
pub(super) struct Hub {
    /// A weak handle to the node.
    node: Box<dyn Fn() -> Option<Node> + Send + Sync>,
    mesh: Mesh,
    locations: Arc<Locations>,
    members: MemberLister,
    forwarder: Forwarder,
    /// Counts the forwarded calls with streams, which a drain or a shutdown waits for.
    pub(super) streams: TaskTracker,
}

impl HubService {
    pub(crate) fn export(self: &Arc<Self>) -> Service {
        let methods =
            METHODS.map(|(name, id, limit)| Method::new(name, id, [0; 8], Gate::new(limit, 0)));
        Service::new(HUB, methods, self.clone())
    }

    pub(super) fn start(&self, node: &Node, locations: &Arc<Locations>) {
        let calling_node = node.calling_node();
        let departures = Arc::clone(&node.live().departures);
        locations
            .roster
            .missed
            .get_or_init(|| Box::new(move || departures.lock().missed_with_tag(HUB)));

        let (forward_name, ..) = METHODS[0];
        let is_last_hop = false;
        let hub = Arc::new(Hub {
            node: node.downgrade(),
            mesh: node.mesh().clone(),
            locations: Arc::clone(locations),
            members: MemberLister::default(),
            forwarder: Forwarder::new(calling_node, HUB, &[forward_name], is_last_hop),
            streams: TaskTracker::new(),
        });
        self.0.get_or_init(|| Arc::downgrade(&hub));
        node.extensions().insert(Arc::clone(&hub));

        // This task only holds a handle until the node stops, so that a hub keeps working after the
        // application has dropped its last one.
        let running = node.clone();
        crate::node::support::spawn(node, async move {
            let mut changes = running.watch_local_services();
            while !running.has_stopped() && changes.changed().await.is_ok() {}
        });

        crate::node::support::spawn(node, shed_leaves_while_cut_off(node.clone()));
        events::upkeep::start(node);
        hub.mesh.accept_leaves();
        #[cfg(feature = "metrics")]
        crate::node::support::spawn(node, super::gauges::export(node.clone()));
    }
}

fn wire_id(call: &Incoming) -> Option<u64> {
    METHODS.get(call.method).map(|&(_, id, _)| id)
}

impl Handler for HubService {
    fn handle(&self, call: Incoming) -> HandlerFuture {
        let hub = self.0.get().and_then(Weak::upgrade);
        match (hub, wire_id(&call)) {
            (Some(hub), Some(LOOKUP)) => hub.look_up(call).boxed(),
            (Some(hub), Some(CHANGES)) => std::future::ready(hub.changes(&call)).boxed(),
            (Some(hub), Some(FORWARD)) if !hub.mesh.is_draining() => hub.forward(call).boxed(),
            (Some(hub), Some(MULTICAST)) if !hub.mesh.is_draining() => {
                hub.mesh.clone().serve_multicast(call).boxed()
            }
            (Some(hub), Some(method)) if !matches!(method, FORWARD | MULTICAST) => {
                // A draining hub still serves the event methods, except those that bring new work.
                let is_new_work = matches!(method, SUBSCRIBE | UPLOAD | ENQUEUE);
                let node = (hub.node)().filter(|_| !(is_new_work && hub.mesh.is_draining()));
                async move {
                    let node = node.ok_or(HandlerError::Draining)?;
                    serve_events(&node, method, call, is_isolated).await
                }
                .boxed()
            }
            // A hub that is starting has no leaves yet.
            (None, Some(LOOKUP)) => std::future::ready(encode(&Listing::default())).boxed(),
            _ => std::future::ready(Err(HandlerError::Draining)).boxed(),
        }
    }

    fn passes_calls_on(&self) -> bool {
        true
    }

    fn is_internal(&self) -> bool {
        true
    }

    fn is_open_to_leaves(&self) -> bool {
        true
    }

    fn outlasts_drain(&self) -> bool {
        true
    }
}

impl Hub {
    /// Lists members, or leaves. A member that asks for leaves gets only those of this hub, because
    /// it asks each hub itself. A leaf reaches only this hub, which asks the others for it.
    async fn look_up(self: Arc<Self>, call: Incoming) -> Result<Answer, HandlerError> {
        let Self { mesh, locations, members, .. } = &*self;
        let invalid = |reason: &str| HandlerError::Malformed(format!("invalid lookup: {reason}"));
        let is_from_leaf = mesh.is_leaf_peer(&call.caller.node);
        if is_from_leaf && call.body.len() > MAX_LEAF_LOOKUP_BYTES {
            return Err(invalid("it has too many names"));
        }

        let mut lookup: Lookup =
            postcard::from_bytes(&call.body).map_err(|error| invalid(&error.to_string()))?;
        if is_from_leaf {
            lookup.is_for_leaf = true;
            // The request does not say whether any of the matching leaves will do.
            lookup.awaits_slow_hubs = true;
            lookup.limit = lookup.limit.min(MAX_LISTED_FOR_LEAF as u32);
        }

        // Waiting for other nodes may take half of the remaining time.
        let now = Instant::now();
        let halfway = now + call.lease.deadline().saturating_duration_since(now) / 2;

        let listing = match (lookup.kind, &lookup.method) {
            (NodeKind::Members, Some(method)) => {
                let node = (self.node)().ok_or(HandlerError::Draining)?;

                // A call that takes any provider need not wait for the providers' topology.
                if let Filter::Selector(selector) = &lookup.filter
                    && lookup.limit > SAMPLE_SIZE
                {
                    let roster = settled_roster(node.calling_node(), &method.service, selector);
                    timeout_at(halfway, roster).await.discard("the listing is then incomplete");
                }

                let mut listing = members.list(mesh, &lookup, method).await;
                if let Filter::Selector(selector) = &lookup.filter
                    && !listing.is_truncated
                {
                    add_missing_members(&node, selector, method, &mut listing);
                }
                listing
            }
            (NodeKind::Leaves, _) if !is_from_leaf => {
                let mut listing = locations.roster.report(mesh);
                listing.merge(list_leaves(mesh, &lookup).await);
                listing
            }
            // A device can neither enumerate the fleet, nor make all hubs scan their tables.
            (NodeKind::Leaves, Some(_))
                if lookup.filter.named_count().is_some_and(|n| n <= MAX_LISTED_FOR_LEAF) =>
            {
                let is_one_leaf = lookup.filter.named_count() == Some(1);
                let awaited = if is_one_leaf { Awaited::FirstCandidate } else { Awaited::AllHubs };
                let found = look_up(mesh, &locations.roster, &lookup, awaited, halfway).await;
                found.map_err(|_| HandlerError::Draining)?
            }
            _ => return Err(invalid("a leaf must name a method, and at most 1024 leaves")),
        };

        encode(&listing)
    }

    fn changes(&self, call: &Incoming) -> Result<Answer, HandlerError> {
        if self.mesh.is_leaf_peer(&call.caller.node) {
            return Err(HandlerError::Malformed("a leaf cannot watch the fleet".into()));
        }
        let request = postcard::from_bytes(&call.body)
            .map_err(|e| HandlerError::Malformed(format!("invalid request for changes: {e}")))?;
        encode(&list_changes(&self.mesh, &self.locations.roster, &request))
    }

    /// Passes a signed call on to its recipient, or to the hub of that recipient.
    async fn forward(self: Arc<Self>, mut call: Incoming) -> Result<Answer, HandlerError> {
        let sender = call.caller.node;
        let next = self.mesh.next_hop(sender, &call.body)?;
        let request = std::mem::replace(&mut call.body, next.body);
        let target =
            Target { node: next.node, method: next.method, preference: 0, is_signature: true };
        let hop = SingleHop { target, hub: &self };

        let has_streams = CallHints::from_headers(&call.headers).has_streams;
        let _count_guard = has_streams.then(|| self.streams.token());
        let control = call.lease.clone();
        // A stream may outlast its authorization, so that is checked periodically.
        let until_denied = async {
            loop {
                sleep(REAUTHORIZE_INTERVAL).await;
                if let Err(HandlerError::Denied(_)) = self.mesh.next_hop(sender, &request) {
                    control.set_stop_reason(StopReason::Closing);
                    return HandlerError::Overran;
                }
            }
        };

        let terms = call.headers.field::<CastTerms>();
        let mut answer = tokio::select! {
            biased;
            result = self.forwarder.forward(call, next.key, &hop) => result?,
            error = until_denied, if has_streams => return Err(error),
        };

        // A leaf's casts keep within its quota, because the hub lowers their window and holds their
        // credits back. Delaying the requests instead would let calls overtake them.
        if let Some(terms) = terms
            && let Some(leaf) = self.mesh.leaf(&sender)
        {
            if let Some(CastWindow(window)) = answer.headers.field() {
                let limit = leaf.quota().div_ceil(WINDOWS_PER_QUOTA).try_into().unwrap_or(u16::MAX);
                answer.headers.set_field(&CastWindow(window.min(limit)));
            }
            let backlog = leaf.quota_backlog();
            if terms.window > 0 && !backlog.is_zero() {
                sleep(backlog).await;
            }
        }
        Ok(answer)
    }
}

/// Adds the members that the service's roster expects but the listing lacks, because the leaf that
/// asks does not know which members should exist.
fn add_missing_members(
    hub: &Node,
    selector: &Selector,
    method: &MethodFilter,
    listing: &mut Listing,
) {
    let node = hub.calling_node();
    let listed = Arc::from_iter(
        listing
            .nodes
            .iter()
            .map(|member| NodeRef { id: member.id, name: member.name.as_str().into() }),
    );

    let revision = node.live.revision();
    let roster = CallRoster::for_service(node, &method.service, selector, &listed, revision);
    listing.missing.extend(roster.nodes.missing.iter().cloned());
    listing.unlisted.unnamed_replicas = roster.unnamed(node) as u64;

    // The roster ignores labels, so it also has the live members that those exclude.
    let view = node.mesh.view();
    for record in view.nodes().iter().filter_map(|member| member.record.as_deref()) {
        if has_labels(selector) && selects(&node.mesh, selector, record) == Some(false) {
            listing.missing.remove(&record.name);
        }
    }
    for node in listed.iter() {
        listing.missing.remove(&*node.name);
    }
}

fn encode(reply: &impl Serialize) -> Result<Answer, HandlerError> {
    let body =
        postcard::to_vec(reply).map_err(|error| HandlerError::Unwritable(error.to_string()))?;
    Ok(Bytes::from(body).into())
}

/// A hop with exactly one target. The caller has signed the call for one node, so the hub cannot
/// choose another, and the caller fails over by itself.
struct SingleHop<'a> {
    target: Target,
    hub: &'a Hub,
}

impl Hop for SingleHop<'_> {
    fn targets(&self) -> &[Target] {
        std::slice::from_ref(&self.target)
    }

    fn location(&self, _: &Target) -> String {
        format!("behind the hub `{}`", self.hub.mesh.name())
    }

    fn charge(&self, _: usize) {}

    fn pace(&self, _: usize) -> Duration {
        Duration::ZERO
    }
}
