//! The client side of streaming calls.

pub(crate) mod source;
pub(crate) mod streaming;
pub(crate) mod upload;
