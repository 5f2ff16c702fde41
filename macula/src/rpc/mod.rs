//! Request/reply RPC between nodes, with deadlines.
//!
//! Guarantee: a call completes by its deadline, with either the reply or an [`RpcError`] that says
//! whether the handler ran: `No`, `Yes` or `Unknown`, never a guess. If the caller abandons the
//! call, the handler is cancelled at its next await point, unless it runs to completion. A handler
//! runs at most once per request, and each request gets exactly one reply.
//!
//! Protocol: a request carries a relative timeout, never a timestamp, so clocks need not be
//! synchronized. The server admits the request through the method's [`Gate`](admission::Gate),
//! polls the handler once inline, and moves it to a task if it is pending. Every reply carries the
//! server's load. A request also states how often and by how much its deadline may be extended. The
//! handler extends the deadline through its [`CallControl`], which notifies the caller, and both
//! sides compute the new deadline with the same [`DeadlineBudget`].

// A `Channel` is one connection with its calls, `RpcServer` handles the requests of peers, and a
// `ChannelProvider` finds or opens the channel to a node. None of them needs a mesh.

mod activity;
pub mod admission;
mod call_control;
pub(crate) mod channel;
pub(crate) mod client;
mod completion_queue;
pub(crate) mod logic;
mod request_progress;
mod response_future;
mod rpc_error;
mod runner;
pub(crate) mod server;
mod service;
pub(crate) mod signed;
mod streaming_call;

use bytes::Bytes;

pub use crate::limits::{MAX_DENIED_BYTES, MAX_EXTENSIONS, STREAMING_CALLS};
pub use crate::transport::items::{ItemBuffer, ItemReader, ItemWriter, ItemsError};
pub use crate::wire::headers::fields::{Field, MAX_FIELDS_BYTES, MalformedField};
pub use crate::wire::headers::{
    HeaderError, Headers, MAX_HEADER_VALUE_BYTES, MAX_HEADERS, MAX_HEADERS_BYTES,
};
pub use crate::wire_keys::{CastTerms, CastWindow, Reason, StreamLimit};
pub use call_control::{CallControl, StopReason};
pub use completion_queue::{CompletionQueue, RequestTemplate};
pub use logic::call_counters::{CallCounts, is_nearly_expired};
pub use logic::call_terms::{DeadlineBudget, NotExtended};
pub use request_progress::Progress;
pub use request_progress::{DeadlineExtension, SentFlag};
pub use response_future::ResponseFuture;
pub(crate) use response_future::{VectoredRequest, error_response};
pub use rpc_error::{Executed, Phase, RpcError};
pub use runner::Runner;
pub use server::polls::threads::run_blocking_method;
pub use service::{
    Answer, Caller, Handler, HandlerError, HandlerFuture, Incoming, LEAF_DENIAL, Method, Service,
};
pub use signed::{NodeClock, Origin};
pub use streaming_call::{CallInput, ReplyItems, StartInput};

/// A request to one node.
#[derive(Clone, Debug)]
pub struct Request {
    /// The method's wire id: a hash of the service name and the method name.
    pub method: u64,
    /// The hash of the method's signature as the caller knows it.
    pub key: [u8; 8],
    /// The encoded arguments, at most [`Limits::max_body`](crate::Limits) bytes.
    pub body: Bytes,
    /// The headers of the request.
    pub headers: Headers,
    /// The deadline of the call, and how far it may be extended.
    pub term: DeadlineBudget,
    /// Tracks the deadline extension while the call is in flight.
    pub moved: Option<DeadlineExtension>,
    /// Set when the request is sent.
    pub sent: Option<SentFlag>,
    /// Fail with [`RpcError::Silent`] when the node becomes unresponsive, instead of waiting for
    /// the deadline.
    ///
    /// This happens after half a second or four RTTs without any message, or within a second if the
    /// node was already unresponsive. Intended for calls that may be retried on another node or
    /// path.
    pub leave_if_silent: bool,
    /// The sender has already charged the request against a leaf's quota, so
    /// [`take_unpaced_calls`](crate::Mesh::take_unpaced_calls) omits it.
    pub is_paced: bool,
}

impl Request {
    /// Creates a request without headers, which waits for its reply until the deadline.
    pub fn new(method: u64, key: [u8; 8], body: Bytes, term: DeadlineBudget) -> Self {
        Self {
            method,
            key,
            body,
            headers: Headers::new(),
            term,
            moved: None,
            sent: None,
            leave_if_silent: false,
            is_paced: false,
        }
    }
}

/// The outcome of a request.
#[derive(Clone, Debug)]
pub struct Response {
    /// The encoded result, or the failure.
    pub result: Result<Bytes, RpcError>,
    /// The headers of the reply. Without a reply, there is at most a [`Reason`].
    pub headers: Headers,
    /// The number of running and queued calls on the node when it replied.
    pub load: Option<u16>,
    /// The request's deadline budget at completion, which is the time left for a retry.
    pub term: DeadlineBudget,
}
