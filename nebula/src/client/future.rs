//! The future of a unicast call.

// As async functions, `UnicastState`, `CallDriver` and `ResponseFuture` would be larger than a
// kilobyte and allocate more. Manual polling saves a fifth of the instructions of a remote call.
// Boxed futures are still used to wait for a provider, and to continue a slow local call.

use std::fmt;
use std::hint::cold_path;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::task::coop::poll_proceed;

use crate::client::attempt::inline::{InlineCall, is_local_in_doubt, report_reply, run_inline};
use crate::client::attempt::local::LocalStart;
use crate::client::call_spec::{CallSpec, CallTarget, UnsentCall};
use crate::client::calling_node::CallingNode;
use crate::client::driver::{CallDriver, CandidateSearch, NextStep};
use crate::client::error::CallError;
use crate::client::error::attempt_log::AttemptLog;
use crate::client::observe::{CallObservers, is_observed};
use crate::client::plan::{CallPlan, CallStart};
use crate::client::routing::CallRouting;
use crate::client::state::ClientHome;
use crate::cluster::topology_cell::DeclaredTopology;
use crate::payload::method::{Error, Method, Value};
use crate::payload::shape::ShapeOf as _;
use crate::payload::values::{CallPayload, CallValues};
use crate::service::served::ServedService;
use crate::service::slot::ServedServiceRef;

/// The future of a [`Call`](crate::Call). It does nothing until polled, and panics if polled after
/// completion.
///
/// # Cancel safety
///
/// Dropping the future cancels the call. The method may have run, completely or in part.
#[must_use = "futures do nothing unless they are awaited"]
pub struct Unicast<'a, M: Method> {
    state: UnicastState<'a>,
    values: CallValues<M>,
}

