//! What all benchmarks share: arguments, child processes, meters and tables.

pub mod args;
pub mod delays;
pub mod machine;
pub mod meter;
pub mod orders;
pub mod process;
pub mod table;
pub mod targets;
#[cfg(feature = "tls")]
pub mod tls;
pub mod versions;

/// An error that ends the program; its message is sufficient.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
