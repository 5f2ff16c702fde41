//! Sans-I/O logic of publishing, without a clock, tasks or a network.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod peer_queue;
pub(crate) mod subscribing_nodes;
