//! Sans-I/O logic of taps and feeds, without a clock, tasks or a network.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod feeds;
pub(crate) mod tap_sender;
