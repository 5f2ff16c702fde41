//! Connections to Postgres, from the connection strings of libpq.

pub use crate::postgres::*;
