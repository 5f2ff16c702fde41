//! The store in memory. It mirrors the table and the SQL functions of Postgres.

mod admin;
mod claims;
mod fairness;
pub(crate) mod table;

use std::sync::Arc;

use nebula::extend::util::Mutex;

pub(crate) type SharedTable = Arc<Mutex<table::Table>>;
