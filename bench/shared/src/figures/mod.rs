//! The benchmarks, each with its own processes and table rows.

pub mod changes;
pub mod idle;
pub mod memory;
pub mod newcomer;
pub mod operations;
