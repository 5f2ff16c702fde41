//! Orders that are safe to repeat: see `README.md`.

pub mod caller;
pub mod contract;
pub mod store;
