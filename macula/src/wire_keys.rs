//! The keys of all headers and service metadata that this crate sends or reads.
//!
//! A new key needs a row in the table of keys in
//! `docs/internals/protocol.md`, which the test binary `docs` compares with this module.

/// The request header that carries a call's [`Priority`](crate::rpc::admission::Priority).
pub const PRIORITY_HEADER: &str = "nebula-priority";

/// A reply header in which a handler explains why it has failed with
/// [`HandlerError::Draining`](crate::rpc::HandlerError::Draining). It is the only header that is
/// sent with an error, and may also be [`NO_CRASH`](crate::rpc::NO_CRASH).
pub const REASON_HEADER: &str = "nebula-reason";

/// The header with the number of streaming calls that the request's method accepts, if that is more
/// than [`STREAMING_CALLS`](crate::rpc::STREAMING_CALLS).
pub const STREAM_LIMIT_HEADER: &str = "nebula-streams";

/// The HTTP header with the random id of a TCP tunnel, which stays the same when it reconnects.
pub(crate) const TUNNEL_ID_HEADER: &str = "Macula-Tunnel";

/// The metadata key for the name of a feed's events, which the access policy checks.
pub const FEED_EVENT_METADATA: &str = "event";
