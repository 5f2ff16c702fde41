//! The trait [`IntoStatus`], which converts errors into statuses.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::any::type_name;
use std::convert::Infallible;
use std::fmt;

use super::value::{Reference, Status};
use super::withheld;

/// An error that can be converted into a [`Status`]. Logs and other services of the cluster see the
/// whole status; everyone else sees its public part.
///
/// Derive it ([`derive@crate::IntoStatus`]), or implement [`status`](Self::status). A status is
/// public unless it is marked as [`internal`](Status::internal) or is an
/// [`internal_error`](Status::internal_error). [`CallError`](crate::CallError) and the other call
/// errors implement this trait if the application error does.
///
/// ```
/// use nebula::Status;
/// use nebula::IntoStatus;
///
/// #[derive(Debug, thiserror::Error, IntoStatus)]
/// enum FindError {
///     #[error("There is no user {id}")]
///     #[status(code = 404, name = "not_found", public)]
///     NoUser { id: u64 },
///     #[error("the disk of {0} is broken")]
///     Disk(String),
/// }
///
/// let status = FindError::NoUser { id: 7 }.public();
/// assert_eq!(status.to_string(), "not_found (404): There is no user 7");
///
/// let status = FindError::Disk("db-1".into()).public();
/// assert_eq!((status.code(), status.http()), ("internal_error", 500));
/// assert!(!status.to_string().contains("db-1") && status.reference().is_some());
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be converted into a `Status`",
    label = "does not implement `IntoStatus`",
    note = "add `#[derive(IntoStatus)]`, with `#[status(code = 404, public)]` on errors \
     that any client may see"
)]
pub trait IntoStatus {
    /// The whole status, for logs and for other services of the cluster.
    fn status(&self) -> Status;

    /// The public part of the status, or `None` if it is not public. Implement it for an error
    /// whose message is not public but whose code is.
    fn shown(&self) -> Option<Status> {
        Some(self.status()).filter(Status::is_public).map(Status::with_public_message)
    }

    /// The status for clients outside the cluster: its public part, or else an internal error that
    /// carries only this reference.
    fn public_as(&self, reference: Reference) -> Status {
        self.shown().unwrap_or_else(|| Status::withheld(reference))
    }

    /// Like [`public_as`](Self::public_as), with a new random reference.
    ///
    /// Withheld details are logged as a one-line warning with the reference, the type of the error,
    /// and the name of the service if this runs in one of its handlers or plugins. If only the message
    /// is withheld, as of a failed call, it is logged at most 10 times in 10 s per process.
    ///
    /// The result is public, so redacting it again keeps its reference and logs nothing.
    fn public(&self) -> Status {
        let status = self.status();
        let Some(shown) = self.shown() else {
            return withheld::withhold(&status, type_name::<Self>());
        };

        if shown.message() != status.message() {
            withheld::log_message(&status, type_name::<Self>());
        }
        shown
    }

    /// Whether this value has `#[status(failover)]`.
    #[doc(hidden)]
    fn fails_over(&self) -> bool {
        false
    }

    /// Whether any value of the type may have it.
    #[doc(hidden)]
    fn may_fail_over() -> bool
    where
        Self: Sized,
    {
        false
    }
}

/// Returns a clone.
impl IntoStatus for Status {
    fn status(&self) -> Status {
        self.clone()
    }
}

/// Never called.
impl IntoStatus for Infallible {
    fn status(&self) -> Status {
        match *self {}
    }
}

/// An internal status with the code `error`, HTTP 500 and the string as its message.
impl IntoStatus for str {
    fn status(&self) -> Status {
        Status::new("error", 500, self.to_owned()).internal()
    }
}

/// The status of the `str`.
impl IntoStatus for String {
    fn status(&self) -> Status {
        self.as_str().status()
    }
}

impl<T: IntoStatus + ?Sized> IntoStatus for &T {
    fn status(&self) -> Status {
        (**self).status()
    }

    fn shown(&self) -> Option<Status> {
        (**self).shown()
    }
}

impl<T: IntoStatus + ?Sized> IntoStatus for Box<T> {
    fn status(&self) -> Status {
        (**self).status()
    }

    fn shown(&self) -> Option<Status> {
        (**self).shown()
    }

    fn fails_over(&self) -> bool {
        (**self).fails_over()
    }

    // `T` may be unsized, so it cannot be asked.
    fn may_fail_over() -> bool {
        true
    }
}

/// The source of the message of a derived status.
#[diagnostic::on_unimplemented(
    message = "cannot use `{Self}` as a status message",
    label = "does not implement `Display`",
    note = "implement `Display` (`thiserror` does), or set `#[status(message = \"..\")]`"
)]
pub trait Worded: fmt::Display {}

#[diagnostic::do_not_recommend]
impl<T: fmt::Display + ?Sized> Worded for T {}

/// The message of a value, for generated code.
pub fn worded<T: Worded + ?Sized>(value: &T) -> String {
    value.to_string()
}
