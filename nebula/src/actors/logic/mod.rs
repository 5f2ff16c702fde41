//! Sans-I/O logic of actor placement and call scheduling. It has no clock, task or socket, and
//! `tests/sim/keyed` simulates it.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod claims;
pub(crate) mod deactivation;
pub(crate) mod entry;
pub(crate) mod handoff;
pub(crate) mod held_shards;
pub(crate) mod mailbox;
pub(crate) mod peers;
pub(crate) mod table;
