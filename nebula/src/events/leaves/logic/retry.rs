//! When a request between a leaf and a hub is retried.

use std::time::Duration;

use macula::rpc::RpcError;
use macula::trust::access::Denial;
use nebula_util::backoff::Backoff;
use nebula_util::text::Safe;

pub(crate) const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
pub(crate) const TIME_PER_CALL: Duration = Duration::from_millis(10);
const MAX_OVERLOAD_DELAY: Duration = Duration::from_secs(2);

/// The reason for which a peer will reject a request again.
pub(crate) fn permanent_error(error: &RpcError) -> Option<String> {
    match error {
        RpcError::Denied(reason) => {
            Some(Safe(Denial::message_in_reply(reason).unwrap_or("denied")).to_string())
        }
        RpcError::Malformed(_) | RpcError::RequestTooLarge { .. } => Some(error.to_string()),
        _ => None,
    }
}

pub(crate) fn retry_delay(error: &RpcError, backoff: &mut Backoff) -> Duration {
    match *error {
        // Backpressure from a queue group, which a growing backoff would leave idle.
        RpcError::Overloaded { retry_after } => {
            retry_after.clamp(TIME_PER_CALL, MAX_OVERLOAD_DELAY)
        }
        _ => backoff.next_delay(),
    }
}
