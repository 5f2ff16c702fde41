//! Finds the nodes to which a call may be sent.
//!
//! [`query`] finds candidates in one view of the cluster, or explains why there are none.
//! [`waiting`] waits for a candidate to appear, [`providers`] feeds the router, [`pick`] lets a
//! closure choose, and [`far`] finds bridges to other clusters.

pub(crate) mod far;
pub(crate) mod pick;
mod providers;
pub(crate) mod query;
mod waiting;

use std::sync::Arc;
use std::time::Duration;

use macula::directory::View;
use tokio_util::sync::CancellationToken;

use self::query::{FoundProviders, ProviderQuery};
use crate::client::calling_node::CallingNode;
use crate::client::error::CallError;
use crate::client::error::attempt::{Attempt, Executed, Outcome, Phase};
use crate::client::error::attempt_log::AttemptLog;
use crate::client::error::candidate_report::CandidateReport;
use crate::client::plan::{CallPlan, TargetFilter};
use crate::client::reply::NodeRef;
use crate::cluster::logic::snapshot::Path;
use crate::cluster::{Selector, Topology};
use crate::contract::ProviderWaitLimit;
use crate::contract::method::SignatureKey;

/// The nodes that serve a method and match the targets of the call, sorted by name.
#[derive(Debug, Default)]
pub(crate) struct Candidates {
    pub(crate) nodes: Arc<[NodeRef]>,
    /// The index of the local node among the candidates.
    pub(crate) itself: Option<usize>,
    /// Whether this node had joined its cluster and knew the services of every live node.
    pub(crate) complete: bool,
    /// The wire id of the method on the nodes, if they are bridges.
    pub(crate) bridged_id: Option<u64>,
}

/// The condition for which a call waits before it is sent.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum WaitUntil {
    /// At least one candidate is known.
    AnyCandidate,
    /// All possible candidates are known. After two seconds, at least one is enough.
    AllCandidates,
}

/// The reason why a call has no candidate.
#[derive(Debug)]
pub(crate) enum NoCandidates {
    Why(CandidateReport),
    /// Waiting would not help.
    Final(CandidateReport),
    /// The call was cancelled while it waited.
    Cancelled,
    /// All providers serve a different signature of the method. Holds one such node and its
    /// signature key.
    Incompatible(NodeRef, SignatureKey),
}

impl NoCandidates {
    /// Returns the candidate report, in which an incompatible node is one reason among others.
    pub(crate) fn into_why(self, plan: &CallPlan) -> CandidateReport {
        match self {
            Self::Why(why) | Self::Final(why) => why,
            Self::Cancelled => plan.why().fault("the call was cancelled before it was sent"),
            Self::Incompatible(_, theirs) => {
                let reason = format!("serves only signature {theirs} of the method");
                plan.why().node("every node", &reason)
            }
        }
    }

    /// Returns the call's final error. `log` holds the earlier attempts.
    pub(crate) fn into_call_error(self, plan: &CallPlan, mut log: AttemptLog) -> CallError {
        let gone = |attempt: &Attempt| {
            matches!(attempt.outcome, Outcome::Draining | Outcome::NotServed | Outcome::Overloaded)
        };
        match self {
            Self::Cancelled => CallError::Cancelled(log),
            _ if !log.attempts().iter().all(gone) => CallError::Disconnected(log),
            Self::Why(why) | Self::Final(why) => CallError::NoProvider(why.with_attempts(&log)),
            Self::Incompatible(node, theirs) => {
                let how = (Phase::Resolve, Outcome::Incompatible, Executed::No);
                log.push(Attempt::ended(&node, Path::Direct, Duration::ZERO, how));
                let ours = SignatureKey::from_bytes(plan.key.unwrap_or_default());
                CallError::Incompatible { ours, theirs, log }
            }
        }
    }
}

impl Candidates {
    /// Finds the nodes for a call. Waits while this node is joining the cluster, node records are
    /// missing, or a provider may still appear, but never past the call's deadline.
    pub(crate) async fn find(
        own_node: &CallingNode,
        plan: &mut CallPlan,
        wait: WaitUntil,
    ) -> Result<Self, NoCandidates> {
        match Self::known(own_node, plan) {
            Some(found) => found,
            // The future is large, and hardly any call needs it.
            None => Box::pin(Self::wait_for(own_node, plan, wait)).await,
        }
    }

    /// Finds the candidates if there is nothing to wait for: all nodes are known, and either a
    /// candidate was found or none is likely to appear.
    pub(crate) fn known(
        own_node: &CallingNode,
        plan: &CallPlan,
    ) -> Option<Result<Self, NoCandidates>> {
        if own_node.has_stopped() {
            let why = "the calling node has been shut down; call through a running node";
            return Some(Err(NoCandidates::Final(plan.why().fault(why))));
        }
        if let (TargetFilter::Selector(selector), Some(declared)) = (&plan.targets, &plan.topology)
            && let Err(unknown) = declared.topology.check(selector)
        {
            return Some(Err(NoCandidates::Final(plan.why().fault(&unknown.to_string()))));
        }
        if !own_node.mesh.has_joined() {
            return None;
        }
        own_node.mesh.with_view(|view| {
            match view.is_complete().then(|| Self::search(own_node, plan, view))? {
                Ok(found) => Some(Ok(Self { complete: true, ..found })),
                Err(none) => {
                    (!Self::provider_may_appear(own_node, plan, view, &none)).then_some(Err(none))
                }
            }
        })
    }

