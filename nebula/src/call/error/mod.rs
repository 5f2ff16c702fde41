//! [`CallError`], the error of a unicast call and of each target of a multicast call.
//!
//! Guarantee: every error records whether the method ran (`No`, `Yes`, or `Unknown`, never a guess)
//! and the attempts. `Display` is one actionable sentence; `{:#}` adds the attempts.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod attempt;
pub(crate) mod attempt_log;
pub(crate) mod candidate_report;
mod convert;
mod message;
mod serialized;

use std::convert::Infallible;
use std::fmt;
use std::time::Duration;

use self::attempt::{Attempt, Executed, Outcome};
use self::attempt_log::AttemptLog;
use self::candidate_report::{CandidateReport, NoTarget};
use crate::contract::info::signature::SignatureKey;
use crate::contract::status::Status;
use crate::serve::plugin::Refusal;
use crate::serve::plugin::refusal::plugin_failure;

/// The error of a call. `E` is the application error type; [`Infallible`] if the method does not
/// return a `Result`.
///
/// At most 32 bytes if `E` is small. If `E: Debug + Display`, it implements [`std::error::Error`]
/// without a source; [`flatten`](Self::flatten) keeps the source chain of `E`.
///
/// A plain `CallError` implements serde's traits, so an application error can have a variant for
/// it. A deserialized `CallError` keeps its variant, fields, message and
/// [`executed`](Self::executed), but not its attempts. It describes the call named in its message,
/// which may be a nested call made by the handler.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum CallError<E = Infallible> {
    /// The method ran and returned `Err(E)`. `Display` is that of `E`.
    App(E),
    /// No node was eligible. The method did not run.
    NoProvider(CandidateReport),
    /// The deadline passed, or the method exceeded its service's timeout. The attempt log shows
    /// whether it ran.
    Deadline(AttemptLog),
    /// The call was cancelled before its reply arrived. The log shows whether the method ran.
    Cancelled(AttemptLog),
    /// The connection was lost or could not be opened, or the node stopped the method because its
    /// service stopped or moved. The log shows whether the method ran.
    Disconnected(AttemptLog),
    /// The node had no capacity for the call, or could not admit it in time. The method did not run
    /// on that node.
    Overloaded {
        /// How long to wait before retrying.
        retry_after: Duration,
        /// The attempts.
        log: AttemptLog,
    },
    /// The node serves a different signature of the method. The method did not run on that node.
    Incompatible {
        /// The caller's signature key for the method.
        ours: SignatureKey,
        /// The provider's signature key.
        theirs: SignatureKey,
        /// The attempts.
        log: AttemptLog,
    },
    /// The node rejected this caller. The method did not run on that node.
    Denied(AttemptLog),
    /// The arguments (the method did not run) or the reply (it ran) exceed the limit: the log shows
    /// which.
    TooLarge {
        /// The limit, in bytes.
        limit: usize,
        /// The attempts.
        log: AttemptLog,
    },
    /// The method ran and panicked. Changes that it had made by then remain.
    Panicked {
        /// The panic's message.
        message: Box<str>,
        /// The attempts.
        log: AttemptLog,
    },
    /// The arguments, a header or the reply could not be encoded or decoded, on either side. The
    /// outcome of the last attempt shows which, and the log shows whether the method ran.
    Protocol(AttemptLog),
}

impl<E> CallError<E> {
    /// Whether the method ran on any node. `No` is definite, so the call is then safe to retry.
    pub fn executed(&self) -> Executed {
        match self {
            Self::App(_) | Self::Panicked { .. } => Executed::Yes,
            // A rejection proves `No` only for that node: an earlier attempt may have run.
            _ => self.log().map_or(Executed::No, AttemptLog::executed),
        }
    }

    /// The attempts, oldest first. Empty for [`App`](Self::App), [`NoProvider`](Self::NoProvider)
    /// and calls that timed out or were cancelled before anything was sent.
    pub fn attempts(&self) -> &[Attempt] {
        self.log().map_or(&[], AttemptLog::attempts)
    }

    /// Returns an application error as `Ok`, and any other error as `Err`.
    ///
    /// # Errors
    ///
    /// Returns the call failure if it is not an application error.
    pub fn split(self) -> Result<E, CallError> {
        self.split_as()
    }

