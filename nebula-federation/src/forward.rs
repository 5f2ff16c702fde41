//! Forwards a call from one realm to the other, without decoding it.
//!
//! Guarantee: the caller gets an accurate report of whether the method ran. A call fails over to
//! another node only if the method has not run. A call that the caller marked as idempotent may
//! also fail over once after its node is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use macula::Mesh;
use macula::directory::View;
use macula::rpc::admission::Gate;
use macula::rpc::{
    Answer, CallControl, DeadlineExtension, Executed, Handled, Handler, HandlerError,
    HandlerFuture, Headers, Incoming, Method, Request, RpcError, Service, StopReason,
};
use nebula::bridging::{
    CLUSTERS_METADATA, CallHints, DrainGuard, HINTS_HEADER, VIA_HEADER, method_id,
};
use nebula::call::{KEY_HEADER, TURNS_HEADER};
use nebula::{NodeId, Status};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::keyed;
use crate::names::{Via, routing_loop_message};
use crate::offers::Offer;
use crate::quota::Usage;
use crate::state::{BridgeState, Direction};

/// Maximum number of nodes tried for one call.
const MAX_ATTEMPTS: usize = 4;
/// Maximum number of nodes per cluster whose load is compared.
const MAX_LOAD_CANDIDATES: usize = 8;
/// Maximum number of in-flight calls per offered service.
const MAX_CALLS: usize = 16_384;

/// Creates the service that forwards the calls of an offer.
pub(crate) fn service(
    bridge: &Arc<BridgeState>,
    direction: Direction,
    name: &str,
    offer: &Offer,
) -> Service {
    let gate = Gate::new(MAX_CALLS, 0);
    let methods = offer.methods.iter().filter_map(|(method, keys)| {
        let (key, more) = keys.split_first()?;
        let method = Method::new(method, method_id(name, method), *key, Arc::clone(&gate));
        Some(method.more_keys(more.iter().copied()))
    });
    let clusters = Vec::from_iter(offer.targets.keys().cloned());
    let ids = |method: &String| offer.targets.values().map(|it| method_id(it, method)).collect();
    let route = Route {
        bridge: Arc::clone(bridge),
        direction,
        clusters,
        ids: offer.methods.keys().map(ids).collect(),
        turn: AtomicUsize::new(0),
        _drain: DrainGuard::new(&bridge.inner),
    };
    let service = Service::new(name, methods, Arc::new(Forwarder(Arc::new(route))));
    service.version(&offer.version).metadata(CLUSTERS_METADATA, offer.clusters())
}

/// Routing state for the calls of an offered service.
pub(crate) struct Route {
    pub(crate) bridge: Arc<BridgeState>,
    direction: Direction,
    clusters: Vec<String>,
    /// For each method, its wire id in each of the clusters.
    ids: Vec<Vec<u64>>,
    /// Round-robin counter that spreads calls over equally loaded nodes.
    turn: AtomicUsize,
    /// A route is dropped once its offer is withdrawn and its last call has finished.
    _drain: DrainGuard,
}

/// A candidate node for a call. The best candidate sorts first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Target {
    is_silent: bool,
    /// The lowest round-trip time to any node of the candidate's cluster.
    round_trip: Duration,
    load: usize,
    place: usize,
    node: NodeId,
    cluster: usize,
    method: u64,
}

impl Route {
    /// The mesh of the realm that calls are forwarded to.
    pub(crate) fn mesh(&self) -> &Mesh {
        self.bridge.source_of(self.direction).mesh()
    }

