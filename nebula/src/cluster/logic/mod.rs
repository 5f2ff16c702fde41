//! Node state and node selection, as plain values without clocks or I/O.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod conflict;
pub(crate) mod contract_conflict;
pub(crate) mod names;
pub(crate) mod order;
pub(super) mod outlier;
pub(crate) mod runtime;
pub(crate) mod snapshot;
pub(crate) mod topology;
pub(crate) mod two_choices;
pub(super) mod version;
