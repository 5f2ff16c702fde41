//! Describes the candidates of a call to the routing engine.
//!
//! The engine in `routing/` is sans-I/O. It addresses candidates by index, and learns their load
//! and health through the `Providers` trait, which this module implements from the node's state.

use std::time::Duration;

use macula::identity::NodeId;
use tokio::time::Instant;

use super::Candidates;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::{OutgoingCall, TargetFilter};
use crate::call::plan::routing::CallRouting;
use crate::call::providers::peers;
use crate::call::routing::candidate::{Candidate, Providers};
use crate::call::routing::race::InFlight;
use crate::call::routing::random::RoundRobinKey;
use crate::call::routing::router::Router;
use crate::call::routing::slow_nodes::Workload;
use crate::cluster::logic::snapshot::{Path, path_to};
use crate::contract::info::policy::Policy;
use crate::contract::info::sticky_key::StickyKey;

/// Added to the round-trip time of a relayed path, so that every directly connected node ranks
/// closer.
const RELAYED_PENALTY: Duration = Duration::from_secs(10);

pub(crate) struct CallProviders<'a> {
    local_node: &'a CallingNode,
    call: &'a OutgoingCall,
    candidates: &'a Candidates,
    router: &'a Router,
}

impl Candidates {
    /// Whether these candidates [improve on](InFlight::has_new_rival) the `known` ones of a call.
    pub(crate) fn has_new_rival(
        &self,
        call: &OutgoingCall,
        known: &Self,
        in_flight: InFlight,
    ) -> bool {
        let is_known = |id| known.nodes.iter().any(|node| node.id == id);
        self.providers(call).is_some_and(|providers| in_flight.has_new_rival(&providers, is_known))
    }

    /// `None` only for a client without a node.
    pub(crate) fn providers<'a>(&'a self, call: &'a OutgoingCall) -> Option<CallProviders<'a>> {
        let local_node = call.local_node.as_deref()?;
        Some(CallProviders { local_node, call, candidates: self, router: call.router()? })
    }
}

impl CallProviders<'_> {
    /// The call's routing rules, such as `prefer` and `share`. `None` if it has none, goes through
    /// a proxy, or is pinned.
    fn rules(&self) -> Option<&CallRouting> {
        let rules = self.call.routing.as_deref().filter(|_| !self.call.via.is_exclusive())?;
        (self.candidates.route.is_none() && !self.call.policy.is_pinned()).then_some(rules)
    }

    fn preferences(&self) -> Option<&[u8]> {
        self.candidates.route.as_ref()?.preferences()
    }

    /// Describes the local instance, whose load is read directly instead of from a report.
    fn describe_local(&self, index: usize) -> Candidate {
        let Self { local_node, call, router, .. } = self;
        let local =
            call.local.as_ref().and_then(|served| Some((served, call.method.index_in(served)?)));
        let (load, is_congested) = match local {
            Some((served, method_index)) if router.is_adaptive => served.method_load(method_index),
            // Otherwise use the load of the whole node, as the remote candidates then do.
            _ => {
                let service_load = local.map_or(0, |(served, _)| served.load());
                (service_load.max(local_node.mesh.serving()), false)
            }
        };

        let load = u32::try_from(load).unwrap_or(u32::MAX);
        Candidate { is_local: true, load, is_congested, ..Candidate::new(index, self.id(index)) }
    }
}

impl Providers for CallProviders<'_> {
    fn router(&self) -> &Router {
        self.router
    }

    fn policy(&self) -> Policy {
        match self.call.policy {
            policy @ Policy::Pinned(_) => policy,
            // Round robin without a counter keeps the order of the candidates.
            _ if self.call.uses_replica_order => Policy::RoundRobin,
            policy => self.rules().map_or(policy, |rules| rules.policy(policy)),
        }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn count(&self) -> usize {
        self.candidates.nodes.len()
    }

    fn id(&self, index: usize) -> NodeId {
        self.candidates.nodes[index].id
    }

    fn describe(&self, index: usize) -> Candidate {
        let mesh = &self.local_node.mesh;
        let mut candidate = if self.local() == Some(index) {
            self.describe_local(index)
        } else if let Some(route) = &self.candidates.route
            && let Some(provider) = route.provider(&self.id(index))
        {
            Candidate {
                // A missing round-trip time means "not connected", and the driver would try to dial
                // the node, although it is behind the proxy.
                round_trip: Some(provider.round_trip.unwrap_or_default()),
                is_unreachable: provider.round_trip.is_none()
                    || route.is_broken(mesh, &self.id(index)),
                ..Candidate::new(index, self.id(index))
            }
        } else {
            peers::describe(mesh, index, self.id(index))
        };

        if self.call.policy == Policy::Closest && path_to(mesh, &candidate.node) == Path::Relayed {
            candidate.round_trip =
                candidate.round_trip.map(|round_trip| round_trip + RELAYED_PENALTY);
        }
        if let Policy::Sticky(_) | Policy::StickyBounded(_) = self.call.policy {
            candidate.name_hash = StickyKey::of(&*self.candidates.nodes[index].name).as_u64();
        }
        if let Some(rules) = self.rules() {
            rules.apply(self.local_node, self.call.method.names().0, &mut candidate);
        } else if let Some(preferences) = self.preferences() {
            candidate.preference = preferences[index];
        }
        candidate
    }

    fn has_rules(&self) -> bool {
        self.rules().is_some_and(CallRouting::has_levels) || self.preferences().is_some()
    }

    fn has_score(&self) -> bool {
        self.rules().is_some_and(CallRouting::has_score)
    }

    fn workload(&self) -> Option<Workload> {
        let Self { call, candidates, .. } = self;
        if !call.counts_for_error_rate || self.has_score() {
            return None;
        }

        let is_restricted = call.filter.is_some() || call.targets.selector().is_some();
        let nodes = candidates.nodes.iter().filter(|_| is_restricted).map(|node| &node.id);
        let preferred = self.rules().and_then(CallRouting::preferred).map(StickyKey::of);
        Some(Workload::new(nodes, preferred.map_or(0, StickyKey::as_u64)))
    }

    fn is_proxied(&self) -> bool {
        self.call.via.is_exclusive()
    }

    fn serving_since(&self, index: usize) -> Option<Instant> {
        self.local_node.live.serving_since(self.id(index))
    }

    fn local(&self) -> Option<usize> {
        self.candidates.local_index
    }

    fn can_batch(&self, index: usize) -> bool {
        let peer = self.local_node.mesh.peer(&self.id(index));
        peer.in_flight > 0 && !peer.suspect
    }

    /// A call that has no choice advances no counter.
    fn round_robin_key(&self) -> Option<RoundRobinKey> {
        let method = self.call.method.wire_id();
        match &self.call.targets {
            _ if self.call.policy != Policy::RoundRobin || self.count() < 2 => None,
            _ if self.call.uses_replica_order || self.call.has_picker() => None,
            TargetFilter::AnyNode | TargetFilter::Among(_) => {
                Some(RoundRobinKey::for_method(method))
            }
            TargetFilter::Selector(selector) => Some(RoundRobinKey::for_selector(method, selector)),
            TargetFilter::Node(_) => None,
        }
    }
}
