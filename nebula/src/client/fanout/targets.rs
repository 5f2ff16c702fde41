//! Finds the targets of a multicast call, and starts one attempt on each.

use std::future::{poll_fn, ready};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use macula::rpc::{DeadlineBudget, DeadlineExtension};
use tokio::time::Instant;

use super::deadlines::{AttemptDeadline, OpenDeadlines};
use super::{FanoutAttemptResult, FanoutCall};
use crate::client::attempt::RunningAttempt;
use crate::client::attempt::remote::AttemptOptions;
use crate::client::call_spec::CallSpec;
use crate::client::calling_node::CallingNode;
use crate::client::candidates::{Candidates, NoCandidates, WaitUntil};
use crate::client::encoded_args::EncodedArgs;
use crate::client::error::CallError;
use crate::client::error::attempt::Outcome;
use crate::client::error::attempt_log::AttemptLog;
use crate::client::error::candidate_report::CandidateReport;
use crate::client::observe::{CallObservers, span_of, within};
use crate::client::plan::{CallPlan, CallStart, TargetFilter};
use crate::client::reply::NodeRef;
use crate::client::reply::topology_mismatch::TopologyMismatch;
use crate::client::state::ClientHome;
use crate::cluster::Selector;
use crate::contract::Stragglers;
use crate::payload::types::TypesKey;
use crate::payload::values::CallPayload;

/// A multicast call whose targets are known, and that has sent nothing yet.
pub(crate) struct PreparedCall {
    pub(super) call: FanoutCall,
    /// Either one request shared by all targets, or one per target. An `Err` becomes the result of
    /// the targets that it covers.
    requests: Vec<Result<Request, CallError>>,
    pub(super) spans: Vec<CallObservers>,
}

/// What is sent to a target.
struct Request {
    own_node: Option<Arc<CallingNode>>,
    plan: Arc<CallPlan>,
    payload: Box<dyn CallPayload>,
    args: EncodedArgs,
    /// Creates the payload for a reply.
    empty: fn() -> Box<dyn CallPayload>,
}

impl PreparedCall {
    /// Runs the interceptors, and finds the targets of a call of this `kind`. For a `quorum`, only
    /// voters are targets.
    pub(crate) async fn new(
        mut spec: CallSpec<'_>,
        mut payload: Box<dyn CallPayload>,
        empty: fn() -> Box<dyn CallPayload>,
        kind: &'static str,
    ) -> Self {
        let mut span = span_of(&mut spec, &mut *payload, kind);
        let types = spec.types(&*payload);
        let (call, plan) =
            within(span.as_mut(), FanoutCall::find(spec, types, kind == "quorum")).await;
        let (own_node, args) = (call.own_node.clone(), EncodedArgs::default());
        let request =
            plan.map(|plan| Request { own_node, plan: Arc::new(plan), payload, args, empty });
        Self { call, requests: vec![request], spans: Vec::from_iter(span) }
    }

    /// Makes this error, if any, the result of every target.
    #[cfg(feature = "json")]
    pub(crate) fn unless(mut self, error: Option<CallError>) -> Self {
        self.requests = error.map_or(self.requests, |error| vec![Err(error)]);
        self
    }

    /// Merges single-target calls, each paired with its target node, into one call.
    pub(crate) fn merge(parts: Vec<(NodeRef, Self)>, why: CandidateReport) -> Self {
        let stragglers = parts.first().map_or(Stragglers::Finish, |(_, it)| it.call.stragglers);
        let why =
            if parts.is_empty() { why.fault("the list of nodes to call is empty") } else { why };
        let (now, configured) = (Instant::now(), parts.len());
        let call = FanoutCall { configured, ..FanoutCall::new(why, (now, now), stragglers) };
        let mut all = Self { call, requests: Vec::new(), spans: Vec::new() };
        for (target, Self { call, requests, spans }) in parts {
            // A client without a node has only its own service, whatever the target.
            let is_eligible = call.targets.iter().any(|found| found.id == target.id);
            let missing = || Err(CallError::NoProvider(call.why.clone()));
            all.requests
                .extend(requests.into_iter().map(|it| if is_eligible { it } else { missing() }));
            all.spans.extend(spans);
            all.call.targets.push(target);
            all.call.latest = all.call.latest.max(call.latest);
            all.call.own_node = all.call.own_node.or(call.own_node);
        }
        all
    }

    /// Starts one attempt on each target. Nothing is sent until the results are polled.
    pub(super) fn start_all(mut self) -> FanoutCall {
        let attempts = (0..self.call.targets.len()).map(|index| self.start(index, false));
        let (results, deadlines): (FuturesUnordered<_>, Vec<_>) = attempts.unzip();
        FanoutCall { deadlines: OpenDeadlines(deadlines), results: results.boxed(), ..self.call }
    }

