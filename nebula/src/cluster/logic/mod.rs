//! Sans-IO logic for node state and node selection.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod conflict;
pub(crate) mod contract_conflict;
pub(crate) mod gauges;
pub(crate) mod instances;
pub(crate) mod names;
pub(crate) mod order;
pub(super) mod outlier;
pub(crate) mod runtime;
pub(crate) mod snapshot;
pub(crate) mod topology;
pub(crate) mod two_choices;
pub(super) mod version;
