//! Sans-IO decision logic of the built-in plugins: state machines that never read the clock.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(super) mod buckets;
pub(super) mod lru;
pub(super) mod vary;
