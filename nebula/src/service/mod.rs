//! Runs the services of a node: their handlers, plugins and lifecycle.
//!
//! An implementation is type-erased, and its methods are started by index ([`serve`]). The values
//! of a call come from a caller in this process, or are decoded for a caller on another node
//! ([`exported`]). In both cases [`running`] executes the call.

pub(crate) mod activity;
pub(crate) mod admitted;
pub(crate) mod describe;
pub(crate) mod events;
pub(crate) mod exported;
pub(crate) mod failure;
pub(crate) mod freshness;
pub(crate) mod gates;
pub(crate) mod input;
pub(crate) mod instance;
pub mod plugin;
mod remote_call;
pub(crate) mod replica_count;
pub(crate) mod running;
pub(crate) mod sequencer;
pub(crate) mod serve;
pub(crate) mod served;
pub(crate) mod serving_node;
pub(crate) mod slot;
mod span;
pub(crate) mod stream_handler;
pub(crate) mod stream_stop;
pub(crate) mod unfinished;
