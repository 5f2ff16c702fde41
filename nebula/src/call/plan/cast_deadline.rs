//! The deadline of a cast with backpressure, which must not expire while the cast waits.

use std::pin::pin;

use macula::rpc::CallControl;
use tokio::time::{Instant, timeout_at};

use crate::contract::fields::CastTerms;

/// Awaits `event`, and extends the deadline of a cast meanwhile. Returns `None` once the sender
/// allows no further extension.
pub(crate) async fn keep_cast_alive<T>(
    control: &CallControl,
    terms: CastTerms,
    event: impl Future<Output = T>,
) -> Option<T> {
    let mut event = pin!(event);
    // The sender must learn of an extension before its own timer expires.
    let step = terms.timeout / 2;
    loop {
        let extend_at = control.deadline().checked_sub(step).unwrap_or_else(Instant::now);
        if let Ok(output) = timeout_at(extend_at, &mut event).await {
            return Some(output);
        }
        control.extend(step).ok()?;
    }
}
