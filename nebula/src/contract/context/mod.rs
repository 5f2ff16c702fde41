//! Contains [`Context`], which describes the call that a handler serves, and the state that calls
//! made inside the handler inherit.
//!
//! Propagation is implicit. While a handler's future is polled, its deadline and cancellation are
//! in a thread-local cell. Calls that start on this thread read that cell. Spawned tasks do not
//! inherit the cell; there, a client created with `within(cx)` propagates them.
//!
//! An in-process call allocates its [`CallControl`] lazily. The control holds an extendable
//! deadline and a cancellation token. A handler that returns without waiting needs neither.
//!
//! A call is *cancelled* when its caller leaves, and *stopped* when its handler is dropped. Only a
//! stop affects the handler's own calls, because a handler may outlive its caller.

pub(crate) mod errors;
mod extras;
pub(crate) mod header_reads;
mod scope;
pub(crate) mod trace;

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::admission::Priority;
use macula::rpc::{CallControl, DeadlineBudget, Field, Headers, NotExtended};
use nebula_util::discard::Discard as _;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::errors::ExtendError;
use self::scope::with_call_state;
pub(crate) use self::scope::{
    HandlerScope, OuterCall, current_service, outlive_caller, with_current_call,
};
use self::trace::TraceContext;
use crate::contract::fields::InheritedDeadline;
use crate::contract::info::limits::{CallTimeLimits, EXTENSIONS_DEFAULT, TIMEOUT_DEFAULT};
use extras::ContextExtras;
pub(crate) use extras::ReplyHeadersGuard;

/// The call that a handler serves: its caller, its deadline, and whether it was cancelled.
///
/// A method takes it as `cx: &Context`, the first parameter after `&self`. Clone it to move it into
/// a task.
pub struct Context {
    caller: Option<Arc<Caller>>,
    /// The call's initial deadline and extension limits.
    time_budget: DeadlineBudget,
    /// Unless it is set at the start, `shared_control` fills it from the handler's scope.
    control: OnceLock<CallControl>,
    /// Whether this clone was made on a thread that does not run the handler. It then has a
    /// separate control, which does not affect the call.
    is_detached_clone: bool,
    /// Whether a plugin may drop the handler and reply instead, while the call continues.
    is_preemptible: bool,
    headers: Headers,
    /// Rarely used state, such as the span and the extensions. Allocated on first use.
    extras: Option<Box<ContextExtras>>,
}

impl Context {
    /// Creates a context outside any call, for invoking a handler directly.
    ///
    /// The context has no caller, is never cancelled, and expires after `timeout` (capped at 24
    /// hours). It can be extended like a call with default options: ten times, to at most eleven
    /// times the timeout. No caller is notified of an extension, and the handler is not dropped at
    /// the deadline.
    pub fn detached(timeout: Duration) -> Self {
        let time_budget =
            CallTimeLimits::new(timeout, EXTENSIONS_DEFAULT).budget(Instant::now(), None);
        // There is no scope that could create the control lazily.
        Self::new(None, time_budget, Some(CallControl::new(time_budget)), Headers::new())
    }

    /// Creates the context of a call with its request headers. If `control` is `None`, the
    /// handler's scope creates it on first use.
    #[inline]
    pub(crate) fn new(
        caller: Option<Arc<Caller>>,
        time_budget: DeadlineBudget,
        control: Option<CallControl>,
        headers: Headers,
    ) -> Self {
        let control = control.map_or_else(OnceLock::new, OnceLock::from);
        Self {
            caller,
            time_budget,
            control,
            is_detached_clone: false,
            is_preemptible: false,
            headers,
            extras: None,
        }
    }

    /// Returns the request header with this lowercase key (see
    /// [`Call::header`](crate::Call::header)). The value is not verified.
    pub fn header(&self, key: &str) -> Option<&str> {
        self.record_header_read(Some(key));
        self.headers.get(key)
    }

    /// The [priority](crate::Call::priority) of the call, which the handler's own calls inherit.
    pub fn priority(&self) -> Priority {
        Priority::from_headers(&self.headers)
    }

    /// All headers that the caller sent.
    pub fn headers(&self) -> &Headers {
        self.record_header_read(None);
        &self.headers
    }

