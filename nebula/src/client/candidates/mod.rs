//! Finds the nodes to which a call may be sent.
//!
//! [`query`] finds them in one view of the cluster and explains why there is none, [`waiting`] waits
//! while there is no candidate, and [`order`] sorts the candidates. [`far`] finds bridges to other
//! clusters.

pub(crate) mod far;
pub(crate) mod order;
pub(crate) mod query;
mod waiting;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use macula::directory::{NodeView, View};
use macula::identity::NodeId;
use nebula_util::panics::panic_message;
use tokio_util::sync::CancellationToken;

use self::order::{CandidateOrder, CandidateRanking};
use self::query::{FoundProviders, ProviderQuery};
use crate::client::call_spec::NodePicker;
use crate::client::calling_node::CallingNode;
use crate::client::error::CallError;
use crate::client::error::attempt::{Attempt, AttemptLog, Executed, Outcome, Phase};
use crate::client::error::candidate_report::CandidateReport;
use crate::client::plan::{CallPlan, TargetFilter};
use crate::client::reply::NodeRef;
use crate::client::strategy::timing::CallBatcher;
use crate::cluster::choices::{CallRandom, RoundRobinKey};
use crate::cluster::live::info;
use crate::cluster::logic::snapshot::Path;
use crate::cluster::{NodeInfo, Nodes, Selector, Topology};
use crate::contract::ProviderWaitLimit;
use crate::contract::method::SignatureKey;
use crate::contract::policy::Policy;

/// The nodes that serve a method and match the targets of the call, sorted by name.
#[derive(Debug, Default)]
pub(crate) struct Candidates {
    pub(crate) nodes: Arc<[NodeRef]>,
    /// The index of this node among them.
    pub(crate) itself: Option<usize>,
    /// Whether this node had joined its cluster, and knew the services of each living node.
    pub(crate) complete: bool,
    /// The wire id of the method on the nodes, if they are bridges.
    pub(crate) bridged_id: Option<u64>,
}

/// The condition for which a call waits before it is sent.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum WaitUntil {
    /// At least one candidate is known.
    AnyCandidate,
    /// All nodes that may be candidates are known, for two seconds at most; then at least one.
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
    /// All nodes that serve the method serve another shape of it. This is one of them, with its
    /// shape.
    Incompatible(NodeRef, SignatureKey),
}

impl NoCandidates {
    /// Returns the explanation. An incompatible node is one reason among others in it.
    pub(crate) fn into_why(self, plan: &CallPlan) -> CandidateReport {
        match self {
            Self::Why(why) | Self::Final(why) => why,
            Self::Cancelled => plan.why().fault("the call was cancelled before anybody was asked"),
            Self::Incompatible(_, theirs) => {
                let reason = format!("serves shape {theirs} of the method only");
                plan.why().node("every node", &reason)
            }
        }
    }

    /// Returns the error of a call that ends here, after the attempts in `log`.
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
    /// Finds the nodes for a call. Waits for changes until the deadline of the call at most, while
    /// this node is joining the cluster, while records of nodes are missing, or while a provider
    /// may appear.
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

