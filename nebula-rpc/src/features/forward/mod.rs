//! Forwards a call to one of several nodes, without decoding it.
//!
//! A [`Hop`] says which nodes are eligible, and the [routing engine](crate::routing) chooses among
//! them as for the node's own calls. The forwarder makes one short round, because the caller has its
//! own retries.
//!
//! Guarantee: the caller gets an accurate report of whether the method ran. A call fails over to
//! another node only if the method has not run. A call that the caller marked as idempotent may
//! also fail over once after its node is lost.

mod attempt;
mod node_types;
mod replies;
mod streams;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::{Answer, Executed, HandlerError, Incoming, RpcError, SentFlag, StopReason};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::node_types::{NodeTypes, parse_keys};
use self::replies::ReturnTypeCache;
use crate::client::calling_node::CallingNode;
use crate::client::peers;
use crate::context::trace::KEY_HEADER;
use crate::contract::bridges::{HINTS_HEADER, READABLE_TYPES_HEADER};
use crate::contract::hints::CallHints;
use crate::contract::policy::Policy;
use crate::contract::sticky_key::StickyKey;
use crate::routing::candidate::{Candidate, Providers};
use crate::routing::failover::{RetryDecision, RetryInfo};
use crate::routing::outcome::Outcome;
use crate::routing::route::Route;
use crate::routing::router::Router;

/// Maximum number of nodes tried for one call.
const MAX_ATTEMPTS: usize = 4;
/// Maximum number of nodes that one call skips because they have other types.
const MAX_SKIPPED: usize = 64;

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
    /// Charges bytes that cannot be delayed: a reply, or the items that open a stream.
    fn charge(&self, bytes: usize);
    /// Charges bytes of later stream items, and returns the delay before the next item.
    fn pace(&self, bytes: usize) -> Duration;
    /// Once this is cancelled, idle streams are aborted.
    fn stopping(&self) -> &CancellationToken;
}

/// Forwards the calls of one service.
#[derive(Debug)]
pub struct Forwarder {
    local_node: Arc<CallingNode>,
    /// The name and the router of each method, by its index in incoming calls.
    methods: Vec<(String, Arc<Router>)>,
    /// Whether the targets run the calls, and do not forward them again.
    is_last_hop: bool,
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
    /// Dropping the future cancels the call. The method may have run, completely or in part.
    pub async fn forward(
        &self,
        mut call: Incoming,
        key: [u8; 8],
        hop: &dyn Hop,
    ) -> Result<Answer, HandlerError> {
        let (name, router) = self.methods.get(call.method).ok_or(HandlerError::Draining)?;
        let hints = CallHints::read(call.headers.get(HINTS_HEADER));
        let mut readable_types = None;
        if self.is_last_hop {
            readable_types = call.headers.get(READABLE_TYPES_HEADER).map(parse_keys);
            call.headers.remove(HINTS_HEADER);
            call.headers.remove(READABLE_TYPES_HEADER);
        }
        let actor = call.headers.get(KEY_HEADER).map(StickyKey::of).zip(hop.targets().first());
        let policy = actor.map_or(Policy::LeastLoaded, |(key, Target { node, method, .. })| {
            Policy::Keyed(peers::placement_key(&self.local_node.mesh, node, *method, key))
        });
        let call = ForwardedCall {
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
        call.run().await.map_err(|error| {
            call.incoming.lease.set_stop_reason(StopReason::PassedOn(error));
            HandlerError::Overran
        })
    }
}

struct ForwardedCall<'a> {
    forwarder: &'a Forwarder,
    hop: &'a dyn Hop,
    name: &'a str,
    router: &'a Arc<Router>,
    policy: Policy,
    incoming: Incoming,
    key: [u8; 8],
    hints: CallHints,
    /// The types keys of the nodes whose replies the caller can read, if it names any.
    readable_types: Option<Vec<[u8; 8]>>,
    /// Stream items have started to flow, so the call can no longer fail over.
    has_items: AtomicBool,
}