    /// The parent span of calls made inside the handler or by a client `within` this context. It is
    /// the span in which this node serves the call, if spans are enabled, and otherwise the one
    /// that the caller sent as `traceparent`.
    pub fn trace(&self) -> Option<TraceContext> {
        self.span().copied().or_else(|| trace::parent_span(&self.headers))
    }

    /// Sets the span in which this node serves the call.
    pub(crate) fn set_span(&mut self, span: TraceContext) {
        self.extras.get_or_insert_default().span = Some(span);
    }

    pub(crate) fn span(&self) -> Option<&TraceContext> {
        self.extras.as_ref()?.span.as_ref()
    }

    /// Returns the value of this type that a plugin
    /// [inserted](crate::plugin::Inbound::insert_extension) for the handler, such as the
    /// authenticated user or the arrival time. These values never come from the caller.
    pub fn extension<T: Send + Sync + 'static>(&self) -> Option<&T> {
        self.record_extension_read();
        self.unrecorded_extension()
    }

    /// Removes a field of the request, and returns it.
    pub(crate) fn take_field<F: Field>(&mut self) -> Option<F> {
        self.headers.take_field()
    }

    /// Stores a value, and replaces an earlier one of the same type.
    pub(crate) fn insert_extension<T: Send + Sync + 'static>(&mut self, value: T) {
        self.extras.get_or_insert_default().insert(value);
    }

    /// The trace headers that calls made inside the handler inherit.
    #[inline]
    pub(crate) fn inherited_headers(&self) -> Headers {
        match self.span() {
            None => self.headers.clone(),
            Some(span) => trace::inherited(&self.headers, span),
        }
    }

    /// The node that made the call, as verified by the mesh; `None` if the client has no node.
    pub fn caller(&self) -> Option<&Caller> {
        self.record_caller_read();
        self.unrecorded_caller()
    }

    /// The time left until the deadline, zero after it. Calls made inside the handler inherit it.
    pub fn remaining(&self) -> Duration {
        self.deadline().saturating_duration_since(Instant::now())
    }

    /// The current deadline, including [extensions](Self::extend).
    pub fn deadline(&self) -> Instant {
        self.control.get().map_or(self.time_budget.deadline(), CallControl::deadline)
    }

    /// Whether the handler has started to receive or send a stream, after which the call has no
    /// deadline.
    pub(crate) fn is_streaming(&self) -> bool {
        self.control.get().is_some_and(CallControl::has_no_deadline)
    }

    /// Extends the deadline by `more`, or by as much as the limits allow. Returns the extension
    /// granted, in whole microseconds and never zero.
    ///
    /// A call may be extended up to `max_extensions` times (10 by default). Its total duration is
    /// capped at `timeout * (max_extensions + 1)`, at 24 hours, and at the deadline of the handler
    /// that made the call. Later nested calls inherit the new deadline; calls in flight keep
    /// theirs.
    ///
    /// A nested call that has its handler's deadline instead of the default timeout has received all
    /// extensions in advance. Its deadline does not move, and this method succeeds while `more`, or
    /// at least 5 s, remain. So do not call it in a loop until it fails.
    ///
    /// The extension applies on this node immediately, without a round trip: the caller allowed it
    /// in advance and is notified. If the caller's timer expires before the notification arrives,
    /// the call is [cancelled](Self::cancelled).
    ///
    /// # Errors
    ///
    /// [`ExtendError`] says why the deadline is unchanged. A failure does not count as an
    /// extension.
    pub fn extend(&self, more: Duration) -> Result<Duration, ExtendError> {
        let control = self.shared_control().filter(|_| !self.is_detached_clone);
        match control.ok_or(ExtendError::Elsewhere)?.extend(more) {
            Err(NotExtended::Latest) => self.extension_in_advance(more).ok_or(ExtendError::Latest),
            extended => Ok(extended?),
        }
    }

    /// The part of `more` that an inherited deadline already covers. `None` if the call has not
    /// inherited its deadline, or has less time left than both `more` and the default timeout.
    fn extension_in_advance(&self, more: Duration) -> Option<Duration> {
        if !self.headers.has_field::<InheritedDeadline>() {
            return None;
        }

        let remaining = self.remaining();
        let granted = Duration::from_micros(more.min(remaining).as_micros() as u64);
        (remaining >= more.min(TIMEOUT_DEFAULT)).then_some(granted)
    }

    /// Resolves when the caller has left, the handler was dropped, or the deadline has passed.
    ///
    /// A method that is not `idempotent` [keeps running](crate::guide::calls#cancellation) when its
    /// caller leaves, and can use this to return early where that is safe. Any other handler is
    /// dropped at its next await, so only a task with a clone of the context can use this. A
    /// handler that returns to its caller does not count as cancelled. Requires the time driver of
    /// the runtime.
    ///
    /// This method is cancel safe.
    pub async fn cancelled(&self) {
        let control = self.control();
        tokio::select! {
            biased;
            () = control.cancelled().cancelled() => {}
            () = control.expired() => {}
        }
    }

    /// The token that cancels the handler's own calls when it is stopped, created lazily.
    pub(crate) fn token(&self) -> CancellationToken {
        self.control().stopped().clone()
    }

    /// Returns the call's control. If this thread cannot access it, returns a detached control with
    /// the original deadline.
    pub(crate) fn control(&self) -> CallControl {
        match self.shared_control() {
            Some(control) => control.clone(),
            None => CallControl::new(DeadlineBudget::fixed(self.time_budget.deadline())),
        }
    }

    /// The control that the context shares with the handler's scope. `None` on a thread that does
    /// not run the handler, unless the control already exists.
    fn shared_control(&self) -> Option<&CallControl> {
        if self.control.get().is_none() {
            let control = with_call_state(|state| state.control().clone())?;
            self.control.set(control).discard("another thread was first");
        }
        self.control.get()
    }

    /// Another context of the same call, for plugin hooks that are polled on the handler's thread.
    /// Unlike `clone`, it does not allocate a control: both contexts get the scope's control
    /// lazily.
    pub(crate) fn local_clone(&self) -> Self {
        let &Self { time_budget, is_detached_clone, is_preemptible, .. } = self;
        let caller = self.caller.clone();
        let control = self.control.clone();
        let headers = self.headers.clone();
        let extras = self.extras.clone();
        Self { caller, time_budget, control, is_detached_clone, is_preemptible, headers, extras }
    }

    /// The state that calls made inside the handler inherit.
    pub(crate) fn scope(&self) -> HandlerScope {
        HandlerScope::new(self.time_budget, self.control.get().cloned(), self.inherited_headers())
    }
}

