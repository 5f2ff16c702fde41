//! The public form of a node's statistics of outgoing calls.

use std::time::Duration;

use macula::identity::NodeId;
use serde::{Deserialize, Serialize};

/// A node's recent calls from one service to one method on one node, as the caller saw them. The
/// counts cover [`NodeReport::outgoing_window`](crate::extend::diagnostics::NodeReport::outgoing_window).
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(default)]
pub struct OutgoingCalls {
    /// The service whose handlers made the calls. `None` for calls made outside a handler.
    pub caller: Option<String>,
    /// The called service.
    pub service: String,
    /// The called method.
    pub method: String,
    /// The name of the called node. `None` if the calls found no node, or if the table was full.
    pub node: Option<String>,
    /// The id of the called node.
    pub node_id: Option<NodeId>,
    /// The calls that finished on that node.
    pub calls: u64,
    /// The subset of `calls` in which the method returned `Err`.
    pub errors: u64,
    /// The subset of `calls` that got no result from the method.
    pub failed: u64,
    /// Attempts that got no reply but are not in `calls`: they were retried, were part of a
    /// multicast call, or were cancelled by the caller after at least 100 ms.
    pub unanswered: u64,
    /// The 99th-percentile latency of `calls`.
    pub p99: Duration,
    /// Whether outlier detection has ejected the node for this service, and no probe has succeeded.
    pub is_ejected: bool,
    /// The latest failed call or unanswered attempt. Kept for at least 70 s.
    pub last_failure: Option<Symptom>,
    /// The latest method error. Kept for at least 70 s.
    pub last_error: Option<Symptom>,
}

/// The latest in a series of failures, or of method errors. A series ends after 10 s without a
/// failure, unless no call has succeeded since.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Symptom {
    /// The time since the failure.
    pub age: Duration,
    /// The time between the starts of the first and the last call of the series.
    pub span: Duration,
    /// The number of failures since the last success.
    pub consecutive: u64,
    /// The kind of the failure.
    pub cause: FailureCause,
    /// The error, truncated to 512 bytes. Empty for a method error of a call by name.
    pub message: String,
}

/// Why a call got no result.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "snake_case")]
pub enum FailureCause {
    /// No eligible node accepted calls.
    NoProvider,
    /// The node could not be reached, or the connection was lost.
    Unreachable,
    /// The node rejected the call as overloaded, or the call timed out in its queue.
    Overloaded,
    /// The method did not finish in time.
    Timeout,
    /// The method panicked.
    Panicked,
    /// The caller and the node have incompatible types.
    Incompatible,
    /// The arguments or the reply exceed the size limit.
    TooLarge,
    /// A plugin denied the call, or its arguments were invalid.
    Denied,
    /// The caller stopped waiting well before the deadline.
    Cancelled,
    /// The method returned `Err`.
    MethodError,
    /// Any other cause, including those of newer releases.
    #[serde(other)]
    Other,
}

/// A failed unicast call from a node to another node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct FailedCall {
    /// The time since the call failed.
    pub age: Duration,
    /// The name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// The error: why it failed, where, and whether the method has run.
    pub error: String,
    /// The kind of the error, such as `overloaded` or `no_provider`: the `outcome` of its span.
    pub cause: String,
}