    /// Picks the best node that is not in `asked`, and also returns whether another responsive node
    /// exists.
    fn choose(
        &self,
        view: &View,
        call: &ForwardedCall,
        asked: &[NodeId],
    ) -> Option<(Target, bool)> {
        let (mesh, ids) = (self.mesh(), self.ids.get(call.method)?);
        let via = Via::read(call.headers.get(VIA_HEADER));
        let object = call.headers.get(KEY_HEADER);
        let turn = if object.is_some() { 0 } else { self.turn.fetch_add(1, Ordering::Relaxed) };
        // If the type key matches no provider's signature, it identifies the caller's own types.
        // Only a node that has those types can validate it, so every provider is a candidate.
        let is_signature =
            ids.iter().flat_map(|id| view.providers(*id)).any(|it| it.key == call.key);
        let (mut best, mut answering, mut has_other) = (None::<Target>, None, false);
        let clusters = self.clusters.iter().zip(ids).enumerate();
        for (cluster, (_, &method)) in clusters.filter(|(_, (name, _))| !via.contains(name)) {
            // Actor calls try the nodes in the actor key's ranking order, regardless of load.
            let ranked = object.map(|object| keyed::ranked_providers(view, method, object));
            let providers = ranked.as_deref().unwrap_or(view.providers(method));
            let is_only_one = ids.len() == 1 && providers.len() == 1;
            let (before, after) = providers.split_at(turn % providers.len().max(1));
            let fitting =
                after.iter().chain(before).filter(|it| !is_signature || it.key == call.key);
            // A node is listed once for each of its signatures.
            let mut last = None;
            let nodes = fitting.map(|it| it.node).filter(|node| last.replace(*node) != Some(*node));
            let nodes = nodes.filter(|node| *node != mesh.id() && !asked.contains(node));
            let mut round_trip = Duration::MAX;
            let targets = nodes.take(MAX_LOAD_CANDIDATES).enumerate().map(|(place, node)| {
                // Skip the lookup if there is only one candidate, because it takes locks.
                let peer = if is_only_one { Default::default() } else { mesh.peer(&node) };
                round_trip = round_trip.min(peer.round_trip.unwrap_or(Duration::MAX));
                has_other |= !peer.suspect && *answering.get_or_insert(node) != node;
                let load = peer.in_flight + usize::from(peer.foreign_load);
                let (is_silent, load) = (peer.suspect, if object.is_some() { 0 } else { load });
                Target { is_silent, round_trip: Duration::MAX, load, place, node, cluster, method }
            });
            let least = targets.min();
            best = best.into_iter().chain(least.map(|it| Target { round_trip, ..it })).min();
        }
        best.map(|best| (best, has_other))
    }

    /// Checks that the call may cross the bridge, and prepares it for forwarding.
    fn admit(
        self: &Arc<Self>,
        call: Incoming,
        key: [u8; 8],
    ) -> Result<ForwardedCall, HandlerError> {
        let Incoming { method, body, mut headers, caller, lease: control } = call;
        let (own, hints) = (&self.bridge.cluster, CallHints::read(headers.get(HINTS_HEADER)));
        let via = Via::read(headers.get(VIA_HEADER));
        let mut usage = None;
        match self.direction {
            Direction::Import => {
                if let Some(left) = self.clusters.first()
                    && self.clusters.iter().all(|cluster| via.contains(cluster))
                {
                    return Err(denied(routing_loop_message(left)));
                }
                let via = via.leave(own).map_err(denied)?;
                let inserted = headers.insert(VIA_HEADER, &via);
                inserted.map_err(|full| HandlerError::Malformed(full.to_string()))?;
            }
            Direction::Export => {
                let now = Instant::now();
                // The record of a new bridge may not have arrived yet.
                let used = self.bridge.with_cluster_of(caller.node, |from| {
                    via.enter(from, own).map(|()| self.bridge.usages.for_cluster(from, now))
                });
                let used = used.ok_or(HandlerError::Draining)?.map_err(denied)?;
                let permit = used.admit(body.len(), now);
                let permit =
                    permit.map_err(|retry_after| HandlerError::Overloaded { retry_after })?;
                usage = Some((used, permit));
                headers.remove(HINTS_HEADER);
                // This header names actors of the caller's cluster, whose keys may collide with
                // those of local actors.
                headers.remove(TURNS_HEADER);
            }
        }
        let (route, has_items) = (Arc::clone(self), AtomicBool::new(false));
        Ok(ForwardedCall { route, method, key, body, headers, hints, control, usage, has_items })
    }
}

fn denied(reason: String) -> HandlerError {
    HandlerError::Denied(Status::forbidden(reason).to_bytes().into())
}

/// A call that is being forwarded.
pub(crate) struct ForwardedCall {
    pub(crate) route: Arc<Route>,
    /// Index of the method in the offer.
    method: usize,
    key: [u8; 8],
    body: Bytes,
    headers: Headers,
    hints: CallHints,
    pub(crate) control: CallControl,
    /// The quota that the call uses, if it comes from another cluster.
    pub(crate) usage: Option<(Arc<Usage>, OwnedSemaphorePermit)>,
    /// Stream items have started to flow, so the call can no longer fail over.
    pub(crate) has_items: AtomicBool,
}