impl TraceContext {
    /// The parent span for a call made from the current task. Inside a handler, this equals
    /// [`Context::trace`]. `None` outside of handlers, in tasks that they have spawned, and in
    /// calls without a trace.
    ///
    /// With [OpenTelemetry](crate::guide::monitoring#opentelemetry), it is the innermost exported
    /// span, in any task.
    pub fn current() -> Option<Self> {
        trace::otel::current().or_else(Self::from_handler)
    }

    /// The span of the handler that is being polled.
    pub(crate) fn from_handler() -> Option<Self> {
        OuterCall::current()
            .and_then(|parent_call| trace::parent_span(&parent_call.inherited_headers))
    }
}

impl Clone for Context {
    /// A context of the same call, which may be moved to any thread or task.
    ///
    /// Clone it where the handler runs. If the first clone is made on another thread, which
    /// borrowed the context (as with `std::thread::scope`), it has the original deadline only, is
    /// not cancelled with the call, and cannot extend it.
    fn clone(&self) -> Self {
        // The clone may move to another thread, where the control cannot be created.
        let is_detached_clone = self.is_detached_clone || self.shared_control().is_none();
        let control = OnceLock::from(self.control());
        Self { control, is_detached_clone, ..self.local_clone() }
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("caller", &self.caller)
            .field("remaining", &self.remaining())
            .finish_non_exhaustive()
    }
}

