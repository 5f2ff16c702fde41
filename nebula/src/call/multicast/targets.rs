//! Finds the targets of a multicast call, and the nodes that are missing among them.
//!
//! The *targets* are the nodes that get an entry in the result. The *roster* lists the members that
//! should serve the method, including those that are down. From it comes the *coverage*: the total,
//! of which a majority needs more than half, and the names of the missing nodes.
//!
//! `Targets::find` looks up the providers, builds the targets, and repeats that after each change
//! of the cluster for as long as `wait_until` expects a better answer. Once it has a provider, it
//! waits only for:
//!
//! - this node's own join;
//! - the departures of members and the providers' topologies, if this node has not fetched them
//!   before;
//! - the labels of a new provider;
//! - more providers, if a quorum has `wait_for_provider`.

use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use tokio::time::{Instant, sleep_until};

use super::absent::not_up;
use crate::call::candidates::names::{one_per_name, without_predecessors};
use crate::call::candidates::{Candidates, NoCandidates, cancelled};
use crate::call::error::CallError;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::method::CalledMethod;
use crate::call::options::picker::NodePicker;
use crate::call::options::replicas::ReplicaSet;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::{OutgoingCall, TargetFilter};
use crate::call::plan::proxy::{ProviderQuery, ProxiedTargets, ProxyRoute, RouteRef};
use crate::call::plan::roster::{CallRoster, JOIN_TIMEOUT, QuorumUse};
use crate::call::quorum::fanout::{FanoutKind, QuorumRule};
use crate::call::reply::{Coverage, NodeRef};
use crate::cluster::logic::roster::Basis;
use crate::contract::info::ProviderWaitLimit;

/// Replaces [`JOIN_TIMEOUT`] once every node that the call expects is there.
const SHORT_JOIN_TIMEOUT: Duration = Duration::from_millis(100);

// The causes of an unknown total.
const NOT_JOINED: &str = "this node is still joining the cluster; check its seeds";
const PROVISIONAL_CLUSTER: &str = "the cluster is provisional until it has found more than half of \
    its seeds, or has had several members for two minutes; start the others, remove retired \
    seeds, or give the nodes a topology";
const ISOLATED: &str = "this node has reached neither most of its seeds nor a node that has, so \
    other replicas may be running behind a partition; check the network, or remove retired seeds";
const TOPOLOGY_PENDING: &str = "no provider has sent its topology yet; retry, or give this node \
    the topology";

#[derive(Default)]
pub(crate) struct Targets {
    /// The nodes that get an entry, each listed once. Results carry an index into this list.
    pub(crate) nodes: Arc<[NodeRef]>,
    /// If a proxy has found the nodes: one route for all of them, or one for each.
    pub(super) routes: Vec<Arc<dyn ProxyRoute>>,
    pub(crate) coverage: Coverage,
    /// If set, `nodes` are its members, including the absent ones.
    pub(super) replicas: Option<Arc<ReplicaSet>>,
    /// Set if the targets are members of this cluster, and the call has a selector or no filter.
    pub(super) roster: Option<Arc<CallRoster>>,
    /// The providers that the call's labels or its filter exclude.
    pub(super) excluded: Vec<NodeId>,
    /// Whether those leave a provider undecided.
    pub(super) has_undecided: bool,
    /// Set once the holders of the service's lease are known: those that are no targets.
    pub(super) absent_holders: Option<Vec<NodeRef>>,
    /// Why this node knows too little to compute a majority, if it does.
    pub(super) unknown_total: Option<&'static str>,
    /// The reason why no node is eligible, if none is.
    pub(crate) why: Option<CandidateReport>,
}

/// Whether the search for targets may wait for a provider to appear.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Search {
    Wait,
    /// For a call that has already failed, and needs its targets only to report the error for each.
    Now,
}

impl Targets {
    /// Targets that are all the nodes that should exist.
    pub(super) fn exactly(nodes: Arc<[NodeRef]>) -> Self {
        let coverage = Coverage { total: nodes.len(), ..Coverage::default() };
        Self { nodes, coverage, ..Self::default() }
    }

    /// The targets of a client without a node, whose service stands in for each member of a replica set.
    fn in_process(targets: &TargetFilter) -> Self {
        let TargetFilter::Among(replicas) = targets else {
            return Self::exactly([NodeRef::in_process()].into());
        };

        let members =
            (1..).zip(&replicas.names).map(|(number, name)| NodeRef::stand_in(number, name));
        Self::members(replicas, &Vec::from_iter(members))
    }

