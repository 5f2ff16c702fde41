//! Checks of the nodes, their configuration and their roles.

pub(crate) mod bridges;
pub(crate) mod hubs;
pub(crate) mod nodes;
pub(crate) mod replicas;
pub(crate) mod seeds;
pub(crate) mod setup;
pub(crate) mod voters;
mod warning_rules;
pub(crate) mod warnings;
