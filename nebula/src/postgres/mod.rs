//! Connects to Postgres as libpq does, for the arbiter of leases and for `nebula-jobs`.

mod connect;
mod password_file;
mod ssl_params;
mod target;
#[cfg(feature = "postgres-tls")]
mod tls;
mod url;

pub use connect::{Opened, Transport, with_cause};
pub use target::Target;
