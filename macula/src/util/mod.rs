//! Utilities for all parts of the mesh.

pub(crate) mod log_throttle;
pub(crate) mod optional_fields;
pub(crate) mod race;
pub(crate) mod wake_filter;
