//! Converts the errors of multicast calls like a [`CallError`]: into a status, and with `?`.

use std::fmt::Display;
use std::io::{self, ErrorKind};

use crate::call::error::CallError;
use crate::call::error::attempt::Executed;
use crate::call::error::candidate_report::NoTarget;
use crate::call::multicast::rolling::RollingError;
use crate::call::multicast::until_complete::Incomplete;
use crate::call::outcome::status::{mark_executed, with_executed};
use crate::call::quorum::agreement::AgreementError;
use crate::call::reply::Replies;
use crate::call::reply::fanout_error::{FirstError, QuorumError};
use crate::contract::error::Error;
use crate::contract::status::{IntoStatus, Status};

/// The pattern matches the errors of calls that could not reach enough nodes.
macro_rules! impl_conversions {
    ($([$($value:ident, $app:ident)?] $error:ty, $no_target:pat,)*) => {$(
        impl<$($value, $app: IntoStatus + Display)?> From<$error> for Status {
            fn from(error: $error) -> Self {
                error.status()
            }
        }

        impl<$($value, $app: Display)?> From<$error> for Error {
            fn from(error: $error) -> Self {
                Self::from_display(&error)
            }
        }

        impl<$($value, $app: Display)?> From<$error> for String {
            fn from(error: $error) -> Self {
                error.to_string()
            }
        }

        impl<$($value, $app: Display)?> From<$error> for io::Error {
            fn from(error: $error) -> Self {
                let has_no_target = matches!(Some(&error), Some($no_target));
                let kind = if has_no_target { ErrorKind::NotConnected } else { ErrorKind::Other };
                Self::new(kind, error.to_string())
            }
        }
    )*};
}

impl_conversions! {
    [] NoTarget, NoTarget(_),
    [T, E] FirstError<T, E>, FirstError::NoTarget(_),
    [T, E] QuorumError<T, E>, QuorumError::NoTarget(_),
    [T, E] AgreementError<T, E>, AgreementError::NotSent(QuorumError::NoTarget(_)),
    [T, E] RollingError<T, E>, RollingError::NoTarget(_),
    [T, E] Incomplete<T, E>, Incomplete(_),
}

/// `service_not_available`.
impl IntoStatus for NoTarget {
    fn status(&self) -> Status {
        unavailable(Executed::No).with_internal_message(self)
    }

    fn shown(&self) -> Option<Status> {
        Some(unavailable(Executed::No))
    }
}

/// `split` returns the application error that the nodes agree on, or else the call's own status.
macro_rules! impl_into_status {
    ($($(#[$doc:meta])* $error:ident => $split:expr;)*) => {$(
        $(#[$doc])*
        impl<T, E: IntoStatus + Display> IntoStatus for $error<T, E> {
            fn status(&self) -> Status {
                match $split(self) {
                    Ok(error) => mark_executed(error.status()),
                    Err(status) => status.with_internal_message(self),
                }
            }

            fn shown(&self) -> Option<Status> {
                match $split(self) {
                    Ok(error) => error.shown().map(mark_executed),
                    Err(status) => Some(status).filter(Status::is_public),
                }
            }
        }
    )*};
}

impl_into_status! {
    /// The application error's status if all nodes, except cancelled stragglers, returned application
    /// errors with the same code; otherwise `service_not_available`.
    FirstError => split_first;
    /// Like [`FirstError`]. A missed deadline is a `timeout`, and a quorum of 0 an internal error.
    QuorumError => split_quorum;
    /// Like [`QuorumError`] if nothing was sent; otherwise `service_not_available`.
    AgreementError => split_agreement;
    /// Like [`FirstError`]. A batch size of 0 is an internal error.
    RollingError => split_rolling;
    /// Like [`FirstError`].
    Incomplete => split_incomplete;
}

/// Returns the unanimous application error as `Ok`, or else the status of the failure as `Err`.
fn split_first<T, E: IntoStatus>(error: &FirstError<T, E>) -> Result<&E, Status> {
    match error {
        FirstError::NoTarget(_) => Err(unavailable(Executed::No)),
        FirstError::NoSuccess(replies) => split_replies(replies),
    }
}

/// Like [`split_first`], for a quorum.
fn split_quorum<T, E: IntoStatus>(error: &QuorumError<T, E>) -> Result<&E, Status> {
    Err(match error {
        QuorumError::NoTarget(why) if why.is_zero_quorum() => {
            with_executed(Status::internal_error(""), Executed::No)
        }
        QuorumError::NoTarget(_) | QuorumError::TopologyMismatch { .. } => {
            unavailable(Executed::No)
        }
        QuorumError::NotReached(replies) => return split_replies(replies),
        QuorumError::Deadline(replies) => with_executed(Status::timeout(""), executed(replies)),
    })
}

fn split_agreement<T, E: IntoStatus>(error: &AgreementError<T, E>) -> Result<&E, Status> {
    match error {
        AgreementError::NotSent(error) => split_quorum(error),
        AgreementError::NotReached(_) => Err(unavailable(Executed::Unknown)),
    }
}

fn split_rolling<T, E: IntoStatus>(error: &RollingError<T, E>) -> Result<&E, Status> {
    match error {
        RollingError::EmptyBatch => Err(with_executed(Status::internal_error(""), Executed::No)),
        RollingError::NoTarget(_) => Err(unavailable(Executed::No)),
        RollingError::Stopped(replies) => split_replies(replies),
    }
}

fn split_incomplete<T, E: IntoStatus>(error: &Incomplete<T, E>) -> Result<&E, Status> {
    split_replies(&error.0)
}

fn unavailable(executed: Executed) -> Status {
    with_executed(Status::service_not_available(""), executed)
}

fn executed<T, E>(replies: &Replies<T, E>) -> Executed {
    replies.iter().fold(Executed::No, |so_far, entry| {
        so_far.or(entry.result.as_ref().map_or_else(CallError::executed, |_| Executed::Yes))
    })
}

/// Returns the first application error if there are no other errors and no successes, and all have
/// the same code. Any success yields `service_not_available`, since the error's status would hide
/// its side effects. Cancelled stragglers are ignored.
fn split_replies<T, E: IntoStatus>(replies: &Replies<T, E>) -> Result<&E, Status> {
    let not_unanimous = || unavailable(executed(replies));
    let mut first: Option<(&E, Status)> = None;
    for entry in replies {
        match (&entry.result, &first) {
            (Err(CallError::Cancelled(_)), _) => {}
            (Err(CallError::App(error)), None) => first = Some((error, error.status())),
            (Err(CallError::App(error)), Some((_, status)))
                if error.status().code() == status.code() => {}
            _ => return Err(not_unanimous()),
        }
    }
    first.map(|(error, _)| error).ok_or_else(not_unanimous)
}
