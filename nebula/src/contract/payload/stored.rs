//! How a provider treats a [stored call](crate::call::StoredCall), which it recognizes by the field
//! [`Stored`].
//!
//! - The value of a successful call is not sent, so it cannot fail the call by being too large.
//! - If the field holds a timeout, the provider restarts that timeout when it
//!   admits the call. This uses one extension of the deadline, which the caller adds for it.

use std::time::Duration;

use bytes::Bytes;
use macula::rpc::{CallControl, Headers};
use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use super::codec::CallCodec;
use super::values::TypedPayload;
use crate::contract::fields::Stored;
use crate::contract::info::MethodInfo;
use crate::contract::info::limits::TIMEOUT_MAX;

/// `Ok(())` in CBOR.
const SUCCESS: &[u8] = b"\xa1\x62Ok\xf6";

/// Whether 0.1 has stored the call for another version of the method.
pub(crate) fn is_for_other_version(headers: &Headers, method: &MethodInfo) -> bool {
    let spellings = headers.field().map(|Stored { spellings, .. }| spellings).unwrap_or_default();
    !spellings.is_empty() && !method.accepts_spellings(&spellings)
}

/// Removes the field of a call that was just admitted, and restarts its timeout if the field asks
/// for that. Returns whether the call is a stored call.
pub(crate) fn admit(headers: &mut Headers, control: &CallControl) -> bool {
    let is_stored = headers.has_field::<Stored>();
    if let Some(Stored { restarted_timeout: Some(timeout), .. }) = headers.take_field() {
        let timeout = timeout.min(TIMEOUT_MAX);
        let remaining = control.deadline().saturating_duration_since(Instant::now());
        // The caller has allowed one more extension for this restart. Extending by at least 1 µs
        // uses it up even if the call has not waited, so that it is not left to the handler.
        // If the deadline cannot be extended, the call runs in the time that it has left.
        control
            .extend(timeout.saturating_sub(remaining).max(Duration::from_micros(1)))
            .discard("the call has less time");
    }
    is_stored
}

/// Encodes the method's error, or only the fact that it succeeded.
pub(crate) fn write_outcome(values: &mut dyn TypedPayload) -> Result<(CallCodec, Bytes), String> {
    if values.is_error() {
        CallCodec::Cbor.write_reply(values)
    } else {
        Ok((CallCodec::Cbor, Bytes::from_static(SUCCESS)))
    }
}
