//! Completes the statistics of a method from the counters of the mesh and the client.
//!
//! The service records each error and failure that it sees. The other replies in the counters are
//! successes, and their other failures are unsendable replies or rejections.

use macula::rpc::CallCounts;

use super::outcome::WorkOutcome;
use super::series::Window;

/// Classifying an error runs application code and takes microseconds.
const MAX_CLASSIFIED_PER_SECOND: usize = 32;

#[derive(Debug, Default)]
pub(in crate::observe) struct ServedCalls {
    totals: CallCounts,
    pub(in crate::observe) errors: Recorded,
    pub(in crate::observe) failures: Recorded,
    /// The outcomes of this second's first errors.
    pub(in crate::observe) classified: Vec<WorkOutcome>,
}

/// Calls that the service has recorded. A counter may include them only one window later, and
/// without this carry-over such an error would look like a success.
#[derive(Debug, Default)]
pub(in crate::observe) struct Recorded {
    pub(in crate::observe) current: u64,
    carried: u64,
}

impl Recorded {
    /// Returns how many of the `counted` calls were not recorded, and starts a new window.
    fn remainder(&mut self, counted: u64) -> u64 {
        let recorded = self.current + self.carried;
        self.carried = recorded.saturating_sub(counted).min(std::mem::take(&mut self.current));
        counted.saturating_sub(recorded)
    }
}

impl ServedCalls {
    /// The outcome to assume for the next error, if enough errors were classified.
    pub(in crate::observe) fn estimate(&self) -> Option<WorkOutcome> {
        let classified = self.classified.first_chunk::<MAX_CLASSIFIED_PER_SECOND>()?;
        Some(classified[(self.errors.current % classified.len() as u64) as usize])
    }

    /// Adds what `totals` has gained to `window`. Streams record their own successes and durations.
    pub(in crate::observe) fn update(
        &mut self,
        totals: CallCounts,
        is_stream: bool,
        window: &mut Window,
    ) {
        let calls = totals.since(&self.totals);
        self.totals = totals;
        window.count(WorkOutcome::Rejected, calls.refused);
        window.count(WorkOutcome::Failed("reply_too_large_or_unencodable"), calls.unsendable);
        if !is_stream && calls.ended > 0 {
            window.durations.add(&calls);
        }
        let succeeded = self.errors.remainder(calls.ended.saturating_sub(calls.failed));
        let rejected = self.failures.remainder(calls.failed.saturating_sub(calls.unsendable));
        if !is_stream {
            window.count(WorkOutcome::Succeeded, succeeded);
            window.count(WorkOutcome::Rejected, rejected);
        }
    }
}
