//! The typed arguments, reply and streams of a call, and their encoding.

pub(crate) mod args;
pub(crate) mod codec;
pub(crate) mod error_codec;
pub(crate) mod error_text;
#[cfg(feature = "json")]
pub(crate) mod json;
pub(crate) mod method;
pub(crate) mod reflection;
pub(crate) mod reply_samples;
#[cfg(feature = "testing")]
pub(crate) mod sampled;
pub(crate) mod shape;
pub(crate) mod stored;
pub(crate) mod streams;
pub(crate) mod types;
pub(crate) mod values;
