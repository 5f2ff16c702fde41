//! What a call inherits from the handler that makes it: the deadline, cancellation and headers.
//!
//! A call made inside a handler is *nested*. It can have two such handlers: the one that is being
//! polled on this thread (`OuterCall`), and the one whose context the client got through `within`.
//! The earlier of their deadlines applies, and the cancellation of either. The headers come from
//! the `within` context if there is one. A multicast call also leaves a `DeadlineMargin`.

use std::future::pending;
use std::time::Duration;

use macula::rpc::{DeadlineBudget, Headers};
use tokio::time::{Instant, sleep_until};

use crate::call::error::CallError;
use crate::call::error::attempt::{Attempt, Outcome};
use crate::call::error::attempt_log::AttemptLog;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::options::headers;
use crate::call::plan::spec::CallSpec;
use crate::contract::context::{Context, OuterCall, current_service};
use crate::contract::fields::InheritedDeadline;
use crate::contract::info::is_internal_service;
use crate::contract::info::limits::TIMEOUT_MAX;

/// The margin is this fraction of the handler's remaining time, up to the maximum.
const MARGIN_DIVISOR: u32 = 10;
const MAX_MARGIN: Duration = Duration::from_millis(500);

/// The start time, deadline and headers of a call.
#[derive(Clone)]
pub(crate) struct CallStart {
    pub(crate) started: Instant,
    pub(crate) time_budget: DeadlineBudget,
    pub(crate) headers: Headers,
}

impl CallStart {
    /// Captures the start time, deadline and headers of a call that starts now. Also returns an
    /// error if the call must not start: its deadline has passed, it is cancelled, an interceptor
    /// has rejected it, or its headers cannot be sent.
    ///
    /// For most in-process calls, this is the only clock read.
    // Inlined into the function that begins a call, whose instructions are counted in the
    // benchmarks.
    #[inline(always)]
    pub(crate) fn now(spec: &CallSpec<'_>) -> (Self, Result<(), CallError>) {
        let CallSpec { client_state, options, .. } = spec;
        let limits = &spec.defaults().limits;
        let handler_context = client_state.handler_context.as_ref();
        let inherited = OuterCall::current();
        let started = Instant::now();

        // Both the handler on this thread and the handler of `within` limit the call.
        let outer_deadline = inherited.as_ref().map(|outer| outer.deadline);
        let deadlines = [outer_deadline, handler_context.map(Context::deadline)];
        let inherited_deadline = deadlines.into_iter().flatten().min();
        let timeout =
            options.timeout.or_else(|| inherited_timeout(spec, inherited_deadline?, started));
        let time_budget = match limits.with(timeout, options.max_extensions) {
            None => limits.budget(started, inherited_deadline),
            Some(overridden) => overridden.budget(started, inherited_deadline),
        };
        // Whether the timeout came from `inherited_timeout`. A field tells the callee so.
        let inherits_deadline = timeout.is_some() && options.timeout.is_none();

        let is_cancelled = inherited.as_ref().is_some_and(|outer| outer.cancelled)
            || handler_context.is_some_and(|handler| handler.token().is_cancelled());
        let trace = match handler_context {
            Some(handler) => handler.inherited_headers(),
            None => inherited.map_or_else(Headers::new, |outer| outer.inherited_headers),
        };

        // Fast path: there are no headers to merge, and nothing rejects the call.
        let is_plain = client_state.options.is_plain() && options.is_plain() && trace.is_blank();
        if is_plain && !inherits_deadline && !is_cancelled && time_budget.deadline() > started {
            return (Self { started, time_budget, headers: trace }, Ok(()));
        }

        let (mut headers, header_check) = merge_headers(spec, &trace);
        if inherits_deadline {
            headers.set_field(&InheritedDeadline);
        }

        let precheck = if is_cancelled {
            Err(CallError::Cancelled(AttemptLog::default().take(&spec.method)))
        } else if time_budget.deadline() <= started {
            Err(CallError::Deadline(AttemptLog::default().take(&spec.method)))
        } else {
            header_check
        };
        (Self { started, time_budget, headers }, precheck)
    }
}

