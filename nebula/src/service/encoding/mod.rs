//! Turns the arguments and the reply of a call into bytes and back, without clocks or tasks.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod args;
pub(crate) mod codec;
pub(crate) mod error_codec;
#[cfg(feature = "json")]
mod named_args;
pub(crate) mod reply_samples;
pub(crate) mod shape;
#[cfg(feature = "json")]
mod whole_numbers;
