//! Prepares a multicast call, and sends its requests.
//!
//! `PreparedCall::new` runs the interceptors, merges the options and finds the targets, but sends
//! nothing. Then `FanoutCall::start` calls the targets concurrently, or a rolling call calls them
//! one by one with `roll_to`. A scatter prepares one call per target, and merges them.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::hedging::Spares;
use super::in_flight::InFlight;
use super::record::CallRecord;
use super::request::{NewPayload, Request, Requests, StartedAttempt};
use super::targets::{Search, Targets};
use super::{AttemptReply, FanoutCall};
use crate::call::encoding::encoded_args::EncodedArgs;
use crate::call::error::CallError;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::method::CalledMethod;
use crate::call::plan::CallPlan;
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
            let prepared_at = Instant::now();
            if precheck.is_ok() && prepared_at >= plan.time_budget.deadline() {
                precheck = Err(CallError::Deadline(AttemptLog::default()));
            }

            let started = plan.started;
            let request = precheck.map(|()| Request {
                local_node: spec.node(),
                plan: shared_plan,
                margin,
                payload: Some(payload),
                args: EncodedArgs::default(),
                new_reply_payload,
            });
            let requests = Requests::Same(request);
            let mut call =
                FanoutCall::new(spec.method.clone(), targets, requests, spec.node(), started);
            call.stragglers = spec.stragglers(kind);
            call.straggler_budget = spec.rare_options().find_map(|rare| rare.straggler_budget);
            call.record = Some(record);
            call.prepared_at = prepared_at;
            call
        });

        let call = in_span(span.as_mut(), prepare).await;
        Self { call, spans: Vec::from_iter(span) }
    }

    /// Makes this error, if any, the result of every target.
    #[cfg(feature = "json")]
    pub(crate) fn with_rejection(mut self, error: Option<CallError>) -> Self {
        if let Some(error) = error {
            self.call.in_flight.requests = Requests::Same(Err(error));
        }
        self
    }

    /// Merges single-target calls, each paired with its target node, into one call.
    pub(crate) fn merge(parts: Vec<(NodeRef, Self)>, method: CalledMethod) -> Self {
        let targets = Targets::exactly(parts.iter().map(|(node, _)| node.clone()).collect());
        let local_node = parts.iter().find_map(|(_, part)| part.call.local_node.clone());
        let mut call = FanoutCall::new(
            method,
            targets,
            Requests::PerTarget(Vec::new()),
            local_node,
            Instant::now(),
        );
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
        let mut requests = Vec::new();
        for (target, Self { mut call, spans }) in parts {
            // A part may have found no node, or a different one: a client without a node has only
            // its own service, whatever the target.
            let is_found = call.targets.nodes.iter().any(|found| found.id == target.id);
            let taken = Requests::PerTarget(Vec::new());
            match std::mem::replace(&mut call.in_flight.requests, taken) {
                Requests::Same(request) if is_found => requests.push(request),
                _ => {
                    requests.push(Err(CallError::NoProvider(call.why())));
                    missing.push(target.name.to_string());
                }
            }
            merged.spans.extend(spans);
            merged.call.record = merged.call.record.or(call.record);
        }
        merged.call.in_flight.requests = Requests::PerTarget(requests);
        merged.call.targets.coverage.set_missing(missing);
        merged
    }

    /// Sets [`CallSpec::spawns_local`] if the result of another target can come first.
    pub(super) fn spawn_local_handler(&mut self) {
        if self.call.targets.nodes.len() > 1 {
            for request in self.call.in_flight.requests.iter_mut() {
                Arc::make_mut(&mut request.plan).spawns_local = true;
            }
        }
    }

    /// The margin of the request to the target with this index.
    pub(super) fn margin(&self, index: usize) -> Option<&DeadlineMargin> {
        self.call.in_flight.requests.get(index).ok()?.margin.as_deref()
    }

    /// The plan, if all targets share one.
    pub(super) fn plan(&self) -> Option<&Arc<CallPlan>> {
        self.call.in_flight.requests.shared().map(|request| &request.plan)
    }
}

impl FanoutCall {
    /// Calls each target, except for the spares of a hedged call.
    pub(super) fn start(&mut self) {
        self.in_flight.shared_after = self.prepared_at.saturating_duration_since(self.started);
        let requests = &mut self.in_flight.requests;
        let is_hedged = requests.shared().is_some_and(|request| request.plan.hedge.is_some());
        let can_share = !is_hedged && requests.shared().is_some() && self.targets.routes.is_empty();
        let mut shared = match requests.iter_mut().next() {
            Some(request) if can_share => request.share(&self.targets.nodes, self.prepared_at),
            _ => None,
        };

        // A hedged call leaves its live targets to `call_spares`, and only fails the absent ones.
        for index in 0..self.targets.nodes.len() {
            let is_sent =
                shared.as_mut().is_some_and(|shared| self.in_flight.send_shared(index, shared));
            if !is_sent && (!is_hedged || self.targets.is_absent(&self.targets.nodes[index])) {
                self.call_target(index);
            }
        }

        // Only the spares need the arguments again. Otherwise their payload can receive a reply.
        let InFlight { requests, spare_payload, .. } = &mut self.in_flight;
        match requests.shared() {
            Some(request) if is_hedged => self.spares = Some(Spares::new(request, &self.targets)),
            _ if shared.is_some() => {
                *spare_payload = requests.iter_mut().find_map(|request| request.payload.take());
            }
            _ => requests.iter_mut().for_each(|request| request.payload = None),
        }
    }

    /// Gives a target an attempt with a request of its own.
    pub(super) fn call_target(&mut self, index: usize) {
        let node = self.targets.nodes[index].clone();
        let started = self.start_on(index, &node, None, Launch::Together);
        self.in_flight.add(index, started);
    }

    /// Starts the attempt of the target `index` of a rolling call, on `node`. A target that was
    /// looked up again has a new `route`.
    pub(super) fn roll_to(
        &mut self,
        index: usize,
        node: &NodeRef,
        route: Option<Arc<dyn ProxyRoute>>,
    ) -> Result<BoxFuture<'static, AttemptReply>, CallError> {
        let attempt = self.start_on(index, node, route, Launch::Rolling)?;
        Ok(self.in_flight.requests.get(index).map_err(CallError::clone)?.run(attempt))
    }

    fn start_on(
        &mut self,
        index: usize,
        node: &NodeRef,
        route: Option<Arc<dyn ProxyRoute>>,
        launch: Launch,
    ) -> StartedAttempt {
        if route.is_none() && self.targets.is_absent(node) {
            let problem = format!("{node} is not up, or does not accept calls to this method");
            return Err(CallError::NoProvider(self.empty_report().with_fatal_error(&problem)));
        }

        let request = self.in_flight.requests.get_mut(index).map_err(|error| error.clone())?;
        request.start(node, route.or_else(|| self.targets.routes.get(index).cloned()), launch)
    }
}
