//! Admits a call from one realm to the other, and hands it to nebula's forwarder.
//!
//! A call between clusters crosses two bridges. The caller's bridge imports it: it checks for a
//! routing loop, and adds its cluster to the call's path. The provider's bridge exports it: it
//! checks that the calling cluster may use the service, and charges that cluster's quota.
//!
//! Each offered service has a `RouteHandler`. A call that it admits becomes a `BridgedCall`, from
//! which the forwarder gets the targets, and through which it charges the quota.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nebula::Status;
use nebula::extend::bridging::{
    CLUSTERS_METADATA, Hop, KNOWN_CLUSTERS_METADATA, RequiredVersion, Target, VERSIONS_METADATA,
    VIA_HEADER, WaitingActors, method_id, ordered_key,
};
use nebula::extend::bridging::{CastTerms, Gate};
use nebula::extend::bridging::{Handler, HandlerError, HandlerFuture, Incoming, Method, Service};
use nebula::nodes::VersionRequirement;
use tokio::time::Instant;

use crate::audience;
use crate::names::{CallPath, routing_loop_message};
use crate::offers::Offer;
use crate::quota::{ActorCall, Flow, Permit, Usage};
use crate::route::Route;
use crate::state::{BridgeState, Direction};
use crate::wire_keys::AUDIENCE_METADATA;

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
        let (key, other_keys) = keys.split_first()?;
        let mut method = Method::new(method, method_id(name, method), *key, Arc::clone(&gate));
        method.more_keys = other_keys.to_vec();
        Some(method)
    });

    let handler = RouteHandler(Arc::new(Route::new(bridge, direction, offer)));
    let mut service = Service::new(name, methods, Arc::new(handler));
    if let Some(versions) = offer.mixed_versions() {
        service = service.metadata(VERSIONS_METADATA, versions);
    }
    if let Some(audience) = offer.audience.metadata() {
        service = service.metadata(AUDIENCE_METADATA, audience);
    }
    if let Some(known) = offer.known_clusters {
        service = service.metadata(KNOWN_CLUSTERS_METADATA, known.to_string());
    }

    service.version = offer.common_version().to_owned();
    service.metadata(CLUSTERS_METADATA, offer.clusters())
}

impl Route {
    /// Checks that the call may cross the bridge, and rewrites its headers for the next hop. `key`
    /// is the type key, which identifies the caller's signature of the method.
    fn admit(
        self: &Arc<Self>,
        call: &mut Incoming,
        key: [u8; 8],
    ) -> Result<BridgedCall, HandlerError> {
        let Incoming { method, body, headers, caller, .. } = call;
        let local_cluster = &self.bridge.cluster;
        let via = CallPath::from_header(headers.get(VIA_HEADER));
        let version = headers.checked_field::<RequiredVersion>()?;
        let version = version.map(|version| version.0.parse::<VersionRequirement>()).transpose();
        let version = version.map_err(|error| HandlerError::Malformed(error.to_string()))?;

        let mut quota = None;
        match self.direction {
            Direction::Import => {
                // The call would loop if it has already visited every cluster that offers the
                // service.
                if let Some(visited) = self.clusters.first()
                    && self.clusters.iter().all(|cluster| via.contains(cluster))
                {
                    return Err(denied(routing_loop_message(visited)));
                }

                let via = via.append_hop(local_cluster).map_err(denied)?;
                let inserted = headers.insert(VIA_HEADER, &via);
                inserted.map_err(|error| HandlerError::Malformed(error.to_string()))?;
            }
            Direction::Export => {
                let now = Instant::now();
                // The caller's cluster is unknown (`None`) until the record of its bridge has
                // arrived. That is temporary, so the call is rejected as `Draining`, not denied.
                let cluster_usage = self.bridge.with_cluster_of(caller.node, |from| {
                    if !self.audience.includes(from) {
                        return Err(audience::denial_reason(from));
                    }
                    via.validate_inbound(from, local_cluster)
                        .map(|()| self.bridge.usages.for_cluster(from, now))
                });
                let cluster_usage = cluster_usage.ok_or(HandlerError::Draining)?.map_err(denied)?;

                let id = self.method_ids(*method).next().map_or(0, |(_, id)| id);
                // The casts to a method wait for the quota like the calls to one actor.
                let enqueue = |key: String| cluster_usage.enqueue(id, &key, body.len());
                let share = match (ordered_key(headers), headers.field::<CastTerms>()) {
                    (Some(actor_key), _) => {
                        let service = self.services.first().map_or("", String::as_str);
                        enqueue(format!("{service}/{actor_key}")).map(Share::Actor)
                    }
                    (None, Some(terms)) if terms.window > 0 => {
                        enqueue(id.to_string()).map(Share::Actor)
                    }
                    (None, Some(_)) if body.is_empty() => Ok(Share::Free),
                    _ => cluster_usage.admit(Flow::Calls(id), body.len(), now).map(Share::Slot),
                };
                let share =
                    share.map_err(|retry_after| HandlerError::Overloaded { retry_after })?;
                quota = Some(CallQuota { usage: cluster_usage, method_id: id, share });

                headers.take_field::<RequiredVersion>();
                // This field names actors of the caller's cluster, whose keys may collide with
                // those of local actors.
                headers.take_field::<WaitingActors>();
            }
        }

        let via = CallPath::from_header(headers.get(VIA_HEADER));
        let targets = self.targets(*method, key, via, version.as_ref());
        Ok(BridgedCall { route: Arc::clone(self), method: *method, targets, quota })
    }
}

