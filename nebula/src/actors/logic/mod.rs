//! Sans-I/O logic of actor placement and call scheduling. It has no clock, task or socket.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod deactivation;
pub(crate) mod entry;
pub(crate) mod mailbox;
pub(crate) mod placement;
pub(crate) mod table;
