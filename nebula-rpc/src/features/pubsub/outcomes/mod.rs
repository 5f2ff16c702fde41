//! What became of an event: its acknowledgement or its loss.
//!
//! Guarantee: a waiting publisher learns the outcome from its receipt (`logic/receipt.rs`), and a
//! subscription finds a `Missed` in the place of lost events (`missed.rs`). Losses are counted in
//! `metrics.rs`, which also feeds `nebula work`.

pub(crate) mod logic;
pub(crate) mod metrics;
pub(crate) mod missed;
