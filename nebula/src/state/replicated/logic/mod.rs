//! Sans-IO logic of the CRDTs: the replica and its merge and replication rules, without a clock,
//! tasks or a network.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(super) mod copy;
pub(super) mod exchange;
mod leaving;
pub(super) mod merge;
pub(super) mod removals;
pub(super) mod replica;
pub(super) mod sources;
pub(super) mod store;
pub(super) mod versions;
pub(crate) mod writer_ids;
