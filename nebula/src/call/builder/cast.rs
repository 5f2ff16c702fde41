//! Casts: fire-and-forget calls.
//!
//! Candidate nodes are resolved first, as for any other call. A spawned task then makes the call,
//! and reports after its first poll whether the call has started.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::rpc::MAX_EXTENSIONS;
use nebula_util::discard::Discard as _;
use tokio::sync::oneshot;

use super::shared_window::{declared_concurrency, shared_window};
use crate::call::attempt::local::LocalStart;
use crate::call::background::CastCountGuard;
use crate::call::error::CallError;
use crate::call::error::attempt::Executed;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::method::CalledMethod;
use crate::call::options::headers::is_actor_waiting;
use crate::call::options::not_a_future::not_a_future;
use crate::call::options::via;
use crate::call::plan::CallPlan;
use crate::call::plan::calling_node::{CallingNode, in_runtime, spawn};
use crate::call::plan::cast_window::{CastOutcome, MAX_METHOD_WINDOW, Slot, SlotWait, Window};
use crate::call::plan::observe::{in_span, observe_call, outcome_of_error};
use crate::call::plan::spec::{CallSpec, UnsentCall};
use crate::call::plan::start::CallStart;
use crate::call::unicast::driver::CallDriver;
use crate::call::unicast::future::{CallDispatch, UnicastState};
use crate::contract::context::current_service;
use crate::contract::fields::CastTerms;
use crate::contract::info::limits::CallTimeLimits;
use crate::contract::info::policy::Policy;
use crate::contract::payload::method::Method;
use crate::contract::payload::values::{CallPayload, CallValues};

/// The pinned casts in flight with one key. Few, so that a call does not wait long behind them.
const KEY_WINDOW: usize = 32;
/// The pinned casts in flight to a service on one node: well below the default `max_calls_per_peer`.
const HOST_WINDOW: usize = 2048;
/// The casts in flight to a plain method, per provider, unless its contract has `max_concurrent`.
/// Few, so that they finish within their timeout even if they run one at a time.
const METHOD_WINDOW: usize = 32;
/// An actor that waits for a window may be the one that must drain it, so it waits only where the
/// default mailbox would overflow.
const NESTED_KEY_WINDOW: usize = 1024;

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

    /// Applies backpressure: waits until fewer than `calls` (at least 1) such casts from this node
    /// to the same service and actor are in flight. The timeout starts after that wait.
    ///
    /// This replaces the default window: that of an actor, or that of each provider of another
    /// service. [`Call::cast`](crate::Call::cast) describes both.
    ///
    /// Choose a number that the receiver can queue and handle within the timeout, from all senders
    /// together. Further casts to a plain service are lost after `Ok`. Only casts with the same
    /// number share a window, and a client without a node has none. An actor that casts to itself
    /// must not use it.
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
        let begin = in_runtime(spec.node(), begin(&mut spec, &mut *payload, max_in_flight));
        let started = in_span(span.as_mut(), begin).await;
        if let (Err(error), Some(span)) = (&started, &mut span) {
            span.fail(outcome_of_error(error), error.failure_message());
        }

        let (call, slots) = started?;
        let call = match span {
            None => call,
            // The span moves to the task together with the call.
            Some(span) => UnicastState::Observed(Box::new((call, span))),
        };
        send(call, payload, spec.method.clone(), spec.node(), slots).await
    }
    .boxed()
}

/// Takes the cast's slots, and finds its candidates. The call is not cancelled when the calling
/// handler exits, and its reply headers are dropped.
async fn begin(
    spec: &mut CallSpec<'_>,
    payload: &mut dyn CallPayload,
    max_in_flight: Option<usize>,
) -> Result<(UnicastState<'static>, Vec<Slot>), CallError> {
    spec.is_cast = true;
    let wait = SlotWait::new(spec);
    let mut slots = take_unrouted_slots(spec, &wait, max_in_flight).await?;

    let mut size = method_window(spec).filter(|_| max_in_flight.is_none());
    if let Some(window) = size.and_then(|size| own_window_if_hidden(spec, size)) {
        slots.push(wait.acquire(spec, window).await?);
        size = None;
    }

    if let Some(window) = size.and_then(|size| shared_window(spec, size)) {
        slots.push(wait.acquire(spec, window).await?);
    }

    let (mut start, precheck) = CallStart::now(spec);
    precheck.inspect_err(|error| spec.record_failure(error))?;
    let (service, method) = spec.method.names();
    via::restart_for_cast(&mut start.headers, service, method);

    if spec.policy().is_pinned() && spec.client_state.handler_context.is_none() {
        let defaults = spec.defaults().limits;
        let options = &spec.options;
        let mut limits = defaults.with(options.timeout, options.max_extensions).unwrap_or(defaults);
        // Only a node has the windows that bound what the mailbox must admit.
        if spec.client_state.backend.node().is_some() {
            let terms = CastTerms { timeout: limits.timeout(), extensions: limits.extensions() };
            start.headers.set_field(&terms);
            limits = CallTimeLimits::new(terms.timeout, MAX_EXTENSIONS);
        }
        // A message to an actor inherits no deadline, or a chain of messages would end with it.
        start.time_budget = limits.budget(start.started, None);
    }

    let mut plan = CallPlan::new(spec, start, spec.types_key(payload));
    plan.cancellation = None;
    plan.metadata = None;

    plan.local = match CallDispatch::choose(spec) {
        CallDispatch::Cluster { local, .. } => local,
        CallDispatch::Local { local_node, served, .. } => {
            let window = local_node.zip(size);
            let window = window.map(|(node, size)| plan.window(node, Some(node.id()), size));
            let slot = window.as_ref().and_then(Window::try_acquire);
            // If the local window is full, the cast is routed like any other.
            if slot.is_some() || window.is_none() {
                let start = LocalStart::New(None);
                let driver =
                    CallDriver::local(plan, served.into_arc(), spec.node(), start, payload);
                slots.extend(slot);
                return Ok((UnicastState::Driven(driver), slots));
            }
            Some(served.into_arc())
        }
    };

    let mut driver = CallDriver::new(spec.node(), plan);
    let mut pick = spec.take_pick();
    if driver.has_earlier_calls() {
        return Ok((UnicastState::Searching(driver.wait_for_earlier_calls()), slots));
    }

    if !driver.use_known_candidates(&mut pick).inspect_err(|error| spec.record_failure(error))? {
        driver = driver.search(None, pick).await?;
    }
    if let Some((node, size)) = spec.node().zip(size) {
        driver = driver.take_slot((&node, spec), size, &wait, &mut slots).await?;
    }
    Ok((UnicastState::Driven(driver), slots))
}

