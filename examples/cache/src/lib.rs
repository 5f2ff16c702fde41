//! Feature flags in Postgres, which each web server caches: see `README.md`.

pub mod database;
pub mod web;
