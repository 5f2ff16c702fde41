//! Sans-IO decision logic of the built-in plugins: plain values without a clock.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(super) mod buckets;
pub(super) mod lru;
pub(super) mod rule;
