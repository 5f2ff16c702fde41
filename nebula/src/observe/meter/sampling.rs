//! Turns the units of a meter into samples.

use std::fmt;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use tracing::Span;

use super::WorkMeter;
use crate::contract::context::trace::spans::record_status;
use crate::observe::logic::outcome::WorkOutcome;
use crate::observe::logic::samples::SampleClass;
use crate::observe::report::{RUNNING, WorkSample};
use crate::observe::running::Unit;
use crate::observe::{MAX_SAMPLES_PER_REPLY, truncated};

/// The duration from which a unit without a baseline is slow.
const DEFAULT_SLOW_THRESHOLD: Duration = Duration::from_secs(1);
const MAX_KEY_BYTES: usize = 256;
const MAX_ERROR_BYTES: usize = 512;
const MAX_RUNNING_SAMPLES: usize = 8;
const MAX_FAILED_EXAMPLES: usize = 4;

/// As with HTTP and gRPC, the caller's mistakes are no errors of the server's span.
fn set_span_status(span: &Span, outcome: WorkOutcome, error: &dyn fmt::Display) {
    use WorkOutcome::{Cancelled, ClientError, NotFound, Succeeded};
    let is_error = !matches!(outcome, Succeeded | NotFound | ClientError | Cancelled);
    record_status(span, outcome.as_str(), is_error);
    if is_error {
        span.record("otel.status_description", truncated(&error.to_string(), MAX_ERROR_BYTES));
    }
}

impl WorkMeter {
    fn slow_threshold(&self) -> Duration {
        self.state.lock().series.slow_threshold.unwrap_or(DEFAULT_SLOW_THRESHOLD)
    }

    /// Offers a finished unit to the store, and sets the status of its span. `error` is formatted
    /// only if one of them needs it.
    pub(super) fn sample(&self, mut unit: Unit, outcome: WorkOutcome, error: &dyn fmt::Display) {
        if let Some(span) = unit.tracing_span() {
            set_span_status(span, outcome, error);
        }
        let Some(store) = &self.store else { return };
        let now = Instant::now();
        let (queued, duration) = unit.times(now);
        let elapsed = queued.saturating_add(duration.unwrap_or_default());
        let class = SampleClass::new(outcome, elapsed >= self.slow_threshold());
        let is_kept = unit.is_recorded()
            || class != SampleClass::Recorded
                && self.state.lock().samplers.entry(class).or_default().admit(unit.trace_id());
        if is_kept {
            let sample = WorkSample {
                outcome: outcome.as_str().to_owned(),
                has_failed: class == SampleClass::Failed,
                error: truncated(&error.to_string(), MAX_ERROR_BYTES).to_owned(),
                ..self.running_sample(&mut unit, now)
            };
            store.lock().insert(&self.name, class, sample, now);
        }
    }

    fn running_sample(&self, unit: &mut Unit, now: Instant) -> WorkSample {
        let (queued, duration) = unit.times(now);
        let duration = duration.unwrap_or_default();
        let start = SystemTime::now().checked_sub(duration.saturating_add(queued));
        WorkSample {
            kind: self.kind(),
            name: self.name().to_owned(),
            trace_id: format!("{:032x}", unit.trace_id()),
            span_id: unit.span().map(|span| span.span_number()),
            parent_id: unit.parent().map(|parent| parent.span_number()),
            key: unit.key().map(|key| truncated(key, MAX_KEY_BYTES).to_owned()),
            // An earlier time cannot be serialized.
            start: start.unwrap_or(SystemTime::UNIX_EPOCH).max(SystemTime::UNIX_EPOCH),
            queued,
            duration,
            outcome: RUNNING.to_owned(),
            has_failed: false,
            error: String::new(),
        }
    }

    /// The running units of a trace, or else the oldest of those that are slow.
    pub(in crate::observe) fn running_samples(
        &self,
        trace_id: Option<&str>,
        now: Instant,
    ) -> Vec<WorkSample> {
        let threshold = self.slow_threshold();
        let trace_id = trace_id.map(|id| u128::from_str_radix(id, 16).ok());
        let mut running = self.running.lock();
        let mut units = Vec::from_iter(running.iter_mut());
        units.retain_mut(|unit| match trace_id {
            Some(id) => id == Some(unit.trace_id()),
            None => now.saturating_duration_since(unit.started) >= threshold,
        });
        units.sort_unstable_by_key(|unit| unit.started);
        // One more than fits, so that the reply says that it is truncated.
        units.truncate(if trace_id.is_some() {
            MAX_SAMPLES_PER_REPLY + 1
        } else {
            MAX_RUNNING_SAMPLES
        });
        units.into_iter().map(|unit| self.running_sample(unit, now)).collect()
    }

    pub(super) fn examples(&self, now: Instant) -> Vec<WorkSample> {
        let Some(store) = &self.store else { return Vec::new() };
        let max_age = self.state.lock().series.relevance();
        let oldest = self.running_samples(None, now).into_iter().next();
        let store = store.lock();
        let latest = |class| store.latest(&self.name, class, max_age, now).cloned();
        let error = latest(SampleClass::Error).chain(latest(SampleClass::Expected)).next();
        let others = [error, oldest, latest(SampleClass::Slow).next()].into_iter().flatten();
        latest(SampleClass::Failed).take(MAX_FAILED_EXAMPLES).chain(others).collect()
    }
}
