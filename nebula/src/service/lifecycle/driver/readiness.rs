//! Calls the readiness hooks of a running service periodically.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until};

use super::context::HookRunner;
use crate::service::lifecycle::managed::NotReady;

/// The timeout of each readiness hook.
pub(crate) const READY_LIMIT: Duration = Duration::from_secs(1);
/// The interval of the checks while the service is ready.
const READY_PERIOD: Duration = Duration::from_secs(1);
/// The first interval after a service was not ready. It doubles up to the normal period.
const FIRST_RECHECK: Duration = Duration::from_millis(100);

/// The readiness checks of a running service.
pub(super) struct ReadinessPoller {
    /// The current or next call of the hooks.
    asking: BoxFuture<'static, Vec<NotReady>>,
    /// The parts that were not ready at the last check.
    last: Option<Vec<NotReady>>,
    pause: Duration,
}

impl ReadinessPoller {
    /// Calls the hooks now and then periodically.
    pub(super) fn new(hooks: &HookRunner) -> Self {
        Self { asking: ask(hooks, Instant::now()), last: None, pause: FIRST_RECHECK }
    }

    /// For a service without readiness hooks, which is always ready.
    pub(super) fn without_hooks() -> Self {
        Self { asking: Box::pin(pending()), last: Some(Vec::new()), pause: FIRST_RECHECK }
    }

    /// Returns whether the hooks have returned at least once.
    pub(super) fn has_answer(&self) -> bool {
        self.last.is_some()
    }

    /// Waits for the next check, and returns whether the service is ready. Cancel safe.
    pub(super) async fn next(&mut self, hooks: &HookRunner) -> bool {
        let waiting = (&mut self.asking).await;
        let is_ready = waiting.is_empty();
        let pause = if is_ready { READY_PERIOD } else { self.pause.min(READY_PERIOD) };
        self.pause = if is_ready { FIRST_RECHECK } else { pause * 2 };
        self.asking = ask(hooks, Instant::now() + pause);
        if self.last.as_ref() != Some(&waiting) {
            match waiting.as_slice() {
                [] => tracing::info!(service = %hooks.name, "ready"),
                who => tracing::warn!(service = %hooks.name, "not ready: {}", NotReady::list(who)),
            }
        }
        self.last = Some(waiting);
        is_ready
    }
}

fn ask(hooks: &HookRunner, at: Instant) -> BoxFuture<'static, Vec<NotReady>> {
    let managed = Arc::clone(&hooks.managed);
    Box::pin(async move {
        sleep_until(at).await;
        managed.ready(READY_LIMIT).await
    })
}
