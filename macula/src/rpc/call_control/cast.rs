//! The timeout of a cast does not run in a queue. Timers rely on deadlines that only move later, so
//! the timeout restarts whenever it passes there, and once more when the cast leaves the queue.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::{CHANGED, CallControl, CallControlInner, CallLifecycle, FINISHED};
use crate::limits::MAX_TIME_LEFT;
use crate::rpc::DeadlineBudget;

/// Keeps a tiny timeout from making a timer spin.
const MIN_RENEWAL: Duration = Duration::from_millis(10);

/// The timeout of a cast. A gate holds it behind a trait, because the compiler would otherwise
/// exceed its recursion limit when it checks that a user's client is `Send`.
pub(in crate::rpc) trait CastTimeout: Send + Sync {
    /// Restarts the timeout, unless a timer may have found it expired.
    fn restart(self: Arc<Self>);
}

impl CastTimeout for CallControlInner {
    fn restart(self: Arc<Self>) {
        let control = CallControl(self);
        let mut state = control.0.state.lock();
        let now = Instant::now();
        if now < state.budget.deadline() {
            control.restart_at(&mut state, now);
        }
    }
}

impl CallControl {
    pub(in crate::rpc) fn begin_cast(&self, timeout: Duration) {
        self.0.state.lock().cast_timeout = Some(timeout);
    }

    /// Whether the call was [admitted as a cast](crate::rpc::admission::Gate::admit_cast).
    pub fn is_cast(&self) -> bool {
        self.0.state.lock().cast_timeout.is_some()
    }

    pub(in crate::rpc) fn cast_timeout(&self) -> Arc<dyn CastTimeout> {
        Arc::clone(&self.0) as _
    }

    /// The deadline, which has not passed `now` if the call is a queued cast.
    pub(in crate::rpc) fn renewed_deadline(&self, now: Instant) -> Instant {
        self.renew(&mut self.0.state.lock(), now)
    }

    pub(super) fn renew(&self, state: &mut CallLifecycle, now: Instant) -> Instant {
        if let Some((since, None)) = state.wait
            && (state.budget.deadline()..since + MAX_TIME_LEFT).contains(&now)
        {
            self.restart_at(state, now + MIN_RENEWAL);
        }
        state.budget.deadline()
    }

    pub(super) fn restart_at(&self, state: &mut CallLifecycle, start: Instant) {
        let Some(timeout) = state.cast_timeout else { return };
        if self.set(CHANGED) & FINISHED != 0 {
            return;
        }

        let budget = state.budget;
        let micros =
            (start + timeout).saturating_duration_since(budget.deadline()).as_micros() as u64;
        let deadline = budget.deadline() + Duration::from_micros(micros);
        state.budget = DeadlineBudget::new(deadline, budget.room(), budget.extensions());
        self.0.extension_micros.fetch_add(micros, Ordering::AcqRel);
    }
}
