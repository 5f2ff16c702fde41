//! Sans-I/O logic of retained events, without a clock, tasks or a network.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod claims;
pub(crate) mod event_times;
pub(crate) mod store;
