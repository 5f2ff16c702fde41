//! What a calling node knows about the providers of a method.
//!
//! [`provider_cache`] remembers which nodes serve it. [`peers`] reads their load and pings them, for
//! the sans-I/O [`routing`](super::routing) engine.

pub(crate) mod peers;
pub(crate) mod provider_cache;
