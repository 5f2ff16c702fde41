//! Feature flags in Postgres, which each web server caches: see `README.md`.

pub mod database;
pub mod entries;
pub mod flags;
pub mod web;
pub mod writer;
