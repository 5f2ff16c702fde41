//! Two versions of a contract in one cluster: see `README.md`.

pub mod v1;
pub mod v2;
