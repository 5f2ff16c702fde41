//! Commands that join the cluster as a member, and run until a signal arrives.

pub(crate) mod bridge;
pub(crate) mod gateway;
pub(crate) mod relay;

use std::io;

use tracing_subscriber::EnvFilter;

/// `RUST_LOG` sets the log filter.
fn log_to_stderr() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr).init();
}
