//! Judges nodes by the results of attempts.

use bytes::Bytes;
use macula::rpc::{Phase, RpcError};

use crate::cluster::outliers::AttemptVerdict;

/// Returns what the result of an attempt shows about the reliability of the node.
pub(crate) fn verdict(result: &Result<Bytes, RpcError>) -> AttemptVerdict {
    match result {
        Ok(_)
        | Err(
            RpcError::Panicked(_)
            | RpcError::Overran
            | RpcError::Input(_)
            | RpcError::Idle
            | RpcError::ReplyTooLarge { .. }
            | RpcError::ReplyUnwritable(_),
        ) => AttemptVerdict::Answered,
        // The node answers, and is only busy.
        Err(RpcError::Deadline { phase: Phase::Queue }) => AttemptVerdict::Neither,
        Err(
            RpcError::Unreachable(_)
            | RpcError::Disconnected
            | RpcError::Silent
            | RpcError::Deadline { .. },
        ) => AttemptVerdict::Failed,
        Err(_) => AttemptVerdict::Neither,
    }
}