/// Takes the slots that do not depend on load balancing. That of the key comes first, so that the
/// senders of one hot key do not fill the window of its node.
async fn take_unrouted_slots(
    spec: &mut CallSpec<'_>,
    wait: &SlotWait,
    max_in_flight: Option<usize>,
) -> Result<Vec<Slot>, CallError> {
    let mut slots = Vec::new();
    let Some(node) = spec.node() else { return Ok(slots) };
    let key = if let Policy::Pinned(key) = spec.policy() { Some(key.as_u64()) } else { None };
    let is_nested = is_actor_waiting();

    let default = if is_nested { NESTED_KEY_WINDOW } else { KEY_WINDOW };
    if let Some(size) = max_in_flight.or(key.map(|_| default)) {
        let window = node.cast_windows.get((spec.method.names().0, "actor", key), size);
        slots.push(wait.acquire(spec, window).await?);
    }

    if key.is_some() && !is_nested {
        let window =
            node.cast_windows.get((spec.method.names().0, spec.first_choice()), HOST_WINDOW);
        slots.push(wait.acquire(spec, window).await?);
    }
    Ok(slots)
}

/// The size of each provider's window, if the cast goes to a plain service and may wait.
fn method_window(spec: &CallSpec<'_>) -> Option<usize> {
    // A handler may hold the slot or the window for which it would wait.
    let is_in_handler = current_service().is_some() || spec.client_state.handler_context.is_some();
    let size =
        declared_concurrency(spec).map_or(METHOD_WINDOW, |limit| limit.min(MAX_METHOD_WINDOW));
    (!is_in_handler && !spec.policy().is_pinned()).then_some(size)
}

/// The window of the own service of a hidden node or a leaf, if the cast goes there. Such a cast
/// must wait for that window, because routing finds only members, or the providers behind a hub.
fn own_window_if_hidden(spec: &CallSpec<'_>, size: usize) -> Option<Arc<Window>> {
    let node = spec.client_state.backend.node().filter(|node| node.mesh.is_hidden())?;
    let is_local = matches!(CallDispatch::choose(spec), CallDispatch::Local { .. });
    is_local.then(|| node.cast_windows.of_provider(spec.method.wire_id(), node.id(), size))
}

/// Spawns a task that makes the call, and waits until the call has begun or failed to begin.
async fn send(
    mut call: UnicastState<'static>,
    mut payload: Box<dyn CallPayload>,
    method: CalledMethod,
    local_node: Option<Arc<CallingNode>>,
    slots: Vec<Slot>,
) -> Result<(), CallError> {
    let (started, started_rx) = oneshot::channel();
    let counts = local_node.as_ref().map(|local_node| Arc::clone(&local_node.background.counts));
    let mut count_guard = CastCountGuard::new(counts, method);
    let sender = local_node.clone();

    let task = async move {
        // A call that is pending after its first poll has started.
        let mut started = Some(started);
        let mut is_proxied = false;
        let result = poll_fn(|cx| {
            is_proxied |= call.is_proxied();
            let polled = call.poll(&mut *payload, cx);
            if polled.is_pending()
                && let Some(started) = started.take()
            {
                count_guard.start();
                started.send(Ok(())).discard("a cast outlives its caller");
            }
            polled
        });
        let result = result.await;
        let outcome = outcome_of(&result, is_proxied, sender.as_deref());
        // In reverse, so that a cast that gets a shared slot does not find its provider full.
        slots.into_iter().rev().for_each(|slot| slot.finish(outcome));
        let Some(started) = started else { return count_guard.finish(result) };

        // The first poll has finished the call. The caller sees the error only if nothing has run.
        let reported = match result {
            Err(error) if error.executed() == Executed::No => Err(error),
            result => {
                count_guard.start();
                count_guard.finish(result);
                Ok(())
            }
        };
        started.send(reported).discard("a cast outlives its caller");
    };
    match local_node {
        Some(local_node) => local_node.background.run(task),
        None => spawn(task.boxed()),
    }

    // The node has shut down in the meantime, which cancelled the task.
    started_rx.await.unwrap_or(Err(CallError::Cancelled(AttemptLog::default())))
}

fn outcome_of(
    result: &Result<(), CallError>,
    is_proxied: bool,
    sender: Option<&CallingNode>,
) -> CastOutcome {
    let Err(error) = result else { return CastOutcome::Answered };
    let node = error.attempts().last().and_then(|attempt| attempt.node);
    // Behind a proxy, the sender cannot tell a hung handler from a lost node.
    let is_lost = matches!(error, CallError::Disconnected(_))
        || (is_proxied && matches!(error, CallError::Deadline(_)))
        || node.zip(sender).is_some_and(|(node, sender)| sender.mesh.peer(&node).suspect);
    if is_lost { CastOutcome::Lost } else { CastOutcome::Failed }
}
