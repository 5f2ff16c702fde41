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
use tokio::task::coop::consume_budget;

use super::background::CastCountGuard;
use super::cast_window::WindowPermit;
use crate::client::attempt::local::LocalStart;
use crate::client::call_spec::{CallSpec, CallTarget, UnsentCall};
use crate::client::calling_node::{CallingNode, spawn};
use crate::client::driver::CallDriver;
use crate::client::error::CallError;
use crate::client::error::attempt::Executed;
use crate::client::error::attempt_log::AttemptLog;
use crate::client::future::{CallDispatch, UnicastState};
use crate::client::headers::is_actor_waiting;
use crate::client::method::CalledMethod;
use crate::client::not_a_future::not_a_future;
use crate::client::observe::{in_span, observe_call, outcome};
use crate::client::plan::CallPlan;
use crate::client::routing::CallRouting;
use crate::client::start::CallStart;
use crate::client::via;
use crate::context::cast_terms::CastTerms;
use crate::context::current_service;
use crate::contract::limits::CallTimeLimits;
use crate::contract::policy::Policy;
use crate::contract::sticky_key::StickyKey;
use crate::payload::method::Method;
use crate::payload::values::{CallPayload, CallValues};

/// The casts in flight to one actor. Few, so that a call does not wait long behind them.
const ACTOR_WINDOW: usize = 32;
/// The casts in flight to all actors of a service: well below the default `max_calls_per_peer`.
const SERVICE_WINDOW: usize = 2048;
/// The casts in flight to a plain method, per provider, unless its contract has `max_concurrent`.
/// Few, so that they finish within their timeout even if they run one at a time.
const METHOD_WINDOW: usize = 32;
/// The largest such window: well below the default `max_calls_per_peer`.
const MAX_METHOD_WINDOW: usize = 1024;
/// An actor that waits for a window may be the one that must drain it, so it waits only where the
/// default mailbox would overflow.
const WINDOW_BETWEEN_ACTORS: usize = 1024;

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
    pub(super) fn new(call: UnsentCall<'a, M>) -> Self {
        Self { call, max_in_flight: None }
    }

    /// Applies backpressure: waits until fewer than `calls` (at least 1) such casts from this node
    /// to the same service and actor are in flight. The timeout starts after that wait.
    ///
    /// This replaces the default window: that of an [actor](crate::NodeBuilder::cast_backpressure),
    /// or for another service, the contract's `max_concurrent` or else 32, times the providers that
    /// the cast may go to, up to 1,024. Each method has its own for each node or selector. It does
    /// not apply in a handler, or to a client `within` a handler's context, because handlers that
    /// cast to each other could deadlock. A task that a handler awaits therefore needs `within`.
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
        consume_budget().await;
        let behavior = spec.client_state.backend.node().map(|node| node.behavior);
        let has_backpressure = behavior.is_some_and(|it| {
            it.cast_backpressure && (spec.policy().is_keyed() || it.backpressure_covers_all_casts)
        });
        let mut permits = Vec::new();
        if let Some(local_node) = spec.node() {
            for window @ (target, size) in windows(&spec, max_in_flight, has_backpressure) {
                // A shared reference would not be `Send`.
                let spec = &mut spec;
                let current_size = move || {
                    let mut windows = windows(spec, max_in_flight, has_backpressure);
                    windows.find(|it| it.0 == target).map_or(size, |it| it.1)
                };
                permits.push(local_node.cast_windows.acquire(window, current_size).await);
            }
        }
        let mut span = observe_call(&mut spec, &mut *payload, "cast");
        let started =
            in_span(span.as_mut(), begin(&mut spec, &mut *payload, has_backpressure)).await;
        if let (Err(_), Some(span)) = (&started, &mut span) {
            span.finish(outcome(&started));
        }
        let call = match span {
            None => started?,
            // The span moves to the task together with the call.
            Some(span) => UnicastState::Observed(Box::new((started?, span))),
        };
        send(call, payload, spec.method.clone(), (spec.node(), permits)).await
    }
    .boxed()
}

/// The targets and sizes of the windows that a cast must pass. The actor's comes first, so that the
/// senders of one hot actor do not fill the window of its service.
fn windows(
    spec: &CallSpec<'_>,
    max_in_flight: Option<usize>,
    has_backpressure: bool,
) -> impl Iterator<Item = (u64, usize)> + use<> {
    let service = spec.method.names().0;
    let actor = if let Policy::Keyed(key) = spec.policy() { key.as_u64() } else { 0 };
    let actor_window = |size: usize| (StickyKey::of(&(service, actor, size.max(1))).as_u64(), size);
    let defaults = if !has_backpressure {
        [None, None]
    } else if !spec.policy().is_keyed() {
        [method_window(spec), None]
    } else if is_actor_waiting() {
        [Some(actor_window(WINDOW_BETWEEN_ACTORS)), None]
    } else {
        [Some(actor_window(ACTOR_WINDOW)), Some((StickyKey::of(service).as_u64(), SERVICE_WINDOW))]
    };
    let [first, second] = defaults;
    max_in_flight.map(actor_window).or(first).into_iter().chain(second)
}

