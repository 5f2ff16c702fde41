//! Forwards a call to one of several nodes, without decoding it.
//!
//! Bridges and hubs use this for the calls that they receive on behalf of other nodes. A [`Hop`] says
//! which nodes are eligible, and the [driver](crate::call::unicast::driver) of the node's own calls
//! makes the attempts, with an opaque payload. It makes one short round, because the caller has its
//! own retries.
//!
//! Guarantee: the caller gets an accurate report of whether the method ran. A call fails over to
//! another node only if the method has not run. A call that the caller marked as idempotent also
//! [races](crate::call::routing::race) another node while its own is unresponsive. If there is none, the
//! caller is notified, so that it can race another proxy.
//!
//! Guarantee: one caller's calls to an actor leave in the order of their arrival, unless a node is
//! unresponsive. See [`Sequencer`](crate::serve::admission::sequencer::Sequencer).

mod call;
mod errors;
mod node_types;
mod opaque;
mod streams;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use macula::identity::NodeId;
use macula::rpc::{Answer, HandlerError, Headers, Incoming, StopReason};
use nebula_util::sync::Mutex;

use self::call::ForwardedCall;
use self::node_types::NodeTypes;
use crate::call::method::CalledMethod;
use crate::call::plan::CallPlan;
use crate::call::plan::calling_node::CallingNode;
use crate::call::reply::NodeRef;
use crate::contract::fields::CallHints;
use crate::contract::info::sticky_key::StickyKey;
use crate::contract::wire_keys::KEY_HEADER;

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
pub struct Forwarder {
    local_node: Arc<CallingNode>,
    /// Separates this service's actor keys from those of other services in the node's sequencer.
    service_hash: u64,
    /// What the plans of a method's calls have in common, by its index in incoming calls.
    plans: Vec<CallPlan>,
    /// Whether the targets run the calls, and do not forward them again.
    is_last_hop: bool,
    types: NodeTypes,
    /// The candidates of the last call, which are usually those of the next.
    last_candidates: Mutex<Arc<[NodeRef]>>,
}

impl Forwarder {
    pub(crate) fn new(
        local_node: &Arc<CallingNode>,
        service: &str,
        methods: &[&str],
        is_last_hop: bool,
    ) -> Self {
        let plan =
            |name: &&str| CallPlan::forwarded(local_node, CalledMethod::named(service, name, None));
        Self {
            local_node: Arc::clone(local_node),
            service_hash: StickyKey::of(service).as_u64(),
            plans: methods.iter().map(plan).collect(),
            is_last_hop,
            types: NodeTypes::default(),
            last_candidates: Mutex::default(),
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
        call: Incoming,
        key: [u8; 8],
        hop: &dyn Hop,
    ) -> Result<Answer, HandlerError> {
        let plan = self.plans.get(call.method).ok_or(HandlerError::Draining)?;
        let call = ForwardedCall::new(self, hop, call, key)?;

        // A `HandlerError` cannot express the error of another node. So that error becomes the stop
        // reason, which the caller receives in place of `Overran`.
        call.run(plan).await.map_err(|error| {
            call.incoming.lease.set_stop_reason(StopReason::PassedOn(error));
            HandlerError::Overran
        })
    }

    /// The nodes of these targets, with their names.
    fn candidates(&self, targets: &[Target]) -> Arc<[NodeRef]> {
        let named = |&Target { node: id, .. }| {
            let name = self.local_node.mesh.record(&id).map(|record| record.name.as_str().into());
            NodeRef { id, name: name.unwrap_or_default() }
        };

        let mut last = self.last_candidates.lock();
        if !last.iter().map(|node| node.id).eq(targets.iter().map(|target| target.node)) {
            *last = targets.iter().map(named).collect();
        }
        Arc::clone(&last)
    }
}

impl std::fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Forwarder").field("is_last_hop", &self.is_last_hop).finish_non_exhaustive()
    }
}
