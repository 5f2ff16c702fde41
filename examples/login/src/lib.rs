//! Authentication, from a browser's token to the user in a handler: see `README.md`.

pub mod gateway;
pub mod notes;
pub mod token;
pub mod user;
