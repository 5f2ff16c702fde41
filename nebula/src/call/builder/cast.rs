//! Casts: fire-and-forget calls.
//!
//! The caller waits for a [credit](crate::call::plan::credits), and polls the call once. A call that
//! is pending has started, and is [detached](crate::call::background::detached) with its credits.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::rpc::CastTerms;
use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use crate::call::attempt::local::LocalStart;
use crate::call::background::CastCountGuard;
use crate::call::background::detached::{Detachable, Detached};
use crate::call::error::CallError;
use crate::call::error::attempt::Executed;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::options::headers::is_actor_waiting;
use crate::call::options::not_a_future::not_a_future;
use crate::call::options::via;
use crate::call::plan::Delivery;
use crate::call::plan::calling_node::{CallingNode, in_runtime, spawn};
use crate::call::plan::credits::{Credit, CreditWait, Window, flow_of};
use crate::call::plan::observe::{in_span, observe_call, outcome_of_error};
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::spec::{CallSpec, UnsentCall};
use crate::call::plan::start::CallStart;
use crate::call::unicast::driver::CallDriver;
use crate::call::unicast::future::{CallDispatch, UnicastState};
use crate::contract::context::current_service;
use crate::contract::info::policy::Policy;
use crate::contract::info::sticky_key::StickyKey;
use crate::contract::payload::method::Method;
use crate::contract::payload::values::{CallPayload, CallValues};

/// The default `max_in_flight` for an actor, so that a slow one leaves the credits of its node to
/// the others, and a call does not wait long behind its casts.
const ACTOR_SHARE: usize = 32;
/// An actor that waits for its share may be the one that must drain it, so it waits only where the
/// default mailbox would overflow.
const NESTED_ACTOR_SHARE: usize = 1024;

/// A fire-and-forget call of the method `M`: see [`Call::cast`](crate::Call::cast).
///
/// # Cancel safety
///
/// If the future is dropped, the cast is either not sent or runs as usual.
#[must_use = "a call does nothing until it is awaited"]
pub struct Cast<'a, M: Method> {
    call: UnsentCall<'a, M>,
    max_in_flight: Option<usize>,
}

impl<'a, M: Method> Cast<'a, M> {
    pub(crate) fn new(call: UnsentCall<'a, M>) -> Self {
        Self { call, max_in_flight: None }
    }

    /// Waits until fewer than `calls` (at least 1) such casts from this node to the same service and
    /// actor are in flight. The timeout starts after that wait.
    ///
    /// The cast still needs a [credit](crate::Call::cast) of its provider. The default
    /// is 32 for an actor, and otherwise no limit besides the credits. Set it if several providers
    /// share a database. Only casts with the same number count together, and a client without a node
    /// ignores it. An actor that casts to itself must not use it.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global, keyed)]
    /// # trait Meter { #[api] async fn record(&mut self, value: u32); }
    /// # async fn example(meters: MeterClient) -> nebula::Result<()> {
    /// for value in 0..100_000 {
    ///     meters.key("hall").record(value).cast().max_in_flight(32).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn max_in_flight(self, calls: usize) -> Self {
        Self { max_in_flight: Some(calls), ..self }
    }
}

not_a_future!([M: Method] Cast<'a, M>);

impl<'a, M: Method> IntoFuture for Cast<'a, M> {
    type Output = Result<(), CallError>;
    type IntoFuture = BoxFuture<'a, Result<(), CallError>>;

    fn into_future(self) -> Self::IntoFuture {
        let UnsentCall { spec, args, input } = self.call;
        cast(spec, Box::new(CallValues::<M>::new(args, input)), self.max_in_flight)
    }
}

impl<M: Method> fmt::Debug for Cast<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Cast").field(&self.call).finish()
    }
}

fn cast(
    mut spec: CallSpec<'_>,
    mut payload: Box<dyn CallPayload>,
    max_in_flight: Option<usize>,
) -> BoxFuture<'_, Result<(), CallError>> {
    async move {
        let mut span = observe_call(&mut spec, &mut *payload, "cast");
        let started = {
            let node = spec.node();
            let begin = pin!(begin(&mut spec, &mut *payload, max_in_flight));
            in_span(span.as_deref_mut(), in_runtime(node, begin)).await
        };
        if let (Err(error), Some(span)) = (&started, &mut span) {
            span.fail(outcome_of_error(error), error.failure_message());
        }

        let Begun { call, credits, needs_task } = started?;
        let call = match span {
            None => call,
            // The span is detached together with the call.
            Some(span) => UnicastState::Observed(Box::new((call, *span))),
        };
        let node = spec.node();
        let counts = node.as_ref().map(|node| Arc::clone(&node.background.counts));
        let count = CastCountGuard::new(counts, spec.method.clone());
        RunningCast { call, payload, credits, count, was_sent: false }.start(node, needs_task)
    }
    .boxed()
}