    /// The targets among the members of this cluster, if there are any and nothing is worth waiting for.
    #[inline]
    pub(super) fn known(call: &OutgoingCall, kind: FanoutKind) -> Option<Self> {
        let local_node = call.local_node.as_deref().filter(|_| !call.via.is_exclusive())?;
        if call.has_picker() || !local_node.live.has_synced(&local_node.mesh) {
            return None;
        }

        let found =
            Candidates::try_find(local_node, call)?.ok().filter(|found| found.route.is_none())?;
        let targets = Self::new(local_node, call, kind, &found.nodes);
        targets.wait_until(local_node, call, kind).is_none().then_some(targets)
    }

    /// Finds the targets. If there are none, `why` has the reason.
    pub(crate) async fn find(
        call: &mut OutgoingCall,
        kind: FanoutKind,
        mut pick: Option<NodePicker<'_>>,
        search: Search,
    ) -> Self {
        let Some(local_node) = &call.local_node.clone() else {
            return Self::in_process(&call.targets);
        };
        if let Some(proxy) = call.via.exclusive(local_node) {
            let found = match Candidates::check(local_node, call) {
                Ok(()) => proxy.find_targets(ProviderQuery { local_node, call }, kind).await,
                Err(rejected) => Err(rejected),
            };
            return match found {
                Ok(found) => Self::proxied(call, found),
                Err(why) => Self { why: Some(why.into_report(call)), ..Self::default() },
            };
        }

        let began = Instant::now();
        loop {
            let revision = local_node.live.revision();
            let was_synced = local_node.live.has_synced(&local_node.mesh);
            let found = if search == Search::Wait {
                Candidates::find(local_node, call).await
            } else {
                Candidates::find_now(local_node, call)
            };
            // Candidates with a route belong to the fallback proxy, which leads to other clusters.
            let candidates = match found {
                Ok(found) if found.route.is_none() => found,
                Ok(fallback) => return Self::clusters(local_node, call, fallback),
                Err(no_candidates) => return Self::none(local_node, call, kind, no_candidates),
            };

            let targets = Self::new(local_node, call, kind, &candidates.nodes);
            let until =
                targets.wait_until(local_node, call, kind).filter(|_| search == Search::Wait);
            if !was_synced && local_node.live.has_synced(&local_node.mesh) {
                // The join has completed meanwhile, so the candidates may be from a partial view.
                continue;
            }

            let Some(until) = until.filter(|until| *until > Instant::now()) else {
                // Nothing is worth waiting for, so only the `pick` closure can still change the
                // targets.
                let Some(pick) = &mut pick else { return targets };
                let why = match candidates.pick_targets(local_node, call, pick) {
                    Ok(picked) => return Self::exactly(picked.nodes),
                    Err(why) if search == Search::Now => why,
                    Err(why) => {
                        let wait = Candidates::wait_to_pick(local_node, call, began, revision, why);
                        let Err(why) = Box::pin(wait).await else { continue };
                        why
                    }
                };
                return Self::none(local_node, call, kind, why);
            };

            if let Err(no_candidates) =
                Box::pin(wait_for_cluster_change(local_node, call, revision, until)).await
            {
                return Self::none(local_node, call, kind, no_candidates);
            }
            call.refresh_local();
        }
    }

    /// The targets of a call that has found no provider. They still list the missing members.
    fn none(
        local_node: &CallingNode,
        call: &OutgoingCall,
        kind: FanoutKind,
        no_candidates: NoCandidates,
    ) -> Self {
        let why = no_candidates.into_report(call);
        if why.has_fatal_error() {
            return Self { why: Some(why), ..Self::default() };
        }
        Self { why: Some(why), ..Self::new(local_node, call, kind, &Arc::default()) }
    }

    /// Chooses the targets among the providers that were `found`, and counts the nodes that should
    /// exist.
    fn new(
        local_node: &CallingNode,
        call: &OutgoingCall,
        kind: FanoutKind,
        found: &Arc<[NodeRef]>,
    ) -> Self {
        match &call.targets {
            _ if call.has_picker() => Self::exactly(Arc::clone(found)),
            TargetFilter::Node(_) => Self::exactly(Arc::clone(found)),
            _ if call.is_narrowed() => {
                Self::narrowed(ProviderQuery { local_node, call }, kind, found)
            }
            TargetFilter::Among(replicas) => Self::members(replicas, found),
            _ => Self::with_roster(local_node, call, kind, found),
        }
    }

