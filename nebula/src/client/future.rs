//! The future of a call to one node.

use std::fmt;
use std::hint::cold_path;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::task::coop::poll_proceed;

use crate::client::attempt::in_place::run_in_place;
use crate::client::attempt::local::LocalStart;
use crate::client::call_spec::{CallSpec, ExplicitCallTarget, UnsentCall};
use crate::client::driver::{UnicastCallDriver, UnicastCallDriverFuture, UnicastCallNextStep};
use crate::client::error::CallError;
use crate::client::error::attempt_log::AttemptLog;
use crate::client::plan::{CallTimingAndHeaders, ResolvedOptions};
use crate::client::reply::NodeRef;
use crate::client::runtime::CallingNodeState;
use crate::client::shared::NodeOrLocalService;
use crate::client::span::{CallObservers, is_observed};
use crate::service::method::{Error, Method, Value};
use crate::service::payload::{ArgsAndReply, CallValues};
use crate::service::served::ServedService;
use crate::service::shape::ShapeOf as _;
use crate::service::slot::ServedServiceRef;
use crate::service::topology_cell::TopologyWithHash;

/// The future of a [`Call`](crate::Call). Nothing happens before its first poll; dropping it cancels the call.
/// It panics if it is polled after its end.
#[must_use = "futures do nothing unless they are awaited"]
pub struct Unicast<'a, M: Method> {
    state: UnicastCallState<'a>,
    values: CallValues<M>,
}

