//! Services on a node, and the descriptions that generated code provides for them.
//!
//! A service is described by constants ([`info`]) and typed by markers ([`method`], [`shape`],
//! [`wire`]). Its implementation is type-erased, and its methods are started by index ([`serve`]).
//! The values of a call ([`payload`]) come from a caller in this process, or are decoded for a
//! caller on another node ([`exported`]). In both cases [`running`] executes the call.

pub(crate) mod args;
pub(crate) mod children;
pub(crate) mod codec;
pub(crate) mod config;
pub(crate) mod contracts;
pub(crate) mod description;
pub(crate) mod error_status;
pub(crate) mod events;
pub(crate) mod exported;
pub(crate) mod extensions;
pub(crate) mod failure;
pub(crate) mod handler;
pub(crate) mod info;
pub(crate) mod input;
pub(crate) mod instance;
pub(crate) mod instances;
#[cfg(feature = "json")]
mod json_path;
pub(crate) mod lifecycle;
pub(crate) mod method;
#[cfg(feature = "json")]
mod named_args;
pub(crate) mod payload;
pub mod plugin;
pub(crate) mod reply_samples;
pub(crate) mod running;
pub(crate) mod runtime;
pub(crate) mod serve;
pub(crate) mod served;
pub(crate) mod services;
pub(crate) mod shape;
pub(crate) mod shared_body;
pub(crate) mod shorter_args;
pub(crate) mod signature_key;
pub(crate) mod slot;
pub(crate) mod span;
pub(crate) mod streams;
pub(crate) mod topology_cell;
pub(crate) mod types;
pub(crate) mod values;
pub(crate) mod wire;