/// Returns all the time left until the handler's `deadline`, if a nested call should get that
/// instead of the shorter default timeout. That applies only between the application's services,
/// and only if neither the client nor an attribute sets a timeout.
#[inline(never)]
fn inherited_timeout(spec: &CallSpec<'_>, deadline: Instant, now: Instant) -> Option<Duration> {
    let defaults = spec.defaults();
    let remaining = deadline.saturating_duration_since(now);

    // The upper bound excludes streaming handlers, which have no deadline.
    let is_longer = remaining > defaults.limits.timeout() && remaining <= TIMEOUT_MAX;
    // nebula's own handlers, such as those of events, may have a day, which is not passed on.
    let is_application = || {
        let has_application_caller = spec.client_state.handler_context.is_some()
            || current_service().is_some_and(|name| !is_internal_service(name));
        has_application_caller && !is_internal_service(spec.method.names().0)
    };

    let inherits = is_longer && !defaults.has_explicit_timeout && is_application();
    inherits.then_some(remaining)
}

/// Merges the headers of a call that has headers or an inherited trace. Also returns the error if
/// the call must not begin.
#[cold]
#[inline(never)]
fn merge_headers(spec: &CallSpec<'_>, trace: &Headers) -> (Headers, Result<(), CallError>) {
    let (mut headers, error) = spec.client_state.merge_headers(&spec.options, trace);

    // A nested call back to an actor that is waiting for it would deadlock, so the call chain is
    // checked for a cycle. A cast cannot deadlock, because its sender does not wait for the actor.
    let is_nested = !trace.is_blank() && !spec.is_cast;
    let cycle = is_nested
        .then(|| headers::propagate_call_chain(&mut headers, spec.method.names().0).err())
        .flatten();

    let unsent = |outcome| {
        AttemptLog::from(Attempt::unsent(None, Duration::ZERO, outcome)).take(&spec.method)
    };
    let precheck = match (spec.options.rejection().or(cycle.as_ref()), error) {
        (Some(refusal), _) => {
            let (service, method) = spec.method.names();
            let no_provider =
                |reason: &str| CandidateReport::new(service, method).with_fatal_error(reason);
            Err(CallError::refused(refusal.clone(), unsent, no_provider))
        }
        (None, Some(error)) => Err(CallError::Protocol(unsent(Outcome::Unwritable(error.into())))),
        (None, None) => Ok(()),
    };
    (headers, precheck)
}

/// Gives a multicast call an earlier deadline than the handler that makes it.
///
/// With the same deadline, one unresponsive target would time out the handler too. The *margin*
/// between the two leaves the handler time to reply with partial results.
pub(crate) struct DeadlineMargin {
    handler_context: Option<Context>,
    margin: Duration,
}

impl DeadlineMargin {
    /// Returns `None` if the call inherits no deadline.
    pub(crate) fn new(spec: &CallSpec<'_>) -> Option<Box<Self>> {
        let handler_context = spec.client_state.handler_context.clone();
        let remaining =
            handler_deadline(handler_context.as_ref())?.saturating_duration_since(Instant::now());

        let margin = MAX_MARGIN.min(remaining / MARGIN_DIVISOR);
        Some(Box::new(Self { handler_context, margin }))
    }

    /// Resolves when the handler has only the margin left, and never if there is no handler.
    pub(crate) async fn reached(margin: Option<&Self>) {
        // The handler may extend its deadline during the sleep.
        while let Some(limit) = margin.and_then(Self::limit) {
            if limit <= Instant::now() {
                return;
            }
            sleep_until(limit).await;
        }
        pending().await
    }

    /// The handler's current deadline minus the margin.
    fn limit(&self) -> Option<Instant> {
        handler_deadline(self.handler_context.as_ref())?.checked_sub(self.margin)
    }

    /// Caps a deadline and its extensions. The handler may have extended its own deadline by now.
    pub(crate) fn apply(&self, time_budget: DeadlineBudget) -> DeadlineBudget {
        let Some(limit) = self.limit() else { return time_budget };
        let deadline = time_budget.deadline().min(limit);
        let room = time_budget.room().min(limit - deadline);
        DeadlineBudget::new(deadline, room, time_budget.extensions())
    }
}

/// The earlier of two deadlines, where they exist: that of the handler that is running now, and
/// that of the context which the client got from `within`.
fn handler_deadline(handler_context: Option<&Context>) -> Option<Instant> {
    let inherited = OuterCall::current().map(|inherited| inherited.deadline);
    inherited.into_iter().chain(handler_context.map(Context::deadline)).min()
}
