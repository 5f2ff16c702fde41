//! Small helpers for macula, nebula and its other internal crates. Not a public API.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]

pub mod backoff;
pub mod cancel;
pub mod collect;
pub mod discard;
pub mod duration;
pub mod event_store;
pub mod fnv;
pub mod log_throttle;
pub mod opaque;
pub mod panics;
pub mod probing;
pub mod sync;
pub mod task;
pub mod text;
pub mod token_bucket;
pub mod utc;
pub mod wait;
