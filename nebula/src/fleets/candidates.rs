//! Finds the candidates of a call that goes through [hubs](super::hubs).

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use nebula_util::backoff::{Backoff, jitter};
use nebula_util::text::Safe;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::hubs::cache::Locations;
use super::hubs::located::Located;
use super::hubs::lookup::{Awaited, LookupError, look_up};
use super::hubs::protocol::{Filter, Lookup, MethodFilter, NodeKind};
use super::route::HubRoute;
use crate::call::candidates::names::with_name;
use crate::call::candidates::waiting::SETTLE_TIMEOUT;
use crate::call::candidates::{NoCandidates, cancelled};
use crate::call::error::candidate_report::CandidateReport;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::{CastStep, OutgoingCall, TargetFilter};
use crate::call::plan::proxy::{ProviderQuery, Proxied};
use crate::call::reply::NodeRef;
use crate::call::routing::failover::MAX_ATTEMPTS;
use crate::cluster::Selector;
use crate::contract::info::ProviderWaitLimit;
use crate::contract::info::policy::Policy;

/// The candidates that a unicast call asks each hub for.
pub(super) const SAMPLE_SIZE: u32 = 16;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// The lookups of one call, which it repeats while it waits for nodes.
pub(crate) struct HubQuery<'a> {
    pub(super) local_node: &'a CallingNode,
    pub(super) call: &'a OutgoingCall,
    pub(super) locations: &'a Arc<Locations>,
    pub(crate) lookup: Lookup,
    awaited: Awaited,
    began: Instant,
    backoff: Backoff,
}

impl<'a> HubQuery<'a> {
    pub(super) fn multicast(
        locations: &'a Arc<Locations>,
        query: ProviderQuery<'a>,
    ) -> Result<Self, NoCandidates> {
        let mut query = Self::unicast(locations, query)?;
        query.lookup.limit = u32::MAX;
        query.awaited = Awaited::AllHubs;
        Ok(query)
    }

    pub(super) fn unicast(
        locations: &'a Arc<Locations>,
        query: ProviderQuery<'a>,
    ) -> Result<Self, NoCandidates> {
        let ProviderQuery { local_node, call } = query;

        let reject = |why| Err(NoCandidates::Final(call.empty_report().with_fatal_error(why)));
        if call.has_picker() || call.filter.is_some() {
            return reject(
                "`pick` and `filter` need node metrics, which hubs do not have; use a selector or `among`",
            );
        }

        let kind =
            if call.method.is_served_by_leaves() { NodeKind::Leaves } else { NodeKind::Members };
        let filter = match &call.targets {
            TargetFilter::AnyNode => Filter::Selector(Selector::any()),
            TargetFilter::Selector(selector) => Filter::Selector(selector.clone()),
            TargetFilter::Node(id) => Filter::Node(*id),
            TargetFilter::Among(set) => {
                Filter::Names(set.names.iter().map(ToString::to_string).collect())
            }
        };

        let is_for_leaf = local_node.mesh.is_via_hub();
        let is_named = filter.named_count().is_some();
        let needs_all = matches!(call.policy, Policy::Sticky(_) | Policy::Pinned(_));
        if kind == NodeKind::Leaves && !is_named && (is_for_leaf || needs_all) {
            return reject(
                "a leaf, and a `sticky` call, must name the leaves to call, with `node(..)`, `to` or `among`",
            );
        }

        let (service, name) = call.method.names();
        let method = MethodFilter {
            service: service.to_owned(),
            name: name.to_owned(),
            signatures: call.key.into_iter().chain(call.shorter_keys()).collect(),
            version: call.version.as_ref().map(ToString::to_string),
        };

        let tries_all = call.failover_if.is_some();
        let sample_size = if tries_all { MAX_ATTEMPTS } else { SAMPLE_SIZE };
        let limit = if needs_all || is_named { u32::MAX } else { sample_size };
        let awaits_slow_hubs = needs_all || call.uses_replica_order || tries_all;
        // A key has one owner, however fast the others are.
        let pings = call.needs_ping && !needs_all && filter.named_count() != Some(1);
        let lookup = Lookup {
            kind,
            method: Some(method),
            filter,
            limit,
            is_for_leaf,
            pings,
            awaits_slow_hubs,
            tries_all,
        };
        Ok(Self {
            local_node,
            call,
            locations,
            lookup,
            awaited: Awaited::FirstCandidate,
            began: Instant::now(),
            backoff: BACKOFF,
        })
    }

    /// Asks the hubs once. The call keeps half of its time, unless a leaf asks its only hub.
    pub(crate) fn ask(&self) -> impl Future<Output = Result<Located, LookupError>> + use<> {
        let mesh = self.local_node.mesh.clone();
        let locations = Arc::clone(self.locations);
        let lookup = self.lookup.clone();
        let awaited = self.awaited;
        let reserved = if mesh.is_via_hub() { Duration::ZERO } else { self.call.remaining() / 2 };
        let deadline = self.call.time_budget.deadline() - reserved;
        async move {
            let listing = look_up(&mesh, &locations.roster, &lookup, awaited, deadline).await?;
            Ok(Located::new(&lookup, listing))
        }
    }

