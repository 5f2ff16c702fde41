//! Calls that send or return streams, on the side of the caller.

pub(crate) mod source;
pub(crate) mod streaming;
pub(crate) mod upload;
