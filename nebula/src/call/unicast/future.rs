//! The future of a unicast call.
//!
//! The first poll runs `begin`, which takes one of two paths:
//!
//! - If the local service may run the call, its handler is polled in place, and most local calls
//!   finish there. A pending handler continues as `Inline`, or as `Driven` if it fails,
//!   is slow or is not eligible for `Inline`.
//! - Otherwise a `CallDriver` routes the call. The state alternates between `Driven`, which makes
//!   attempts, and `Searching`, which waits for candidates.
//!
//! `Observed` wraps any of these states if the call has a span or interceptors.

// As async functions, `UnicastState`, `CallDriver` and `ResponseFuture` would be larger than a
// kilobyte and allocate more. Manual polling saves a fifth of the instructions of a remote call.
// Boxed futures are still used to wait for a provider, and to continue a slow local call.

use std::fmt;
use std::hint::cold_path;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use macula_selector::matches_labelled;
use tokio::task::coop::poll_proceed;

use crate::call::attempt::inline::{InlineCall, is_local_suspect, report_reply, run_inline};
use crate::call::attempt::local::LocalStart;
use crate::call::error::CallError;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::options::RareOptions;
use crate::call::plan::Delivery;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::observe::{CallObservers, is_observed};
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::routing::CallRouting;
use crate::call::plan::spec::{CallSpec, CallTarget, UnsentCall};
use crate::call::plan::start::CallStart;
use crate::call::plan::state::ClientBackend;
use crate::call::unicast::driver::{CallDriver, CandidateSearch, NextStep};
use crate::cluster::Selector;
use crate::cluster::labels::lookup;
use crate::cluster::topology_cell::DeclaredTopology;
use crate::contract::payload::method::{Error, Method, Value};
use crate::contract::payload::shape::ShapeOf as _;
use crate::contract::payload::values::{CallPayload, CallValues};
use crate::serve::served::ServedService;
use crate::serve::slot::ServedServiceRef;

/// The future of a [`Call`](crate::Call). It does nothing until polled, and panics if polled after
/// completion.
///
/// # Cancel safety
///
/// Dropping the future [cancels](crate::guide::calls#cancellation) the call. A method that has
/// started keeps running, unless it is `idempotent` or has a stream.
#[must_use = "futures do nothing unless they are awaited"]
pub struct Unicast<'a, M: Method> {
    state: UnicastState<'a>,
    values: CallValues<M>,
}

/// The type-erased state of a unicast call.
pub(crate) enum UnicastState<'a> {
    /// Not polled yet.
    New(CallSpec<'a>),
    /// A local handler is pending, and is polled without a driver.
    Inline(Box<InlineCall<'a>>),
    /// A driver makes the attempts, and handles retries and failover.
    Driven(Box<CallDriver>),
    /// Waiting for a retry, or for candidates.
    Searching(CandidateSearch<'a>),
    /// The call has a span or interceptors. The inner state is polled inside the span.
    Observed(Box<(UnicastState<'a>, CallObservers)>),
    Finished,
}

impl<'a, M: Method> Unicast<'a, M> {
    pub(crate) fn new(call: UnsentCall<'a, M>) -> Self {
        let values = CallValues::new(call.args, call.input);
        Self { state: UnicastState::New(call.spec), values }
    }

    /// The call, until its first poll.
    pub(crate) fn spec(&mut self) -> Option<&mut CallSpec<'a>> {
        if let UnicastState::New(spec) = &mut self.state { Some(spec) } else { None }
    }
}

// Neither the state nor the values are pinned in place.
impl<M: Method> Unpin for Unicast<'_, M> {}

impl<M: Method> Future for Unicast<'_, M> {
    type Output = Result<Value<M>, CallError<Error<M>>>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { state, values } = &mut *self;
        let result = ready!(state.poll(values, cx));
        Poll::Ready(values.take_result(result))
    }
}

impl<M: Method> CallValues<M> {
    /// Returns the caller's result for a finished call.
    #[inline]
    pub(crate) fn take_result(
        &mut self,
        result: Result<(), CallError>,
    ) -> Result<Value<M>, CallError<Error<M>>> {
        match (result, self.take_reply()) {
            (Ok(()), Some(reply)) => M::Shape::split(reply).map_err(CallError::App),
            (Ok(()), None) => Err(CallError::Disconnected(AttemptLog::default())),
            (Err(error), _) => Err(error.widen()),
        }
    }
}

impl<M: Method> fmt::Debug for Unicast<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unicast").field("method", &M::INFO.method_name()).finish_non_exhaustive()
    }
}

