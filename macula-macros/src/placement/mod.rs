//! The macros that say where code runs: `sel!`, `topology!`, `roles!` and `on_nodes!`.

mod cargo_features;
pub(crate) mod on_nodes;
pub(crate) mod roles;
pub(crate) mod sel;
mod selector;
pub(crate) mod topology;
