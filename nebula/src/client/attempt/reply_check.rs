//! Checks that this node can read the replies of a method on another node, before the method runs.
//!
//! A node with other types is asked once for samples of its replies, and the `Deserialize` of this
//! node decides. Differences that depend on the value, such as a new variant, show only in the
//! reply itself.

#![deny(clippy::expect_used, clippy::indexing_slicing, clippy::unwrap_used)]

use std::convert::Infallible;

use bytes::Bytes;

use crate::service::codec::CallCodec;
use crate::service::payload::CallPayload;
use crate::service::reply_samples;
use crate::util::panics::catch_panic;

/// Reads the samples into the types of the caller.
///
/// # Errors
///
/// Returns the reason why the replies of that node cannot be read here.
pub(super) fn check_replies(samples: &Bytes, payload: &mut dyn CallPayload) -> Result<(), String> {
    let Some(values) = payload.values() else { return Ok(()) };
    let mut reads = |sample: &[u8]| {
        let mut values = values.empty();
        // The code of the application may panic at a value that its own nodes never send.
        let read = catch_panic(|| Ok::<_, Infallible>(values.read_reply(CallCodec::Cbor, sample)));
        match read {
            Ok(Err(error)) if error.is_other_type() => Err(error.to_string()),
            _ => Ok(()),
        }
    };
    reply_samples::read(samples).into_iter().try_for_each(&mut reads)
}