/// A cast that has its credits, and has not been polled.
struct Begun {
    call: UnicastState<'static>,
    /// The credits of `max_in_flight` and of the provider.
    credits: [Option<Credit>; 2],
    needs_task: bool,
}

/// Routes the cast, and takes its credits. The waits are boxed, which keeps this future small.
async fn begin(
    spec: &mut CallSpec<'_>,
    payload: &mut dyn CallPayload,
    max_in_flight: Option<usize>,
) -> Result<Begun, CallError> {
    spec.is_cast = true;
    let (mut start, precheck) = CallStart::now(spec);
    precheck.inspect_err(|error| spec.record_failure(error))?;
    let (service, method) = spec.method.names();
    via::restart_for_cast(&mut start.headers, service, method);
    let terms = terms(spec, &start);
    let mut now = start.started;

    let mut share = None;
    if let Some(window) = share_window(spec, max_in_flight) {
        let is_head = false;
        share = window.take(is_head, now).ok();
        if share.is_none() {
            let wait = CreditWait::new(spec, start.started, terms.timeout());
            let credit = async move { wait.bound(&window, window.acquire()).await }.boxed().await;
            share = Some(credit.inspect_err(|error| spec.record_failure(error))?);

            // The search for a provider has a whole timeout after that wait.
            CallStart { started: now, time_budget: start.time_budget, .. } = CallStart::now(spec).0;
        }
    }

    let (mut driver, is_local) = new_driver(spec, start, terms, payload);
    let Some(node) = spec.client_state.backend.node() else {
        // The calls to an actor keep their order only through their first poll.
        let needs_task = current_service().is_some() && !spec.policy().is_pinned();
        return Ok(Begun { call: UnicastState::Driven(driver), credits: [None, None], needs_task });
    };

    // Handlers that cast to each other would otherwise nest their first polls on one stack.
    let needs_task = driver.call().local.is_some() && current_service().is_some();
    let mut credit = None;
    if is_local {
        driver.use_local(node)?;
        credit = driver.take_credit(node, terms, None, now).ok();
    }

    // Routing finds only members, so a hidden node or a leaf waits for its own service.
    let stays_local = is_local && node.mesh.is_hidden();
    if credit.is_none() && !stays_local {
        let mut pick = spec.take_pick();
        let has_picker = pick.is_some();
        let is_known = driver.use_known_candidates(&mut pick);
        let is_known = is_known.inspect_err(|error| spec.record_failure(error))?;
        if !is_known {
            driver = driver.search(None, pick).await?;
        }
        if has_picker || !is_known {
            now = Instant::now();
        }
        credit = driver.take_credit(node, terms, None, now).ok();
    }
    let credit = match credit {
        Some(credit) => credit,
        None => {
            let wait = CreditWait::new(spec, driver.call().started, terms.timeout());
            let credit;
            (driver, credit) =
                driver.wait_for_credit(node, terms, wait, payload, stays_local).boxed().await?;
            now = Instant::now();
            credit
        }
    };

    driver.use_credit(&credit, terms, now);
    if needs_task {
        driver.take_ticket();
    }
    let call = if driver.has_earlier_calls() {
        UnicastState::Searching(driver.wait_for_earlier_calls())
    } else {
        UnicastState::Driven(driver)
    };
    Ok(Begun { call, credits: [share, Some(credit)], needs_task })
}

/// Creates the driver, and says whether the cast prefers the local service. Without a node, the cast
/// needs no credit, and its attempt is ready.
fn new_driver(
    spec: &CallSpec<'_>,
    start: CallStart,
    terms: CastTerms,
    payload: &mut dyn CallPayload,
) -> (Box<CallDriver>, bool) {
    let mut call = OutgoingCall::new(spec, start, spec.types_key(payload), Delivery::Unicast);
    let is_local;
    (call.local, is_local) = match CallDispatch::choose(spec) {
        CallDispatch::Cluster { local } => (local, false),
        CallDispatch::Local { local_node: Some(_), served, .. } => (Some(served.into_arc()), true),
        CallDispatch::Local { local_node: None, served, .. } => {
            call.headers.set_field(&terms);
            call.restart_as_cast(call.started);
            let start = LocalStart::New(None);
            return (CallDriver::local(call, served.into_arc(), start, payload), true);
        }
    };
    (CallDriver::new(call), is_local)
}

