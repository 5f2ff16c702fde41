//! Serves calls that arrive from other nodes.

mod call;
pub(crate) mod exported;
pub(crate) mod stream_handler;
