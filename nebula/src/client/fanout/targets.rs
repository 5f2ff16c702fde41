//! Finds the targets of a call to several nodes, and starts one attempt on each.

use std::future::{poll_fn, ready};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use macula::rpc::DeadlineExtension;
use tokio::time::Instant;

use super::deadlines::{AttemptDeadline, OpenDeadlines};
use super::disagreement::TopologyMismatch;
use super::{FanoutAttemptEnd, FanoutCall};
use crate::client::attempt::RunningAttempt;
use crate::client::attempt::arguments::EncodedArgs;
use crate::client::attempt::remote::AttemptOptions;
use crate::client::call_spec::CallSpec;
use crate::client::candidates::{Candidates, NoCandidates, WaitUntil};
use crate::client::error::CallError;
use crate::client::error::attempt_log::AttemptLog;
use crate::client::plan::{CallPlan, CallStart, TargetFilter};
use crate::client::reply::NodeRef;
use crate::client::runtime::CallingNode;
use crate::client::shared::ClientHome;
use crate::cluster::Selector;
use crate::service::info::Stragglers;
use crate::service::payload::{CallPayload, TypedPayload};

impl FanoutCall {
    /// Finds the targets of a call; for a `vote`, only those that count in it. Nothing is sent
    /// before the results are polled.
    pub(super) async fn begin(
        mut spec: CallSpec<'_>,
        payload: Box<dyn TypedPayload>,
        vote: bool,
    ) -> Self {
        let (start, mut may_begin) = CallStart::now(&spec);
        let mut plan = CallPlan::new(&spec, start, spec.types(&*payload));
        let mut call = Self::new(&plan, spec.stragglers());
        match &spec.shared.place {
            ClientHome::Alone(served) => {
                plan.local = Some(Arc::clone(served));
                (call.targets, call.configured) = (vec![NodeRef::in_process()], 1);
            }
            ClientHome::Node { own_node, local } => {
                plan.local = spec.method.find_in(local).map(|(served, _)| served.into_arc());
                // The check, the targets and the configured number must use the same topology.
                plan.topology = plan.topology.or_else(|| own_node.declared());
                let found = match &may_begin {
                    Ok(()) => Candidates::find(own_node, &mut plan, WaitUntil::AllCandidates).await,
                    // A call that must not begin does not wait.
                    Err(_) => Candidates::now(own_node, &plan),
                };
                let found = Candidates::pick(found, own_node, &mut plan, spec.take_pick());
                call.own_node = Some(Arc::clone(own_node));
                call.set_targets(own_node, &plan, found, vote);
            }
        }
        if may_begin.is_ok() && Instant::now() >= plan.term.deadline() {
            may_begin = Err(CallError::Deadline(AttemptLog::default()));
        }
        match may_begin {
            Ok(()) => call.start(&Arc::new(plan), payload),
            Err(error) => call.refuse(&error),
        }
    }

    /// Creates a call without targets.
    fn new(plan: &CallPlan, stragglers: Stragglers) -> Self {
        Self {
            targets: Vec::new(),
            configured: 0,
            is_certain: true,
            disagreement: None,
            why: plan.why(),
            started: plan.started,
            deadlines: OpenDeadlines::default(),
            latest: plan.term.deadline() + plan.term.room(),
            stragglers,
            own_node: None,
            results: stream::empty().boxed(),
        }
    }

    /// Sets the targets of the call. In a vote only nodes that the topology declares count, and
    /// each name once.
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
                self.why.add(missing, "is not there, or not for this call");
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

    /// Returns this error for every target, and sends nothing.
    fn refuse(self, error: &CallError) -> Self {
        let targets = 0..self.targets.len();
        let all: Vec<FanoutAttemptEnd> = targets.map(|index| (index, Err(error.clone()))).collect();
        Self { results: stream::iter(all).boxed(), ..self }
    }

    /// Starts one attempt on each target.
    fn start(self, plan: &Arc<CallPlan>, mut payload: Box<dyn TypedPayload>) -> Self {
        let (mut args, mut deadlines) = (EncodedArgs::default(), Vec::new());
        let results: FuturesUnordered<BoxFuture<'static, FanoutAttemptEnd>> =
            FuturesUnordered::new();
        for (index, node) in self.targets.iter().enumerate() {
            let moved = DeadlineExtension::default();
            // A silent node remains a target, so the call does not fail over.
            let options = AttemptOptions {
                began: Instant::now(),
                keeps_args: true,
                can_fail_over: false,
                moved: Some(moved.clone()),
                task: None,
            };
            let (own_node, values): (_, (_, &mut dyn CallPayload)) =
                (self.own_node.as_ref(), (&mut args, &mut *payload));
            let mut deadline = AttemptDeadline::Remote(plan.term.deadline(), moved);
            results.push(match RunningAttempt::start(own_node, plan, node, values, options) {
                Ok(attempt) => {
                    if let RunningAttempt::Local(attempt) = &attempt {
                        deadline = AttemptDeadline::Local(attempt.control.clone());
                    }
                    ask(index, attempt, payload.empty(), Arc::clone(plan)).boxed()
                }
                Err(reason) => {
                    let unsent = plan.unsent(self.own_node.as_deref(), reason);
                    ready((index, Err(CallError::Protocol(unsent)))).boxed()
                }
            });
            deadlines.push(deadline);
        }
        Self { deadlines: deadlines.into_iter().collect(), results: results.boxed(), ..self }
    }
}

/// Runs the attempt on the target with this index. Its reply is stored in `values`.
async fn ask(
    index: usize,
    mut attempt: RunningAttempt,
    mut values: Box<dyn TypedPayload>,
    plan: Arc<CallPlan>,
) -> FanoutAttemptEnd {
    let result = match poll_fn(|task| attempt.poll(&plan, &mut *values, task)).await {
        Ok(headers) => Ok((values, headers)),
        Err(failed) => Err(failed.into_call_error(&plan.method, AttemptLog::default())),
    };
    (index, result)
}