/// The node that made a call, as verified by the mesh.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Caller {
    /// The caller's public key. The caller has proved that it holds the secret key.
    pub id: NodeId,
    /// The name that the caller announced. Names are not unique. Empty while unknown: the first
    /// calls of a new node may arrive before its announcement. If this node accepts only
    /// certificates, the caller's certificate proves its name and tags.
    pub name: Box<str>,
    /// The tags that the caller announced. Empty while unknown.
    pub tags: Arc<[Box<str>]>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn deadline() -> Option<Instant> {
        OuterCall::current().map(|inherited| inherited.deadline)
    }

    #[test]
    fn nested_handler_scope_restores_the_outer_deadline_after_a_panic() {
        let (far, near) = (Instant::now() + 9 * SECOND, Instant::now() + SECOND);
        assert_eq!(deadline(), None);
        let result =
            HandlerScope::new(DeadlineBudget::fixed(far), None, Headers::new()).enter(|| {
                assert_eq!(deadline(), Some(far));
                let panicked = HandlerScope::new(DeadlineBudget::fixed(near), None, Headers::new())
                    .enter(|| {
                        assert_eq!(deadline(), Some(near));
                        std::panic::resume_unwind(Box::new(()));
                    });
                assert!(panicked.is_err());
                assert_eq!(deadline(), Some(far));
            });
        assert!(result.is_ok());
        assert_eq!(deadline(), None);
    }

    #[test]
    fn context_clone_shares_deadline_and_cancellation_with_its_handler() {
        let first = Instant::now() + SECOND;
        let cx =
            Context::new(None, DeadlineBudget::new(first, 9 * SECOND, 3), None, Headers::new());
        let mut scope = cx.scope();
        let clone = scope.enter(|| cx.clone()).unwrap();
        assert_eq!(clone.extend(SECOND), Ok(SECOND));
        assert_eq!(scope.control().unwrap().deadline(), first + SECOND);
        assert_eq!((cx.deadline(), clone.deadline()), (first + SECOND, first + SECOND));
        assert_eq!(scope.enter(deadline).unwrap(), Some(first + SECOND));
        assert!(!clone.token().is_cancelled());
        scope.cancel();
        assert!(clone.token().is_cancelled() && cx.token().is_cancelled());
        assert_eq!(cx.extend(SECOND), Err(ExtendError::Over));
    }

    #[test]
    fn context_cloned_after_cancellation_is_cancelled_and_cannot_be_extended() {
        let time_budget = DeadlineBudget::new(Instant::now() + SECOND, 9 * SECOND, 3);
        let cx = Context::new(None, time_budget, None, Headers::new());
        let mut scope = cx.scope();
        scope.cancel();
        assert!(scope.enter(|| OuterCall::current().unwrap().cancelled).unwrap());
        let clone = scope.enter(|| cx.clone()).unwrap();
        assert!(clone.token().is_cancelled() && cx.token().is_cancelled());
        assert_eq!(clone.extend(SECOND), Err(ExtendError::Over));
    }

    #[test]
    fn extend_fails_on_another_thread_without_a_clone() {
        let cx = Context::new(
            None,
            DeadlineBudget::new(Instant::now() + SECOND, SECOND, 3),
            None,
            Headers::new(),
        );
        let elsewhere = |cx: &Context| {
            std::thread::scope(|scope| scope.spawn(|| cx.extend(SECOND)).join().unwrap())
        };
        assert_eq!(elsewhere(&cx), Err(ExtendError::Elsewhere));
        let mut scope = cx.scope();
        assert_eq!(elsewhere(&scope.enter(|| cx.clone()).unwrap()), Ok(SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_resolves_at_the_deadline() {
        let cx = Context::detached(3 * SECOND);
        let start = Instant::now();
        cx.cancelled().await;
        assert_eq!(start.elapsed().as_secs(), 3);
        assert_eq!(cx.remaining(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn detached_context_has_the_default_extension_limits() {
        let start = Instant::now();
        let cx = Context::detached(SECOND);
        let clone = cx.clone();
        let waiting = tokio::spawn(async move { clone.cancelled().await });
        // Extending a detached context does not affect the enclosing call.
        let mut outer = HandlerScope::new(
            DeadlineBudget::new(start + SECOND, 9 * SECOND, 9),
            None,
            Headers::new(),
        );
        assert_eq!(outer.enter(|| Context::detached(SECOND).extend(SECOND)).unwrap(), Ok(SECOND));
        assert_eq!(outer.control().unwrap().deadline(), start + SECOND);
        for _ in 0..9 {
            assert_eq!(cx.extend(SECOND / 2), Ok(SECOND / 2));
        }
        assert_eq!(cx.extend(Duration::ZERO), Err(ExtendError::Nothing));
        assert_eq!(
            cx.extend(9 * SECOND),
            Ok(11 * SECOND / 2),
            "the extension is capped at the limit"
        );
        assert_eq!(cx.extend(SECOND), Err(ExtendError::Spent));
        waiting.await.unwrap();
        assert_eq!(start.elapsed(), 11 * SECOND);
        assert_eq!(cx.extend(SECOND), Err(ExtendError::Over));
    }
}
