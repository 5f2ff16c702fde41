//! Prepares a multicast call, and sends its requests.
//!
//! `PreparedCall::new` runs the interceptors, merges the options and finds the targets, but sends
//! nothing. Then `FanoutCall::start` calls the targets concurrently, or a rolling call calls them
//! one by one with `start_on`.
//!
//! A call normally has one `Request` for all targets. A scatter, whose arguments differ per node,
//! prepares one call per target and merges them, so it has one `Request` per target.

use std::pin::pin;
use std::sync::Arc;

use macula::rpc::{DeadlineBudget, DeadlineExtension};
use tokio::time::Instant;

use super::FanoutCall;
use super::hedging::Spares;
use super::record::CallRecord;
use super::target_attempt::{NewPayload, StartedAttempt, TargetAttempt};
use super::targets::{Search, Targets};
use crate::call::attempt::RunningAttempt;
use crate::call::attempt::remote::AttemptOptions;
use crate::call::attempt::remote::shared::SharedRequest;
use crate::call::encoding::encoded_args::{Arguments, EncodedArgs};
use crate::call::error::CallError;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::method::CalledMethod;
use crate::call::plan::CallPlan;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::observe::{CallObservers, in_span, observe_call};
use crate::call::plan::proxy::{Launch, ProxyRoute};
use crate::call::plan::spec::CallSpec;
use crate::call::plan::start::{CallStart, DeadlineMargin};
use crate::call::plan::state::ClientBackend;
use crate::call::quorum::fanout::FanoutKind;
use crate::call::reply::NodeRef;
use crate::contract::payload::values::CallPayload;

/// A multicast call whose targets are known, and that has sent nothing yet.
pub(crate) struct PreparedCall {
    pub(super) call: Box<FanoutCall>,
    /// The span and the interceptors, if the call is observed. A scatter has one entry per target.
    pub(super) spans: Vec<CallObservers>,
}

/// What is sent to a target.
pub(super) struct Request {
    pub(super) local_node: Option<Arc<CallingNode>>,
    pub(super) plan: Arc<CallPlan>,
    /// Keeps the deadline before that of the handler that makes the call, if there is one.
    margin: Option<Box<DeadlineMargin>>,
    /// The typed arguments.
    payload: Box<dyn CallPayload>,
    /// The encoded arguments, which later targets reuse.
    args: EncodedArgs,
    new_reply_payload: NewPayload,
}

impl PreparedCall {
    /// Runs the interceptors, and finds the targets.
    ///
    /// A call that must not be sent, for example because an interceptor has rejected it, still
    /// finds its targets, but without waiting. The error becomes the result of each target.
    pub(crate) async fn new(
        mut spec: CallSpec<'_>,
        mut payload: Box<dyn CallPayload>,
        new_reply_payload: NewPayload,
        kind: FanoutKind,
    ) -> Self {
        let mut span = observe_call(&mut spec, &mut *payload, kind.name());

        let prepare = pin!(async {
            let (start, mut precheck) = CallStart::now(&spec);
            // On the heap from the start, so that this future stays in the allocator's small classes.
            let mut shared_plan = Arc::new(CallPlan::new(&spec, start, spec.types_key(&*payload)));
            let plan = Arc::make_mut(&mut shared_plan);
            plan.is_multicast = true;
            let margin = DeadlineMargin::new(&spec);
            if let Some(margin) = &margin {
                plan.time_budget = margin.apply(plan.time_budget);
            }
            let node = spec.client_state.backend.node();
            let record = CallRecord::new(node.map(Arc::as_ref), plan, kind);

            let targets = match &spec.client_state.backend {
                ClientBackend::InProcess(served) => {
                    plan.local = Some(Arc::clone(served));
                    Targets::in_process(&plan.targets)
                }
                ClientBackend::Node { local_node, local } => {
                    plan.local = spec.method.find_in(local).map(|(served, _)| served.into_arc());
                    let pick = spec.take_pick();
                    let search = if precheck.is_ok() { Search::Wait } else { Search::Now };
                    let mut targets = Targets::find(local_node, plan, kind, pick, search).await;
                    if matches!(kind, FanoutKind::All) {
                        targets.call_witnesses(&mut plan.headers);
                    }
                    targets
                }
            };

            // The search may have used up the timeout. Fail the call here, because a rolling call
            // restarts the timeout for each target and would not notice.
            if precheck.is_ok() && Instant::now() >= plan.time_budget.deadline() {
                precheck = Err(CallError::Deadline(AttemptLog::default()));
            }

            let mut call = FanoutCall::new(spec.method.clone(), targets, spec.node(), plan.started);
            call.stragglers = spec.stragglers(kind);
            call.straggler_budget = spec.rare_options().find_map(|rare| rare.straggler_budget);
            call.record = Some(record);
            let request = precheck.map(|()| Request {
                local_node: spec.node(),
                plan: shared_plan,
                margin,
                payload,
                args: EncodedArgs::default(),
                new_reply_payload,
            });
            call.requests = vec![request];
            call
        });

        let call = in_span(span.as_mut(), prepare).await;
        Self { call, spans: Vec::from_iter(span) }
    }

