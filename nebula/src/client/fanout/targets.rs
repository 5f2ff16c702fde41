//! Finds the targets of a multicast call, and starts one attempt on each.

use std::future::{poll_fn, ready};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use macula::rpc::{CallControl, DeadlineExtension};
use tokio::time::Instant;

use super::{FanoutAttemptResult, FanoutCall};
use crate::client::attempt::RunningAttempt;
use crate::client::attempt::encoded_args::EncodedArgs;
use crate::client::attempt::remote::AttemptOptions;
use crate::client::call_spec::CallSpec;
use crate::client::calling_node::CallingNode;
use crate::client::candidates::{Candidates, NoCandidates, WaitUntil};
use crate::client::error::CallError;
use crate::client::error::attempt_log::AttemptLog;
use crate::client::error::topology_mismatch::TopologyMismatch;
use crate::client::plan::{CallPlan, CallStart, TargetFilter};
use crate::client::reply::NodeRef;
use crate::client::state::ClientHome;
use crate::cluster::Selector;
use crate::contract::Stragglers;
use crate::payload::values::{CallPayload, TypedPayload};

impl FanoutCall {
    /// Finds the call's targets; for a `vote`, only the nodes that count towards the quorum.
    /// Nothing is sent until the results are polled.
    pub(crate) async fn begin(
        mut spec: CallSpec<'_>,
        payload: Box<dyn TypedPayload>,
        vote: bool,
    ) -> Self {
        let (start, mut may_begin) = CallStart::now(&spec);
        let mut plan = CallPlan::new(&spec, start, spec.types(&*payload));
        // A bridge is not a replica, and two bridges may lead to the same node.
        plan.is_near_only = true;
        let mut call = Self::new(&plan, spec.stragglers(vote));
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
                    // A call that is already rejected does not wait for candidates.
                    Err(_) => Candidates::now(own_node, &plan),
                };
                let found = Candidates::pick_targets(found, own_node, &mut plan, spec.take_pick());
                call.own_node = Some(Arc::clone(own_node));
                call.set_targets(own_node, &plan, found, vote);
            }
        }
        if may_begin.is_ok() && Instant::now() >= plan.term.deadline() {
            may_begin = Err(CallError::Deadline(AttemptLog::default()));
        }
        match may_begin {
            Ok(()) => call.start(&Arc::new(plan), payload),
            Err(error) => call.reject(&error),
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

    /// Returns this error for every target, and sends nothing.
    fn reject(self, error: &CallError) -> Self {
        let targets = 0..self.targets.len();
        let all: Vec<FanoutAttemptResult> =
            targets.map(|index| (index, Err(error.clone()))).collect();
        Self { results: stream::iter(all).boxed(), ..self }
    }

    /// Starts one attempt on each target.
    fn start(self, plan: &Arc<CallPlan>, mut payload: Box<dyn TypedPayload>) -> Self {
        let (mut args, mut deadlines) = (EncodedArgs::default(), Vec::new());
        let results: FuturesUnordered<BoxFuture<'static, FanoutAttemptResult>> =
            FuturesUnordered::new();
        for (index, node) in self.targets.iter().enumerate() {
            let moved = DeadlineExtension::default();
            // An unresponsive node remains a target, so the call does not fail over.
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
                    run_attempt(index, attempt, payload.empty(), Arc::clone(plan)).boxed()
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
async fn run_attempt(
    index: usize,
    mut attempt: RunningAttempt,
    mut values: Box<dyn TypedPayload>,
    plan: Arc<CallPlan>,
) -> FanoutAttemptResult {
    let result = match poll_fn(|task| attempt.poll(&plan, &mut *values, task)).await {
        Ok(headers) => Ok((values, headers)),
        Err(failed) => Err(failed.into_call_error(&plan.method, AttemptLog::default())),
    };
    (index, result)
}

/// The deadline of one attempt.
#[derive(Debug)]
pub(crate) enum AttemptDeadline {
    /// The deadline of a handler in this process.
    Local(CallControl),
    /// The deadline of a request to another node.
    Remote(Instant, DeadlineExtension),
}

impl AttemptDeadline {
    fn at(&self) -> Instant {
        match self {
            Self::Local(control) => control.deadline(),
            Self::Remote(first, moved) => *first + moved.by(),
        }
    }

    /// Whether the deadline has passed. After that, no handler can extend it.
    fn is_expired(&self, now: Instant) -> bool {
        match self {
            Self::Local(control) => control.expire(),
            Self::Remote(..) => self.at() <= now,
        }
    }
}

/// The deadlines of the attempts that are still open, by the index of their target.
#[derive(Debug, Default)]
pub(crate) struct OpenDeadlines(Vec<Option<AttemptDeadline>>);

impl OpenDeadlines {
    /// The earliest of the open deadlines; `None` when no attempt is open.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.0.iter().flatten().map(AttemptDeadline::at).min()
    }

    /// Removes the deadline of a finished attempt.
    pub(crate) fn close(&mut self, index: usize) {
        if let Some(deadline) = self.0.get_mut(index) {
            *deadline = None;
        }
    }

    /// Removes and returns the attempts whose deadlines have passed.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Vec<usize> {
        let over = |deadline: &mut Option<AttemptDeadline>| {
            deadline.take_if(|deadline| deadline.is_expired(now)).is_some()
        };
        let attempts = self.0.iter_mut().enumerate();
        attempts.filter_map(|(index, deadline)| over(deadline).then_some(index)).collect()
    }
}

impl FromIterator<AttemptDeadline> for OpenDeadlines {
    fn from_iter<I: IntoIterator<Item = AttemptDeadline>>(deadlines: I) -> Self {
        Self(deadlines.into_iter().map(Some).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use macula::rpc::DeadlineBudget;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn next_deadline_is_the_earliest_of_the_open_attempts() {
        let start = Instant::now();
        let control = CallControl::new(DeadlineBudget::new(start + 100 * MS, 900 * MS, 9));
        let there = |ms| AttemptDeadline::Remote(start + ms * MS, DeadlineExtension::default());
        let mut deadlines: OpenDeadlines =
            [AttemptDeadline::Local(control.clone()), there(100), there(100), there(300)]
                .into_iter()
                .collect();
        assert_eq!(deadlines.next(), Some(start + 100 * MS));
        control.extend(100 * MS).unwrap();
        deadlines.close(2);
        deadlines.close(9);
        tokio::time::sleep(100 * MS).await;
        assert_eq!(deadlines.take_expired(Instant::now()), [1]);
        assert!(deadlines.take_expired(Instant::now()).is_empty());
        assert_eq!(deadlines.next(), Some(start + 200 * MS));
        tokio::time::sleep(200 * MS).await;
        assert_eq!(deadlines.take_expired(Instant::now()), [0, 3]);
        assert_eq!(deadlines.next(), None);
        assert!(control.extend(MS).is_err(), "an expired deadline must not be extended");
    }
}
