//! Shared benchmark harness: arguments, child processes, resource meters and tables.

pub mod args;
pub mod lookups;
pub mod machine;
pub mod meter;
pub mod orders;
pub mod process;
#[cfg(feature = "tls")]
pub mod tls;
pub mod versions;

/// A fatal error. Only its message matters.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