impl ForwardedCall<'_> {
    fn mesh(&self) -> &macula::Mesh {
        &self.forwarder.local_node.mesh
    }

    async fn run(&self) -> Result<Answer, RpcError> {
        let lease = &self.incoming.lease;
        let mut began = Instant::now();
        let mut route = Route::new(self.hints.is_idempotent);
        route.begin_round(self, began);
        let mut must_ping = !self.policy.is_keyed() && Route::must_ping_first(self.router, began);
        let mut errors = AttemptErrors::default();
        let mut attempts = 0;
        for step in 0..MAX_ATTEMPTS + MAX_SKIPPED {
            if std::mem::take(&mut must_ping) {
                Box::pin(peers::ping_candidates(self.mesh(), &mut route, self, lease.deadline()))
                    .await;
            }
            let Some(target) = route.next(self).map(|at| &self.hop.targets()[at]) else { break };
            let load = route.current().filter(|_| !self.policy.is_keyed()).map_or(0, |it| it.load);
            if let Some(theirs) = self.mismatched_types(target).await {
                errors.mismatched_types.get_or_insert((theirs, load));
                continue;
            }
            // Resending costs the caller two round trips once, and then spreads its load evenly.
            let is_busier_than_skipped =
                errors.mismatched_types.is_some_and(|(_, it)| it < load.saturating_sub(1));
            if self.hints.can_use_names && is_busier_than_skipped {
                break;
            }
            if step > 0 {
                began = Instant::now();
            }
            let is_last = attempts + 1 == MAX_ATTEMPTS;
            let can_fail_over =
                !is_last && route.has_reachable_next() && route.can_survive_node_loss(self.router);
            let race = peers::race_dial(self.mesh(), &route, lease.deadline());
            let race = race.filter(|_| !self.policy.is_keyed()).map(|it| (it, SentFlag::default()));
            let sent = race.as_ref().map(|(_, sent)| sent.clone());
            let race_winner = async {
                let (mut race, sent) = race?;
                let poll = |cx: &mut std::task::Context<'_>| {
                    if sent.yet() { None.into() } else { race.as_mut().poll(cx) }
                };
                std::future::poll_fn(poll).await
            };
            let error = tokio::select! {
                biased;
                result = self.attempt(target, began, can_fail_over, sent) => match result {
                    Ok((answer, outcome)) => {
                        if outcome == Outcome::Succeeded {
                            route.refund(self.router);
                        }
                        return Ok(answer);
                    }
                    Err(error) => error,
                },
                Some(index) = race_winner => {
                    route.switch_to(index);
                    continue;
                }
            };
            attempts += 1;
            let retry_info = RetryInfo::from_error(&error, error.executed(), false);
            let retry_info = RetryInfo { may_retry_node: false, ..retry_info };
            if !self.record_error(error, target, load, &mut errors)? || is_last {
                break;
            }
            match route.after_failure(self, retry_info, began.elapsed(), lease.deadline(), false) {
                Some(RetryDecision::TryNext) => must_ping = retry_info.lost,
                _ => break,
            }
        }
        Err(errors.into_reply(self.hints))
    }

    /// Records the error of an attempt, and returns whether it is this hop's to fail over. Fails
    /// with an error that the caller must see unchanged.
    fn record_error(
        &self,
        error: RpcError,
        target: &Target,
        load: u32,
        errors: &mut AttemptErrors,
    ) -> Result<bool, RpcError> {
        let has_items = self.has_items.load(Relaxed);
        match error {
            RpcError::Disconnected | RpcError::Silent => {
                errors.lost = Some(format!("{}: {error}", self.hop.location(target)));
            }
            error if error.executed() != Executed::No => return Err(error),
            // Stream items prove that the method started, whatever the node reports afterwards.
            _ if has_items => return Err(RpcError::Aborted),
            RpcError::Unreachable(_)
            | RpcError::Parted { .. }
            | RpcError::Draining
            | RpcError::UnknownMethod => {}
            RpcError::Overloaded { .. } => errors.rejection = Some(error),
            // During an upgrade, the nodes of a cluster may have different types. An earlier hop
            // tries no other cluster, since the caller can retry the nearest with another encoding.
            RpcError::Incompatible { theirs } if self.forwarder.is_last_hop => {
                self.forwarder.types.insert(self.mesh(), target, theirs);
                errors.mismatched_types.get_or_insert((theirs, load));
            }
            error => {
                let is_malformed = matches!(error, RpcError::Malformed(_));
                errors.rejection = Some(error);
                return Ok(is_malformed && self.forwarder.is_last_hop);
            }
        }
        Ok(!has_items)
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

/// Why the targets so far have not served a call.
#[derive(Default)]
struct AttemptErrors {
    lost: Option<String>,
    rejection: Option<RpcError>,
    /// The types key and the load of the best node that has other types than the caller.
    mismatched_types: Option<([u8; 8], u32)>,
}

impl AttemptErrors {
    fn into_reply(self, hints: CallHints) -> RpcError {
        let may_renegotiate = (self.rejection.as_ref())
            .is_none_or(|it| hints.can_use_names && matches!(it, RpcError::Overloaded { .. }));
        match (self.lost, self.mismatched_types) {
            // The lost node may have run the method, whatever the others have said.
            (Some(why), _) => RpcError::OutcomeUnknown(why),
            (None, Some((theirs, _))) if may_renegotiate => RpcError::Incompatible { theirs },
            _ => self.rejection.unwrap_or(RpcError::Draining),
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
}