impl<'a> UnicastState<'a> {
    /// Polls the call. If it succeeds, its reply is in the payload.
    #[inline]
    pub(crate) fn poll(
        &mut self,
        payload: &mut dyn CallPayload,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        if is_observed() {
            return self.poll_observed(payload, cx);
        }
        self.poll_unobserved(payload, cx)
    }

    /// The driver of the call, unless that waits for its turn or for candidates.
    pub(crate) fn driver(&self) -> Option<&CallDriver> {
        match self {
            Self::Driven(driver) => Some(driver),
            Self::Observed(observed) => observed.0.driver(),
            _ => None,
        }
    }

    /// Polls the call. Before the first poll it runs the interceptors and creates the span, if
    /// there are any.
    #[cold]
    #[inline(never)]
    fn poll_observed(
        &mut self,
        payload: &mut dyn CallPayload,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        if let Self::New(spec) = self {
            let kind = if spec.method.client().is_some() { "one" } else { "raw" };
            if let Some(observers) = CallObservers::new(spec, payload, kind) {
                let call = std::mem::replace(self, Self::Finished);
                *self = Self::Observed(Box::new((call, observers)));
            }
        }
        self.poll_unobserved(payload, cx)
    }

    /// Polls the call without interceptors and span. Not inlined, so that there is one copy, which
    /// the compiler optimizes together with the handler's first poll.
    #[inline(never)]
    fn poll_unobserved(
        &mut self,
        payload: &mut dyn CallPayload,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        let Self::New(spec) = self else {
            cold_path();
            return self.poll_started(payload, cx);
        };

        // Calls that complete immediately may be made in a tight loop, which must not starve other
        // tasks. The guard is forgotten because dropping it would refund the coop budget.
        std::mem::forget(ready!(poll_proceed(cx)));

        match begin(spec, payload, cx) {
            ControlFlow::Break(result) => {
                if let Err(error) = &result {
                    spec.record_failure(error);
                }
                *self = Self::Finished;
                Poll::Ready(result)
            }
            ControlFlow::Continue(next) => {
                *self = next;
                self.poll_started(payload, cx)
            }
        }
    }

    /// Polls a call that has begun. A separate function, so that the first poll, which completes
    /// most local calls, has a small stack frame.
    #[inline(never)]
    fn poll_started(
        &mut self,
        payload: &mut dyn CallPayload,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        let result = loop {
            match self {
                Self::Driven(driver) => match ready!(driver.poll(payload, cx)) {
                    NextStep::Finished(result) => {
                        driver.record_failure(&result);
                        break result;
                    }
                    NextStep::NewRound(backoff) => self.start_search(backoff),
                },
                Self::Inline(call) => match ready!(call.poll(payload, cx)) {
                    Ok(headers) => {
                        report_reply(&call.spec, &call.start, headers, payload, None);
                        break Ok(());
                    }
                    // The call has failed or is slow, so a driver continues from where it is.
                    Err(local_start) => {
                        let start = call.start.clone();
                        let served = Arc::clone(&call.served);
                        *self = drive_local(&call.spec, start, served, local_start, payload);
                    }
                },
                Self::Searching(search) => match ready!(search.as_mut().poll(cx)) {
                    Ok(driver) => *self = Self::Driven(driver),
                    Err(error) => break Err(error),
                },
                Self::Observed(observed) => {
                    let (call, observers) = &mut **observed;
                    let result = ready!(observers.poll(|| call.poll_unobserved(payload, cx)));
                    observers.finish_call(&result, payload);
                    break result;
                }
                Self::New(_) | Self::Finished => panic!("call polled after completion"),
            }
        };

        *self = Self::Finished;
        Poll::Ready(result)
    }

    /// Lets the driver find candidates before it continues.
    #[cold]
    fn start_search(&mut self, backoff: Option<Duration>) {
        if let Self::Driven(driver) = std::mem::replace(self, Self::Finished) {
            *self = Self::Searching(driver.search(backoff, None));
        }
    }
}

