//! The interface through which calls reach providers that are not in this node's view.
//!
//! A [`Proxy`] finds the candidates of a call, and returns them with a [`ProxyRoute`], which prepares
//! the requests to them. Routing, retries and fan-out treat these candidates like any others.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use macula::Mesh;
use macula::directory::{NodeRecord, Provider, View};
use macula::identity::NodeId;
use macula::rpc::{Headers, Request, ResponseFuture};

use crate::call::encoding::NegotiatedEncoding;
use crate::call::error::CallError;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::method::CalledMethod;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::no_candidates::NoCandidates;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::quorum::fanout::FanoutKind;
use crate::call::reply::{Coverage, NodeRef};
use crate::contract::fields::CallHints;

/// What a proxy does for the calls of a method.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Role {
    /// It has candidates for a call that has none left among the members.
    Fallback,
    /// It alone knows the providers, to which neither topologies nor routing rules apply.
    Exclusive {
        /// The providers are too many for statistics per node.
        is_numerous: bool,
    },
}

/// Finds the nodes that a call reaches through other nodes.
pub(crate) trait Proxy: Send + Sync {
    fn role(&self, mesh: &Mesh, method: &CalledMethod) -> Option<Role>;

    /// Whether a fallback may have candidates in this view. Every remote call asks.
    fn is_present(&self, _: &View) -> bool {
        true
    }

    /// Returns the candidates that are known without asking another node. `None` if a fallback has
    /// none, or if an exclusive proxy must ask.
    fn known(&self, query: ProviderQuery<'_>, view: &View)
    -> Option<Result<Proxied, NoCandidates>>;

    /// Whether a fallback has candidates that are only unresponsive, and may return at any moment.
    fn expects_candidates(&self, _: &OutgoingCall, _: &View) -> bool {
        false
    }

    /// Asks for the candidates of a unicast call, within its deadline.
    fn find<'a>(
        &'a self,
        query: ProviderQuery<'a>,
    ) -> BoxFuture<'a, Result<Proxied, NoCandidates>> {
        let found = self.known(query, &query.local_node.mesh.view());
        let found = found.unwrap_or_else(|| Err(NoCandidates::Transient(self.report(query.call))));
        Box::pin(std::future::ready(found))
    }

    /// Returns the targets of a multicast call that are known without asking another node.
    fn known_targets(&self, _: ProviderQuery<'_>) -> Option<ProxiedTargets> {
        None
    }

    /// Asks for the targets of a multicast call, within its deadline.
    fn find_targets<'a>(
        &'a self,
        query: ProviderQuery<'a>,
        _: FanoutKind,
    ) -> BoxFuture<'a, Result<ProxiedTargets, NoCandidates>> {
        let found = self.known_targets(query);
        let found = found.ok_or_else(|| NoCandidates::Final(self.report(query.call)));
        Box::pin(std::future::ready(found))
    }

    /// Explains why no candidate is known without asking.
    fn report(&self, call: &OutgoingCall) -> CandidateReport {
        call.empty_report()
    }

    /// Whether a call to this service would leave the cluster, whose selectors then do not apply.
    #[cfg(feature = "json")]
    fn is_foreign(&self, _: &View, _service: &str) -> bool {
        false
    }

    /// Whether a provider in the view only forwards the method, and so is no member of its service.
    fn forwards(&self, _: &View, _: &Provider, _method: u64) -> bool {
        false
    }

    /// If a node in the view is one of this proxy's: its name as a candidate, and the reason if the
    /// call would not choose it.
    fn describe(
        &self,
        _: ProviderQuery<'_>,
        _: &View,
        _: &NodeRecord,
    ) -> Option<(String, Option<String>)> {
        None
    }

    /// Why one of this proxy's nodes does not offer a service.
    fn missing_service(&self, _: &NodeRecord, _service: &str) -> Option<String> {
        None
    }

    /// Whether this node is connected to its cluster through the proxy.
    fn is_connected(&self, _: &Mesh) -> bool {
        false
    }

    /// Called with each new view.
    fn refresh(&self, _: &Mesh) {}

    /// Called with each sample of the node. Evicts expired lookups, and returns the providers whose
    /// health the routers must still remember, or `None` if no lookup is cached.
    fn expire(&self) -> Option<BTreeSet<NodeId>> {
        None
    }
}

/// Prepares the requests to the candidates that a proxy has found.
pub(crate) trait ProxyRoute: Debug + Send + Sync {
    /// Whether the candidates are the proxy's own nodes, which choose the provider.
    fn chooses_provider(&self) -> bool {
        false
    }

    /// The wire id under which a candidate accepts the method, unless that is the method's own.
    fn wire_id(&self, _: &NodeId) -> Option<u64> {
        None
    }

    /// If some candidates are preferred: the distance of each from that preference, by index.
    fn preferences(&self) -> Option<&[u8]> {
        None
    }

    /// If the candidates are the providers: what the proxy knows of one.
    fn provider(&self, _: &NodeId) -> Option<ProxiedProvider> {
        None
    }

    /// Whether the path to a provider is known to be broken.
    fn is_broken(&self, _: &Mesh, _: &NodeId) -> bool {
        false
    }

    /// The first and the last intermediate node through which a request to a provider would pass now.
    fn hops(&self, _: &Mesh, _: &NodeId) -> Option<[NodeId; 2]> {
        None
    }

    /// Whether the proxy fans the call out, so that an attempt says nothing about its provider.
    fn fans_out(&self) -> bool {
        false
    }

