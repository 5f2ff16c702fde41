//! The fields, and the keys of all headers and service metadata, that this crate sends or reads.
//!
//! Each needs a row in a table of `docs/internals/protocol.md`, which the test binary `docs`
//! compares with this module.

use serde::{Deserialize, Serialize};

use crate::wire::headers::fields::Field;

/// The request header that carries a call's [`Priority`](crate::rpc::admission::Priority).
pub const PRIORITY_HEADER: &str = "nebula-priority";

/// Qualifies the failure of a call. Nothing else in the reply headers is sent with an error.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Reason {
    /// The call was lost with its connection, directly or behind a proxy, although its node has not
    /// crashed.
    NoCrash,
    /// Why the handler has failed with [`HandlerError::Draining`](crate::rpc::HandlerError::Draining).
    Unavailable(String),
}

impl Field for Reason {
    const TAG: u8 = 1;
}

/// The number of streaming calls that the request's method accepts, if that is more than
/// [`STREAMING_CALLS`](crate::rpc::STREAMING_CALLS).
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct StreamLimit(pub u32);

impl Field for StreamLimit {
    const TAG: u8 = 2;
}

/// The HTTP header with the random id of a TCP tunnel, which stays the same when it reconnects.
pub(crate) const TUNNEL_ID_HEADER: &str = "Macula-Tunnel";

/// The metadata key for the name of a feed's events, which the access policy checks.
pub const FEED_EVENT_METADATA: &str = "event";
