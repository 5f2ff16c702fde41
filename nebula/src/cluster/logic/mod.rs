//! What is known of nodes, and the decisions among them, as plain values without clocks or I/O.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod conflict;
pub(super) mod outlier;
pub(crate) mod policy;
pub(crate) mod runtime;
pub(crate) mod snapshot;
pub(crate) mod topology;
pub(super) mod version;
