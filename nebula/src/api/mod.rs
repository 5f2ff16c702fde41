//! The public paths that differ from the folders. Each file is one module of the API: its
//! documentation, and a list of its items.

pub mod config;
pub mod extend;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
#[cfg(feature = "actors")]
pub mod keyed;
#[cfg(feature = "locks")]
pub mod lock;
pub mod nodes;
pub mod prelude;
#[cfg(feature = "events")]
pub mod pubsub;
pub mod remote_error;
mod schema_macros;
pub mod server;
#[cfg(feature = "shared-state")]
pub mod shared;
pub mod stream;