    /// Starts the attempt on one target, with the call's full timeout measured from now.
    pub(super) fn start_with_full_timeout(&mut self, index: usize) -> AttemptFuture {
        self.start(index, true).0
    }

    fn start(
        &mut self,
        index: usize,
        restarts_clock: bool,
    ) -> (AttemptFuture, Option<AttemptDeadline>) {
        let failed = |error| (ready((index, Err(error))).boxed(), None);
        let at = index.min(self.requests.len() - 1);
        let Request { own_node, plan, payload, args, empty } = match &mut self.requests[at] {
            Ok(request) => request,
            Err(error) => return failed(error.clone()),
        };
        let (began, mut plan) = (Instant::now(), Arc::clone(plan));
        if let Some(id) = self.call.bridged_ids.get(index) {
            Arc::make_mut(&mut plan).bridged_id = Some(*id);
        }
        if restarts_clock {
            let CallPlan { term, started, .. } = Arc::make_mut(&mut plan);
            let deadline = began + term.deadline().saturating_duration_since(*started);
            (*term, *started) =
                (DeadlineBudget::new(deadline, term.room(), term.extensions()), began);
        }
        let moved = DeadlineExtension::default();
        // An unresponsive node remains a target, so the call does not fail over.
        let options = AttemptOptions {
            began,
            keeps_args: true,
            can_fail_over: false,
            moved: Some(moved.clone()),
            is_raced: false,
            task: None,
        };
        let (node, values) = (&self.call.targets[index], (args, &mut **payload));
        match RunningAttempt::start(own_node.as_ref(), &plan, node, values, options) {
            Ok(attempt) => {
                let deadline = match &attempt {
                    RunningAttempt::Local(attempt) => {
                        AttemptDeadline::Local(attempt.control.clone())
                    }
                    RunningAttempt::Remote(_) => {
                        AttemptDeadline::Remote(plan.term.deadline(), moved)
                    }
                };
                (run_attempt(index, attempt, empty(), plan).boxed(), Some(deadline))
            }
            Err(reason) => failed(CallError::Protocol(plan.unsent(own_node.as_deref(), reason))),
        }
    }
}

type AttemptFuture = BoxFuture<'static, FanoutAttemptResult>;

impl FanoutCall {
    /// Finds the call's targets; if `vote` is set, only the voters. Also returns the plan, or the
    /// error if the call must not begin.
    async fn find(
        mut spec: CallSpec<'_>,
        types: TypesKey,
        vote: bool,
    ) -> (Self, Result<CallPlan, CallError>) {
        let (start, mut may_begin) = CallStart::now(&spec);
        let mut plan = CallPlan::new(&spec, start, types);
        // A bridge is not a replica, so only a call that names clusters leaves this cluster.
        plan.is_near_only |= !plan.method.names().0.contains('@');
        let times = (plan.started, plan.term.deadline() + plan.term.room());
        let mut call = Self::new(plan.why(), times, spec.stragglers(vote));
        match &spec.shared.place {
            ClientHome::Alone(served) => {
                plan.local = Some(Arc::clone(served));
                (call.targets, call.configured) = (vec![NodeRef::in_process()], 1);
            }
            ClientHome::Node { own_node, local } => {
                plan.local = spec.method.find_in(local).map(|(served, _)| served.into_arc());
                // The selector check, the targets and the configured node count must all use the
                // same topology snapshot.
                plan.topology = plan.topology.or_else(|| own_node.declared());
                let found = match &may_begin {
                    Ok(()) => Candidates::find(own_node, &mut plan, WaitUntil::AllCandidates).await,
                    // A call that must not begin does not wait.
                    Err(_) => Candidates::now(own_node, &plan),
                };
                let found = Candidates::pick_targets(found, own_node, &mut plan, spec.take_pick());
                call.own_node = Some(Arc::clone(own_node));
                match found {
                    Ok(bridges) if bridges.bridged_id.is_some() => {
                        call.set_clusters(own_node, &mut plan, &bridges);
                    }
                    found => call.set_targets(own_node, &plan, found, vote),
                }
            }
        }
        if may_begin.is_ok() && Instant::now() >= plan.term.deadline() {
            may_begin = Err(CallError::Deadline(AttemptLog::default()));
        }
        (call, may_begin.map(|()| plan))
    }