    /// Makes this error, if any, the result of every target.
    #[cfg(feature = "json")]
    pub(crate) fn with_rejection(mut self, error: Option<CallError>) -> Self {
        self.call.requests = error.map_or(self.call.requests, |error| vec![Err(error)]);
        self
    }

    /// Merges single-target calls, each paired with its target node, into one call.
    pub(crate) fn merge(parts: Vec<(NodeRef, Self)>, method: CalledMethod) -> Self {
        let targets = Targets::exactly(parts.iter().map(|(node, _)| node.clone()).collect());
        let local_node = parts.iter().find_map(|(_, part)| part.call.local_node.clone());
        let mut call = FanoutCall::new(method, targets, local_node, Instant::now());
        match parts.first() {
            Some((_, first)) => {
                call.stragglers = first.call.stragglers;
                call.straggler_budget = first.call.straggler_budget;
            }
            None => {
                call.targets.why =
                    Some(call.why().with_fatal_error("the list of nodes to call is empty"))
            }
        }

        let mut merged = Self { call, spans: Vec::new() };
        let mut missing = Vec::new();
        for (target, Self { call, spans }) in parts {
            // A part may have found no node, or a different one: a client without a node has only
            // its own service, whatever the target.
            if call.targets.nodes.iter().any(|found| found.id == target.id) {
                merged.call.requests.extend(call.requests);
            } else {
                merged.call.requests.push(Err(CallError::NoProvider(call.why())));
                missing.push(target.name.to_string());
            }
            merged.spans.extend(spans);
            merged.call.record = merged.call.record.or(call.record);
        }
        merged.call.targets.coverage.set_missing(missing);
        merged
    }

    /// Sets [`CallSpec::spawns_local`] if the result of another target can come first.
    pub(super) fn spawn_local_handler(&mut self) {
        if self.call.targets.nodes.len() > 1 {
            for request in self.call.requests.iter_mut().flatten() {
                Arc::make_mut(&mut request.plan).spawns_local = true;
            }
        }
    }

    /// The margin of the request to the target with this index.
    pub(super) fn margin(&self, index: usize) -> Option<&DeadlineMargin> {
        let request = self.call.requests.get(index).or(self.call.requests.last())?;
        request.as_ref().ok()?.margin.as_deref()
    }

    /// The plan, if all targets share one.
    pub(super) fn plan(&self) -> Option<&Arc<CallPlan>> {
        match &self.call.requests[..] {
            [Ok(request)] => Some(&request.plan),
            _ => None,
        }
    }
}

impl FanoutCall {
    /// Calls each target, except for the spares of a hedged call. Does nothing the second time.
    pub(super) fn start(&mut self) {
        let is_hedged = match &mut self.requests[..] {
            [] => return,
            [Ok(request)] if request.plan.hedge.is_some() => true,
            [Ok(request)] => {
                self.in_flight.shared = request.share(&self.targets);
                false
            }
            _ => false,
        };

        // A target gets a copy of the shared request if possible, and otherwise an attempt. A
        // hedged call leaves its live targets to `call_spares`, and only fails the absent ones
        // here.
        for (index, node) in Arc::clone(&self.targets.nodes).iter().enumerate() {
            let has_sent_copy = self.in_flight.send_copy(index);
            if !has_sent_copy && (!is_hedged || self.targets.is_absent(node)) {
                let started = self.start_on(index, node, Launch::Together);
                self.in_flight.add(index, started);
            }
        }

        // Only the spares need the request again. Otherwise its payload can receive a reply.
        let Some(Ok(request)) = std::mem::take(&mut self.requests).pop() else { return };
        if is_hedged {
            self.spares = Some(Spares::new(request, &self.targets));
        } else if self.in_flight.shared.is_some() {
            self.in_flight.spare_payload = Some(request.payload);
        }
    }

