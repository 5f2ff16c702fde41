//! Builds, starts and stops a node. It is the only part that knows all others.

pub(crate) mod builder;
mod deprecated;
#[cfg(feature = "metrics")]
mod gauges;
mod monitor;
pub(crate) mod roles;
pub(crate) mod serve;
mod shutdown;
