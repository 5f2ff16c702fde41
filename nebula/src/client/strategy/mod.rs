//! State machines that decide how a call handles replies and failures. They are plain values
//! without clocks.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod agreement;
pub(crate) mod batching;
pub(crate) mod fanout;
pub(crate) mod latency;
pub(crate) mod retry;
#[cfg(test)]
mod tests;
pub(crate) mod threshold;
