//! The thread-local state that calls inherit from the handler that makes them.
//!
//! Three types carry that state:
//!
//! - `CurrentCall` is the content of the cell. It creates the control on first use, and a `Context`
//!   without a control takes it from there.
//! - `HandlerScope` owns the `CurrentCall` between polls, and swaps it into the cell for each poll.
//! - `OuterCall` is the copy that a nested call reads from the cell when it starts.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use macula::rpc::{CallControl, DeadlineBudget, Headers};
use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use super::header_reads::HeaderReads;
use crate::contract::info::ServiceInfo;

/// The content of the thread-local cell while a handler is polled.
pub(super) struct CurrentCall {
    time_budget: DeadlineBudget,
    pub(super) control: Option<CallControl>,
    /// Whether the handler was dropped before it had a control. A control that destructors or hooks
    /// create later starts out cancelled.
    is_dropped: bool,
    /// Whether the handler has called [`outlive_caller`], which a later control must learn.
    outlives_caller: bool,
    /// The trace headers that calls inherit.
    inherited_headers: Headers,
    service: Option<&'static ServiceInfo>,
    /// Set while the reply cache waits for the reply, to record which headers the reply depends on.
    pub(super) header_reads: Option<HeaderReads>,
}

impl CurrentCall {
    pub(super) fn control(&mut self) -> &CallControl {
        self.control.get_or_insert_with(|| {
            let control = CallControl::new(self.time_budget);
            if self.is_dropped {
                control.cancel();
            } else if self.outlives_caller {
                control.outlive_caller();
            }
            control
        })
    }

    fn deadline(&self) -> Instant {
        self.control.as_ref().map_or(self.time_budget.deadline(), CallControl::deadline)
    }
}

thread_local! {
    static CURRENT_CALL: RefCell<Option<CurrentCall>> = const { RefCell::new(None) };
}

/// Accesses the state of the handler that is polled on this thread; `None` outside of handlers.
// Inlined because benchmarks count the instructions of starting a call.
#[inline(always)]
pub(super) fn with_call_state<R>(access: impl FnOnce(&mut CurrentCall) -> R) -> Option<R> {
    CURRENT_CALL.try_with(|cell| cell.borrow_mut().as_mut().map(access)).ok().flatten()
}

/// Lets the handler that is polled on this thread run on if its caller leaves.
#[inline]
pub(crate) fn outlive_caller() {
    with_call_state(|state| {
        state.outlives_caller = true;
        if let Some(control) = &state.control {
            control.outlive_caller();
        }
    });
}

/// The name of the service whose handler is polled on this thread.
pub(crate) fn current_service() -> Option<&'static str> {
    with_call_state(|state| state.service).flatten().map(ServiceInfo::service_name)
}

/// Reads the service and the inherited headers of the handler that is polled on this thread.
pub(crate) fn with_current_call<R>(
    access: impl FnOnce(Option<&ServiceInfo>, &Headers) -> R,
) -> Option<R> {
    with_call_state(|state| access(state.service, &state.inherited_headers))
}

/// A snapshot of the state that a new call inherits from the handler running on this thread.
#[derive(Clone, Debug)]
pub(crate) struct OuterCall {
    /// The upper bound on the call's deadline.
    pub(crate) deadline: Instant,
    /// Whether the outer handler was stopped already, which cancels its calls.
    pub(crate) cancelled: bool,
    /// The trace headers of the outer call, if it has a trace.
    pub(crate) inherited_headers: Headers,
}

impl OuterCall {
    /// Reads only the deadline.
    pub(crate) fn deadline() -> Option<Instant> {
        with_call_state(|state| state.deadline())
    }

    /// Reads the state of this thread; `None` outside of handlers.
    #[inline]
    pub(crate) fn current() -> Option<Self> {
        // Fast path for calls outside of handlers. Unlike the closure below, this one is small
        // enough to be inlined into each call.
        with_call_state(|_| ())?;
        with_call_state(|state| Self {
            deadline: state.deadline(),
            cancelled: !state.outlives_caller
                && (state.is_dropped
                    || state.control.as_ref().is_some_and(CallControl::is_stopped)),
            inherited_headers: state.inherited_headers.clone(),
        })
    }
}

/// The state that the calls of one handler inherit. It is entered for each poll of the handler.
///
/// While the scope is entered, its state is in the thread-local cell, and this field holds the
/// cell's previous content instead.
#[derive(Default)]
pub(crate) struct HandlerScope(Option<CurrentCall>);

impl HandlerScope {
    /// The scope of the handler of a call. Calls made inside it inherit these trace headers.
    #[inline]
    pub(crate) fn new(
        time_budget: DeadlineBudget,
        control: Option<CallControl>,
        inherited_headers: Headers,
    ) -> Self {
        Self(Some(CurrentCall {
            time_budget,
            control,
            is_dropped: false,
            outlives_caller: false,
            inherited_headers,
            service: None,
            header_reads: None,
        }))
    }

    /// Sets the service that the handler belongs to.
    #[inline]
    pub(crate) fn set_service(&mut self, service: &'static ServiceInfo) {
        if let Some(state) = &mut self.0 {
            state.service = Some(service);
        }
    }

    /// The headers that the handler's calls inherit.
    #[inline]
    pub(crate) fn headers(&self) -> Headers {
        self.0.as_ref().map_or_else(Headers::new, |state| state.inherited_headers.clone())
    }

    /// The call's control, if it has one yet.
    pub(crate) fn existing_control(&self) -> Option<&CallControl> {
        self.0.as_ref()?.control.as_ref()
    }

    /// The call's control, created on first use. `None` while the scope is entered.
    pub(crate) fn control(&mut self) -> Option<CallControl> {
        Some(self.0.as_mut()?.control().clone())
    }

    /// Ends the call after the handler has returned: it can no longer be extended. Returns the
    /// reply headers.
    #[inline]
    pub(crate) fn end(&self) -> Headers {
        let control = self.0.as_ref().and_then(|state| state.control.as_ref());
        control.map_or_else(Headers::new, CallControl::end)
    }

    /// Runs `poll` inside the scope and catches its panic. Restores the previous scope afterwards.
    // Unless this function and the next are inlined, in-process calls take 5 % more instructions.
    #[inline(always)]
    pub(crate) fn enter<R>(&mut self, poll: impl FnOnce() -> R) -> thread::Result<R> {
        self.swap();
        let result = catch_unwind(AssertUnwindSafe(poll));
        self.swap();
        result
    }

    /// Swaps this scope with the thread's. Two calls cancel out, and a call during thread exit is a
    /// no-op.
    #[inline(always)]
    fn swap(&mut self) {
        CURRENT_CALL
            .try_with(|cell| std::mem::swap(&mut *cell.borrow_mut(), &mut self.0))
            .discard("fails only while the thread exits");
    }

    /// Cancels the call after the handler was dropped. If the call has no control yet, a control
    /// that is created later, during the drop, starts out cancelled.
    pub(crate) fn cancel(&mut self) {
        match &mut self.0 {
            Some(CurrentCall { control: Some(control), .. }) => control.cancel(),
            Some(state) => state.is_dropped = true,
            None => {}
        }
    }
}
