//! Converts the errors of calls into statuses.
//!
//! The message of a failed call names nodes, tags and services, which must not leak outside the
//! cluster, so external callers get the status code's default message instead. The `executed` field
//! in the data (`no`, `yes` or `unknown`) tells both internal and external callers whether the
//! method ran.

use std::time::Duration;

use crate::call::error::CallError;
use crate::call::error::attempt::Executed;
use crate::contract::status::{IntoStatus, Status};

/// The status of the application error, or else a status for the call failure.
///
/// No candidate or no connection maps to `service_not_available`, and an expired deadline to
/// `timeout`. A rejection maps to `too_many_requests` (with `retry_after` in whole seconds),
/// `forbidden` or `too_large`. Incompatible types, protocol errors and panics are internal.
impl<E: IntoStatus> IntoStatus for CallError<E> {
    fn status(&self) -> Status {
        match self {
            Self::App(error) => mark_executed(error.status()),
            // The status of the plugin that rejected the call is more precise.
            other if other.denial().is_some() => call_status(other),
            other => call_status(other).with_internal_message(other.failure_message()),
        }
    }

    fn shown(&self) -> Option<Status> {
        match self {
            Self::App(error) => error.shown().map(mark_executed),
            other => Some(call_status(other)).filter(Status::is_public),
        }
    }
}

/// Lets `?` convert the error in a function that returns a [`Status`]. Nothing is redacted yet.
impl<E: IntoStatus> From<CallError<E>> for Status {
    fn from(error: CallError<E>) -> Self {
        error.status()
    }
}

/// Maps an error to a status that carries the code's default message.
fn call_status<E>(error: &CallError<E>) -> Status {
    let internal = |code: &'static str| Status::new(code, 500, "").internal();
    let status = match error {
        CallError::App(_) => Status::internal_error(""),
        CallError::NoProvider(_) | CallError::Disconnected(_) => Status::service_not_available(""),
        CallError::Deadline(_) => Status::timeout(""),
        CallError::Cancelled(_) => Status::cancelled(""),
        CallError::Overloaded { retry_after, .. } => {
            Status::too_many_requests("").with("retry_after", ceil_seconds(*retry_after))
        }
        // The rule is for operators, not for the clients of this node.
        CallError::Denied(_) if error.is_denied_by_policy() => Status::forbidden(""),
        CallError::Denied(_) => error.denial().cloned().unwrap_or_else(|| Status::forbidden("")),
        CallError::TooLarge { limit, .. } if error.reply_is_too_large() => {
            internal("reply_too_large").with("limit", limit)
        }
        CallError::TooLarge { limit, .. } => Status::too_large("").with("limit", limit),
        CallError::Incompatible { .. } => internal("incompatible"),
        CallError::Panicked { .. } => internal("panicked"),
        CallError::Protocol(_) => internal("protocol"),
    };
    with_executed(status, error.executed())
}

/// A method that returns the status of its own failed call has run, even if that call has not.
pub(crate) fn mark_executed(status: Status) -> Status {
    match status.get("executed") {
        Some("no" | "unknown") => with_executed(status, Executed::Yes),
        _ => status,
    }
}

pub(crate) fn with_executed(status: Status, executed: Executed) -> Status {
    let executed = match executed {
        Executed::No => "no",
        Executed::Yes => "yes",
        Executed::Unknown => "unknown",
    };
    status.with("executed", executed)
}

/// Returns whole seconds, as HTTP requires: rounded up, and at least 1.
fn ceil_seconds(time: Duration) -> u64 {
    let round_up = u64::from(time.subsec_nanos() > 0);
    time.as_secs().saturating_add(round_up).max(1)
}

/// The entry that marks the status of a denial by the access policy.
const BY_POLICY: (&str, &str) = ("denied_by", "policy");

pub(crate) fn policy_denial(message: &str) -> Status {
    Status::forbidden(message.to_owned()).with(BY_POLICY.0, BY_POLICY.1)
}

impl<E> CallError<E> {
    /// Whether a node's [access policy](crate::guide::policy) has denied the call, and not a plugin
    /// or an actor's loader. [`denial`](Self::denial) names the rule, but the call's
    /// [status](crate::IntoStatus) does not.
    ///
    /// ```
    /// # fn example(error: nebula::CallError) {
    /// if error.is_denied_by_policy() {
    ///     eprintln!("ask an operator for a grant: {error}");
    /// }
    /// # }
    /// ```
    pub fn is_denied_by_policy(&self) -> bool {
        self.denial().is_some_and(|status| status.get(BY_POLICY.0) == Some(BY_POLICY.1))
    }
}