    /// Adds the fields that the proxy needs.
    fn add_fields(
        &self,
        _: &OutgoingCall,
        _: NegotiatedEncoding,
        _: CallHints,
        _: &mut Headers,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Addresses a request to the next hop, or sends it.
    fn dispatch(&self, _: &Mesh, request: Outbound, _: CallHints) -> Result<Dispatch, String> {
        Ok(Dispatch::Send(request))
    }

    /// Called when an attempt has not reached its provider.
    fn invalidate(&self) {}

    /// Whether the candidates are all providers that should exist, as far as the proxy knows.
    fn is_complete(&self, _: &OutgoingCall) -> bool {
        true
    }

    /// The proxy's nodes that have not listed their providers, each with the reason. A multicast
    /// call has a target for each, in place of those providers.
    #[cfg_attr(not(feature = "json"), allow(dead_code))]
    fn gaps(&self) -> BTreeMap<NodeId, (String, String)> {
        BTreeMap::new()
    }

    /// Rejects an attempt on a gap, or on a provider that must be relocated first.
    fn check(&self, _: &OutgoingCall, _: &NodeRef, _: Launch) -> Result<(), CallError> {
        Ok(())
    }

    /// Looks a target of a rolling call up again, because it may have restarted or moved.
    fn relocate(
        self: Arc<Self>,
        _: Arc<CallingNode>,
        _: &OutgoingCall,
        _: &NodeRef,
    ) -> Option<BoxFuture<'static, Option<Relocated>>> {
        None
    }
}

/// The route to a candidate. `None` for a member of this cluster.
pub(crate) type RouteRef<'a> = Option<&'a Arc<dyn ProxyRoute>>;

/// Finds the nodes to which a call may be sent.
#[derive(Clone, Copy)]
pub(crate) struct ProviderQuery<'a> {
    pub(crate) local_node: &'a CallingNode,
    pub(crate) call: &'a OutgoingCall,
}

/// Candidates, sorted by name or in the order of the call's replica set.
pub(crate) struct Proxied {
    pub(crate) nodes: Arc<[NodeRef]>,
    pub(crate) route: Arc<dyn ProxyRoute>,
}

#[derive(Default)]
pub(crate) struct ProxiedTargets {
    pub(crate) nodes: Arc<[NodeRef]>,
    /// One route for all nodes, or one for each.
    pub(crate) routes: Vec<Arc<dyn ProxyRoute>>,
    pub(crate) coverage: Coverage,
    /// The reason why no node is eligible, if none is.
    pub(crate) why: Option<CandidateReport>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ProxiedProvider {
    pub(crate) signature: [u8; 8],
    pub(crate) types: Option<[u8; 8]>,
    /// `None` if the provider has stopped answering the proxy.
    pub(crate) round_trip: Option<Duration>,
}

/// When the attempts of a multicast call start.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Launch {
    /// With the call, whose timeout they share.
    Together,
    /// Each in its turn, with the whole timeout from then on.
    Rolling,
}

/// A target of a rolling call, where it is now.
pub(crate) type Relocated = (NodeRef, Arc<dyn ProxyRoute>);

pub(crate) struct Outbound {
    pub(crate) node: NodeId,
    pub(crate) request: Request,
    pub(crate) tail: Vec<Bytes>,
    /// Whether the caller is being polled. The first requests of a multicast call are not.
    pub(crate) is_polled: bool,
}

pub(crate) enum Dispatch {
    Send(Outbound),
    Sent(ResponseFuture),
}

/// The proxies of a node.
pub(crate) type Proxies = Arc<[Box<dyn Proxy>]>;

/// The proxy that one call may use.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Via {
    /// The index of the proxy among those of the node.
    proxy: Option<(u8, Role)>,
}

impl Via {
    /// Chooses the exclusive proxy of a method, or else its fallback.
    #[inline]
    pub(crate) fn new(local_node: &CallingNode, method: &CalledMethod) -> Self {
        let mut via = Self::default();
        for (index, proxy) in (0..).zip(&*local_node.proxies) {
            if let Some(role) = proxy.role(&local_node.mesh, method).filter(|_| !via.is_exclusive())
            {
                via.proxy = Some((index, role));
            }
        }
        via
    }

    pub(crate) fn disable_fallback(&mut self) {
        self.proxy.take_if(|(_, role)| *role == Role::Fallback);
    }

    #[inline]
    pub(crate) fn has_fallback(self) -> bool {
        matches!(self.proxy, Some((_, Role::Fallback)))
    }

    #[inline]
    pub(crate) fn is_exclusive(self) -> bool {
        matches!(self.proxy, Some((_, Role::Exclusive { .. })))
    }

    #[inline]
    pub(crate) fn has_numerous_providers(self) -> bool {
        matches!(self.proxy, Some((_, Role::Exclusive { is_numerous: true })))
    }

    #[inline]
    pub(crate) fn exclusive(self, local_node: &CallingNode) -> Option<&dyn Proxy> {
        self.is_exclusive().then(|| self.proxy(local_node))?
    }

    /// The fallback, if it is present in this view.
    #[inline]
    pub(crate) fn fallback<'n>(
        self,
        local_node: &'n CallingNode,
        view: &View,
    ) -> Option<&'n dyn Proxy> {
        self.proxy(local_node).filter(|proxy| self.has_fallback() && proxy.is_present(view))
    }

    #[inline]
    fn proxy(self, local_node: &CallingNode) -> Option<&dyn Proxy> {
        Some(&**local_node.proxies.get(usize::from(self.proxy?.0))?)
    }
}