/// The type-erased state of a unicast call.
pub(crate) enum UnicastState<'a> {
    New(CallSpec<'a>),
    Inline(Box<InlineCall<'a>>),
    Driven(Box<CallDriver>),
    /// Waiting for a retry, or for candidates.
    Searching(CandidateSearch<'a>),
    /// The call has a span or interceptors.
    Observed(Box<(UnicastState<'a>, CallObservers)>),
    Ended,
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
    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { state, values } = &mut *self;
        let ended = ready!(state.poll(values, task));
        Poll::Ready(values.answer(ended))
    }
}

impl<M: Method> CallValues<M> {
    /// Returns the caller's result for a finished call.
    #[inline]
    pub(crate) fn answer(
        &mut self,
        ended: Result<(), CallError>,
    ) -> Result<Value<M>, CallError<Error<M>>> {
        match (ended, self.take_reply()) {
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
        task: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        if is_observed() {
            return self.poll_observed(payload, task);
        }
        self.poll_unobserved(payload, task)
    }

    /// Polls the call. Before the first poll it runs the interceptors and creates the span, if
    /// there are any.
    #[cold]
    #[inline(never)]
    fn poll_observed(
        &mut self,
        payload: &mut dyn CallPayload,
        task: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        if let Self::New(spec) = self {
            let kind = if spec.method.client().is_some() { "one" } else { "raw" };
            if let Some(span) = CallObservers::new(spec, payload, kind) {
                let call = std::mem::replace(self, Self::Ended);
                *self = Self::Observed(Box::new((call, span)));
            }
        }
        self.poll_unobserved(payload, task)
    }

    /// Polls the call without interceptors and span. Not inlined, so that there is one copy, which
    /// the compiler optimizes together with the handler's first poll.
    #[inline(never)]
    fn poll_unobserved(
        &mut self,
        payload: &mut dyn CallPayload,
        task: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        let Self::New(spec) = self else {
            cold_path();
            return self.poll_started(payload, task);
        };
        // Calls that complete immediately may be made in a tight loop, which must not starve other
        // tasks. The guard is forgotten because dropping it would refund the coop budget.
        std::mem::forget(ready!(poll_proceed(task)));
        match begin(spec, payload, task) {
            ControlFlow::Break(ended) => {
                if let Err(error) = &ended {
                    spec.note_failure(error);
                }
                *self = Self::Ended;
                Poll::Ready(ended)
            }
            ControlFlow::Continue(next) => {
                *self = next;
                self.poll_started(payload, task)
            }
        }
    }

    /// Polls a call that has begun. A separate function, so that the first poll, which completes
    /// most local calls, has a small stack frame.
    #[inline(never)]
    fn poll_started(
        &mut self,
        payload: &mut dyn CallPayload,
        task: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        let ended = loop {
            match self {
                Self::Driven(driver) => match ready!(driver.poll(payload, task)) {
                    NextStep::End(ended) => {
                        driver.note_failure(&ended);
                        break ended;
                    }
                    NextStep::StartOver(after) => {
                        self.prepare(|driver| driver.search(Some(after), None))
                    }
                    NextStep::Confirm => self.prepare(CallDriver::confirm),
                },
                Self::Inline(call) => match ready!(call.poll(payload, task)) {
                    Ok(headers) => {
                        report_reply(&call.spec, &call.start, headers, payload);
                        break Ok(());
                    }
                    Err(from) => {
                        let served = Arc::clone(&call.served);
                        *self = drive_local(&call.spec, call.start.clone(), served, from, payload);
                    }
                },
                Self::Searching(search) => match ready!(search.as_mut().poll(task)) {
                    Ok(driver) => *self = Self::Driven(driver),
                    Err(error) => break Err(error),
                },
                Self::Observed(observed) => {
                    let (call, span) = &mut **observed;
                    let ended = ready!(span.poll(|| call.poll_unobserved(payload, task)));
                    span.ends_call(&ended, payload);
                    break ended;
                }
                Self::New(_) | Self::Ended => panic!("call polled after completion"),
            }
        };
        *self = Self::Ended;
        Poll::Ready(ended)
    }

    /// Lets the driver find or ping candidates before it continues.
    #[cold]
    fn prepare(&mut self, search: impl FnOnce(Box<CallDriver>) -> CandidateSearch<'a>) {
        if let Self::Driven(driver) = std::mem::replace(self, Self::Ended) {
            *self = Self::Searching(search(driver));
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
    task: &mut Context<'_>,
) -> ControlFlow<Result<(), CallError>, UnicastState<'a>> {
    let (start, may_begin) = CallStart::now(spec);
    if let Err(error) = may_begin {
        cold_path();
        return ControlFlow::Break(Err(error));
    }
    match CallRoute::choose(spec) {
        CallRoute::Local { own_node, served, position } => {
            let from = match spec.method.contract() {
                Some((_, method)) if !method.runs_in_place() => {
                    cold_path();
                    LocalStart::New(None)
                }
                _ => match run_inline((&served, position), own_node, &start, payload, task) {
                    Ok(headers) => {
                        report_reply(spec, &start, headers, payload);
                        return ControlFlow::Break(Ok(()));
                    }
                    Err(from) => from,
                },
            };
            let method = (served.into_arc(), position);
            ControlFlow::Continue(continue_local(spec, start, method, from, payload))
        }
        CallRoute::Cluster { own_node, local } => {
            let mut plan = CallPlan::new(spec, start, spec.types(payload));
            plan.local = local;
            let mut driver = CallDriver::new(Some(Arc::clone(own_node)), plan);
            let mut pick = spec.take_pick();
            if driver.must_wait_in_line() {
                return ControlFlow::Continue(UnicastState::Searching(driver.wait_in_line()));
            }
            match driver.adopt_known(&mut pick) {
                Ok(true) => ControlFlow::Continue(UnicastState::Driven(driver)),
                Ok(false) => {
                    ControlFlow::Continue(UnicastState::Searching(driver.search(None, pick)))
                }
                Err(error) => ControlFlow::Break(Err(error)),
            }
        }
    }
}

/// Returns the state of a local call that its first poll has not completed.
#[inline(never)]
fn continue_local<'a>(
    spec: &mut CallSpec<'a>,
    start: CallStart,
    (served, position): (Arc<ServedService>, u16),
    mut from: LocalStart,
    payload: &mut dyn CallPayload,
) -> UnicastState<'a> {
    if let LocalStart::Running(call, permit) = &mut from
        && let Some(control) = call.control()
    {
        permit.observe(spec.method.wire_id(), &control);
    }
    match from {
        LocalStart::Running(call, permit) if InlineCall::suits(spec, &served, position) => {
            let spec = std::mem::replace(spec, CallSpec::new(spec.shared, spec.method.clone()));
            UnicastState::Inline(InlineCall::new(spec, start, served, (call, permit)))
        }
        from => drive_local(spec, start, served, from, payload),
    }
}

fn drive_local<'a>(
    spec: &CallSpec<'_>,
    start: CallStart,
    served: Arc<ServedService>,
    from: LocalStart,
    payload: &mut dyn CallPayload,
) -> UnicastState<'a> {
    let plan = CallPlan::new(spec, start, spec.types(payload));
    UnicastState::Driven(CallDriver::local(plan, served, spec.node(), from, payload))
}

/// The first step of a call.
pub(crate) enum CallRoute<'a> {
    /// The local service runs the call, if it can. There may be no node.
    Local { own_node: Option<&'a Arc<CallingNode>>, served: ServedServiceRef<'a>, position: u16 },
    /// The candidates are found first; this node may be among them.
    Cluster { own_node: &'a Arc<CallingNode>, local: Option<Arc<ServedService>> },
}

impl<'a> CallRoute<'a> {
    #[inline(always)]
    pub(crate) fn choose(spec: &CallSpec<'a>) -> Self {
        let shared = spec.shared;
        match &shared.place {
            ClientHome::Alone(served) => {
                let position = spec.method.position_in(served).unwrap_or(u16::MAX);
                Self::Local { own_node: None, served: ServedServiceRef::First(served), position }
            }
            ClientHome::Node { own_node, local } => match spec.method.find_in(local) {
                Some((served, position))
                    if !served.is_closed() && runs_locally(spec, own_node, &served) =>
                {
                    Self::Local { own_node: Some(own_node), served, position }
                }
                found => {
                    Self::Cluster { own_node, local: found.map(|(served, _)| served.into_arc()) }
                }
            },
        }
    }
}

/// Whether the call can go straight to the local service, without comparing candidates.
#[inline(always)]
fn runs_locally(spec: &CallSpec<'_>, own_node: &CallingNode, served: &ServedService) -> bool {
    let is_plain =
        matches!(spec.target, CallTarget::Unsaid) && !spec.hedge && spec.options.is_plain();
    is_plain
        && spec.defaults().prefers_local
        && !is_local_in_doubt(spec)
        && !own_node.routing.is_used()
        || matches_local(spec, own_node, served)
}

/// Like [`runs_locally`], for a call with options, a target or a selector.
#[inline(never)]
fn matches_local(spec: &CallSpec<'_>, own_node: &CallingNode, served: &ServedService) -> bool {
    let is_match = match &spec.target {
        CallTarget::Node(id) => *id == own_node.id(),
        CallTarget::Pick(_) | CallTarget::Among(_) => false,
        CallTarget::Unsaid => {
            spec.policy().prefers_local()
                && !is_local_in_doubt(spec)
                && !(CallRouting::may_apply(spec, own_node)
                    && CallRouting::rules(spec, own_node).is_some())
                && spec.selector().is_none_or(|selector| {
                    // A selector that the topology does not know is rejected wherever it is used.
                    let is_known =
                        |own: Arc<DeclaredTopology>| own.topology.check(selector).is_ok();
                    selector.matches(&own_node.name, &own_node.tags)
                        && own_node.declared().is_none_or(is_known)
                })
        }
    };
    let version = spec.shared.options.requirement();
    is_match
        && !spec.hedge
        && spec.options.failover_if().is_none()
        && version.is_none_or(|version| version.takes(served.version()))
}