/// Begins a call, and completes it if its handler is local and immediately ready; otherwise returns
/// the next state. Nothing is merged, cloned or moved until the call turns out to need more polls.
// `cold_path`, here and in the callees, marks every branch off the fast path to the handler.
// Otherwise the compiler treats the fast path as unlikely, because it lies behind many branches,
// and does not inline the calls on it.
#[inline(always)]
fn begin<'a>(
    spec: &mut CallSpec<'a>,
    payload: &mut dyn CallPayload,
    cx: &mut Context<'_>,
) -> ControlFlow<Result<(), CallError>, UnicastState<'a>> {
    let (start, precheck) = CallStart::now(spec);
    if let Err(error) = precheck {
        cold_path();
        return ControlFlow::Break(Err(error));
    }

    match CallDispatch::choose(spec) {
        CallDispatch::Local { local_node, served, method_index } => {
            let local_start = match spec.method.contract() {
                Some((_, method)) if !method.starts_inline() => {
                    cold_path();
                    LocalStart::New(None)
                }
                _ => match run_inline(&served, method_index, local_node, &start, payload, cx) {
                    Ok(headers) => {
                        report_reply(spec, &start, headers, payload, Some((&served, method_index)));
                        return ControlFlow::Break(Ok(()));
                    }
                    // The call is pending, has not started or has failed. It resumes from there.
                    Err(local_start) => local_start,
                },
            };

            let served = served.into_arc();
            ControlFlow::Continue(continue_local(
                spec,
                start,
                served,
                method_index,
                local_start,
                payload,
            ))
        }
        CallDispatch::Cluster { local } => {
            let types_key = spec.types_key(payload);
            let mut call = OutgoingCall::new(spec, start, types_key, Delivery::Unicast);
            call.local = local;
            let mut driver = CallDriver::new(call);
            let mut pick = spec.take_pick();

            // Calls to one actor are sent in order.
            if driver.has_earlier_calls() {
                let search = driver.wait_for_earlier_calls();
                return ControlFlow::Continue(UnicastState::Searching(search));
            }

            ControlFlow::Continue(match driver.use_known_candidates(&mut pick) {
                Ok(true) => UnicastState::Driven(driver),
                Ok(false) => UnicastState::Searching(driver.search(None, pick)),
                Err(error) => return ControlFlow::Break(Err(error)),
            })
        }
    }
}

/// Returns the state of a local call that its first poll has not completed.
#[inline(never)]
fn continue_local<'a>(
    spec: &mut CallSpec<'a>,
    start: CallStart,
    served: Arc<ServedService>,
    method_index: u16,
    mut local_start: LocalStart,
    payload: &mut dyn CallPayload,
) -> UnicastState<'a> {
    // The handler outlives its first poll, so its permit must observe it from now on.
    if let LocalStart::Running(call, permit) = &mut local_start
        && let Some(control) = call.control()
    {
        permit.observe(spec.method.wire_id(), &control);
    }

    match local_start {
        LocalStart::Running(call, permit)
            if InlineCall::is_eligible(spec, &served, method_index) =>
        {
            // The spec is only borrowed, so an empty one takes its place.
            let spec =
                std::mem::replace(spec, CallSpec::new(spec.client_state, spec.method.clone()));
            UnicastState::Inline(InlineCall::new(spec, start, served, (call, permit)))
        }
        local_start => drive_local(spec, start, served, local_start, payload),
    }
}

/// Hands a local call to a driver, which can queue it, enforce its deadline and fail over.
fn drive_local<'a>(
    spec: &CallSpec<'_>,
    start: CallStart,
    served: Arc<ServedService>,
    local_start: LocalStart,
    payload: &mut dyn CallPayload,
) -> UnicastState<'a> {
    let call = OutgoingCall::new(spec, start, spec.types_key(payload), Delivery::Unicast);
    UnicastState::Driven(CallDriver::local(call, served, local_start, payload))
}