    /// The time until which a call without a candidate repeats its lookup.
    pub(crate) fn wait_limit(&self, found: Result<&Located, &LookupError>) -> Instant {
        let mesh = &self.local_node.mesh;
        let is_uncertain = match found {
            Ok(located) => !located.summary.gaps.is_empty(),
            Err(LookupError::Selector) => return self.began,
            Err(LookupError::NoHub) => !mesh.has_joined(),
            Err(LookupError::Detached | LookupError::Hub(_)) => true,
        };

        // A cast waits for a provider to return, but an id that no hub knows will not.
        let is_gone = !is_uncertain && matches!(self.lookup.filter, Filter::Node(_));
        match self.call.wait {
            ProviderWaitLimit::NoWait => self.began,
            _ if is_gone && self.call.cast == Some(CastStep::Send) => self.began + SETTLE_TIMEOUT,
            ProviderWaitLimit::WhileLikely if !is_uncertain => {
                // A leaf does not see the cluster change.
                let changed_at = if self.lookup.kind == NodeKind::Members {
                    self.began
                } else {
                    mesh.view_changed_at()
                };
                changed_at.min(self.began) + SETTLE_TIMEOUT
            }
            _ => self.call.time_budget.deadline(),
        }
    }

    /// Backs off before the next lookup. Returns false if that would be after `limit`.
    pub(crate) async fn back_off(&mut self, limit: Instant) -> Result<bool, NoCandidates> {
        let next = Instant::now() + jitter(self.backoff.next_delay(), 0.5, rand::random());
        if next >= limit.min(self.call.time_budget.deadline()) || self.local_node.has_stopped() {
            return Ok(false);
        }
        tokio::select! {
            biased;
            () = cancelled(self.call.cancellation.as_ref()) => Err(NoCandidates::Cancelled),
            () = sleep_until(next) => Ok(true),
        }
    }

    /// Explains why a lookup has found no node.
    pub(crate) fn report(&self, found: Result<&Located, &LookupError>) -> CandidateReport {
        let mut report = self.call.empty_report();
        let mut parts = vec![match (found, self.lookup.kind) {
            (Err(error), _) => error.to_string(),
            (Ok(_), NodeKind::Leaves) => "no matching leaf that serves it is online".to_owned(),
            (Ok(_), NodeKind::Members) => {
                "the hub knows no matching member that serves it".to_owned()
            }
        }];
        if let Ok(Located { summary, .. }) = found {
            let gaps = summary.gaps.values().map(|gap| (&gap.hub, &gap.reason));
            let mut reasons = summary.reasons.clone();
            reasons.extend(summary.unlisted.reasons());
            for (name, reason) in gaps.chain(&reasons) {
                report = report.node(name, reason);
                parts.push(format!("{} {}", Safe(name), Safe(reason)));
            }
        } else {
            let joining = self.local_node.mesh.joining();
            parts.extend(
                joining
                    .borrow()
                    .tried
                    .iter()
                    .map(|seed| format!("{}: {}", seed.target, seed.outcome)),
            );
        }

        parts.truncate(4);
        report.with_fatal_error(&parts.join("; "))
    }

    /// Returns `None` if the hubs must be asked.
    pub(super) fn cached(&self) -> Option<Proxied> {
        let located = self.locations.get(&self.lookup)?;
        let mesh = &self.local_node.mesh;
        let is_lost = |id| located.get(id).is_none_or(|location| location.has_lost_hub(mesh));
        if located.nodes.iter().all(|node| is_lost(&node.id)) {
            located.invalidate();
            return None;
        }
        Some(self.proxied(located))
    }

    pub(super) async fn find(mut self) -> Result<Proxied, NoCandidates> {
        let Self { local_node, call, .. } = self;
        loop {
            let ask = self.ask().map_ok(Arc::new);
            let locations = Arc::clone(self.locations);
            let lookup = self.lookup.clone();
            // Other calls may wait for this lookup, so it must advance even if this call is not polled.
            let found = AbortOnDropHandle::new(
                local_node
                    .handle
                    .spawn(async move { locations.get_or(&lookup, ask).await }.boxed()),
            );
            let Ok(Ok(found)) = timeout_at(call.time_budget.deadline(), found).await else {
                let why = "the hubs did not answer before the deadline";
                return Err(NoCandidates::Final(call.empty_report().with_fatal_error(why)));
            };
            match found {
                Ok(located) if !located.nodes.is_empty() => return Ok(self.proxied(located)),
                _ if self.back_off(self.wait_limit(found.as_deref())).await? => {}
                _ => return Err(NoCandidates::Transient(self.report(found.as_deref()))),
            }
        }
    }

    pub(super) fn proxied(&self, located: Arc<Located>) -> Proxied {
        let nodes: Arc<[NodeRef]> = match &self.call.targets {
            TargetFilter::Among(set) => set
                .names
                .iter()
                .filter_map(|name| with_name(&located.nodes, name).first())
                .cloned()
                .collect(),
            _ => Arc::clone(&located.nodes),
        };
        let locations = Arc::clone(self.locations);
        Proxied { nodes, route: Arc::new(HubRoute { locations, located }) }
    }
}