fn denied(reason: String) -> HandlerError {
    HandlerError::Denied(Status::forbidden(reason).to_bytes().into())
}

/// A call that is crossing the bridge.
struct BridgedCall {
    route: Arc<Route>,
    /// Index of the method in the offer.
    method: usize,
    targets: Vec<Target>,
    /// `None` for an import, because only calls from other clusters are charged.
    quota: Option<CallQuota>,
}

/// A call's use of the calling cluster's quota.
struct CallQuota {
    usage: Arc<Usage>,
    method_id: u64,
    share: Share,
}

/// What a call holds of its cluster's quota.
enum Share {
    Slot(#[expect(dead_code, reason = "released on drop")] Permit),
    /// A cast or a call to an actor is only queued at first, and admitted later by `Hop::admit`.
    Actor(ActorCall),
    /// A request for a window runs nothing, and must not fail because casts wait for the quota.
    Free,
}

impl Hop for BridgedCall {
    fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// Names the cluster, but none of its nodes.
    fn location(&self, target: &Target) -> String {
        let cluster = self.route.method_ids(self.method).find(|(_, id)| *id == target.method);
        let cluster = cluster.map_or("", |(cluster, _)| cluster);
        match self.route.direction {
            Direction::Import => format!("en route to cluster `{cluster}`"),
            Direction::Export => format!("in cluster `{cluster}`"),
        }
    }

    fn admit(&self, may_wait: bool) -> BoxFuture<'_, Result<(), Duration>> {
        Box::pin(async move {
            let Some(CallQuota { share: Share::Actor(call), .. }) = &self.quota else {
                return Ok(());
            };
            call.admit(may_wait).await
        })
    }

    fn charge(&self, bytes: usize) {
        if let Some(CallQuota { usage, method_id, .. }) = &self.quota {
            usage.charge(Flow::Calls(*method_id), bytes);
        }
    }

    fn pace(&self, bytes: usize) -> Duration {
        let Some(CallQuota { usage, method_id, .. }) = &self.quota else { return Duration::ZERO };
        usage.charge(Flow::Items(*method_id), bytes)
    }
}

struct RouteHandler(Arc<Route>);

impl Handler for RouteHandler {
    fn handle(&self, mut call: Incoming) -> HandlerFuture {
        let key = call.key;
        match self.0.admit(&mut call, key) {
            Ok(hop) => Box::pin(async move { hop.route.forwarder.forward(call, key, &hop).await }),
            Err(rejection) => Box::pin(std::future::ready(Err(rejection))),
        }
    }

    fn passes_calls_on(&self) -> bool {
        true
    }

    fn is_internal(&self) -> bool {
        true
    }
}
