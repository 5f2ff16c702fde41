//! What nodes agree on: the encodings of batches, keys, filters and positions, and the requests of
//! leaves. Sans-I/O.
//!
//! Guarantee: no input from a peer causes a panic.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod batch;
pub(crate) mod cursor;
pub(crate) mod event_set;
pub(crate) mod frames;
pub(crate) mod interest;
pub(crate) mod key_bytes;
pub(crate) mod keys;
pub(crate) mod leaf_protocol;
