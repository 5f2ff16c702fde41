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
    /// The same, if the handler has declined this call, which another node may accept.
    Declined(String),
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

/// Marks a *cast*, a request that is sent on a [credit](crate::rpc::admission::CREDIT_LEASE). The
/// request's own deadline only bounds its time in queues.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CastTerms {
    /// The timeout of the method, from its start.
    pub timeout_ms: u32,
    /// How often the method may extend its deadline.
    pub extensions: u32,
    /// Tells the methods of one node, and the senders behind one bridge, apart.
    pub flow: u32,
    /// The window that the sender knows. With zero, the request only asks for one, and runs nothing.
    pub window: u16,
}

impl Field for CastTerms {
    const TAG: u8 = 3;
}

/// In a successful reply: the casts that the sender may have in flight, unless it knows that number.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CastWindow(pub u16);

impl Field for CastWindow {
    const TAG: u8 = 4;
}

/// The HTTP header with the random id of a TCP tunnel, which stays the same when it reconnects.
pub(crate) const TUNNEL_ID_HEADER: &str = "Macula-Tunnel";

/// The metadata key for the name of a feed's events, which the access policy checks.
pub const FEED_EVENT_METADATA: &str = "event";
