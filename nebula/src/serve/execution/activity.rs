//! Reports the calls of a service to the [meters](crate::observe) of its methods.
//!
//! A meter collects the statistics of one method, and lists each running call as a `Unit` of work.
//! A call is tracked here only if it is pending after its first poll, or does not succeed. The
//! meter learns of the other calls from the method's counters.

use std::fmt::Display;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use macula::rpc::{CallControl, RpcError, is_nearly_expired};
use tokio::time::Instant;

use crate::contract::context::HandlerScope;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::error_text::summarize_reply;
use crate::contract::payload::values::TypedPayload;
use crate::contract::wire_keys::TRACEPARENT_HEADER;
use crate::observe::WorkLog;
use crate::observe::logic::outcome::WorkOutcome;
use crate::observe::meter::WorkMeter;
use crate::observe::report::WorkKind;
use crate::observe::running::Unit;
use crate::serve::failure::Failure;
use crate::serve::plugin::Refusal;
use crate::serve::served::ServedService;

/// The meters of one service by the position of their method. Each is created on first use.
#[derive(Debug)]
pub(crate) struct ServiceActivity {
    meters: Box<[OnceLock<Arc<WorkMeter>>]>,
    log: OnceLock<Arc<WorkLog>>,
}

impl ServiceActivity {
    pub(crate) fn new(method_count: usize) -> Self {
        Self { meters: vec![OnceLock::new(); method_count].into(), log: OnceLock::new() }
    }

    /// Call before the service accepts calls.
    pub(crate) fn set_log(&self, log: &Arc<WorkLog>) {
        self.log.get_or_init(|| Arc::clone(log));
    }

    /// The meter of a method, if it has one yet.
    #[inline]
    pub(crate) fn get(&self, method_index: u16) -> Option<&Arc<WorkMeter>> {
        self.meters.get(usize::from(method_index))?.get()
    }
}

impl ServedService {
    #[inline]
    pub(crate) fn meter(&self, method_index: u16) -> Arc<WorkMeter> {
        self.activity().get(method_index).cloned().unwrap_or_else(|| self.add_meter(method_index))
    }

    #[cold]
    fn add_meter(&self, method_index: u16) -> Arc<WorkMeter> {
        let ServiceActivity { meters, log } = self.activity();
        let info = self.info();
        let new = || {
            let Some((log, method)) = log.get().zip(info.at(method_index)) else {
                return WorkMeter::unreported();
            };
            let kind = match (method.has_streams(), info.is_keyed()) {
                (true, _) => WorkKind::Stream,
                (_, true) => WorkKind::Actor,
                _ => WorkKind::Call,
            };

            let meter =
                log.meter(kind, &format!("{}.{}", info.service_name(), method.method_name()));
            let gate = Arc::downgrade(self.gate(method_index));
            meter.set_backlog(move |_| {
                let (queued, _is_congested) =
                    gate.upgrade().map_or((0, false), |gate| gate.backlog(method.wire_id()));
                let oldest_age = Duration::ZERO;
                (queued as u64, oldest_age)
            });
            meter
        };

        meters
            .get(usize::from(method_index))
            .map_or_else(new, |cell| Arc::clone(cell.get_or_init(new)))
    }
}

/// A running call. Its owner must [finish](Self::finish) or [cancel](Self::cancel) it.
pub(crate) struct TrackedCall {
    meter: Arc<WorkMeter>,
    /// The key of the call among the meter's running units.
    entry: usize,
    is_local: bool,
}

impl TrackedCall {
    #[inline]
    pub(crate) fn new(meter: Arc<WorkMeter>, unit: Unit, is_local: bool) -> Self {
        Self { entry: meter.insert(unit), meter, is_local }
    }

    /// Removes the call from the running units. An ordinary success needs no further record.
    #[inline]
    pub(crate) fn finish(
        self,
        failure: Option<&Failure>,
        values: &mut dyn TypedPayload,
        scope: &HandlerScope,
    ) {
        let Some(unit) = self.meter.remove(self.entry) else { return };

        // A call that was running at a tick of the node has `details`, and is checked for slowness.
        // So is every call of a trace, so that the trace's waterfall lacks no slow call.
        let is_traced = || unit.headers.get(TRACEPARENT_HEADER).is_some();
        if failure.is_some() || unit.details.is_some() || values.is_error() || is_traced() {
            self.record(with_queueing(unit, scope.existing_control()), failure, values);
        }
    }

