//! The reasons for which a plugin rejects a call.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use macula::rpc::{Phase, RpcError};
use nebula_util::text::Safe;

use crate::contract::status::Status;

/// The start of the reason for which a keyed service is unavailable when a loader has failed.
/// Plugins see that failure as [`Refusal::Unavailable`], and may return it from `around`.
const ACTIVATION_FAILED: &str = "cannot activate the actor: ";

/// The same for a handler that has declined its call.
const DECLINED: &str = "declined the call: ";
/// The reason for a decline is sent in a field of the reply, so it is truncated to this length.
const MAX_DECLINE_BYTES: usize = 512;

/// The reason why a plugin rejects a call. The caller gets no reply from the method.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The caller lacks permission: [`CallError::Denied`](crate::CallError::Denied). The caller
    /// receives the status unchanged, truncated to 4 KiB.
    #[error(fmt = fmt::Display::fmt)]
    Denied(Status),
    /// The service is overloaded: [`CallError::Overloaded`](crate::CallError::Overloaded). The call
    /// is retried on another node if there is one.
    #[error("too many calls; retry after {retry_after:?}")]
    Overloaded {
        /// The suggested delay before a retry.
        retry_after: Duration,
    },
    /// The service is not available on this node, or its handler has
    /// [declined](crate::guide::routing#declining-a-call). The call is retried on another node if there
    /// is one.
    ///
    /// An `around` hook that stops a running method for this reason drops the future of
    /// [`next`](crate::plugin::Around::next). In that case only an idempotent call is retried;
    /// other calls fail with [`CallError::Disconnected`](crate::CallError::Disconnected).
    #[error("unavailable on this node: {}", Safe(.0))]
    Unavailable(String),
    /// The deadline has passed: [`CallError::Deadline`](crate::CallError::Deadline). The error
    /// reports whether the call has been executed.
    #[error("the call timed out")]
    Expired,
    /// The plugin itself failed. If the method has not run, the caller receives
    /// [`CallError::Denied`](crate::CallError::Denied) with an internal error. If it has run, the
    /// caller receives [`CallError::Panicked`](crate::CallError::Panicked).
    #[error("the plugin failed: {}", Safe(.0))]
    Failed(String),
}

impl Refusal {
    /// The rejection for a loader's failure. The method has not run, and the call may be retried.
    pub(crate) fn activation_failed(cause: impl fmt::Display) -> Self {
        Self::Unavailable(format!("{ACTIVATION_FAILED}{cause}"))
    }

    /// The same for a remote loader. The presence of the reply's reason decides, not its wording.
    pub(crate) fn from_remote_reason(reason: &str) -> Self {
        Self::activation_failed(reason.trim_prefix(ACTIVATION_FAILED))
    }

    /// The loader's own message, if it has failed.
    pub(crate) fn activation_cause(&self) -> Option<&str> {
        self.activation_failure()?.strip_prefix(ACTIVATION_FAILED)
    }

    /// The reason, if the loader of a keyed service has failed. No other node would do better.
    pub(crate) fn activation_failure(&self) -> Option<&str> {
        let Self::Unavailable(reason) = self else { return None };
        reason.starts_with(ACTIVATION_FAILED).then_some(reason)
    }

    pub(crate) fn declined(reason: &str) -> Self {
        let reason = &reason[..reason.floor_char_boundary(MAX_DECLINE_BYTES)];
        Self::Unavailable(format!("{DECLINED}{reason}"))
    }

    /// The handler's own message, if it has declined the call.
    pub(crate) fn decline_reason(&self) -> Option<&str> {
        let Self::Unavailable(reason) = self else { return None };
        reason.strip_prefix(DECLINED)
    }

    /// Rejects a call because the caller lacks permission: `forbidden`, with a reason.
    pub fn denied(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::Denied(Status::forbidden(reason))
    }

    /// Returns the error of the call. Only a call that has not been executed may be reported as
    /// rejected.
    pub(crate) fn into_rpc_error(self, executed: bool) -> RpcError {
        match self {
            Self::Expired if executed => RpcError::Overran,
            refusal if executed => RpcError::Panicked(refusal.message_after_execution()),
            Self::Denied(status) => RpcError::Denied(status.to_bytes().into()),
            Self::Failed(message) => RpcError::Denied(plugin_failure(message).to_bytes().into()),
            Self::Overloaded { retry_after } => RpcError::Overloaded { retry_after },
            Self::Unavailable(_) => RpcError::Draining,
            Self::Expired => RpcError::Deadline { phase: Phase::Queue },
        }
    }

    /// The error message once the method has run. Such a call must not be retried.
    pub(crate) fn message_after_execution(&self) -> String {
        let why = match self {
            Self::Denied(status) => status.to_string(),
            Self::Overloaded { .. } => "overloaded".to_owned(),
            Self::Unavailable(reason) | Self::Failed(reason) => reason.clone(),
            Self::Expired => "timed out".to_owned(),
        };
        format!("a plugin rejected the reply: {why}")
    }
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        Self::Denied(status)
    }
}

/// The status of a call that failed because of a plugin.
pub(crate) fn plugin_failure(message: String) -> Status {
    Status::new("internal_error", 500, message).internal()
}
