//! Round-trips the values of local calls through serialization, as for a remote call. This is a
//! node setting, on by default in builds with debug assertions.
//!
//! A local handler otherwise receives its arguments unchanged, including fields that an attribute
//! such as `#[serde(skip)]` would not send. The round trip exposes that in a service's first test,
//! rather than in the first call between two nodes. Services that can only be called locally are
//! exempt.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use macula::rpc::RpcError;

use crate::call::plan::calling_node::CallingNode;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::values::TypedPayload;
use crate::serve::failure::Failure;
use crate::serve::served::ServedService;

/// Whether local calls to this service are encoded and decoded. Never for a client without a node.
#[inline]
pub(super) fn needs_round_trip(local_node: Option<&CallingNode>, served: &ServedService) -> bool {
    local_node.is_some_and(|local_node| local_node.encodes_local_calls) && served.info().is_global()
}

/// Replaces the arguments with the values that a remote node would decode.
///
/// # Errors
///
/// Fails if the arguments cannot be encoded or decoded.
#[cold]
#[inline(never)]
pub(super) fn round_trip_args(values: &mut dyn TypedPayload) -> Result<(), Box<Failure>> {
    if values.args().is_none() {
        return Ok(());
    }
    let written = CallCodec::for_types(values.types_key()).write_args(values);
    let read = written.and_then(|(codec, args)| codec.read_args(&args, values));
    read.map_err(|why| {
        RpcError::Malformed(format!("a remote node could not decode them: {why}")).into()
    })
}

/// Replaces the reply, if there is one, with the value that a remote node would decode.
///
/// # Errors
///
/// Fails if the reply cannot be encoded or decoded.
#[cold]
#[inline(never)]
pub(super) fn round_trip_reply(values: &mut dyn TypedPayload) -> Result<(), Box<Failure>> {
    if values.reply().is_none() {
        return Ok(());
    }
    let written = CallCodec::for_types(values.types_key()).write_reply(values);
    let read = written.and_then(|(codec, reply)| codec.read_reply(&reply, values));
    read.map_err(|why| {
        RpcError::ReplyUnwritable(format!("a remote node could not decode it: {why}")).into()
    })
}