/// The first step of a call.
pub(crate) enum CallDispatch<'a> {
    /// The local service runs the call, if it can. There may be no node.
    Local {
        local_node: Option<&'a Arc<CallingNode>>,
        served: ServedServiceRef<'a>,
        method_index: u16,
    },
    /// The candidates are found first; this node may be among them.
    Cluster { local: Option<Arc<ServedService>> },
}

impl<'a> CallDispatch<'a> {
    /// Decides whether the call goes straight to the local service, or is routed.
    #[inline(always)]
    pub(crate) fn choose(spec: &CallSpec<'a>) -> Self {
        let client_state = spec.client_state;
        match &client_state.backend {
            ClientBackend::InProcess(served) => {
                let method_index = spec.method.index_in(served).unwrap_or(u16::MAX);
                let served = ServedServiceRef::First(served);
                Self::Local { local_node: None, served, method_index }
            }
            ClientBackend::Node { local_node, local } => match spec.method.find_in(local) {
                Some((served, method_index))
                    if !served.is_closed() && runs_locally(spec, local_node, &served) =>
                {
                    Self::Local { local_node: Some(local_node), served, method_index }
                }
                found => Self::Cluster { local: found.map(|(served, _)| served.into_arc()) },
            },
        }
    }
}

/// Whether the call can go straight to the local service, without comparing candidates.
#[inline(always)]
fn runs_locally(spec: &CallSpec<'_>, local_node: &CallingNode, served: &ServedService) -> bool {
    // The common case is decided inline. All others take the full check in `matches_local`.
    let is_plain = matches!(spec.target, CallTarget::Unset)
        && !(spec.hedge | spec.may_decline)
        && spec.picker.is_none()
        && spec.options.is_plain();
    let is_local_by_default = is_plain
        && spec.defaults().prefers_local
        && !is_local_suspect(spec)
        && !local_node.routing.has_had_rules();
    is_local_by_default || matches_local(spec, local_node, served)
}

/// Like [`runs_locally`], for a call with options, a target or a selector.
#[inline(never)]
fn matches_local(spec: &CallSpec<'_>, local_node: &CallingNode, served: &ServedService) -> bool {
    let has_rules = || {
        CallRouting::may_apply(spec, local_node) && CallRouting::rules(spec, local_node).is_some()
    };
    let selects_local = |selector: &Selector| {
        // A selector that the topology does not know is rejected wherever it is used.
        let is_known = |declared: Arc<DeclaredTopology>| declared.topology.check(selector).is_ok();
        let has_label = |key: &str, value: Option<&str>| {
            local_node
                .mesh
                .labels(&local_node.id())
                .is_some_and(|labels| lookup(&labels)(key, value))
        };
        matches_labelled(selector, &local_node.name, &local_node.tags, &has_label)
            && local_node.current_topology().is_none_or(is_known)
    };
    let is_match = match &spec.target {
        CallTarget::Node(id) => *id == local_node.id(),
        CallTarget::Among(_) => false,
        CallTarget::Unset => {
            spec.policy().prefers_local()
                && !is_local_suspect(spec)
                && !has_rules()
                && spec.selector().is_none_or(selects_local)
        }
    };

    // Only a driver keeps the arguments for the next node. It does not find a hidden node's service.
    let may_fail_over =
        spec.may_decline && served.info().is_global() && !local_node.mesh.is_hidden();
    let needs_driver = spec.hedge || may_fail_over || spec.picker.is_some();
    is_match && !needs_driver && spec.rare_options().all(|options| allows_local(options, served))
}

/// Whether the options that do not select nodes let a call skip the driver.
fn allows_local(options: &RareOptions, served: &ServedService) -> bool {
    let RareOptions {
        version,
        failover_if,
        filter,
        // `matches_local` has checked these.
        selector: _,
        target: _,
        policy: _,
        routing: _,
        share_key: _,
        hedge_delay: _,
        // `CallStart` and `report_reply` handle these.
        headers: _,
        rejection: _,
        continues_trace: _,
        metadata: _,
        // These matter only to calls that continue in a driver or a multicast.
        provider_wait: _,
        waits_for_capacity: _,
        is_local_cluster_only: _,
        idle_timeout: _,
        stragglers: _,
        straggler_budget: _,
    } = options;
    failover_if.is_none()
        && filter.is_none()
        && version.as_ref().is_none_or(|version| version.takes(served.version()))
}
