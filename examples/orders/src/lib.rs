//! Orders that are safe to retry: see `README.md`.

pub mod caller;
pub mod contract;
pub mod mail;
pub mod postgres;
pub mod store;
