//! Serves calls that arrive from other nodes.
//!
//! `exported.rs` describes the service to the mesh. `call.rs` decodes the arguments and encodes the
//! reply, and `stream_handler.rs` sends the items of a streaming reply.

mod call;
pub(crate) mod exported;
pub(crate) mod stream_handler;