    /// Finds the candidates among the currently known nodes, even if others may still appear.
    pub(crate) fn now(own_node: &CallingNode, plan: &CallPlan) -> Result<Self, NoCandidates> {
        let known = Self::known(own_node, plan);
        known.unwrap_or_else(|| Self::search(own_node, plan, &own_node.mesh.view()))
    }

    /// Searches the view once.
    fn search(
        own_node: &CallingNode,
        plan: &CallPlan,
        view: &Arc<View>,
    ) -> Result<Self, NoCandidates> {
        let is_plain = plan.open_local().is_none()
            && plan.version.is_none()
            && matches!(plan.targets, TargetFilter::AnyNode);
        let key = plan.key.filter(|_| is_plain).map(|shape| (plan.method.wire_id(), shape));
        if let Some(nodes) = key.and_then(|key| own_node.routes.get(view, &key)) {
            let near = Self { nodes, itself: None, complete: false, bridged_id: None };
            return Ok(near.or_bridges_if_unresponsive(own_node, plan, view));
        }
        let query = ProviderQuery { own_node, plan };
        let FoundProviders { nodes, other_shape } = query.find(view);
        if nodes.is_empty() {
            // A node whose record has not arrived may serve the method.
            let knows_all = view.is_complete() && own_node.mesh.has_joined();
            if (knows_all || plan.wait == ProviderWaitLimit::No)
                && let Some(far) = Self::far(own_node, plan, view)
            {
                return Ok(far);
            }
            return Err(match other_shape {
                Some((node, theirs)) if !matches!(plan.targets, TargetFilter::PickPending) => {
                    NoCandidates::Incompatible(node, theirs)
                }
                _ => NoCandidates::Why(add_join_attempts(own_node, plan, query.why(view))),
            });
        }
        let found = Self::from_nodes(own_node, nodes);
        if let Some(key) = key {
            own_node.routes.put(view, key, &found.nodes);
        }
        Ok(found.or_bridges_if_unresponsive(own_node, plan, view))
    }

    /// Creates candidates from these nodes, which are sorted by name.
    fn from_nodes(own_node: &CallingNode, nodes: Vec<NodeRef>) -> Self {
        let itself = nodes.iter().position(|node| node.id == own_node.id());
        Self { nodes: nodes.into(), itself, complete: false, bridged_id: None }
    }

    /// Keeps only the voters of a quorum. Removes nodes that the topology, if any, does not declare
    /// with the requested tags. Of several live nodes with the same name, keeps the most recently
    /// started responsive node, so that each name counts once. The others are usually earlier
    /// incarnations whose exit has not been detected yet.
    pub(crate) fn keep_voters(
        &mut self,
        own_node: &CallingNode,
        topology: Option<&Topology>,
        selector: &Selector,
    ) {
        let declared = |name: &str| {
            topology.is_none_or(|topology| {
                topology.tags_of(name).is_some_and(|tags| selector.matches(name, tags))
            })
        };
        let view = own_node.mesh.view();
        let rank = |target: &NodeRef| {
            let record = view.node(&target.id).and_then(|known| known.record.as_ref());
            let started = record.map_or(0, |record| record.incarnation);
            (!own_node.mesh.peer(&target.id).suspect, started)
        };
        let mut kept: Vec<NodeRef> = Vec::new();
        for target in self.nodes.iter().filter(|target| declared(&target.name)) {
            match kept.last_mut().filter(|last| last.name == target.name) {
                Some(last) => {
                    if rank(target) > rank(last) {
                        *last = target.clone();
                    }
                }
                None => kept.push(target.clone()),
            }
        }
        *self = Self { complete: self.complete, ..Self::from_nodes(own_node, kept) };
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
    own_node: &CallingNode,
    plan: &CallPlan,
    why: CandidateReport,
) -> CandidateReport {
    let joining = own_node.mesh.joining();
    let joining = joining.borrow();
    match joining.joined {
        true => {
            // The mesh may have met a node just now.
            let alone = plan.method.is_global() && !joining.met && why.nodes().len() < 2;
            let why = if alone { why.alone() } else { why };
            joining
                .tried
                .iter()
                .fold(why, |why, tried| why.failed_address(&tried.target, &tried.outcome))
        }
        false if joining.tried.is_empty() => why.joining("its seeds", "no answer yet"),
        false => {
            let tried = joining.tried.iter();
            tried.fold(why, |why, tried| why.joining(&tried.target, &tried.outcome))
        }
    }
}