    /// Starts the attempt of the target `index` on `node`.
    pub(super) fn start_on(
        &mut self,
        index: usize,
        node: &NodeRef,
        launch: Launch,
    ) -> StartedAttempt {
        if self.targets.is_absent(node) {
            let problem = format!("{node} is not up, or does not accept calls to this method");
            return Err(CallError::NoProvider(self.empty_report().with_fatal_error(&problem)));
        }

        // There is one request for all targets, or one per target.
        let at = index.min(self.requests.len() - 1);
        let request = self.requests[at].as_mut().map_err(|error| error.clone())?;
        request.start(&self.targets, index, node, launch)
    }

    /// Like [`start_on`](Self::start_on), for a target of a rolling call that was looked up again.
    pub(super) fn start_at(
        &mut self,
        index: usize,
        node: &NodeRef,
        route: Arc<dyn ProxyRoute>,
    ) -> StartedAttempt {
        let request = self.requests[0].as_mut().map_err(|error| error.clone())?;

        // The new route applies only to this target, so the shared plan is restored afterwards.
        let shared_plan = Arc::clone(&request.plan);
        Arc::make_mut(&mut request.plan).via.route = Some(route);
        let started = request.start(&self.targets, index, node, Launch::Rolling);
        request.plan = shared_plan;
        started
    }
}

impl Request {
    /// Builds the request of which the targets get copies. Returns `None` if each target needs a
    /// request of its own.
    fn share(&mut self, targets: &Targets) -> Option<(SharedRequest, NewPayload)> {
        let local_node = self.local_node.as_ref().filter(|_| targets.routes.is_empty())?;
        let payload = &mut *self.payload;
        let mut args = Arguments { payload, encoded: &mut self.args, is_retained: true };
        let shared = SharedRequest::new(local_node, &self.plan, &targets.nodes, &mut args)?;
        Some((shared, self.new_reply_payload))
    }

    /// Creates the attempt of the target `index` on `node`.
    pub(super) fn start(
        &mut self,
        targets: &Targets,
        index: usize,
        node: &NodeRef,
        launch: Launch,
    ) -> StartedAttempt {
        let Self { local_node, plan, margin, payload, args, new_reply_payload } = self;
        let began = Instant::now();
        if let Some(route) = &plan.via.route {
            route.check(plan, node, launch)?;
        }

        // The plan is copied only for a target that has its own route or timeout.
        let mut plan = Arc::clone(plan);
        if let Some(route) = targets.routes.get(index) {
            Arc::make_mut(&mut plan).via.route = Some(Arc::clone(route));
        }
        if launch == Launch::Rolling {
            let CallPlan { time_budget, started, .. } = Arc::make_mut(&mut plan);
            let deadline = began + time_budget.deadline().saturating_duration_since(*started);
            let full = DeadlineBudget::new(deadline, time_budget.room(), time_budget.extensions());
            *time_budget = margin.as_ref().map_or(full, |margin| margin.apply(full));
            *started = began;
        }

        if began >= plan.time_budget.deadline() {
            return Err(CallError::Deadline(AttemptLog::default()));
        }
        if plan.cancellation.as_ref().is_some_and(|token| token.is_cancelled()) {
            return Err(CallError::Cancelled(AttemptLog::default()));
        }

        let extension = DeadlineExtension::default();
        // An unresponsive node remains a target, so the call does not fail over.
        let options = AttemptOptions {
            began,

            has_alternative: false,
            extension: Some(extension.clone()),
            task: None,
        };
        let mut args = Arguments { payload: &mut **payload, encoded: args, is_retained: true };
        let attempt = RunningAttempt::start(local_node.as_ref(), &plan, node, &mut args, options)
            .map_err(|reason| {
            CallError::Protocol(plan.unsent_log(local_node.as_deref(), reason))
        })?;
        Ok(TargetAttempt::new(attempt, extension, plan, args.encoded, new_reply_payload()))
    }
}
