//! The behaviour version of the CLI. Scripts rely on its results, so only `NEBULA_DEFAULTS` selects
//! it, and not a Cargo feature that another package of the same build enables.

use nebula::{BehaviorVersion, Node, NodeBuilder};

use crate::connect::env_var;

const FALLBACK: BehaviorVersion = BehaviorVersion::V0_1_5;

/// An invalid value keeps the CLI's node from starting.
fn from_variable() -> Option<BehaviorVersion> {
    env_var("NEBULA_DEFAULTS")?.parse().ok()
}

pub(crate) fn behavior_version() -> BehaviorVersion {
    from_variable().unwrap_or(FALLBACK)
}

pub(crate) fn node_builder(name: impl Into<String>) -> NodeBuilder {
    Node::builder(name).behavior_version(FALLBACK)
}

/// Tells the operator of a server, such as a gateway, how to choose a version.
pub(crate) fn log_fallback() {
    if from_variable().is_none() {
        tracing::info!(
            target: "nebula::node::builder::settings",
            variable = format!("NEBULA_DEFAULTS={}", BehaviorVersion::latest()),
            "no behaviour version is set, so the node uses the less safe defaults of 0.1.2; \
             to get the newest, set this variable"
        );
    }
}
