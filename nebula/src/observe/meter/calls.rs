//! Records calls, whose successes and durations come [from counters](crate::observe::logic::served).

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use macula::rpc::CallCounts;

use super::WorkMeter;
use crate::contract::payload::error_text::ErrorSummary;
use crate::observe::logic::outcome::WorkOutcome;
use crate::observe::report::WorkKind;
use crate::observe::running::Unit;

impl WorkMeter {
    /// Records a call that has not returned `Err`. This is optional for a unary call that succeeds.
    pub(crate) fn finish_call(&self, unit: Unit, outcome: WorkOutcome, error: &dyn fmt::Display) {
        if self.kind() == WorkKind::Stream {
            return self.finish_stream(unit, outcome, error);
        }
        if !matches!(outcome, WorkOutcome::Succeeded | WorkOutcome::Cancelled) {
            let mut state = self.state.lock();
            state.served.failures.current += 1;
            state.series.current.count(outcome, 1);
        }
        self.sample(unit, outcome, error);
    }

    fn finish_stream(&self, mut unit: Unit, outcome: WorkOutcome, error: &dyn fmt::Display) {
        let item_error = unit.details.as_mut().and_then(|details| details.item_error.take());
        match (item_error.as_ref().and_then(|error| error.get()), outcome) {
            // A reader often leaves at the first error.
            (Some((http, message)), WorkOutcome::Succeeded | WorkOutcome::Cancelled) => {
                self.finish(unit, WorkOutcome::from_error(*http, message), message);
            }
            _ => self.finish(unit, outcome, error),
        }
    }

    /// Records a call that has returned `Err`.
    pub(crate) fn finish_with_error(&self, unit: Unit, describe: &mut dyn FnMut() -> ErrorSummary) {
        let mut state = self.state.lock();
        state.served.errors.current += 1;
        let needs_own_outcome = unit.is_recorded() || unit.tracing_span().is_some();
        if let Some(outcome) = state.served.estimate().filter(|_| !needs_own_outcome) {
            return state.series.current.count(outcome, 1);
        }
        // Application code runs under no lock.
        drop(state);
        let (http, message) = describe();
        let outcome = WorkOutcome::from_error(http, &message);
        let mut state = self.state.lock();
        state.series.current.count(outcome, 1);
        if state.served.estimate().is_none() {
            state.served.classified.push(outcome);
        }
        drop(state);
        self.sample(unit, outcome, &message);
    }

    /// Excludes a reply that only describes the method, and would look like a success.
    #[cold]
    pub(crate) fn ignore_reply(&self) {
        self.state.lock().served.errors.current += 1;
    }

    /// Adds the calls that the method's counters have gained.
    pub(crate) fn set_call_totals(&self, totals: CallCounts) {
        let state = &mut *self.state.lock();
        state.served.update(totals, self.kind() == WorkKind::Stream, &mut state.series.current);
    }

    pub(crate) fn count_remote_error(&self) {
        self.remote_errors.fetch_add(1, Relaxed);
    }

    pub(crate) fn take_remote_errors(&self) -> u64 {
        self.remote_errors.swap(0, Relaxed)
    }
}
