//! Sends requests to the nodes that the hubs have listed.
//!
//! This runs on the caller, after a lookup. Each request is signed for its recipient, and sent to
//! the next hop on the way there.
//!
//! A *gap* is a hub that has not listed its leaves. A multicast call has a target for each gap,
//! which always fails. A *rolling* call reaches its targets a few at a time, so a target may have
//! moved or restarted by its turn, and is then looked up again.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use macula::Mesh;
use macula::identity::NodeId;
use macula::rpc::{CastTerms, DeadlineBudget, StreamLimit};
use macula_selector::node;
use nebula_util::text::Safe;
use tokio::time::Instant;

use super::candidates::HubQuery;
use super::hubs::cache::Locations;
use super::hubs::located::{Located, Location};
use super::hubs::roster::REATTACH_TIME;
use crate::call::candidates::names::with_name;
use crate::call::error::CallError;
use crate::call::multicast::rolling::successors::max_wait;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::{OutgoingCall, TargetFilter};
use crate::call::plan::proxy::{
    Dispatch, Launch, Outbound, ProviderQuery, ProxiedProvider, ProxyRoute, Relocated,
};
use crate::call::reply::NodeRef;
use crate::contract::fields::CallHints;
use crate::contract::info::sticky_key::StickyKey;
use crate::contract::wire_keys::KEY_HEADER;

pub(super) struct HubRoute {
    /// The node's cache of lookups.
    pub(super) locations: Arc<Locations>,
    /// The result of the lookup that this route uses.
    pub(super) located: Arc<Located>,
}

impl ProxyRoute for HubRoute {
    fn provider(&self, node: &NodeId) -> Option<ProxiedProvider> {
        let Location { signature, types, round_trip, .. } = *self.located.get(node)?;
        Some(ProxiedProvider { signature, types, round_trip })
    }

    fn is_broken(&self, mesh: &Mesh, node: &NodeId) -> bool {
        self.located.get(node).is_some_and(|location| location.has_lost_hub(mesh))
    }

    fn hops(&self, mesh: &Mesh, node: &NodeId) -> Option<[NodeId; 2]> {
        let last = self.located.get(node)?.recipient.hub;
        Some([mesh.hub().unwrap_or(last), last])
    }

    fn fans_out(&self) -> bool {
        self.located.batches.is_some()
    }

    fn dispatch(
        &self,
        mesh: &Mesh,
        mut outbound: Outbound,
        hints: CallHints,
    ) -> Result<Dispatch, String> {
        let Located { batches, address, .. } = &*self.located;
        let to = &self.located.get(&outbound.node).ok_or("no hub has listed the node")?.recipient;
        if let Some(batches) = batches {
            return Ok(Dispatch::Sent(batches.call(
                to,
                outbound.request,
                outbound.tail,
                outbound.is_polled,
            )));
        }

        // Signing seals the headers inside the request, so those that hubs need are copied to the
        // outside afterwards. Hubs keep the calls of each key in order. They get a hash of the
        // service, the key and the recipient, so that calls to other actors do not wait.
        let headers = outbound.request.headers.clone();
        let actor = headers.get(KEY_HEADER).map(|key| StickyKey::of(&(&address.service, key)));
        outbound.node = mesh.sign_call(to, address, &mut outbound.request, &mut outbound.tail);

        let outside = &mut outbound.request.headers;
        if let Some(limit) = headers.field::<StreamLimit>() {
            outside.set_field(&limit);
        }
        if let Some(terms) = headers.field::<CastTerms>() {
            outside.set_field(&terms);
        }
        if let Some(actor) = actor {
            outside.insert_optional(KEY_HEADER, &format!("{:x}", actor.weight(&to.node)));
        }
        outside.set_field(&hints);
        Ok(Dispatch::Send(outbound))
    }

    fn invalidate(&self) {
        self.located.invalidate();
    }

    fn is_complete(&self, call: &OutgoingCall) -> bool {
        let is_complete = super::targets::is_complete(call, &self.located);
        if !is_complete {
            // A leaf would otherwise miss a member for long after its return.
            self.invalidate();
        }
        is_complete
    }

    fn gaps(&self) -> BTreeMap<NodeId, (String, String)> {
        let gaps = self.located.summary.gaps.iter();
        gaps.map(|(id, gap)| (*id, (gap.hub.clone(), gap.reason.clone()))).collect()
    }

    fn check(
        &self,
        call: &OutgoingCall,
        target: &NodeRef,
        launch: Launch,
    ) -> Result<(), CallError> {
        let why = match self.located.summary.gaps.get(&target.id) {
            Some(gap) => format!("{target} is a hub that {}", Safe(&gap.reason)),
            None if launch == Launch::Rolling && !self.located.is_fresh() => {
                format!("{target} is no longer online, or no longer eligible")
            }
            None => return Ok(()),
        };
        Err(CallError::NoProvider(call.empty_report().with_fatal_error(&why)))
    }

    fn relocate(
        self: Arc<Self>,
        local_node: Arc<CallingNode>,
        call: &OutgoingCall,
        target: &NodeRef,
    ) -> Option<BoxFuture<'static, Option<Relocated>>> {
        if self.located.summary.gaps.contains_key(&target.id) {
            return None;
        }
        Some(Box::pin(self.look_up_again(local_node, call.clone(), target.clone())))
    }
}

impl HubRoute {
    /// Looks a rolling call's target up by name, with backoff, until it is online. Returns `None`
    /// if it does not return in time, or if the call is cancelled.
    async fn look_up_again(
        self: Arc<Self>,
        local_node: Arc<CallingNode>,
        mut call: OutgoingCall,
        target: NodeRef,
    ) -> Option<Relocated> {
        let began = Instant::now();
        let max_wait = max_wait(&call, &target);
        call.targets = match call.targets {
            TargetFilter::Node(id) => TargetFilter::Node(id),
            TargetFilter::Selector(on) => TargetFilter::Selector(on & node(&*target.name)),
            _ => TargetFilter::Selector(node(&*target.name)),
        };
        call.time_budget = DeadlineBudget::fixed(began + max_wait.max(REATTACH_TIME));

        let query = ProviderQuery { local_node: &local_node, call: &call };
        let mut query = HubQuery::unicast(&self.locations, query).ok()?;

        loop {
            let found = query.ask().await;
            // While a hub does not answer, the target may be on its way to another hub.
            let is_reattaching =
                found.as_ref().map_or(true, |located| !located.summary.gaps.is_empty());
            if let Ok(located) = found {
                // A namesake that the first lookup did not list is the target after a restart with
                // a new key. One that it did list is another target.
                let is_target =
                    |node: &&NodeRef| node.id == target.id || self.located.get(&node.id).is_none();
                if let Some(node) = with_name(&located.nodes, &target.name).iter().find(is_target) {
                    return Some((node.clone(), query.proxied(Arc::new(located)).route));
                }
            }

            let wait = if is_reattaching && !max_wait.is_zero() {
                max_wait.max(REATTACH_TIME)
            } else {
                max_wait
            };
            let has_time_left = query.back_off(began + wait).await.ok()?;
            if !has_time_left {
                return None;
            }
        }
    }
}

impl fmt::Debug for HubRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.located.fmt(f)
    }
}