    /// Finds the nodes if there is nothing to wait for: all nodes are known, and if none was found,
    /// none is likely to appear.
    pub(crate) fn known(
        own_node: &CallingNode,
        plan: &CallPlan,
    ) -> Option<Result<Self, NoCandidates>> {
        if own_node.has_stopped() {
            let why = "the node that asks has been shut down: ask through one that runs";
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
                Err(none) => (!Self::may_come(own_node, plan, view, &none)).then_some(Err(none)),
            }
        })
    }

    /// Finds the nodes among those that are known now, even if others may still appear.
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
            return Ok(near.or_far_if_silent(own_node, plan, view));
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
        Ok(found.or_far_if_silent(own_node, plan, view))
    }

    /// Creates candidates from these nodes, which are sorted by name.
    fn from_nodes(own_node: &CallingNode, nodes: Vec<NodeRef>) -> Self {
        let itself = nodes.iter().position(|node| node.id == own_node.id());
        Self { nodes: nodes.into(), itself, complete: false, bridged_id: None }
    }

    /// Runs the closure of a call, if it has one, on the nodes that were found. It runs only once:
    /// a retry uses the nodes that it picked, and no others.
    #[inline]
    pub(crate) fn pick(
        found: Result<Self, NoCandidates>,
        own_node: &CallingNode,
        plan: &mut CallPlan,
        pick: Option<NodePicker<'_>>,
    ) -> Result<Self, NoCandidates> {
        match pick {
            None => found,
            Some(pick) => found?.pick_from(own_node, plan, pick),
        }
    }

    fn pick_from(
        self,
        own_node: &CallingNode,
        plan: &mut CallPlan,
        pick: NodePicker<'_>,
    ) -> Result<Self, NoCandidates> {
        let (view, snapshot) = (own_node.mesh.view(), own_node.live.nodes());
        let infos = self.nodes.iter().filter_map(|node| {
            snapshot.get(node.id).or_else(|| unlisted(own_node, view.node(&node.id)?))
        });
        let nodes = Nodes::new(infos.collect());
        let (chosen, reason) = match catch_unwind(AssertUnwindSafe(|| pick(nodes))) {
            Ok(chosen) => (chosen, "was not picked".to_owned()),
            Err(panic) => {
                let message = panic_message(panic);
                (Vec::new(), format!("the closure that picks panicked: {message}"))
            }
        };
        let mut serving: BTreeMap<_, _> =
            self.nodes.iter().map(|node| (node.id, Some(node))).collect();
        let chosen = chosen.iter().filter_map(|info| serving.get_mut(&info.id())?.take().cloned());
        let chosen: Vec<_> = chosen.collect();
        plan.targets = TargetFilter::Picked(chosen.iter().map(|node| node.id).collect());
        if chosen.is_empty() {
            let why = |why: CandidateReport, node: &NodeRef| why.node(&node.name, &reason);
            return Err(NoCandidates::Final(self.nodes.iter().fold(plan.why(), why)));
        }
        Ok(Self { complete: self.complete, ..Self::from_nodes(own_node, chosen) })
    }

    /// Keeps only the voters of a quorum. It removes nodes that the topology, if there is one, does
    /// not declare with the requested tags. Of several living nodes with one name it keeps one, so
    /// that each name is counted once: the latest to have started of those that respond, since the
    /// others are mostly earlier runs of it whose end is not known yet.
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

    /// Draws the turn and the random numbers for choosing one of the candidates. Without a choice
    /// it takes no turn from the calls that have one.
    pub(crate) fn draw(&self, own_node: &CallingNode, plan: &CallPlan) -> CallRandom {
        let method = plan.method.wire_id();
        let turns = match &plan.targets {
            _ if plan.policy != Policy::RoundRobin || self.nodes.len() < 2 => None,
            TargetFilter::AnyNode => Some(RoundRobinKey::of_method(method)),
            TargetFilter::Selector(selector) => Some(RoundRobinKey::of_selector(method, selector)),
            TargetFilter::Node(_) | TargetFilter::PickPending | TargetFilter::Picked(_) => None,
        };
        own_node.choices.draw(turns)
    }

    /// Sorts the candidates by the policy of the call. Unresponsive nodes, and those that failed
    /// calls lately, come last.
    pub(crate) fn order(
        &self,
        own_node: &Arc<CallingNode>,
        plan: &CallPlan,
        draw: &mut Option<CallRandom>,
    ) -> CandidateOrder {
        if self.nodes.len() == 1 {
            return CandidateOrder::only(0);
        }
        if let Policy::Keyed(key) = plan.policy {
            return CandidateOrder::for_key(own_node, &self.nodes, plan.method.names().0, key);
        }
        let context = CandidateRanking {
            own_node,
            nodes: &self.nodes,
            itself: self.itself,
            local: &plan.local,
        };
        // A call that starts over chooses by itself.
        let batcher = self.batcher(plan).filter(|_| draw.is_none());
        let draw = draw.get_or_insert_with(|| self.draw(own_node, plan));
        let joined = batcher.and_then(|batcher| batcher.join(plan.started));
        if let Some((node, at)) = joined
            && self.nodes.get(at).is_some_and(|one| one.id == node)
            && can_join(own_node, &node)
        {
            return CandidateOrder::starting_with(at, context, plan.policy, draw);
        }
        let order = CandidateOrder::new(context, plan.policy, draw);
        if let (Some(batcher), Some(at)) = (batcher, order.peek())
            && let Some(first) = self.nodes.get(at)
            && !own_node.live.outliers().has_failed(&first.id)
        {
            batcher.start(first.id, at, plan.started);
        }
        order
    }

    /// Returns the batcher of the method if the call may share a batch: its policy leaves open which
    /// node it goes to, and the method is quick.
    fn batcher<'p>(&self, plan: &'p CallPlan) -> Option<&'p CallBatcher> {
        let history = plan.history.as_ref().filter(|history| history.batcher.is_quick())?;
        let is_open = matches!(plan.policy, Policy::LocalFirst | Policy::LeastLoaded)
            && self.itself.is_none();
        is_open.then_some(&history.batcher)
    }
}

/// Whether more calls may follow those that are under way to this node. Without any, a call would
/// share no packets.
fn can_join(own_node: &CallingNode, node: &NodeId) -> bool {
    let peer = own_node.mesh.peer(node);
    peer.in_flight > 0 && !peer.suspect && !own_node.live.outliers().has_failed(node)
}

/// Returns the information on a node that is too new for the snapshot.
fn unlisted(own_node: &CallingNode, known: &NodeView) -> Option<NodeInfo> {
    let record = known.record.as_ref()?;
    Some(NodeInfo::new(info(&own_node.mesh, record, None)))
}

/// Resolves when the call is cancelled, if ever.
pub(crate) async fn cancelled(token: Option<&CancellationToken>) {
    match token {
        Some(token) => token.cancelled().await,
        None => std::future::pending().await,
    }
}

/// Adds the addresses that this node tried in order to join or to find more nodes. Also adds that
/// it has met no other node, if other nodes may serve the service.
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
            joining.tried.iter().fold(why, |why, tried| why.unmet(&tried.target, &tried.outcome))
        }
        false if joining.tried.is_empty() => why.joining("its seeds", "no answer yet"),
        false => {
            let tried = joining.tried.iter();
            tried.fold(why, |why, tried| why.joining(&tried.target, &tried.outcome))
        }
    }
}
