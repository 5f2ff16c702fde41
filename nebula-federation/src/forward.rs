//! Forwards a call from one realm to the other, without decoding it.
//!
//! Guarantee: the caller gets an accurate report of whether the method ran. A call fails over to
//! another node only if the method has not run. A call that the caller marked as idempotent may
//! also fail over once after its node is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use macula::rpc::admission::Gate;
use macula::rpc::{
    Answer, CallControl, DeadlineExtension, Executed, Handled, Handler, HandlerError,
    HandlerFuture, Headers, Incoming, Method, Request, RpcError, Service, StopReason,
};
use nebula::bridging::{
    CLUSTERS_METADATA, CallHints, HINTS_HEADER, KNOWN_CLUSTERS_METADATA, READABLE_TYPES_HEADER,
    VERSION_HEADER, VERSIONS_METADATA, VIA_HEADER, method_id,
};
use nebula::call::TURNS_HEADER;
use nebula::{Status, VersionRequirement};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::audience::{self, AUDIENCE_METADATA};
use crate::names::{Via, routing_loop_message};
use crate::node_types::parse_keys;
use crate::offers::Offer;
use crate::quota::Usage;
use crate::route::{Route, Target};
use crate::state::{BridgeState, Direction};

/// Maximum number of nodes tried for one call.
const MAX_ATTEMPTS: usize = 4;
/// Maximum number of nodes that one call skips because they have other types.
const MAX_SKIPPED: usize = 64;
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
    let forwarder = Forwarder(Arc::new(Route::new(bridge, direction, offer)));
    let mut service = Service::new(name, methods, Arc::new(forwarder));
    if let Some(versions) = offer.mixed_versions() {
        service = service.metadata(VERSIONS_METADATA, versions);
    }
    if let Some(audience) = offer.audience.metadata() {
        service = service.metadata(AUDIENCE_METADATA, audience);
    }
    if let Some(known) = offer.known_clusters {
        service = service.metadata(KNOWN_CLUSTERS_METADATA, known.to_string());
    }
    service.version(offer.common_version()).metadata(CLUSTERS_METADATA, offer.clusters())
}

impl Route {
    /// Checks that the call may cross the bridge, and prepares it for forwarding.
    fn admit(
        self: &Arc<Self>,
        call: Incoming,
        key: [u8; 8],
    ) -> Result<ForwardedCall, HandlerError> {
        let Incoming { method, body, mut headers, caller, lease: control } = call;
        let (own, hints) = (&self.bridge.cluster, CallHints::read(headers.get(HINTS_HEADER)));
        let via = Via::read(headers.get(VIA_HEADER));
        let version = headers.get(VERSION_HEADER).map(str::parse::<VersionRequirement>).transpose();
        let version = version.map_err(|error| HandlerError::Malformed(error.to_string()))?;
        let (mut usage, mut readable) = (None, None);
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
                    if !self.audience.includes(from) && !cfg!(mutant = "service_exported_to_all") {
                        return Err(audience::denial(from));
                    }
                    via.enter(from, own).map(|()| self.bridge.usages.for_cluster(from, now))
                });
                let used = used.ok_or(HandlerError::Draining)?.map_err(denied)?;
                let permit = used.admit(body.len(), now);
                let permit =
                    permit.map_err(|retry_after| HandlerError::Overloaded { retry_after })?;
                usage = Some((used, permit));
                readable = headers.get(READABLE_TYPES_HEADER).map(parse_keys);
                for header in [HINTS_HEADER, VERSION_HEADER, READABLE_TYPES_HEADER] {
                    headers.remove(header);
                }
                // This header names actors of the caller's cluster, whose keys may collide with
                // those of local actors.
                headers.remove(TURNS_HEADER);
            }
        }
        let (route, has_items) = (Arc::clone(self), AtomicBool::new(false));
        Ok(ForwardedCall {
            route,
            method,
            key,
            body,
            headers,
            hints,
            version,
            readable,
            control,
            usage,
            has_items,
        })
    }
}

fn denied(reason: String) -> HandlerError {
    HandlerError::Denied(Status::forbidden(reason).to_bytes().into())
}

/// A call that is being forwarded.
pub(crate) struct ForwardedCall {
    pub(crate) route: Arc<Route>,
    /// Index of the method in the offer.
    pub(crate) method: usize,
    pub(crate) key: [u8; 8],
    body: Bytes,
    pub(crate) headers: Headers,
    hints: CallHints,
    pub(crate) version: Option<VersionRequirement>,
    /// The types keys of the nodes whose replies the caller can read, if it names any.
    readable: Option<Vec<[u8; 8]>>,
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
        // The types key and the load of the best node that was skipped for its types.
        let (mut other_types, mut attempts) = (None, 0);
        while attempts < MAX_ATTEMPTS && asked.len() < MAX_ATTEMPTS + MAX_SKIPPED {
            let chosen = self.route.mesh().with_view(|view| self.route.choose(view, self, &asked));
            let Some((target, has_other)) = chosen else { break };
            asked.push(target.node);
            if let Some(theirs) = self.other_types(&target).await {
                other_types.get_or_insert((theirs, target.load));
                continue;
            }
            // Resending costs the caller two round trips once, and then spreads its load evenly.
            if self.hints.can_use_names
                && other_types.is_some_and(|(_, load)| load + 1 < target.load)
            {
                break;
            }
            attempts += 1;
            let is_last = !has_other || attempts == MAX_ATTEMPTS;
            let may_repeat = self.hints.is_idempotent && lost.is_none() && !is_last;
            let error = match self.attempt(&target, may_repeat).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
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
                RpcError::Incompatible { theirs } if self.route.direction == Direction::Export => {
                    self.route.types.insert(self.route.mesh(), &target, theirs);
                    other_types.get_or_insert((theirs, target.load));
                }
                RpcError::Malformed(_) if self.route.direction == Direction::Export => {
                    refusal = error;
                }
                error if error.executed() == Executed::No => {
                    refusal = error;
                    break;
                }
                error => return Err(error),
            }
        }
        let may_renegotiate = match refusal {
            RpcError::Overloaded { .. } => self.hints.can_use_names,
            _ => refusal == RpcError::Draining,
        };
        if let Some((theirs, _)) = other_types.filter(|_| may_renegotiate) {
            refusal = RpcError::Incompatible { theirs };
        }
        // Prefer the lost-node error to a rejection, because an earlier node may have run the
        // method.
        Err(lost.unwrap_or(refusal))
    }

    /// The target's types key, if the call must not be sent to a node with these types.
    async fn other_types(&self, target: &Target) -> Option<[u8; 8]> {
        let (mesh, types) = (self.route.mesh(), &self.route.types);
        match &self.readable {
            Some(readable) => {
                let theirs =
                    Box::pin(types.get_or_probe(mesh, target, self.control.budget())).await;
                theirs.filter(|theirs| !readable.contains(theirs))
            }
            None if target.is_signature => None,
            None => types.get(mesh, target).filter(|theirs| *theirs != self.key),
        }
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