    /// Creates a call without targets.
    fn new(
        why: CandidateReport,
        (started, latest): (Instant, Instant),
        stragglers: Stragglers,
    ) -> Self {
        Self {
            targets: Vec::new(),
            bridged_ids: Vec::new(),
            configured: 0,
            is_certain: true,
            disagreement: None,
            why,
            started,
            deadlines: OpenDeadlines::default(),
            latest,
            stragglers,
            own_node: None,
            results: stream::empty().boxed(),
        }
    }

    /// Sets one target per remote cluster. A majority is one of all clusters that the bridges know.
    fn set_clusters(&mut self, own_node: &CallingNode, plan: &mut CallPlan, bridges: &Candidates) {
        plan.bridged_id = bridges.bridged_id;
        if let TargetFilter::Node(_) = plan.targets {
            (self.targets, self.configured) = (bridges.nodes.to_vec(), 1);
            return;
        }
        let clusters = bridges.per_cluster(own_node, plan, &own_node.mesh.view());
        // The history is kept per node, and would mix up the clusters behind one bridge.
        plan.history = None;
        (self.targets, self.bridged_ids) = (clusters.nodes, clusters.method_ids);
        self.configured = clusters.known;
    }

    /// Sets the targets of the call. A quorum counts only nodes that the topology declares,
    /// deduplicated by name.
    fn set_targets(
        &mut self,
        own_node: &CallingNode,
        plan: &CallPlan,
        found: Result<Candidates, NoCandidates>,
        vote: bool,
    ) {
        let mut candidates = found.unwrap_or_else(|none| {
            self.why = none.into_why(plan);
            let joined = own_node.mesh.joining().borrow().joined;
            let complete = joined && own_node.mesh.view().is_complete();
            Candidates { complete, ..Candidates::default() }
        });
        let any = Selector::any();
        let selector = match &plan.targets {
            TargetFilter::AnyNode => Some(&any),
            TargetFilter::Selector(selector) => Some(selector),
            TargetFilter::Node(_) | TargetFilter::PickPending | TargetFilter::Picked(_) => None,
        };
        let topology = plan.topology.as_deref().filter(|_| selector.is_some());
        let named = topology.zip(selector).map(|(own, selector)| own.topology.configured(selector));
        if vote && let Some(selector) = selector {
            candidates.keep_voters(own_node, topology.map(|own| &*own.topology), selector);
            let (ours, view) = (topology.map(|own| own.hash), own_node.mesh.view());
            self.disagreement =
                TopologyMismatch::among(ours, &candidates.nodes, &own_node.id(), &view);
            let is_there = |name: &str| candidates.nodes.iter().any(|node| *node.name == *name);
            for missing in named.iter().flatten().filter(|name| !is_there(name)) {
                self.why.add(missing, "is not up, or not eligible for this call");
            }
        }
        let live = candidates.nodes.len();
        self.configured = match (&named, selector) {
            (Some(named), _) => named.len(),
            (None, Some(selector)) => {
                let method = plan.method.wire_id();
                own_node.live.seen_serving(&own_node.mesh, method, selector).max(live)
            }
            (None, None) if matches!(plan.targets, TargetFilter::Node(_)) => 1,
            (None, None) => live,
        };
        // Without a topology, the other nodes are known only once their records have arrived.
        self.is_certain = selector.is_none() || topology.is_some() || candidates.complete;
        self.targets = candidates.nodes.to_vec();
    }
}

/// Counts an attempt that is dropped because its call has timed out.
struct WatchedAttempt<'p> {
    attempt: RunningAttempt,
    plan: &'p CallPlan,
    has_ended: bool,
}

impl Drop for WatchedAttempt<'_> {
    fn drop(&mut self) {
        if !self.has_ended
            && self.plan.remaining().is_zero()
            && let Some(recorder) = self.plan.recorder()
        {
            let mut attempt = self.attempt.cancelled_entry();
            attempt.outcome = Outcome::TimedOut;
            recorder.unanswered(&attempt);
        }
    }
}

/// Runs the attempt on the target with this index. Its reply is stored in `values`.
async fn run_attempt(
    index: usize,
    attempt: RunningAttempt,
    mut values: Box<dyn CallPayload>,
    plan: Arc<CallPlan>,
) -> FanoutAttemptResult {
    let mut watched = WatchedAttempt { attempt, plan: &plan, has_ended: false };
    let result = poll_fn(|task| watched.attempt.poll(&plan, &mut *values, task)).await;
    watched.has_ended = true;
    let result = match result {
        Ok(headers) => Ok((values, headers)),
        Err(failed) => {
            plan.recorder().inspect(|recorder| recorder.unanswered(&failed.attempt));
            Err(failed.into_call_error(&plan.method, AttemptLog::default()))
        }
    };
    (index, result)
}
