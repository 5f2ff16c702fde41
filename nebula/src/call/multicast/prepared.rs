//! Prepares a multicast call, and sends its requests.
//!
//! `PreparedCall::new` runs the interceptors, merges the options and finds the targets, but sends
//! nothing. Then `FanoutCall::start` calls the targets concurrently, or a rolling call calls them
//! one by one with `roll_to`. A scatter prepares one call per target, and merges them.

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::hedging::Spares;
use super::in_flight::InFlight;
use super::record::CallRecord;
use super::request::{NewPayload, Request, Requests};
use super::targets::{Search, Targets};
use super::{AttemptReply, FanoutCall};
use crate::call::error::CallError;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::method::CalledMethod;
use crate::call::plan::observe::{CallObservers, in_span, observe_call};
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::proxy::RouteRef;
use crate::call::plan::spec::CallSpec;
use crate::call::plan::start::DeadlineMargin;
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
    /// finds its targets, but without waiting. The error becomes the result of each.
    pub(crate) async fn new(
        spec: &mut CallSpec<'_>,
        mut payload: Box<dyn CallPayload>,
        new_reply_payload: NewPayload,
        kind: FanoutKind,
    ) -> Self {
        let mut observers = observe_call(spec, &mut *payload, kind.name());
        let (mut requests, mut precheck) = Requests::new(spec, payload, new_reply_payload);
        let Ok(Request { call, .. }) = &mut requests.0[0] else {
            unreachable!("it was just created")
        };

        // The search is boxed, because few calls have to wait.
        let (mut targets, mut now) = match Targets::known(call, kind) {
            Some(targets) => (targets, call.started),
            None => {
                let search = if precheck.is_ok() { Search::Wait } else { Search::Now };
                let find = Targets::find(call, kind, spec.take_pick(), search).boxed();
                (in_span(observers.as_deref_mut(), find).await, Instant::now())
            }
        };
        if matches!(kind, FanoutKind::All | FanoutKind::Rolling) && targets.needs_lease() {
            targets.apply_lease(call).boxed().await;
            now = Instant::now();
        }

        // The search may have used up the timeout. Fail the call here, because a rolling call
        // restarts the timeout for each target and would not notice.
        if precheck.is_ok() && now >= call.time_budget.deadline() {
            precheck = Err(CallError::Deadline(AttemptLog::default()));
        }

        let (record, started) = (CallRecord::new(call, kind), call.started);
        let mut call =
            FanoutCall::new(spec.method.clone(), targets, requests, spec.node(), started);
        call.stragglers = spec.stragglers(kind);
        call.straggler_budget = spec.rare_options().find_map(|rare| rare.straggler_budget);
        call.record = Some(record);
        call.prepared_at = now;

        let spans = observers.map_or_else(Vec::new, |observers| vec![*observers]);
        Self { call, spans }.with_rejection(precheck.err())
    }

    /// Makes this error, if any, the result of every target.
    #[inline]
    pub(crate) fn with_rejection(mut self, error: Option<CallError>) -> Self {
        if let Some(error) = error {
            self.call.in_flight.requests = Requests(vec![Err(error)]);
        }
        self
    }

    /// Merges single-target calls, each paired with its target node, into one call.
    pub(crate) fn merge(parts: Vec<(NodeRef, Self)>, method: CalledMethod) -> Self {
        let targets = Targets::exactly(parts.iter().map(|(node, _)| node.clone()).collect());
        let local_node = parts.iter().find_map(|(_, part)| part.call.local_node.clone());
        let mut call =
            FanoutCall::new(method, targets, Requests::default(), local_node, Instant::now());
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
            match call.in_flight.requests.0.pop() {
                Some(request) if is_found => {
                    let route = call.targets.route(0).cloned();
                    requests.push(request.map(|request| Request { route, ..request }));
                }
                _ => {
                    requests.push(Err(CallError::NoProvider(call.why())));
                    missing.push(target.name.to_string());
                }
            }
            merged.spans.extend(spans);
            merged.call.record = merged.call.record.or(call.record);
        }
        merged.call.in_flight.requests = Requests(requests);
        merged.call.targets.coverage.set_missing(missing);
        merged
    }

    /// Makes the call fail unsent, for this reason.
    pub(crate) fn without_targets(mut self, problem: &str) -> Self {
        let why = Some(self.call.why().with_fatal_error(problem));
        let coverage = std::mem::take(&mut self.call.targets.coverage);
        self.call.targets = Targets { why, coverage, ..Targets::default() };
        self
    }

    /// Sets [`CallSpec::spawns_local`] if the result of another target can come first.
    pub(super) fn spawn_local_handler(&mut self) {
        if self.call.targets.nodes.len() > 1 {
            for request in self.call.in_flight.requests.iter_mut() {
                request.call.spawns_local = true;
            }
        }
    }

    /// The margin of the request to the target with this index.
    pub(super) fn margin(&self, index: usize) -> Option<&DeadlineMargin> {
        self.call.in_flight.requests.get(index).ok()?.margin.as_deref()
    }

    /// The outgoing call, if all targets share one.
    pub(super) fn shared_call(&self) -> Option<&OutgoingCall> {
        self.call.in_flight.requests.shared().map(|request| &request.call)
    }
}

impl FanoutCall {
    /// Calls each target, except for the spares of a hedged call.
    pub(super) fn start(&mut self) {
        self.in_flight.shared_after = self.prepared_at.saturating_duration_since(self.started);
        let requests = &mut self.in_flight.requests;
        let is_hedged = requests.shared().is_some_and(|request| request.call.hedge.is_some());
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
        let Self { targets, in_flight, method, .. } = self;
        let node = &targets.nodes[index];
        let request =
            targets.check_present(node, method).and_then(|()| in_flight.requests.get_mut(index));
        let started = request.and_then(|request| request.start(node, targets.route(index)));
        in_flight.add(index, started);
    }

    /// Starts the attempt of the target `index` of a rolling call, on `node`. A target that was
    /// looked up again has a new `route`.
    pub(super) fn roll_to(
        &mut self,
        index: usize,
        node: &NodeRef,
        route: RouteRef<'_>,
    ) -> Result<BoxFuture<'static, AttemptReply>, CallError> {
        if route.is_none() {
            self.targets.check_present(node, &self.method)?;
        }
        self.in_flight.requests.get_mut(index)?.roll_to(node, route.or(self.targets.route(index)))
    }
}