    /// The targets of a call to the members of a roster, of which these providers are up.
    pub(super) fn with_roster(
        local_node: &CallingNode,
        call: &OutgoingCall,
        kind: FanoutKind,
        found: &Arc<[NodeRef]>,
    ) -> Self {
        let selector = call.targets.selector();
        let roster = CallRoster::get(local_node, call, selector, found);
        if let (FanoutKind::Quorum(threshold), Some(history)) = (kind, &call.history) {
            *history.last_quorum.lock() = Some(QuorumUse {
                method: call.method.clone(),
                roster: Arc::clone(&roster),
                threshold,
                at: call.started,
            });
        }

        let nodes = nodes_to_call(local_node, call, kind, &roster, found);
        let missing = Arc::clone(&roster.nodes.missing);
        let (total, unknown_total) = if kind.is_majority() {
            majority_total(local_node, &roster)
        } else {
            let members = nodes.len() + missing.len() + roster.unnamed(local_node);
            (members.max(roster.nodes.replicas), None)
        };

        // The error of a majority that fails says why members are absent.
        let absences = kind.is_majority().then(|| Arc::clone(&roster.absences));
        let coverage = Coverage { total, missing, absences };
        Self { nodes, coverage, roster: Some(roster), unknown_total, ..Self::default() }
    }

    /// One target per member. `found` has the eligible members, in the same order.
    pub(super) fn members(replicas: &Arc<ReplicaSet>, found: &[NodeRef]) -> Self {
        let mut found = found.iter().peekable();
        let mut missing = Vec::new();
        let nodes = replicas.names.iter().map(|name| {
            found.next_if(|node| node.name == *name).cloned().unwrap_or_else(|| {
                missing.push(name.to_string());
                NodeRef::placeholder(Arc::clone(name))
            })
        });

        let mut targets = Self::exactly(nodes.collect());
        targets.replicas = Some(Arc::clone(replicas));
        targets.coverage.set_missing(missing);
        targets
    }

    /// One target per remote cluster, unless the call names a node.
    fn clusters(local_node: &CallingNode, call: &OutgoingCall, fallback: Candidates) -> Self {
        if let TargetFilter::Node(_) = call.targets {
            return Self {
                routes: Vec::from_iter(fallback.route),
                ..Self::exactly(fallback.nodes)
            };
        }

        let proxy = call.via.fallback(local_node, &local_node.mesh.view());
        let found = proxy.and_then(|proxy| proxy.known_targets(ProviderQuery { local_node, call }));
        Self::proxied(call, found.unwrap_or_default())
    }

    /// The targets that a proxy has found.
    fn proxied(call: &OutgoingCall, found: ProxiedTargets) -> Self {
        let ProxiedTargets { nodes, routes, coverage, why } = found;

        match &call.targets {
            TargetFilter::Among(replicas) => {
                let mut targets = Self { routes, why, ..Self::members(replicas, &nodes) };
                // The proxy may know of further nodes behind a member's name.
                let missing = [&*targets.coverage.missing, &*coverage.missing].concat();
                targets.coverage.set_missing(missing);
                targets
            }
            _ => Self { nodes, routes, coverage, why, ..Self::default() },
        }
    }

    /// The route to the target with this index.
    pub(crate) fn route(&self, index: usize) -> RouteRef<'_> {
        self.routes.get(index).or(self.routes.first())
    }

    /// Fails for an [absent](Self::is_absent) target.
    pub(super) fn check_present(
        &self,
        node: &NodeRef,
        method: &CalledMethod,
    ) -> Result<(), CallError> {
        if self.is_absent(node) { Err(not_up(node, method)) } else { Ok(()) }
    }

    /// Whether this is a member of a replica set that is not eligible.
    pub(super) fn is_absent(&self, node: &NodeRef) -> bool {
        self.replicas.is_some() && node.known_id().is_none()
    }

    /// The numbers of live nodes and of required successes, for each set that needs a quorum.
    pub(super) fn quorums(&self, threshold: QuorumRule) -> impl Iterator<Item = (usize, usize)> {
        let sets = self.replicas.iter().flat_map(|replicas| &replicas.sets).map(|set| {
            (set.len(), set.iter().filter(|index| !self.is_absent(&self.nodes[**index])).count())
        });
        let all = self.replicas.is_none().then_some((self.coverage.total, self.nodes.len()));
        sets.chain(all).map(move |(total, live)| (live, threshold.required(total, live)))
    }

    /// The time until which better targets are worth waiting for, or `None` to use these now.
    fn wait_until(
        &self,
        local_node: &CallingNode,
        call: &OutgoingCall,
        kind: FanoutKind,
    ) -> Option<Instant> {
        let deadline = call.time_budget.deadline();
        let half_time = || call.started + (deadline - call.started) / 2;
        let roster = self.roster.as_deref();

        // A majority has no total until the topologies of the providers have arrived.
        if kind.is_majority() && roster.is_some_and(|roster| roster.fetching_since.is_some()) {
            return Some(deadline);
        }

        // `no_wait` concerns only providers. The call still waits to learn of the lost members,
        // because they are part of its result.
        if call.wait == ProviderWaitLimit::NoWait {
            return roster?.settles_at().map(|at| at.min(half_time()));
        }
        if matches!(call.targets, TargetFilter::Node(_)) {
            return None;
        }

        // With `wait_for_provider`, a quorum that would be rejected waits for more nodes.
        if call.wait == ProviderWaitLimit::UntilDeadline
            && let FanoutKind::Quorum(threshold) = kind
            && (self.unknown_total.is_some()
                || self.quorums(threshold).any(|(live, required)| live < required))
        {
            return Some(deadline);
        }

        // The call can do without the join and the fetches, so it keeps half of its time.
        let is_joining = !local_node.live.has_synced(&local_node.mesh);
        let join_deadline = is_joining
            .then(|| local_node.live.joined_at().unwrap_or(call.started) + self.join_timeout());
        // The latest of these times. `None` is less than any `Some`, so any one is enough.
        let labels_deadline = self.has_undecided.then(|| call.started + JOIN_TIMEOUT);
        let until =
            roster.and_then(CallRoster::settles_at).max(join_deadline).max(labels_deadline)?;
        Some(until.min(half_time()))
    }

    /// How long the call may wait for this node's join, which could reveal further targets.
    fn join_timeout(&self) -> Duration {
        let has_fixed_total = self.replicas.is_some()
            || self.roster.as_ref().is_some_and(|roster| roster.nodes.has_fixed_total());
        let has_all_nodes =
            self.coverage.missing.is_empty() && self.nodes.len() >= self.coverage.total;
        if has_fixed_total && has_all_nodes { SHORT_JOIN_TIMEOUT } else { JOIN_TIMEOUT }
    }
}

