//! The cause of a failed call, propagated from the handler or transport to the caller.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::any::Any;
use std::time::Duration;

use macula::rpc::{CallControl, Executed, HandlerError, Phase, Reason, RpcError, StopReason};
use nebula_util::panics::panic_message;

use super::plugin::Refusal;

/// The cause of a failed method execution. It is boxed in results, to keep them small.
#[derive(Debug)]
pub(crate) enum Failure {
    /// A protocol-level error, also used for in-process services.
    Rpc(RpcError),
    /// A plugin rejected the call, or its reply if the call was `executed`.
    Refused { refusal: Refusal, executed: bool },
    /// The call has timed out, or is too close to its deadline to try another node.
    TimedOut(Phase, Executed),
    /// The caller cancelled the call.
    Cancelled(Phase, Executed),
    /// The arguments exceed the limit of this node, so they cannot be sent to any node.
    TooLarge { limit: usize },
    /// This node has reached its limit of streaming calls to the remote node.
    TooManyStreams { retry_after: Duration },
    /// The arguments cannot be encoded, for this reason.
    Unencodable(String),
    /// The remote node cannot decode the arguments. `theirs` is its types key (a fingerprint of the
    /// method's types).
    IncompatibleArguments { theirs: [u8; 8], why: String },
    /// This node could not decode the remote node's replies. `theirs` is the remote node's types
    /// key.
    IncompatibleReplies { theirs: [u8; 8], why: String },
    /// The reply cannot be decoded, for this reason.
    Undecodable(String),
}

impl Failure {
    pub(crate) fn refused(refusal: Refusal, executed: bool) -> Box<Self> {
        Box::new(Self::Refused { refusal, executed })
    }

    pub(crate) fn panicked(panic: Box<dyn Any + Send>) -> Box<Self> {
        RpcError::Panicked(panic_message(panic)).into()
    }

    /// The phase that the call reached, and whether the method ran.
    pub(crate) fn progress(&self) -> (Phase, Executed) {
        match self {
            Self::Rpc(error) => (error.phase(), error.executed()),
            Self::TimedOut(phase, executed) | Self::Cancelled(phase, executed) => {
                (*phase, *executed)
            }
            Self::Refused { executed: true, .. } => (Phase::Run, Executed::Yes),
            Self::Refused { .. }
            | Self::IncompatibleArguments { .. }
            | Self::IncompatibleReplies { .. } => (Phase::Queue, Executed::No),
            Self::TooLarge { .. } | Self::TooManyStreams { .. } | Self::Unencodable(_) => {
                (Phase::Dial, Executed::No)
            }
            Self::Undecodable(_) => (Phase::Reply, Executed::Yes),
        }
    }

    /// Like [`into_handler_error`](Self::into_handler_error), but also tells the caller why the handler
    /// has declined, if it has.
    pub(crate) fn into_reply(self, call: &CallControl) -> HandlerError {
        if let Self::Refused { refusal, .. } = &self
            && let Some(reason) = refusal.decline_reason()
        {
            call.reply_field(&Reason::Declined(reason.to_owned()));
        }
        self.into_handler_error()
    }

    /// Converts a service failure into the error sent to a remote caller.
    pub(crate) fn into_handler_error(self) -> HandlerError {
        let error = match self {
            Self::Rpc(error) => error,
            Self::Refused { refusal, executed } => refusal.into_rpc_error(executed),
            // The other variants only arise on the client side.
            other => return HandlerError::Panicked(format!("{other:?}")),
        };
        match error {
            RpcError::UnknownMethod => {
                HandlerError::Malformed("the service does not implement this method".into())
            }
            RpcError::Malformed(why) => HandlerError::Malformed(why),
            RpcError::Panicked(why) => HandlerError::Panicked(why),
            RpcError::ReplyUnwritable(why) => HandlerError::Unwritable(why),
            RpcError::Denied(why) => HandlerError::Denied(why),
            RpcError::Overloaded { retry_after } => HandlerError::Overloaded { retry_after },
            RpcError::Draining => HandlerError::Draining,
            RpcError::Deadline { phase: Phase::Queue } => HandlerError::Expired,
            // The method started and was stopped. The code that stopped it may have set a
            // `StopReason`.
            _ => HandlerError::Overran,
        }
    }
}

impl From<RpcError> for Box<Failure> {
    fn from(error: RpcError) -> Self {
        Self::new(Failure::Rpc(error))
    }
}

impl From<StopReason> for Box<Failure> {
    fn from(reason: StopReason) -> Self {
        Self::from(match reason {
            StopReason::Input(why) => RpcError::Input(why),
            StopReason::Idle => RpcError::Idle,
            _ => RpcError::Aborted,
        })
    }
}
