//! Keeps a cast with backpressure alive until its method starts, by extending its deadline.

use std::sync::Arc;
use std::time::Duration;

use macula::rpc::admission::{Gate, Permit};
use macula::rpc::{CallControl, Headers};
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, sleep};

use super::registry::acquire_slot;
use crate::call::plan::cast_deadline::keep_cast_alive;
use crate::contract::context::Context;
use crate::contract::fields::CastTerms;
use crate::serve::plugin::Refusal;

pub(super) const MIN_RETRY_DELAY: Duration = Duration::from_millis(10);

pub(super) struct WaitingCast {
    control: CallControl,
    terms: CastTerms,
}

impl WaitingCast {
    #[cold]
    pub(super) fn new(cx: &Context, terms: CastTerms) -> Self {
        Self { terms, control: cx.control() }
    }

    /// Awaits `event`. Fails once the sender allows no further extension.
    pub(super) async fn wait_for<T>(&self, event: impl Future<Output = T>) -> Result<T, Refusal> {
        keep_cast_alive(&self.control, self.terms, event).await.ok_or(Refusal::Expired)
    }

    /// Waits for a slot of the service. The cast has its actor's turn, so retries keep the order.
    pub(super) async fn wait_for_slot(
        &self,
        gate: &Arc<Gate>,
        headers: &Headers,
    ) -> Result<Permit, Refusal> {
        let acquire = async {
            loop {
                match acquire_slot(gate, headers, self.control.deadline()).await {
                    Err(Refusal::Overloaded { retry_after }) => {
                        sleep(retry_after.max(MIN_RETRY_DELAY)).await;
                    }
                    result => return result,
                }
            }
        };
        self.wait_for(acquire).await?
    }

    /// Gives the method its own timeout and extensions.
    pub(super) fn begin_method(&self) {
        let CastTerms { timeout, extensions } = self.terms;
        let remaining = self.control.deadline().saturating_duration_since(Instant::now());
        let used = timeout.saturating_sub(remaining);
        // Each extension costs a message, which a short wait is not worth.
        if used > timeout / 16 {
            self.control.extend(used).discard("half of the timeout is left");
        }
        self.control.limit_extensions(timeout.saturating_mul(extensions), extensions);
    }
}