/// Removes the providers that a call skips: those that have been replaced by a restart, and those
/// that have no vote.
fn nodes_to_call(
    local_node: &CallingNode,
    call: &OutgoingCall,
    kind: FanoutKind,
    roster: &CallRoster,
    found: &Arc<[NodeRef]>,
) -> Arc<[NodeRef]> {
    let mesh = &local_node.mesh;
    let is_declared = |node: &NodeRef| roster.declares(&node.name);
    match kind {
        // A name has one vote, even while a restarted node and its predecessor are both listed.
        FanoutKind::Quorum(_) if call.topology.is_some() || kind.is_majority() => {
            one_per_name(mesh, &roster.nodes.voters)
        }
        FanoutKind::Quorum(_) => one_per_name(mesh, found),
        // Names need not be unique, so an older node of the same name is skipped only if it has
        // evidently been replaced. The closures add a criterion for that.
        FanoutKind::Rolling => without_predecessors(mesh, found, is_declared),
        FanoutKind::All | FanoutKind::First => without_predecessors(mesh, found, |node| {
            is_declared(node) && mesh.peer(&node.id).suspect
        }),
    }
}

/// The number of nodes of which a majority is needed, and the cause if that number is unreliable.
fn majority_total(local_node: &CallingNode, roster: &CallRoster) -> (usize, Option<&'static str>) {
    let mesh = &local_node.mesh;
    // A replica count does not say which nodes are meant, so the replicas that an isolated node
    // sees may be a second set. An observed total is just the nodes that this node has heard of, so
    // it is meaningless until this node has found its cluster.
    let is_isolated = roster.nodes.basis == Basis::Count && mesh.is_isolated();
    let is_observed = !roster.nodes.has_fixed_total();
    let has_found_cluster = mesh.has_joined() && !mesh.is_provisional();

    // Any member whose record has never arrived may be a provider.
    let mut total = roster.nodes.total;
    if is_observed && !(has_found_cluster && local_node.live.has_synced(mesh)) {
        total += mesh.view().nodes().iter().filter(|node| node.record.is_none()).count();
    }

    let cause = if roster.fetching_since.is_some() {
        Some(TOPOLOGY_PENDING)
    } else if is_observed && !has_found_cluster {
        Some(if mesh.has_joined() { PROVISIONAL_CLUSTER } else { NOT_JOINED })
    } else {
        is_isolated.then_some(ISOLATED)
    };
    (total, cause)
}

/// Waits until the cluster has changed since `revision`, but not beyond `until`.
pub(super) async fn wait_for_cluster_change(
    local_node: &CallingNode,
    call: &OutgoingCall,
    revision: u64,
    until: Instant,
) -> Result<(), NoCandidates> {
    let mut joining = local_node.mesh.joining();
    tokio::select! {
        biased;
        () = cancelled(call.cancellation.as_ref()) => return Err(NoCandidates::Cancelled),
        () = local_node.live.changed_since(revision) => {}
        Ok(()) = joining.changed() => {}
        () = sleep_until(until) => {}
    }
    Ok(())
}
