//! The unfinished units of one `WorkMeter`. A *unit* is one call, job, event or request for a lock.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use macula::rpc::{CallControl, Headers};
use tokio::time::Instant;
use tracing::Span;

use super::report::WorkKind;
use crate::contract::context::HandlerScope;
use crate::contract::context::trace::{TraceContext, new_span, parent_span};
use crate::contract::payload::error_text::ErrorSummary;
use crate::contract::wire_keys::KEY_HEADER;

/// The age from which a unit counts as [long](RunningSummary::long_running).
const LONG_RUNNING_THRESHOLD: Duration = Duration::from_secs(10);

/// One unit of work. A call only keeps its headers, which are parsed if it is sampled.
#[derive(Clone, Debug)]
pub(crate) struct Unit {
    pub(crate) started: Instant,
    pub(crate) headers: Headers,
    /// Data that most calls do not need.
    ///
    /// Its presence is also a mark: once a second, `WorkMeter::tick` sets it for each running unit,
    /// and only marked or traced calls are checked for slowness. The longer a call runs, the more
    /// likely it is to be marked, and all other calls save a clock read.
    pub(crate) details: Option<Box<UnitDetails>>,
    /// Set for an actor's call, which may be waiting in a mailbox.
    pub(super) control: Option<CallControl>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct UnitDetails {
    pub(crate) span: Option<TraceContext>,
    pub(crate) parent: Option<TraceContext>,
    /// Gets its status from the unit's outcome.
    pub(crate) tracing_span: Option<Span>,
    pub(crate) key: Option<String>,
    /// The wait before `started`.
    pub(crate) queued: Duration,
    /// Set while a request waits for its lock.
    pub(crate) waiter: Option<Waiter>,
    /// The id of a unit outside any trace.
    pub(crate) own_trace_id: Option<u128>,
    /// The first error among the items of a stream.
    pub(crate) item_error: Option<Arc<OnceLock<ErrorSummary>>>,
}

/// What waits for a lock.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Waiter {
    Handler,
    /// Any other task, which may be the standby of a leader.
    Task,
}

impl Unit {
    #[inline]
    pub(crate) fn new(started: Instant, headers: Headers) -> Self {
        Self { started, headers, details: None, control: None }
    }

    /// Creates the caller's unit for a call with these headers. It has a span in a recorded trace.
    pub(crate) fn outgoing(started: Instant, headers: &Headers) -> Self {
        let recorded = parent_span(headers).filter(TraceContext::is_recorded);
        let details =
            |parent| UnitDetails { span: Some(new_span(Some(parent))), ..UnitDetails::default() };
        Self { details: recorded.map(details).map(Box::new), ..Self::new(started, headers.clone()) }
    }

    #[inline]
    pub(crate) fn set_control(&mut self, kind: WorkKind, scope: &HandlerScope) {
        if kind == WorkKind::Actor {
            self.control = scope.existing_control().cloned();
        }
    }

    /// How long the unit has waited, and for how long it has run, unless it is still waiting.
    pub(super) fn times(&self, now: Instant) -> (Duration, Option<Duration>) {
        let since = |time| now.saturating_duration_since(time);
        match self.control.as_ref().and_then(CallControl::wait) {
            // An actor's call, which is or was in a queue.
            Some((queued_at, dequeued_at)) => {
                let waited = dequeued_at.unwrap_or(now).saturating_duration_since(queued_at);
                (waited, dequeued_at.map(since))
            }
            // A request that still waits for its lock.
            None if self.waiter().is_some() => (since(self.started), None),
            None => (
                self.details.as_ref().map_or(Duration::ZERO, |more| more.queued),
                Some(since(self.started)),
            ),
        }
    }

    pub(super) fn waiter(&self) -> Option<Waiter> {
        self.details.as_ref()?.waiter
    }

    pub(super) fn span(&self) -> Option<TraceContext> {
        self.details.as_ref()?.span
    }

    pub(crate) fn tracing_span(&self) -> Option<&Span> {
        self.details.as_ref()?.tracing_span.as_ref()
    }

    pub(super) fn parent(&self) -> Option<TraceContext> {
        self.details.as_ref().and_then(|more| more.parent).or_else(|| parent_span(&self.headers))
    }

    pub(super) fn is_recorded(&self) -> bool {
        self.span().is_some_and(|span| span.is_recorded())
    }

    /// The id of the unit's trace. A unit outside any trace gets a new id, which it then keeps.
    pub(super) fn trace_id(&mut self) -> u128 {
        let trace = self.span().or_else(|| self.parent());
        trace.map(|trace| trace.trace_number()).unwrap_or_else(|| {
            let id = &mut self.details.get_or_insert_default().own_trace_id;
            *id.get_or_insert_with(|| new_span(None).trace_number())
        })
    }

    pub(super) fn key(&self) -> Option<&str> {
        self.details.as_ref().and_then(|more| more.key.as_deref()).or(self.headers.get(KEY_HEADER))
    }
}

/// A slab, whose size is bounded by the concurrency limits of the work.
#[derive(Debug, Default)]
pub(super) struct RunningUnits {
    entries: Vec<Option<Unit>>,
    free: Vec<usize>,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct RunningSummary {
    pub(crate) count: u32,
    /// The units that have run for at least 10 s.
    pub(crate) long_running: u32,
    pub(crate) oldest: Duration,
}

impl RunningUnits {
    #[inline(always)]
    pub(super) fn insert(&mut self, unit: Unit) -> usize {
        let entry = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() - 1
        });
        self.entries[entry] = Some(unit);
        entry
    }

    #[inline(always)]
    pub(super) fn remove(&mut self, entry: usize) -> Option<Unit> {
        self.free.push(entry);
        self.entries[entry].take()
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Unit> {
        self.entries.iter_mut().flatten()
    }

    /// Summarizes the units that have an `age`.
    pub(super) fn summary(&self, age: impl Fn(&Unit) -> Option<Duration>) -> RunningSummary {
        let mut summary = RunningSummary::default();
        for age in self.entries.iter().flatten().filter_map(age) {
            summary.count += 1;
            summary.long_running += u32::from(age >= LONG_RUNNING_THRESHOLD);
            summary.oldest = summary.oldest.max(age);
        }
        summary
    }
}
