//! The client side of streaming calls.
//!
//! [`streaming`] is the stream of replies that the caller reads, from a local or remote [`source`].
//! [`upload`] sends the caller's input stream.

pub(crate) mod source;
pub(crate) mod streaming;
pub(crate) mod upload;