    #[cold]
    fn record(&self, unit: Unit, failure: Option<&Failure>, values: &mut dyn TypedPayload) {
        match failure {
            Some(failure) => record_failure(&self.meter, unit, failure),
            None if values.is_error() => record_error(&self.meter, unit, values, self.is_local),
            None => self.meter.finish_call(unit, WorkOutcome::Succeeded, &""),
        }
    }

    /// Records a call that was dropped, at its deadline or before.
    #[cold]
    pub(crate) fn cancel(self, control: Option<&CallControl>) {
        let Some(unit) = self.meter.remove(self.entry) else { return };
        let has_timed_out = control
            .is_some_and(|call| is_nearly_expired(unit.started, call.deadline(), Instant::now()));
        let (outcome, error) = if has_timed_out {
            (WorkOutcome::Failed("timeout"), "the call timed out")
        } else if self.meter.kind() == WorkKind::Stream {
            // Many streams end only when their reader leaves.
            (WorkOutcome::Cancelled, "")
        } else {
            self.meter.dropped_outcome(&unit)
        };
        self.meter.finish_call(with_queueing(unit, control), outcome, &error);
    }
}

/// Moves the time that a call has spent in a queue or mailbox out of its duration.
#[cold]
pub(crate) fn with_queueing(mut unit: Unit, control: Option<&CallControl>) -> Unit {
    if let Some((start, end)) = control.and_then(CallControl::wait) {
        unit.started = end.unwrap_or_else(Instant::now);
        unit.details.get_or_insert_default().queued = unit.started.saturating_duration_since(start);
    }
    unit
}

/// Records the error that a method has returned.
#[cold]
pub(crate) fn record_error(
    meter: &WorkMeter,
    unit: Unit,
    values: &dyn TypedPayload,
    is_local: bool,
) {
    if !is_local {
        meter.count_remote_error();
    }
    if !meter.is_reported() && unit.tracing_span().is_none() {
        return;
    }
    meter.finish_with_error(unit, &mut || summarize_reply(values));
}

/// Records a call that ends without a result from its method.
#[cold]
pub(crate) fn record_failure(meter: &WorkMeter, unit: Unit, failure: &Failure) {
    let (outcome, error): (_, &dyn Display) = match failure {
        Failure::Refused { refusal: Refusal::Expired, executed: false } => (
            WorkOutcome::Failed("queue_timeout"),
            &"the call timed out waiting for its actor or a plugin",
        ),
        Failure::Refused { refusal, .. } => (refusal_outcome(refusal), refusal),
        Failure::Rpc(error @ RpcError::Panicked(_)) => (WorkOutcome::Failed("panicked"), error),
        Failure::Rpc(error @ RpcError::Malformed(_)) => (WorkOutcome::ClientError, error),
        Failure::Rpc(error) => (WorkOutcome::Rejected, error),
        _ => (WorkOutcome::Rejected, &""),
    };
    meter.finish_call(unit, outcome, error);
}

/// Records a call whose arguments were not decoded. JSON comes from users, who make mistakes. Other
/// arguments come from a typed client, so the two nodes disagree about the types.
#[cold]
pub(crate) fn record_undecodable(
    meter: &WorkMeter,
    unit: Unit,
    failure: &Failure,
    codec: CallCodec,
) {
    match failure {
        Failure::Rpc(error @ RpcError::Malformed(_)) if !codec.is_json() => {
            meter.finish_call(unit, WorkOutcome::Failed("undecodable"), error);
        }
        _ => record_failure(meter, unit, failure),
    }
}

fn refusal_outcome(refusal: &Refusal) -> WorkOutcome {
    match refusal {
        Refusal::Denied(status) => WorkOutcome::from_error(Some(status.http()), ""),
        Refusal::Failed(_) => WorkOutcome::Failed("plugin"),
        Refusal::Expired => WorkOutcome::Failed("timeout"),
        _ if refusal.activation_failure().is_some() => WorkOutcome::Failed("activation"),
        _ => WorkOutcome::Rejected,
    }
}
