//! Conversions between a [`CallError`] and the error types of applications.

use std::io::{self, ErrorKind};
use std::{fmt, iter};

use super::CallError;
use crate::contract::error::Error;
use crate::contract::remote_error::AsError;

impl<E> CallError<E> {
    /// Converts an application error, or else the call failure, into `F`.
    ///
    /// Unlike `?`, which wraps the whole `CallError`, this passes the application error directly to
    /// `F`, so its causes are printed and it can be downcast, as after a local call.
    ///
    /// ```
    /// use nebula::CallError;
    ///
    /// #[derive(Debug, thiserror::Error)]
    /// #[error("cannot save")]
    /// struct SaveError(#[source] std::fmt::Error);
    ///
    /// let failed = CallError::App(SaveError(std::fmt::Error));
    /// let error: anyhow::Error = failed.flatten();
    /// assert!(error.is::<SaveError>());
    /// assert_eq!(error.chain().count(), 2);
    /// ```
    pub fn flatten<F: From<E> + From<CallError>>(self) -> F {
        self.split().map_or_else(F::from, F::from)
    }
}

impl CallError {
    /// Finds the `CallError` inside an error returned by a `transparent` client: an
    /// `anyhow::Error`, `eyre::Report`, boxed error, `io::Error` or [`nebula::Error`](Error), with
    /// any context around it.
    ///
    /// Returns `None` for an application error, which means that the method ran. A failed nested
    /// call in the handler is also an application error, because only its message is forwarded.
    ///
    /// Your own error type must return the `CallError` as its `source()`, which thiserror's
    /// `#[error(transparent)]` does not do.
    ///
    /// ```
    /// use nebula::CallError;
    /// use nebula::call::Executed;
    ///
    /// fn is_safe_to_retry(error: &anyhow::Error) -> bool {
    ///     CallError::find(error).is_some_and(|failure| failure.executed() == Executed::No)
    /// }
    /// assert!(!is_safe_to_retry(&anyhow::anyhow!("no such user")));
    /// ```
    pub fn find<E: AsError<Kind>, Kind>(error: &E) -> Option<&Self> {
        let mut chain = iter::successors(Some(error.as_error()), |&error| next_in_chain(error));
        chain.find_map(|error| error.downcast_ref())
    }
}

/// The next error of a chain. `io::Error` and [`Error`] do not expose the wrapped error through
/// `source()`.
fn next_in_chain<'e>(
    error: &'e (dyn std::error::Error + 'static),
) -> Option<&'e (dyn std::error::Error + 'static)> {
    let wrapped = match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|wrapped| wrapped as _),
        None => error.downcast_ref().and_then(Error::origin),
    };
    wrapped.or_else(|| error.source())
}

impl<E: fmt::Display> From<CallError<E>> for Error {
    fn from(error: CallError<E>) -> Self {
        let converted = Self::from_display(&error);
        match error.split() {
            Ok(_) => converted,
            Err(failure) => converted.with_origin(failure),
        }
    }
}

/// The kind is never `NotFound` or `Interrupted`, because callers handle those specially.
impl From<CallError> for io::Error {
    fn from(error: CallError) -> Self {
        let kind = match error {
            CallError::NoProvider(_) => ErrorKind::NotConnected,
            CallError::Deadline(_) => ErrorKind::TimedOut,
            CallError::Cancelled(_) | CallError::Disconnected(_) => ErrorKind::ConnectionAborted,
            CallError::Overloaded { .. } => ErrorKind::ResourceBusy,
            CallError::Denied(_) => ErrorKind::PermissionDenied,
            CallError::Incompatible { .. }
            | CallError::TooLarge { .. }
            | CallError::Protocol(_) => ErrorKind::InvalidData,
            CallError::App(_) | CallError::Panicked { .. } => ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

impl From<CallError<io::Error>> for io::Error {
    fn from(error: CallError<io::Error>) -> Self {
        error.flatten()
    }
}

/// The message, which says whether the method ran.
impl From<CallError> for String {
    fn from(error: CallError) -> Self {
        error.to_string()
    }
}
