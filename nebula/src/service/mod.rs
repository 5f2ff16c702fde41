//! Services on a node, and the descriptions that generated code provides for them.
//!
//! A service is described by constants ([`info`]) and typed by markers ([`method`], [`shape`],
//! [`wire`]). Its implementation is type-erased, and its methods are started by index ([`serve`]).
//! The values of a call ([`payload`]) come from a caller in this process, or are decoded for a
//! caller on another node ([`exported`]). In both cases [`running`] executes the call.

pub(crate) mod describe;
pub(crate) mod encoding;
pub(crate) mod events;
pub(crate) mod exported;
pub(crate) mod failure;
pub(crate) mod input;
pub(crate) mod instance;
pub(crate) mod instances;
pub(crate) mod method;
#[cfg(feature = "json")]
pub(crate) mod method_schemas;
pub(crate) mod payload;
pub mod plugin;
pub(crate) mod running;
pub(crate) mod serve;
pub(crate) mod served;
pub(crate) mod serving_node;
pub(crate) mod streams;
pub(crate) mod topology_cell;
pub(crate) mod types;
