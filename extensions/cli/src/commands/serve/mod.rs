//! Commands that join the cluster as a member, and run until a signal arrives.

pub(crate) mod bridge;
pub(crate) mod gateway;
