//! What a gate answers to a call.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::Permit;

/// A gate's decision for one call. The errors are `retry_after` delays.
pub enum Admission {
    /// The call may run for as long as it holds the permit.
    Admitted(Permit),
    /// The call is queued, and leaves the queue when the future is dropped. The future fails if the
    /// call is evicted, in which case the call has not run.
    Queued(BoxFuture<'static, Result<Permit, Duration>>),
    /// The call is rejected, and may be retried after this delay.
    Rejected(Duration),
}

impl Admission {
    /// Waits for the final decision.
    pub(super) async fn final_decision(self) -> Result<Permit, Duration> {
        match self {
            Self::Admitted(permit) => Ok(permit),
            Self::Queued(grant) => grant.await,
            Self::Rejected(retry_after) => Err(retry_after),
        }
    }
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Admitted(permit) => f.debug_tuple("Admitted").field(permit).finish(),
            Self::Queued(_) => f.write_str("Queued"),
            Self::Rejected(retry_after) => f.debug_tuple("Rejected").field(retry_after).finish(),
        }
    }
}
