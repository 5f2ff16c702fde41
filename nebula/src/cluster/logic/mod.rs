//! Sans-IO logic for node state.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod conflict;
pub(crate) mod contract_conflict;
pub(crate) mod departures;
pub(crate) mod gauges;
pub(crate) mod names;
pub(crate) mod rejoin;
pub(crate) mod roster;
pub(crate) mod runtime;
pub(crate) mod snapshot;
pub(crate) mod topology;
pub(super) mod version;
