//! What the end of an attempt says about its node.

use std::time::Duration;

use macula::rpc::{Phase, RpcError};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Outcome {
    Succeeded,
    /// The method returned `Err`, or its stream ended with one.
    MethodError,
    /// The method ran, and the call failed for a reason that is not the node's.
    Completed,
    Panicked,
    /// The node was unreachable, unresponsive or lost.
    Lost,
    TimedOut,
    /// The node rejected the call as overloaded, with this `retry_after`.
    Rejected(Duration),
    /// The attempt was dropped. After its deadline that is a timeout, because a call with several
    /// attempts drops all of them then.
    Dropped,
    Inconclusive,
}

impl Outcome {
    pub(crate) fn from_reply(is_error: bool) -> Self {
        if is_error { Self::MethodError } else { Self::Succeeded }
    }

    /// `Overloaded` is a rejection by the node only if the node `has_replied`.
    pub(crate) fn from_error(error: &RpcError, has_replied: bool) -> Self {
        match error {
            RpcError::Panicked(_) => Self::Panicked,
            RpcError::Overloaded { retry_after } if has_replied => Self::Rejected(*retry_after),
            RpcError::Overran | RpcError::ReplyTooLarge { .. } | RpcError::ReplyUnwritable(_) => {
                Self::Completed
            }
            RpcError::Unreachable(_) | RpcError::Disconnected | RpcError::Silent => Self::Lost,
            // In the queue, the node is responsive, just busy.
            RpcError::Deadline { phase } if *phase != Phase::Queue => Self::TimedOut,
            // A stream that its caller breaks or leaves idle also ends so on a node that hangs.
            _ => Self::Inconclusive,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_of_the_node_count_against_it() {
        let retry_after = Duration::from_secs(1);
        for (error, has_replied, outcome) in [
            (RpcError::Panicked(String::new()), true, Outcome::Panicked),
            (RpcError::Overloaded { retry_after }, true, Outcome::Rejected(retry_after)),
            (RpcError::Overloaded { retry_after }, false, Outcome::Inconclusive),
            (RpcError::Overran, true, Outcome::Completed),
            (RpcError::Idle, true, Outcome::Inconclusive),
            (RpcError::Silent, false, Outcome::Lost),
            (RpcError::Deadline { phase: Phase::Run }, false, Outcome::TimedOut),
            (RpcError::Deadline { phase: Phase::Queue }, true, Outcome::Inconclusive),
        ] {
            assert_eq!(Outcome::from_error(&error, has_replied), outcome, "{error}");
        }
    }
}
