//! Retained events: the last event of each key, for types with `keep_last`.
//!
//! Guarantee: a new subscription first gets the newest event of each key. A publisher keeps them in
//! one store for members and hubs (`logic/store.rs`), and drops those that another publisher has
//! replaced (`invalidation.rs`).

pub(crate) mod invalidation;
pub(crate) mod logic;
