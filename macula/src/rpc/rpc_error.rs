use std::time::Duration;

use bytes::Bytes;

use nebula_util::text::Safe;

/// Whether the handler of a call has run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Executed {
    /// The handler has not run, and never will.
    No,
    /// The handler has run, or has at least started.
    Yes,
    /// The request was sent, and its outcome is unknown.
    Unknown,
}

/// How far a call progressed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Phase {
    /// Connecting to the node.
    Dial,
    /// Waiting in the node's queue.
    Queue,
    /// Sent, and possibly running.
    Run,
    /// The handler ran, and its reply was in transit.
    Reply,
}

/// Why a request failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum RpcError {
    /// No connection could be established. Not executed.
    #[error("node is unreachable: {}", Safe(.0))]
    Unreachable(String),
    /// The connection closed after the request was handed to it. Outcome unknown.
    #[error("connection lost while the call was in flight")]
    Disconnected,
    /// The node became unresponsive. Outcome unknown.
    #[error("node is unresponsive")]
    Silent,
    /// The deadline passed. Not executed in `Dial` and `Queue`; outcome unknown in `Run`.
    #[error("deadline exceeded")]
    Deadline {
        /// The phase that the call had reached.
        phase: Phase,
    },
    /// The node has too many running and queued calls. Not executed.
    #[error("node is overloaded: too many running and queued calls")]
    Overloaded {
        /// The time after which a retry is likely to be admitted.
        retry_after: Duration,
    },
    /// The node does not serve the method. Not executed.
    #[error("node does not serve this method")]
    UnknownMethod,
    /// The method has a different signature on the remote node. Not executed.
    #[error("method has an incompatible signature on the remote node")]
    Incompatible {
        /// The remote node's signature hash.
        theirs: [u8; 8],
    },
    /// The node is shutting down, or the service is not accepting calls. Not executed.
    #[error("node is draining")]
    Draining,
    /// The remote node has abandoned the connection that carried the call. Not executed.
    ///
    /// Either another connection replaced it, or the remote node considered this node dead. The
    /// remote node corrects that as soon as this node dials it again.
    #[error("{}", abandoned_connection_message(.held_for_dead))]
    Parted {
        /// The remote node considered this node dead.
        held_for_dead: bool,
    },
    /// The caller is not authorized. Not executed.
    ///
    /// Contains the unmodified bytes of the handler's
    /// [`HandlerError::Denied`](super::HandlerError::Denied): at most 4 KiB, possibly empty.
    #[error("node denied the call")]
    Denied(Bytes),
    /// The remote node could not decode the arguments, or its release does not support the headers.
    /// Not executed.
    #[error("node cannot decode the arguments: {}", Safe(.0))]
    Malformed(String),
    /// The arguments are longer than `limit` bytes. Not executed.
    #[error("arguments exceed the limit of {limit} bytes")]
    RequestTooLarge {
        /// The limit that was exceeded, in bytes.
        limit: usize,
    },
    /// The result is longer than `limit` bytes. Executed.
    #[error("reply exceeds the limit of {limit} bytes")]
    ReplyTooLarge {
        /// The limit that was exceeded, in bytes.
        limit: usize,
    },
    /// The handler panicked. Executed.
    #[error("handler panicked: {}", Safe(.0))]
    Panicked(String),
    /// The result could not be serialized. Executed.
    #[error("cannot serialize the reply: {}", Safe(.0))]
    ReplyUnwritable(String),
    /// The handler started, and was aborted before it returned.
    #[error("handler was aborted before it returned")]
    Aborted,
    /// The call's input stream failed, either locally or because the remote node could not read an
    /// item. The handler started.
    #[error("input stream failed: {}", Safe(.0))]
    Input(String),
    /// A stream of the call made no progress for longer than its idle timeout. The handler started.
    #[error("stream exceeded its idle timeout")]
    Idle,
    /// The handler started, and was aborted because it exceeded the remote node's time limit.
    #[error("handler exceeded the remote node's time limit and was aborted")]
    Overran,
    /// The node forwarded the call to another node and got no reply, or replied with the status of
    /// a later release. Outcome unknown.
    #[error("outcome of the call is unknown: {}", Safe(.0))]
    OutcomeUnknown(String),
}

impl RpcError {
    /// Whether the handler ran.
    pub fn executed(&self) -> Executed {
        match self {
            Self::Unreachable(_)
            | Self::Deadline { phase: Phase::Dial | Phase::Queue }
            | Self::Overloaded { .. }
            | Self::UnknownMethod
            | Self::Incompatible { .. }
            | Self::Draining
            | Self::Parted { .. }
            | Self::Denied(_)
            | Self::Malformed(_)
            | Self::RequestTooLarge { .. } => Executed::No,
            Self::Disconnected | Self::Silent | Self::Deadline { .. } | Self::OutcomeUnknown(_) => {
                Executed::Unknown
            }
            Self::ReplyTooLarge { .. }
            | Self::ReplyUnwritable(_)
            | Self::Panicked(_)
            | Self::Aborted
            | Self::Input(_)
            | Self::Idle
            | Self::Overran => Executed::Yes,
        }
    }

    /// How far the call progressed.
    pub fn phase(&self) -> Phase {
        match self {
            Self::Unreachable(_) | Self::RequestTooLarge { .. } => Phase::Dial,
            Self::Deadline { phase } => *phase,
            Self::Disconnected
            | Self::Silent
            | Self::Panicked(_)
            | Self::Aborted
            | Self::Input(_)
            | Self::Idle
            | Self::OutcomeUnknown(_)
            | Self::Overran => Phase::Run,
            Self::ReplyTooLarge { .. } | Self::ReplyUnwritable(_) => Phase::Reply,
            _ => Phase::Queue,
        }
    }
}

fn abandoned_connection_message(held_for_dead: &bool) -> &'static str {
    if *held_for_dead {
        "remote node considered this node dead and closed the connection, which can be \
             reopened"
    } else {
        "remote node replaced this connection with another"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rpc_error_reports_whether_the_handler_ran_or_may_have_run() {
        for refused in [
            RpcError::Unreachable("gone".into()),
            RpcError::Deadline { phase: Phase::Dial },
            RpcError::Deadline { phase: Phase::Queue },
            RpcError::Overloaded { retry_after: Duration::ZERO },
            RpcError::UnknownMethod,
            RpcError::Incompatible { theirs: [0; 8] },
            RpcError::Draining,
            RpcError::Parted { held_for_dead: true },
            RpcError::Denied(Bytes::new()),
            RpcError::Malformed("no".into()),
            RpcError::RequestTooLarge { limit: 1 },
        ] {
            assert_eq!(refused.executed(), Executed::No, "{refused}");
        }
        for lost in [
            RpcError::Disconnected,
            RpcError::Silent,
            RpcError::Deadline { phase: Phase::Run },
            RpcError::OutcomeUnknown("lost".into()),
        ] {
            assert_eq!(lost.executed(), Executed::Unknown, "{lost}");
        }
        for ran in [
            RpcError::ReplyTooLarge { limit: 1 },
            RpcError::ReplyUnwritable("no".into()),
            RpcError::Panicked("no".into()),
            RpcError::Aborted,
            RpcError::Input("no".into()),
            RpcError::Idle,
            RpcError::Overran,
        ] {
            assert_eq!(ran.executed(), Executed::Yes, "{ran}");
        }
    }
}
