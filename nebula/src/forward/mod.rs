//! Forwards a call to one of several nodes, without decoding it.
//!
//! Bridges and hubs use this for the calls that they receive on behalf of other nodes.
//!
//! A [`Hop`] says which nodes are eligible, and the [routing engine](crate::call::routing) chooses among
//! them as for the node's own calls. The forwarder makes one short round, because the caller has its
//! own retries.
//!
//! Guarantee: the caller gets an accurate report of whether the method ran. A call fails over to
//! another node only if the method has not run. A call that the caller marked as idempotent also
//! [races](crate::call::routing::race) another node while its own is unresponsive. If there is none, the
//! caller is notified, so that it can race another proxy.
//!
//! Guarantee: one caller's calls to an actor leave in the order of their arrival, unless a node is
//! unresponsive. See [`Sequencer`](crate::serve::admission::sequencer::Sequencer).

mod attempt;
mod driver;
mod node_types;
mod order;
mod replies;
mod streams;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::BoxFuture;
use macula::identity::NodeId;
use macula::rpc::{Answer, CastTerms, HandlerError, Headers, Incoming, StopReason};
use tokio::time::Instant;

use self::node_types::NodeTypes;
use self::replies::ReturnTypeCache;
use crate::call::plan::calling_node::CallingNode;
use crate::call::providers::peers;
use crate::call::routing::candidate::{Candidate, Providers};
use crate::call::routing::router::Router;
use crate::contract::fields::{CallHints, ReadableTypes};
use crate::contract::info::policy::Policy;
use crate::contract::info::sticky_key::StickyKey;
use crate::contract::wire_keys::KEY_HEADER;
use crate::serve::admission::sequencer::Ticket;

/// A node to which a call can be forwarded.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The node's id.
    pub node: NodeId,
    /// The wire id of the method on this node.
    pub method: u64,
    /// Healthy nodes with a lower number are tried first.
    pub preference: u8,
    /// Whether the call's key is a signature of the node, and not the caller's types key.
    pub is_signature: bool,
}

/// What the owner of a [`Forwarder`] decides for one call.
pub trait Hop: Send + Sync {
    /// The eligible nodes, each once.
    fn targets(&self) -> &[Target];
    /// Says where a lost target was, such as "in cluster `hq`".
    fn location(&self, target: &Target) -> String;
    /// Waits for the capacity to forward a cast, or a call to an actor after the earlier calls to
    /// that actor. Only a cast `may_wait` for other capacity than that which those calls hold.
    ///
    /// # Errors
    ///
    /// Returns the delay after which the caller may retry.
    fn admit(&self, _may_wait: bool) -> BoxFuture<'_, Result<(), Duration>> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Charges bytes that cannot be delayed: a reply, or the items that open a stream.
    fn charge(&self, bytes: usize);
    /// Charges bytes of later stream items, and returns the delay before the next item.
    fn pace(&self, bytes: usize) -> Duration;
}

/// The actor key of a call that a [`Forwarder`] keeps in order, and for which it calls [`Hop::admit`].
/// A call with streams has none, because later calls must not wait for their end.
pub fn ordered_key(headers: &Headers) -> Option<&str> {
    headers.get(KEY_HEADER).filter(|_| !CallHints::from_headers(headers).has_streams)
}

/// Forwards the calls of one service.
#[derive(Debug)]
pub struct Forwarder {
    local_node: Arc<CallingNode>,
    /// Separates this service's actor keys from those of other services in the node's sequencer.
    service_hash: u64,
    /// The name and the router of each method, by its index in incoming calls.
    methods: Vec<(String, Arc<Router>)>,
    /// Whether the targets run the calls, and do not forward them again.
    is_last_hop: bool,
    /// The known types keys of the targets. A types key is a fingerprint of a method's types.
    types: NodeTypes,
    return_types: Arc<ReturnTypeCache>,
}

impl Forwarder {
    pub(crate) fn new(
        local_node: &Arc<CallingNode>,
        service: &str,
        methods: &[&str],
        is_last_hop: bool,
    ) -> Self {
        let method =
            |name: &&str| (name.to_string(), local_node.histories.routers.get(service, name));
        Self {
            local_node: Arc::clone(local_node),
            service_hash: StickyKey::of(service).as_u64(),
            methods: methods.iter().map(method).collect(),
            is_last_hop,
            types: NodeTypes::default(),
            return_types: Arc::default(),
        }
    }