    /// Like `split`, but returns the failure as a `CallError<F>`.
    fn split_as<F>(self) -> Result<E, CallError<F>> {
        Err(match self {
            Self::App(error) => return Ok(error),
            Self::NoProvider(report) => CallError::NoProvider(report),
            Self::Deadline(log) => CallError::Deadline(log),
            Self::Cancelled(log) => CallError::Cancelled(log),
            Self::Disconnected(log) => CallError::Disconnected(log),
            Self::Overloaded { retry_after, log } => CallError::Overloaded { retry_after, log },
            Self::Incompatible { ours, theirs, log } => {
                CallError::Incompatible { ours, theirs, log }
            }
            Self::Denied(log) => CallError::Denied(log),
            Self::TooLarge { limit, log } => CallError::TooLarge { limit, log },
            Self::Panicked { message, log } => CallError::Panicked { message, log },
            Self::Protocol(log) => CallError::Protocol(log),
        })
    }

    /// Returns the application error, or converts the call failure into one.
    pub fn into_app(self) -> E
    where
        E: From<CallError>,
    {
        self.split().unwrap_or_else(E::from)
    }

    /// For [`Denied`](Self::Denied): the status with which a plugin rejected the call, if any.
    pub fn denial(&self) -> Option<&Status> {
        let Self::Denied(log) = self else { return None };
        log.attempts().iter().rev().find_map(|attempt| match &attempt.outcome {
            Outcome::Denied(status) => status.as_ref(),
            _ => None,
        })
    }

    /// For [`NoProvider`](Self::NoProvider): the message of the actor's loader, if the call has
    /// reached its node but the loader has failed or panicked. The method has not run.
    ///
    /// A remote message is escaped, and truncated to less than 512 bytes. It is lost if this error
    /// is serialized.
    ///
    /// ```
    /// fn advice(error: &nebula::CallError) -> String {
    ///     match error.activation_failure() {
    ///         Some(cause) => format!("check the database: {cause}"),
    ///         None => error.to_string(),
    ///     }
    /// }
    /// ```
    pub fn activation_failure(&self) -> Option<&str> {
        let Self::NoProvider(report) = self else { return None };
        report.activation_failure()
    }

    /// The log of the attempts, unless the variant has none.
    pub(crate) fn log(&self) -> Option<&AttemptLog> {
        match self {
            Self::App(_) | Self::NoProvider(_) => None,
            Self::Deadline(log)
            | Self::Cancelled(log)
            | Self::Disconnected(log)
            | Self::Overloaded { log, .. }
            | Self::Incompatible { log, .. }
            | Self::Denied(log)
            | Self::TooLarge { log, .. }
            | Self::Panicked { log, .. }
            | Self::Protocol(log) => Some(log),
        }
    }

    /// For `TooLarge`: whether the reply was too large, not the arguments.
    pub(crate) fn reply_is_too_large(&self) -> bool {
        match self.attempts().last().map(|attempt| &attempt.outcome) {
            Some(Outcome::ReplyTooLarge) => true,
            Some(Outcome::RequestTooLarge) => false,
            _ => self.executed() == Executed::Yes,
        }
    }
}

impl CallError {
    /// Returns the error of a call that was rejected before anything was sent. `log` creates the
    /// log from an outcome, and `no_provider` creates the report of why no node was eligible.
    pub(crate) fn refused(
        refusal: Refusal,
        log: impl FnOnce(Outcome) -> AttemptLog,
        no_provider: impl FnOnce(&str) -> CandidateReport,
    ) -> Self {
        match refusal {
            Refusal::Denied(status) => Self::Denied(log(Outcome::Denied(Some(status)))),
            Refusal::Overloaded { retry_after } => {
                Self::Overloaded { retry_after, log: log(Outcome::Overloaded) }
            }
            Refusal::Unavailable(reason) => Self::NoProvider(no_provider(&reason)),
            Refusal::Expired => Self::Deadline(log(Outcome::TimedOut)),
            Refusal::Failed(message) => {
                Self::Denied(log(Outcome::Denied(Some(plugin_failure(message)))))
            }
        }
    }

    /// Converts the failure into a `CallError<E>`, for a method with an application error type.
    pub fn widen<E>(self) -> CallError<E> {
        let Err(failure) = self.split_as();
        failure
    }
}

impl<E> From<NoTarget> for CallError<E> {
    fn from(NoTarget(report): NoTarget) -> Self {
        Self::NoProvider(report)
    }
}

impl<E: fmt::Debug + fmt::Display> std::error::Error for CallError<E> {}

#[cfg(test)]
mod tests;
