//! State machines that decide when a multicast call is complete. They are plain values
//! without clocks.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod agreement;
pub(crate) mod fanout;
#[cfg(test)]
mod tests;
pub(crate) mod threshold;