    /// Forwards a call that arrived with this signature key or types key. With a connection, the
    /// request is sent in the first poll.
    ///
    /// # Errors
    ///
    /// If no target replies, the caller receives the reason instead of the returned error.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future [cancels](crate::guide::calls#cancellation) the call. A method that has
    /// started keeps running, unless it is `idempotent` or has a stream.
    pub async fn forward(
        &self,
        mut call: Incoming,
        key: [u8; 8],
        hop: &dyn Hop,
    ) -> Result<Answer, HandlerError> {
        let (name, router) = self.methods.get(call.method).ok_or(HandlerError::Draining)?;
        let hints = CallHints::from_headers(&call.headers);
        let ordered = ordered_key(&call.headers).map(StickyKey::of);

        // The last hop consumes the fields that are meant for forwarders.
        let mut readable_types = None;
        if self.is_last_hop {
            let keys = call.headers.checked_field()?;
            readable_types = keys.map(|ReadableTypes(keys)| keys);
            call.headers.take_field::<ReadableTypes>();
            call.headers.take_field::<CallHints>();
        }

        // A call to an actor goes to the node that ranks first for its key, as a direct call would.
        let actor = call.headers.get(KEY_HEADER).map(StickyKey::of).zip(hop.targets().first());
        let policy = actor.map_or(Policy::LeastLoaded, |(key, Target { node, method, .. })| {
            Policy::Pinned(peers::placement_key(&self.local_node.mesh, node, *method, key))
        });
        let ticket = ordered.map(|key| {
            // Calls are ordered per caller, service and key. This differs from the hash under which
            // this node orders its own calls.
            self.local_node.sequencer.ticket(key.weight(&call.caller.node) ^ self.service_hash)
        });

        let call = ForwardedCall {
            ticket,
            is_cast: CastTerms::is_cast(&call.headers),
            has_failed_activation: AtomicBool::new(false),
            forwarder: self,
            hop,
            name,
            router,
            policy,
            incoming: call,
            key,
            hints,
            readable_types,
            has_items: AtomicBool::new(false),
        };

        // A `HandlerError` cannot express the error of another node. So that error becomes the stop
        // reason, which the caller receives in place of `Overran`.
        call.run().await.map_err(|error| {
            call.incoming.lease.set_stop_reason(StopReason::PassedOn(error));
            HandlerError::Overran
        })
    }
}

/// The state that all attempts of one call share.
struct ForwardedCall<'a> {
    forwarder: &'a Forwarder,
    hop: &'a dyn Hop,
    /// The name of the method.
    name: &'a str,
    router: &'a Arc<Router>,
    policy: Policy,
    incoming: Incoming,
    /// The signature key or types key with which the call arrived.
    key: [u8; 8],
    hints: CallHints,
    /// The types keys of the nodes whose replies the caller can read, if it names any.
    readable_types: Option<Vec<[u8; 8]>>,
    /// Stream items have started to flow, so the call can no longer fail over.
    has_items: AtomicBool,
    /// For a call to an actor, its position among the same caller's calls to that actor.
    ticket: Option<Ticket>,
    is_cast: bool,
    /// The actor's loader has failed, and would fail on another node too.
    has_failed_activation: AtomicBool,
}

impl ForwardedCall<'_> {
    fn mesh(&self) -> &macula::Mesh {
        &self.forwarder.local_node.mesh
    }

    /// The target's types key, if the call must not be sent to a node with these types.
    async fn mismatched_types(&self, target: &Target) -> Option<[u8; 8]> {
        let types = &self.forwarder.types;
        match &self.readable_types {
            Some(readable_types) => {
                let theirs = types.get_or_probe(self.mesh(), target, self.incoming.lease.budget());
                Box::pin(theirs).await.filter(|theirs| !readable_types.contains(theirs))
            }
            None if target.is_signature => None,
            None => types.get(self.mesh(), target).filter(|theirs| *theirs != self.key),
        }
    }
}

impl Providers for ForwardedCall<'_> {
    fn router(&self) -> &Router {
        self.router
    }

    fn policy(&self) -> Policy {
        self.policy
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn count(&self) -> usize {
        self.hop.targets().len()
    }

    fn id(&self, index: usize) -> NodeId {
        self.hop.targets()[index].node
    }

    fn describe(&self, index: usize) -> Candidate {
        let Target { node, preference, .. } = self.hop.targets()[index];
        Candidate { preference, ..peers::describe(self.mesh(), index, node) }
    }

    fn has_rules(&self) -> bool {
        self.hop.targets().iter().any(|target| target.preference > 0)
    }

    fn serving_since(&self, index: usize) -> Option<Instant> {
        self.forwarder.local_node.live.serving_since(self.id(index))
    }
}
