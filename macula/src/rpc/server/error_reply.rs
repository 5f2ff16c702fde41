//! Maps the error of a handler, or of a forwarded call, to the status and the body of a reply.

use bytes::Bytes;

use crate::limits::MAX_DENIED_BYTES;
use crate::rpc::{HandlerError, Phase, RpcError};
use crate::wire::ReplyStatus;

/// The reply status and body for a handler error.
pub(crate) fn handler_error_reply(error: HandlerError) -> (ReplyStatus, Bytes) {
    match error {
        HandlerError::Malformed(text) => (ReplyStatus::Malformed, text.into()),
        HandlerError::Panicked(text) => (ReplyStatus::Panicked, text.into()),
        HandlerError::Unwritable(text) => (ReplyStatus::ReplyUnwritable, text.into()),
        HandlerError::Denied(reason) if reason.len() > MAX_DENIED_BYTES => {
            (ReplyStatus::Denied, Bytes::new())
        }
        HandlerError::Denied(reason) => (ReplyStatus::Denied, reason),
        HandlerError::Overloaded { retry_after } => {
            (ReplyStatus::Overloaded { retry_after }, Bytes::new())
        }
        HandlerError::Incompatible { theirs } => {
            (ReplyStatus::Incompatible { theirs }, Bytes::new())
        }
        HandlerError::Expired => (ReplyStatus::Expired, Bytes::new()),
        HandlerError::Draining => (ReplyStatus::Draining, Bytes::new()),
        HandlerError::Overran => (ReplyStatus::Overran, Bytes::new()),
    }
}

/// The reply status and body for a failed forwarded call. They preserve what `error` says about
/// whether the method ran.
pub(crate) fn forwarded_error_reply(error: RpcError) -> (ReplyStatus, Bytes) {
    let status = match error {
        RpcError::Denied(reason) => return handler_error_reply(HandlerError::Denied(reason)),
        RpcError::Malformed(reason) => return (ReplyStatus::Malformed, reason.into()),
        RpcError::Panicked(reason) => return (ReplyStatus::Panicked, reason.into()),
        RpcError::ReplyUnwritable(reason) => return (ReplyStatus::ReplyUnwritable, reason.into()),
        RpcError::Input(reason) => return (ReplyStatus::InputUnreadable, reason.into()),
        RpcError::OutcomeUnknown(reason) => return (ReplyStatus::OutcomeUnknown, reason.into()),
        RpcError::Deadline { phase: Phase::Dial | Phase::Queue } => ReplyStatus::Expired,
        RpcError::Deadline { .. } | RpcError::Disconnected | RpcError::Silent => {
            return (ReplyStatus::OutcomeUnknown, error.to_string().into());
        }
        RpcError::Unreachable(_) | RpcError::Parted { .. } | RpcError::Draining => {
            ReplyStatus::Draining
        }
        RpcError::Overloaded { retry_after } => ReplyStatus::Overloaded { retry_after },
        RpcError::UnknownMethod => ReplyStatus::UnknownMethod,
        RpcError::Incompatible { theirs } => ReplyStatus::Incompatible { theirs },
        RpcError::RequestTooLarge { limit } => ReplyStatus::RequestTooLarge { limit: limit as u64 },
        RpcError::ReplyTooLarge { limit } => ReplyStatus::ReplyTooLarge { limit: limit as u64 },
        RpcError::Aborted => ReplyStatus::Aborted,
        RpcError::Idle => ReplyStatus::Idle,
        RpcError::Overran => ReplyStatus::Overran,
    };
    (status, Bytes::new())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::rpc::client::reply_to_result;

    #[test]
    fn forwarded_error_preserves_whether_the_method_ran() {
        let text = || "why".to_owned();
        let deadlines = [Phase::Dial, Phase::Queue, Phase::Run, Phase::Reply]
            .map(|phase| RpcError::Deadline { phase });
        let others = [
            RpcError::Unreachable(text()),
            RpcError::Disconnected,
            RpcError::Silent,
            RpcError::Overloaded { retry_after: Duration::from_millis(5) },
            RpcError::UnknownMethod,
            RpcError::Incompatible { theirs: [1; 8] },
            RpcError::Draining,
            RpcError::Parted { held_for_dead: true },
            RpcError::Denied(text().into()),
            RpcError::Malformed(text()),
            RpcError::RequestTooLarge { limit: 1 },
            RpcError::ReplyTooLarge { limit: 1 },
            RpcError::Panicked(text()),
            RpcError::ReplyUnwritable(text()),
            RpcError::Aborted,
            RpcError::Input(text()),
            RpcError::Idle,
            RpcError::Overran,
            RpcError::OutcomeUnknown(text()),
        ];
        for error in deadlines.into_iter().chain(others) {
            let (status, body) = forwarded_error_reply(error.clone());
            assert_eq!(
                reply_to_result(status, body).unwrap_err().executed(),
                error.executed(),
                "{error}"
            );
        }
    }
}