/// The terms of a cast, without its window.
fn terms(spec: &CallSpec<'_>, start: &CallStart) -> CastTerms {
    let defaults = spec.defaults().limits;
    let limits =
        defaults.with(spec.options.timeout, spec.options.max_extensions).unwrap_or(defaults);

    // A handler can pass on a longer timeout, except to an actor. It never shortens the timeout.
    let inherited =
        (!spec.policy().is_pinned()).then(|| start.time_budget.deadline() - start.started);
    let timeout = limits.timeout().max(inherited.unwrap_or_default());

    let node = spec.client_state.backend.node().map(|node| node.id());
    let node = node.and_then(|id| id.as_bytes().first_chunk().copied()).unwrap_or_default();
    CastTerms {
        timeout_ms: timeout.as_millis().try_into().unwrap_or(u32::MAX),
        extensions: limits.extensions(),
        flow: u32::from_le_bytes(node) ^ flow_of(&spec.method, spec.policy()) as u32,
        window: 0,
    }
}

/// The window of `max_in_flight`. Its credit precedes the provider's, so that the casts to a slow actor
/// do not hold the credits of its node.
fn share_window(spec: &CallSpec<'_>, max_in_flight: Option<usize>) -> Option<Arc<Window>> {
    let key = if let Policy::Pinned(key) = spec.policy() { Some(key.as_u64()) } else { None };
    let default = key.map(|_| if is_actor_waiting() { NESTED_ACTOR_SHARE } else { ACTOR_SHARE });
    let (node, size) = spec.client_state.backend.node().zip(max_in_flight.or(default))?;

    let hash = StickyKey::of(&(spec.method.names().0, key, size)).as_u64();
    Some(node.cast_windows.get(hash, None, size))
}

/// A cast from its first poll to its end. Dropping it returns its credits.
struct RunningCast {
    call: UnicastState<'static>,
    payload: Box<dyn CallPayload>,
    count: CastCountGuard,
    was_sent: bool,
    credits: [Option<Credit>; 2],
}

impl RunningCast {
    /// Polls the call once, unless it `needs_task`, and detaches it. The caller sees an error only if
    /// nothing has run.
    fn start(mut self, node: Option<Arc<CallingNode>>, needs_task: bool) -> Result<(), CallError> {
        if node.as_ref().is_some_and(|node| node.background.has_stopped()) {
            return Err(CallError::Cancelled(AttemptLog::default()));
        }

        let detached = Detached::new();
        let waker = Waker::from(Arc::clone(&detached));
        let mut cx = Context::from_waker(&waker);
        let polled =
            if needs_task { Poll::Pending } else { self.call.poll(&mut *self.payload, &mut cx) };
        let polled = match polled {
            Poll::Ready(Err(error)) if error.executed() == Executed::No => return Err(error),
            polled => polled,
        };

        self.count.start();
        self.was_sent = self.call.driver().is_some();
        match (polled, node) {
            (Poll::Ready(result), _) => self.finish(result.map(|()| Instant::now())),
            (Poll::Pending, Some(node)) => detached.run(self, node),
            (Poll::Pending, None) => spawn(self.boxed()),
        }
        Ok(())
    }

    /// Records the time of the answer, or the error.
    fn finish(&mut self, result: Result<Instant, CallError>) {
        for credit in self.credits.iter_mut().flatten() {
            credit.outcome = Some(result.as_ref().ok().copied());
        }
        self.count.finish(result.map(drop));
    }
}

impl Future for RunningCast {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        let polled = this.call.poll(&mut *this.payload, cx);

        // A cast that searches for candidates again has been turned away by its provider.
        let driver = this.call.driver();
        this.was_sent |= driver.is_some();
        if polled.is_pending() && driver.map_or(this.was_sent, CallDriver::is_stalled) {
            this.credits.iter().flatten().for_each(|credit| credit.window.note_stall());
        }
        polled.map(|result| this.finish(result.map(|()| Instant::now())))
    }
}

impl Detachable for RunningCast {
    fn poll_in_place(&mut self, _: &Context<'_>) -> Poll<()> {
        if let UnicastState::Driven(driver) = &mut self.call
            && let Some(answered_at) = ready!(driver.poll_cast_in_place(self.credits[1].as_ref()))
        {
            self.call = UnicastState::Finished;
            self.finish(Ok(answered_at));

            // A destructor of the arguments must not unwind into the connection's task.
            let clear = || self.payload.values().map(|values| values.clear());
            catch_unwind(AssertUnwindSafe(clear)).discard("the cast has succeeded");
        }
        Poll::Ready(())
    }

    fn is_parked(&self) -> bool {
        matches!(&self.call, UnicastState::Driven(driver) if driver.is_parked)
    }

    fn is_finished(&self) -> bool {
        matches!(self.call, UnicastState::Finished)
    }
}
