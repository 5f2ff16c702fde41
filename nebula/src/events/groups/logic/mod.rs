//! Sans-I/O logic of queue groups, without a clock, tasks or a network.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod balancer;
pub(crate) mod queue;
