//! Finds the nodes to which a call may be sent.
//!
//! [`query`] finds candidates in one view of the cluster, or explains why there are none.
//! [`narrowing`] applies labels and filters.
//! [`waiting`] waits for a candidate to appear, [`providers`] feeds the router, and [`pick`] lets
//! a closure choose. Otherwise [`routing`](super::routing) chooses among the candidates.
//!
//! The *view* is this node's copy of the cluster's directory, with a *record* of each node's
//! services. A *proxy* finds providers outside the view, such as those behind a bridge or a hub. It
//! is *exclusive* if only the proxy can route the call, and a *fallback* if it is used only when
//! the view has no usable provider.

mod declined;
mod denials;
pub(crate) mod names;
mod narrowing;
pub(crate) mod pick;
mod providers;
pub(crate) mod query;
pub(crate) mod waiting;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use macula::directory::View;
use tokio_util::sync::CancellationToken;

use crate::call::error::candidate_report::CandidateReport;
use crate::call::plan::calling_node::{CallingNode, in_runtime};
pub(crate) use crate::call::plan::no_candidates::NoCandidates;
use crate::call::plan::outgoing::{Choice, OutgoingCall, TargetFilter};
use crate::call::plan::proxy::{ProviderQuery, Proxied, ProxyRoute};
use crate::call::reply::NodeRef;
use crate::contract::info::ProviderWaitLimit;

/// The nodes that serve a method and match the targets of the call, sorted by name or in the order
/// of its replica set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Candidates {
    pub(crate) nodes: Arc<[NodeRef]>,
    /// The index of the local node among the candidates.
    pub(crate) local_index: Option<usize>,
    /// Set if a proxy has found the nodes.
    pub(crate) route: Option<Arc<dyn ProxyRoute>>,
}

impl Candidates {
    /// Finds the nodes for a call. Waits while this node is joining the cluster, node records are
    /// missing, or a provider may still appear, but never past the call's deadline.
    pub(crate) async fn find(
        local_node: &CallingNode,
        call: &mut OutgoingCall,
    ) -> Result<Self, NoCandidates> {
        if let Some(found) = Self::try_find(local_node, call) {
            return found;
        }

        match call.via.exclusive(local_node) {
            Some(proxy) => {
                let found = proxy.find(ProviderQuery { local_node, call }).await?;
                Ok(Self::proxied(local_node, call, found))
            }
            // The future is large, and hardly any call needs it.
            None => Box::pin(Self::wait_for(local_node, call)).await,
        }
    }

    /// Finds the candidates if there is nothing to wait for: all nodes are known, and either a
    /// candidate was found or none is likely to appear. Returns `None` if the call must wait.
    pub(crate) fn try_find(
        local_node: &CallingNode,
        call: &OutgoingCall,
    ) -> Option<Result<Self, NoCandidates>> {
        if let Err(error) = Self::check(local_node, call) {
            return Some(Err(error));
        }
        if let Some(proxy) = call.via.exclusive(local_node) {
            let found = proxy.known(ProviderQuery { local_node, call }, &local_node.mesh.view())?;
            return Some(found.map(|found| Self::proxied(local_node, call, found)));
        }

        if !local_node.mesh.has_joined() {
            return None;
        }
        local_node.mesh.with_view(|view| {
            if !view.is_complete() {
                return None;
            }
            match Self::search(local_node, call, view) {
                Err(why) if Self::provider_may_appear(local_node, call, view, &why) => None,
                found => Some(found),
            }
        })
    }

    /// Rejects a call that no change of the cluster would help.
    #[inline]
    pub(crate) fn check(local_node: &CallingNode, call: &OutgoingCall) -> Result<(), NoCandidates> {
        let reject =
            |why: &str| Err(NoCandidates::Final(call.empty_report().with_fatal_error(why)));
        if local_node.has_stopped() {
            return reject("the calling node has been shut down; call through a running node");
        }

        match (&call.targets, &call.topology) {
            (TargetFilter::Selector(selector), Some(declared)) => {
                declared.topology.check(selector).or_else(|unknown| reject(&unknown.to_string()))
            }
            (TargetFilter::Among(replicas), _) if replicas.sets.iter().any(Vec::is_empty) => {
                reject("the replica set is empty; pass at least one node name to `among`")
            }
            _ => Ok(()),
        }
    }

    /// Finds the candidates among the currently known nodes, even if others may still appear.
    pub(crate) fn find_now(
        local_node: &CallingNode,
        call: &OutgoingCall,
    ) -> Result<Self, NoCandidates> {
        let known = Self::try_find(local_node, call);
        known.unwrap_or_else(|| match call.via.exclusive(local_node) {
            Some(proxy) => Err(NoCandidates::Transient(proxy.report(call))),
            None => Self::search(local_node, call, &local_node.mesh.view()),
        })
    }

