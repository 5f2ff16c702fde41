//! A multi-tenant application, from a browser's token to its events: see `README.md`.

pub mod board;
pub mod gateway;
pub mod notes;
pub mod store;
pub mod token;
pub mod user;