/// The state of a call to one node, independent of its types.
pub(crate) enum UnicastCallState<'a> {
    New(CallSpec<'a>),
    Driven(Box<UnicastCallDriver>),
    /// It waits for a retry, or for candidates.
    Searching(UnicastCallDriverFuture<'a>),
    /// It has a span, or interceptors.
    Observed(Box<(UnicastCallState<'a>, CallObservers)>),
    Ended,
}

impl<'a, M: Method> Unicast<'a, M> {
    pub(crate) fn new(call: UnsentCall<'a, M>) -> Self {
        let values = CallValues::new(call.args, call.input);
        Self { state: UnicastCallState::New(call.spec), values }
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
    /// Returns the result for the caller of a call that has ended.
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

impl<'a> UnicastCallState<'a> {
    /// Polls the call. If it succeeds, its reply is in the payload.
    pub(crate) fn poll(
        &mut self,
        payload: &mut dyn ArgsAndReply,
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
        payload: &mut dyn ArgsAndReply,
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
        payload: &mut dyn ArgsAndReply,
        task: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        let Self::New(spec) = self else {
            cold_path();
            return self.poll_started(payload, task);
        };
        // Calls that end at once may be repeated without a pause, and other tasks must run meanwhile.
        // Without its guard, the budget stays spent.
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

    /// Polls a call that has begun. Separate, so that the first poll, which for most calls within
    /// this process is the last, has a small frame.
    #[inline(never)]
    fn poll_started(
        &mut self,
        payload: &mut dyn ArgsAndReply,
        task: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        let ended = loop {
            match self {
                Self::Driven(driver) => match ready!(driver.poll(payload, task)) {
                    UnicastCallNextStep::End(ended) => {
                        driver.note_failure(&ended);
                        break ended;
                    }
                    UnicastCallNextStep::StartOver(after) => {
                        self.prepare(|driver| driver.search(Some(after), None))
                    }
                    UnicastCallNextStep::Confirm => self.prepare(UnicastCallDriver::confirm),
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
                Self::New(_) | Self::Ended => panic!("a call was polled after its end"),
            }
        };
        *self = Self::Ended;
        Poll::Ready(ended)
    }

    /// Lets the driver find or ping candidates before it continues.
    #[cold]
    fn prepare(
        &mut self,
        search: impl FnOnce(Box<UnicastCallDriver>) -> UnicastCallDriverFuture<'a>,
    ) {
        if let Self::Driven(driver) = std::mem::replace(self, Self::Ended) {
            *self = Self::Searching(search(driver));
        }
    }
}

/// Begins a call, and ends it if its handler is in this process and ready at once; otherwise
/// returns the next state. Nothing is merged, cloned or moved in case it is needed later, before
/// the call turns out to go on.
// `cold_path` here and in the functions that this one calls marks the branches that do not lead
// straight to a handler. Without it the compiler considers that path, after many branches,
// unlikely, and does not inline its calls.
#[inline(always)]
fn begin<'a>(
    spec: &mut CallSpec<'a>,
    payload: &mut dyn ArgsAndReply,
    task: &mut Context<'_>,
) -> ControlFlow<Result<(), CallError>, UnicastCallState<'a>> {
    let (start, may_begin) = CallTimingAndHeaders::of(spec);
    if let Err(error) = may_begin {
        cold_path();
        return ControlFlow::Break(Err(error));
    }
    match LocalOrClusterRoute::of(spec) {
        LocalOrClusterRoute::Local { runtime, served, position } => {
            let from = match spec.method.contract() {
                Some((_, method)) if !method.runs_in_place() => {
                    cold_path();
                    LocalStart::New(None)
                }
                _ => match run_in_place((&served, position), runtime, &start, payload, task) {
                    Ok(headers) => {
                        if let Some(metadata) = spec.options.metadata() {
                            metadata.put(NodeRef::own(runtime.map(Arc::as_ref)), headers);
                        }
                        return ControlFlow::Break(Ok(()));
                    }
                    Err(from) => from,
                },
            };
            let plan = ResolvedOptions::new(spec, start, spec.types(payload));
            let driver =
                UnicastCallDriver::local(plan, served.keep(), runtime.cloned(), from, payload);
            ControlFlow::Continue(UnicastCallState::Driven(driver))
        }
        LocalOrClusterRoute::Cluster { runtime, local } => {
            let mut plan = ResolvedOptions::new(spec, start, spec.types(payload));
            plan.local = local;
            let (mut driver, mut pick) =
                (UnicastCallDriver::new(Some(Arc::clone(runtime)), plan), spec.take_pick());
            match driver.adopt_known(&mut pick) {
                Ok(true) => ControlFlow::Continue(UnicastCallState::Driven(driver)),
                Ok(false) => {
                    ControlFlow::Continue(UnicastCallState::Searching(driver.search(None, pick)))
                }
                Err(error) => ControlFlow::Break(Err(error)),
            }
        }
    }
}

/// The first step of a call.
pub(crate) enum LocalOrClusterRoute<'a> {
    /// The service of this process runs it, if it can. There may be no node.
    Local {
        runtime: Option<&'a Arc<CallingNodeState>>,
        served: ServedServiceRef<'a>,
        position: u16,
    },
    /// The candidates are found first; this node may be among them.
    Cluster { runtime: &'a Arc<CallingNodeState>, local: Option<Arc<ServedService>> },
}

impl<'a> LocalOrClusterRoute<'a> {
    #[inline(always)]
    pub(crate) fn of(spec: &CallSpec<'a>) -> Self {
        let shared = spec.shared;
        match &shared.place {
            NodeOrLocalService::Alone(served) => {
                let position = spec.method.position_in(served).unwrap_or(u16::MAX);
                Self::Local { runtime: None, served: ServedServiceRef::First(served), position }
            }
            NodeOrLocalService::Node { runtime, local } => match spec.method.find_in(local) {
                Some((served, position))
                    if !served.is_closed() && runs_locally(spec, runtime, &served) =>
                {
                    Self::Local { runtime: Some(runtime), served, position }
                }
                found => Self::Cluster { runtime, local: found.map(|(served, _)| served.keep()) },
            },
        }
    }
}

/// Whether this node runs the call if it serves the method, without comparing candidates.
#[inline(always)]
fn runs_locally(spec: &CallSpec<'_>, runtime: &CallingNodeState, served: &ServedService) -> bool {
    let is_plain =
        matches!(spec.target, ExplicitCallTarget::Unsaid) && !spec.hedge && spec.options.is_plain();
    is_plain && spec.defaults().prefers_local || matches_local(spec, runtime, served)
}

/// Like [`runs_locally`], for a call with options, a target or a selector.
#[inline(never)]
fn matches_local(spec: &CallSpec<'_>, runtime: &CallingNodeState, served: &ServedService) -> bool {
    let is_match = match &spec.target {
        ExplicitCallTarget::Node(id) => *id == runtime.id(),
        ExplicitCallTarget::Pick(_) => false,
        ExplicitCallTarget::Unsaid => {
            spec.policy().prefers_local()
                && spec.selector().is_none_or(|selector| {
                    // A selector that the topology does not know is refused wherever it is used.
                    let is_known =
                        |own: Arc<TopologyWithHash>| own.topology.check(selector).is_ok();
                    selector.matches(&runtime.name, &runtime.tags)
                        && runtime.declared().is_none_or(is_known)
                })
        }
    };
    let version = spec.shared.options.requirement();
    is_match && !spec.hedge && version.is_none_or(|version| version.takes(served.version()))
}
