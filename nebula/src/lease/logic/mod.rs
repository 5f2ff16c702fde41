//! The lease protocol of one node, without I/O.
//!
//! [`rules`] has everything that safety depends on. [`policy`] and [`peers`] decide only which view
//! a node proposes, and so affect only availability. [`machine`] connects them to the arbiter's
//! replies and the peers' heartbeats.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod machine;
pub(crate) mod peers;
mod policy;
pub(crate) mod rules;
pub(crate) mod view;
