//! The typed arguments, reply and streams of a call, and their encoding.

pub(crate) mod args;
pub(crate) mod codec;
pub(crate) mod dropped_fields;
pub(crate) mod error_codec;
pub(crate) mod error_text;
pub(crate) mod load_report;
pub(crate) mod method;
#[cfg(feature = "json")]
mod named_args;
pub(crate) mod reflection;
pub(crate) mod reply_samples;
#[cfg(feature = "testing")]
pub(crate) mod sampled;
#[cfg(feature = "json")]
pub(crate) mod schemas;
pub(crate) mod shape;
pub(crate) mod stored;
pub(crate) mod streams;
pub(crate) mod types;
pub(crate) mod values;
#[cfg(feature = "json")]
mod whole_numbers;