/// The default window of a cast to a plain service. Each addressee has its own, so that a stalled
/// node does not delay the casts to others.
fn method_window(spec: &CallSpec<'_>) -> Option<(u64, usize)> {
    // A handler may hold the slot or the window for which it would wait.
    if current_service().is_some() || spec.client_state.handler_context.is_some() {
        return None;
    }
    let (node, names) = match &spec.target {
        CallTarget::Node(id) => (Some(id), None),
        CallTarget::Among(replicas) => (None, Some(&replicas.names)),
        CallTarget::Unset | CallTarget::Pick(_) => (None, None),
    };
    let providers = count_providers(spec);
    let is_spread = providers.is_some();
    let target = StickyKey::of(&(spec.method.wire_id(), node, names, spec.selector(), is_spread));
    let contract = spec.method.contract();
    let declared =
        contract.and_then(|(service, method)| method.concurrency().or(service.concurrency()));
    let size = declared.map_or(METHOD_WINDOW, |limit| limit as usize);
    Some((target.as_u64(), size.saturating_mul(providers.unwrap_or(1)).min(MAX_METHOD_WINDOW)))
}

/// The number of nodes among which the casts of one window are spread; at least 1. `None` if one node
/// gets them all.
fn count_providers(spec: &CallSpec<'_>) -> Option<usize> {
    let node = spec.client_state.backend.node()?;
    let is_spread = match spec.policy() {
        Policy::Sticky(_) | Policy::Keyed(_) => return None,
        Policy::RoundRobin | Policy::Random | Policy::LeastLoaded => true,
        Policy::LocalFirst => node.local_service_for(&spec.method).is_none(),
        Policy::StickyBounded(_) | Policy::Closest => false,
    };
    let has_rules =
        || CallRouting::may_apply(spec, node) && CallRouting::rules(spec, node).is_some();
    // A preferred node queues all casts, unless it has no queue.
    let queue = spec.method.contract().and_then(|(all, it)| it.queue_len().or(all.queue_len()));
    let is_shared = queue == Some(0) || (is_spread && !has_rules());
    if !is_shared || !matches!(spec.target, CallTarget::Unset) {
        return None;
    }
    let providers = node.live.nodes().serving(spec.method.names().0);
    let providers = providers.filter(|it| it.connected() && !it.draining());
    Some(providers.filter(|it| spec.selector().is_none_or(|on| it.matches(on))).count().max(1))
}

/// Finds the call's candidates. The call is not cancelled when the calling handler exits, and its
/// reply headers are dropped.
async fn begin(
    spec: &mut CallSpec<'_>,
    payload: &mut dyn CallPayload,
    has_backpressure: bool,
) -> Result<UnicastState<'static>, CallError> {
    spec.is_cast = true;
    let (mut start, precheck) = CallStart::now(spec);
    precheck.inspect_err(|error| spec.record_failure(error))?;
    via::restart_for_cast(&mut start.headers, spec.method.names());
    if spec.policy().is_keyed() && spec.client_state.handler_context.is_none() {
        let defaults = spec.defaults().limits;
        let options = &spec.options;
        let mut limits = defaults.with(options.timeout, options.max_extensions).unwrap_or(defaults);
        if has_backpressure {
            let terms = CastTerms { timeout: limits.timeout(), extensions: limits.extensions() };
            terms.write(&mut start.headers);
            limits = CallTimeLimits::new(terms.timeout, MAX_EXTENSIONS);
        }
        // A message to an actor inherits no deadline, or a chain of messages would end with it.
        start.time_budget = limits.budget(start.started, None);
    }
    let mut plan = CallPlan::new(spec, start, spec.types_key(payload));
    plan.cancellation = None;
    plan.metadata = None;
    let driver = match CallDispatch::choose(spec) {
        CallDispatch::Local { served, .. } => {
            CallDriver::local(plan, served.into_arc(), spec.node(), LocalStart::New(None), payload)
        }
        CallDispatch::Cluster { local, .. } => {
            plan.local = local;
            let mut driver = CallDriver::new(spec.node(), plan);
            let mut pick = spec.take_pick();
            if driver.has_earlier_calls() {
                return Ok(UnicastState::Searching(driver.wait_for_earlier_calls()));
            }
            if driver
                .use_known_candidates(&mut pick)
                .inspect_err(|error| spec.record_failure(error))?
            {
                driver
            } else {
                driver.search(None, pick).await?
            }
        }
    };
    Ok(UnicastState::Driven(driver))
}

/// Spawns a task that makes the call, and waits until the call has begun or failed to begin.
async fn send(
    mut call: UnicastState<'static>,
    mut payload: Box<dyn CallPayload>,
    method: CalledMethod,
    (local_node, permits): (Option<Arc<CallingNode>>, Vec<WindowPermit>),
) -> Result<(), CallError> {
    let (started, started_rx) = oneshot::channel();
    let counts = local_node.as_ref().map(|local_node| local_node.background.counts());
    let mut count_guard = CastCountGuard::new(counts, method);
    let task = async move {
        let mut started = Some(started);
        let result = poll_fn(|cx| {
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
        drop(permits);
        let Some(started) = started else { return count_guard.finish(result) };
        started
            .send(match result {
                Err(error) if error.executed() == Executed::No => Err(error),
                result => {
                    count_guard.start();
                    count_guard.finish(result);
                    Ok(())
                }
            })
            .discard("a cast outlives its caller");
    };
    match local_node {
        Some(local_node) => local_node.background.run(task),
        None => spawn(task.boxed()),
    }
    // The node has shut down in the meantime, which cancelled the task.
    started_rx.await.unwrap_or(Err(CallError::Cancelled(AttemptLog::default())))
}
