//! Events without their type, for the CLI and for gateways: taps, feeds, schemas and JSON.
//!
//! Guarantee: a tap or a feed never delays a publisher. It counts the events that it misses.

#[cfg(feature = "json")]
mod describe;
#[cfg(feature = "json")]
pub(crate) mod feed;
#[cfg(feature = "json")]
pub(crate) mod gateway_feed;
#[cfg(feature = "json")]
pub(crate) mod json;
pub(crate) mod logic;
pub(crate) mod tap;
#[cfg(feature = "json")]
pub(crate) mod watch;