    /// Searches the view once.
    fn search(
        local_node: &CallingNode,
        call: &OutgoingCall,
        view: &Arc<View>,
    ) -> Result<Self, NoCandidates> {
        let nodes = ProviderQuery { local_node, call }.eligible(view);
        if nodes.is_empty() {
            return Self::fallback_or_explain(local_node, call, view);
        }

        // The fallback takes over if all providers are unresponsive, and one of its candidates is
        // responsive.
        let found = Self::new(local_node, call, nodes);
        if call.via.fallback(local_node, view).is_none() || !found.are_unresponsive(local_node) {
            return Ok(found);
        }
        let fallback = Self::fallback(local_node, call, view);
        Ok(fallback.filter(|fallback| !fallback.are_unresponsive(local_node)).unwrap_or(found))
    }

    /// Continues a search that has found no provider in the view: returns the candidates of the
    /// fallback proxy, or else the reason why there are none.
    #[cold]
    fn fallback_or_explain(
        local_node: &CallingNode,
        call: &OutgoingCall,
        view: &View,
    ) -> Result<Self, NoCandidates> {
        // A node whose record has not arrived may serve the method, so a call that can wait falls
        // back only once all records are here.
        if (local_node.mesh.is_synced(view) || call.wait == ProviderWaitLimit::NoWait)
            && let Some(fallback) = Self::fallback(local_node, call, view)
        {
            return Ok(fallback);
        }

        let query = ProviderQuery { local_node, call };
        Err(match query.find(view).other_signature {
            Some((node, theirs)) if !matches!(call.choice, Choice::Pending) => {
                NoCandidates::Incompatible(node, theirs)
            }
            _ => NoCandidates::Transient(add_join_attempts(local_node, call, query.report(view))),
        })
    }

    pub(crate) fn new(
        local_node: &CallingNode,
        call: &OutgoingCall,
        nodes: Arc<[NodeRef]>,
    ) -> Self {
        let position = |_| nodes.iter().position(|node| node.id == local_node.id());
        Self { local_index: call.local.as_ref().and_then(position), nodes, route: None }
    }

    pub(crate) fn proxied(local_node: &CallingNode, call: &OutgoingCall, found: Proxied) -> Self {
        Self { route: Some(found.route), ..Self::new(local_node, call, found.nodes) }
    }

    /// Asks the call's exclusive proxy, bypassing its cache.
    pub(crate) fn ask_again(
        &self,
        local_node: &Arc<CallingNode>,
        call: &OutgoingCall,
    ) -> BoxFuture<'static, Result<Self, NoCandidates>> {
        self.route.as_ref().inspect(|route| route.invalidate());

        let node = Arc::clone(local_node);
        let mut call = call.clone();
        Box::pin(in_runtime(Some(Arc::clone(local_node)), async move {
            Self::find(&node, &mut call).await
        }))
    }

    /// The candidates that the call's fallback proxy already knows, if any. A fallback, such as a
    /// bridge, takes a call for which this cluster has no usable provider.
    pub(crate) fn fallback(
        local_node: &CallingNode,
        call: &OutgoingCall,
        view: &View,
    ) -> Option<Self> {
        let proxy = call.via.fallback(local_node, view)?;
        let found = proxy.known(ProviderQuery { local_node, call }, view)?.ok()?;
        Some(Self::proxied(local_node, call, found))
    }

    pub(crate) fn are_unresponsive(&self, local_node: &CallingNode) -> bool {
        self.nodes.iter().all(|node| local_node.mesh.peer(&node.id).suspect)
    }
}

/// Resolves when the call is cancelled, if ever.
pub(crate) async fn cancelled(token: Option<&CancellationToken>) {
    match token {
        Some(token) => token.cancelled().await,
        None => std::future::pending().await,
    }
}

/// Adds to the report the addresses that this node tried in order to join or to discover more
/// nodes. Also notes that this node has found no peer, if other nodes may serve the service.
pub(crate) fn add_join_attempts(
    local_node: &CallingNode,
    call: &OutgoingCall,
    mut report: CandidateReport,
) -> CandidateReport {
    let mesh = &local_node.mesh;
    let joining = mesh.joining().borrow().clone();
    // `met` may lag behind the view, so also check that the report lists no node but this one.
    let has_no_peers = call.method.is_global() && !joining.met && report.nodes().len() < 2;
    if has_no_peers {
        let others = mesh.other_local_realms();
        if !others.is_empty() || !joining.tried.is_empty() {
            report = report.with_realms(&mesh.realm(), &others);
        }
    }

    let tried = joining.tried.iter();
    if joining.joined {
        let report = if has_no_peers { report.with_no_peers() } else { report };
        tried.fold(report, |report, tried| report.failed_address(&tried.target, &tried.outcome))
    } else if joining.tried.is_empty() {
        report.tried_address("its seeds", "no answer yet")
    } else {
        tried.fold(report, |report, tried| report.tried_address(&tried.target, &tried.outcome))
    }
}
