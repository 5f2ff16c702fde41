//! Builds, starts and stops a node. This is the only module that depends on all the others.

pub(crate) mod builder;
mod declared_files;
mod features;
pub(crate) mod roles;
pub(crate) mod serve;
mod shutdown;
mod until_signal;
