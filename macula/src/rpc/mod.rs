//! Calls between nodes: one request, one reply, by a deadline.
//!
//! Promise: a call ends by its deadline with the reply, or with a [`RpcError`] that contains whether
//! the handler ran: `No`, `Yes`, or `Unknown`, never a guess. A caller that stops waiting cancels
//! the handler at its next await. A handler runs at most once per request.
//!
//! Protocol: a request carries the remaining time, never a point in time, so clocks need not be
//! synchronized. The server admits it through the [`Gate`](admission::Gate) of the method, polls
//! the handler once in place and spawns it only if it is pending. Every reply carries the load of
//! its node. A request contains how often and by how much its deadline may be extended. The handler
//! extends it through its [`CallControl`], which notifies the caller. Both sides compute the new deadline
//! with the same [`DeadlineBudget`].

// A `Channel` is one connection with its calls, `RpcServer` handles the requests of peers, and a
// `ChannelProvider` finds or opens the channel to a node. None of them needs a mesh.

pub mod admission;
mod call_control;
pub(crate) mod channel;
pub(crate) mod client;
pub(crate) mod logic;
mod response_future;
mod rpc_error;
pub(crate) mod server;
mod service;
mod streaming_call;

use bytes::Bytes;

pub use crate::limits::{MAX_DENIED_BYTES, MAX_EXTENSIONS, STREAMING_CALLS};
pub use crate::transport::items::{ItemBuffer, ItemReader, ItemWriter, ItemsError};
pub use crate::wire::headers::{
    HeaderError, Headers, MAX_HEADER_KEY_BYTES, MAX_HEADER_VALUE_BYTES, MAX_HEADERS,
    MAX_HEADERS_BYTES, MAX_LONG_HEADER_VALUE_BYTES, MAX_LONG_HEADERS_BYTES,
};
pub use call_control::{CallControl, DeadlineExtension, SentFlag, StopReason};
pub use logic::call_counters::CallCounts;
pub use logic::call_terms::{DeadlineBudget, NotExtended};
pub use response_future::ResponseFuture;
pub use rpc_error::{Executed, Phase, RpcError};
pub use server::polls::run_blocking;
pub use service::{
    Answer, Caller, Handled, Handler, HandlerError, HandlerFuture, Incoming, Method, Service,
};
pub use streaming_call::{CallInput, ReplyItems, StartInput};

/// The former name of [`DeadlineBudget`].
#[deprecated(note = "write `DeadlineBudget`")]
pub type Term = DeadlineBudget;
/// The former name of [`CallControl`].
#[deprecated(note = "write `CallControl`")]
pub type Lease = CallControl;
/// The former name of [`DeadlineExtension`].
#[deprecated(note = "write `DeadlineExtension`")]
pub type Moved = DeadlineExtension;
/// The former name of [`SentFlag`].
#[deprecated(note = "write `SentFlag`")]
pub type Sent = SentFlag;
/// The former name of [`ResponseFuture`].
#[deprecated(note = "write `ResponseFuture`")]
pub type Calling = ResponseFuture;
/// The former name of [`HandlerError`].
#[deprecated(note = "write `HandlerError`")]
pub type Fault = HandlerError;
/// The former name of [`RpcError`].
#[deprecated(note = "write `RpcError`")]
pub type Failure = RpcError;

/// A request to one node.
#[derive(Clone, Debug)]
pub struct Request {
    /// The wire id of the method: a hash of the names of its service and its own.
    pub method: u64,
    /// The hash of the method's signature as the caller knows it.
    pub key: [u8; 8],
    /// The encoded arguments, at most [`Limits::max_body`](crate::Limits) bytes.
    pub body: Bytes,
    /// The headers of the request.
    pub headers: Headers,
    /// The deadline of the call, and how far it may be extended.
    pub term: DeadlineBudget,
    /// Receives by how much the deadline has been extended, while the call is in progress.
    pub moved: Option<DeadlineExtension>,
    /// Is set when the request is sent.
    pub sent: Option<SentFlag>,
    /// End the call with [`RpcError::Silent`] when the node stops answering, instead of waiting for
    /// the deadline: after half a second or four round trips without any message, and within a
    /// second if it was silent before. For calls that may be retried on another node, or by another way.
    pub leave_if_silent: bool,
}

/// The outcome of a request.
#[derive(Clone, Debug)]
pub struct Response {
    /// The encoded result, or the failure.
    pub result: Result<Bytes, RpcError>,
    /// The headers of the reply; empty if the node did not reply.
    pub headers: Headers,
    /// The number of calls that the node was running and queueing when it replied.
    pub load: Option<u16>,
    /// The term of the request at its end: the time that is left for a retry.
    pub term: DeadlineBudget,
}