impl ForwardedCall {
    async fn run(self) -> Result<Answer, HandlerError> {
        self.try_nodes().await.map_err(|error| {
            // The caller receives this stop reason instead of the returned error.
            self.control.set_stop_reason(StopReason::PassedOn(error));
            HandlerError::Overran
        })
    }

    /// Tries nodes in sequence.
    async fn try_nodes(&self) -> Result<Answer, RpcError> {
        let (mut refusal, mut lost, mut asked) = (RpcError::Draining, None, Vec::new());
        while asked.len() < MAX_ATTEMPTS {
            let chosen = self.route.mesh().with_view(|view| self.route.choose(view, self, &asked));
            let Some((target, has_other)) = chosen else { break };
            let is_last = !has_other || asked.len() + 1 == MAX_ATTEMPTS;
            let may_repeat = self.hints.is_idempotent && lost.is_none() && !is_last;
            let error = match self.attempt(&target, may_repeat).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            asked.push(target.node);
            let has_items = self.has_items.load(Ordering::Relaxed);
            match error {
                RpcError::Disconnected | RpcError::Silent => {
                    lost = Some(self.unknown_outcome(&target, &error));
                    if !may_repeat || has_items {
                        break;
                    }
                }
                // Stream items prove that the method started, whatever the node reports afterwards.
                error if has_items && error.executed() == Executed::No => {
                    return Err(RpcError::Aborted);
                }
                RpcError::Unreachable(_)
                | RpcError::Parted { .. }
                | RpcError::Draining
                | RpcError::UnknownMethod => {}
                RpcError::Overloaded { .. } => refusal = error,
                // During an upgrade, the nodes of a cluster may have different types. The next
                // cluster is not tried, since the caller can retry the nearest one with another
                // encoding.
                RpcError::Incompatible { .. } | RpcError::Malformed(_)
                    if self.route.direction == Direction::Export =>
                {
                    refusal = error;
                }
                error if error.executed() == Executed::No => {
                    refusal = error;
                    break;
                }
                error => return Err(error),
            }
        }
        // Prefer the lost-node error to a rejection, because an earlier node may have run the
        // method.
        Err(lost.unwrap_or(refusal))
    }

    async fn attempt(&self, target: &Target, may_repeat: bool) -> Result<Answer, RpcError> {
        let term = self.control.budget();
        let extension = || DeadlineExtension::passed_to(self.control.clone());
        let request = Request {
            method: target.method,
            key: self.key,
            body: self.body.clone(),
            headers: self.headers.clone(),
            term,
            moved: (term.extensions() > 0).then(extension),
            sent: None,
            leave_if_silent: may_repeat || self.hints.leaves_if_silent,
        };
        let answer = match self.hints.has_streams {
            true => Box::pin(self.attempt_with_streams(target.node, request)).await?,
            false => {
                let response = self.route.mesh().call_to(target.node, request).await;
                Answer { body: response.result?, headers: response.headers }
            }
        };
        if let Some((usage, _)) = &self.usage {
            usage.count(answer.body.len(), Instant::now());
        }
        Ok(answer)
    }

    /// The error for a lost node, which names the cluster but none of its nodes.
    fn unknown_outcome(&self, target: &Target, error: &RpcError) -> RpcError {
        let cluster = &self.route.clusters[target.cluster];
        RpcError::OutcomeUnknown(match self.route.direction {
            Direction::Import => format!("en route to cluster `{cluster}`: {error}"),
            Direction::Export => format!("in cluster `{cluster}`: {error}"),
        })
    }
}

struct Forwarder(Arc<Route>);

impl Handler for Forwarder {
    fn handle(&self, call: Incoming) -> HandlerFuture {
        // The mesh calls `start` instead, which receives the type key.
        match self.start(call, [0; 8]) {
            Handled::Done(ended) => Box::pin(std::future::ready(ended)),
            Handled::Running(running) => running,
        }
    }

    fn start(&self, call: Incoming, key: [u8; 8]) -> Handled {
        let mut running: HandlerFuture = match self.0.admit(call, key) {
            Ok(call) => Box::pin(call.run()),
            Err(refusal) => return Handled::Done(Err(refusal)),
        };
        // Poll once, to send the request before a task is spawned for the call.
        match running.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(ended) => Handled::Done(ended),
            Poll::Pending => Handled::Running(running),
        }
    }

    fn passes_calls_on(&self) -> bool {
        true
    }

    fn is_internal(&self) -> bool {
        true
    }
}
