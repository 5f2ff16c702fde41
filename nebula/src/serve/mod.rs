//! Runs the services of a node: their handlers, plugins and lifecycle.
//!
//! An implementation is type-erased, and its methods are started by index (`dispatch.rs`). The
//! values of a call come from a caller in this process, or are decoded for a caller on another node
//! (`remote/`). In both cases `admission/` decides whether the call runs, and `execution/` runs it.

pub(crate) mod admission;
pub(crate) mod describe;
pub(crate) mod discovery;
pub(crate) mod dispatch;
pub(crate) mod events;
pub(crate) mod execution;
pub(crate) mod failure;
pub(crate) mod input;
pub(crate) mod instance;
pub mod plugin;
pub mod registry;
pub(crate) mod remote;
pub(crate) mod replica_count;
pub(crate) mod served;
pub(crate) mod serving_node;
pub(crate) mod settings;
pub(crate) mod slot;
pub(crate) mod supervisor;
pub(crate) mod unfinished;
