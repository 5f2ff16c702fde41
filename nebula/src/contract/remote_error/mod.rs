//! [`RemoteError`], and the serde adapters that [`crate::remote_error`] exports.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod as_error;
mod serialized;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::sync::OnceLock;
use std::{fmt, io, iter};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::as_error::AsError;
pub(crate) use self::as_error::Boxed;
use crate::contract::status::{IntoStatus, Status};

/// Maximum number of causes kept. Also bounds a cyclic source chain.
const MAX_CAUSES: usize = 64;

/// A serializable copy of an error: its message, the messages of up to 64 causes, and the kind of
/// each [`io::Error`] among them. Types and backtraces are not kept.
///
/// A method's error is sent as a `RemoteError` if the declared error type does not implement
/// serde's traits. The caller gets the declared type back if that type implements
/// `From<RemoteError>` and `Send`, as `anyhow::Error`, `eyre::Report`, `io::Error`,
/// `Box<dyn Error + Send + Sync>` and [`nebula::Error`](crate::Error) do. Otherwise it gets the
/// `RemoteError`.
///
/// `{}` prints the message, and `{:#}` appends the causes. The gateway treats the message and the
/// causes as internal, unless the original error had a public [`Status`].
///
/// ```
/// use std::io::ErrorKind;
///
/// use nebula::RemoteError;
///
/// let error = RemoteError::new(std::io::Error::new(ErrorKind::StorageFull, "the disk is full"));
/// assert_eq!(error.to_string(), "the disk is full");
/// assert_eq!(std::io::Error::from(error).kind(), ErrorKind::StorageFull);
/// ```
#[derive(Clone)]
pub struct RemoteError(Box<ChainEntry>);

/// One error of a chain.
#[derive(Clone, Default)]
struct ChainEntry {
    message: String,
    io_kind: Option<io::ErrorKind>,
    status: Option<Status>,
    source: Option<RemoteError>,
    /// Whether the original has `#[status(failover)]`. Such an error is never sent.
    fails_over: bool,
    /// The public status for gateway clients. Cached, so that the details are logged once.
    public: OnceLock<Status>,
}

impl RemoteError {
    /// Copies an error and its causes. Use it as `.map_err(RemoteError::new)`.
    pub fn new<E: AsError<Kind>, Kind>(error: E) -> Self {
        Self::copy(error.as_error())
    }

    /// The kind of the original error, if that was an [`io::Error`].
    pub fn io_kind(&self) -> Option<io::ErrorKind> {
        self.0.io_kind
    }

    /// The status of the original error, if it had one.
    pub(crate) fn declared_status(&self) -> Option<Status> {
        self.0.status.clone()
    }

    pub(crate) fn from_message(message: impl fmt::Display) -> Self {
        Self(Box::new(ChainEntry { message: message.to_string(), ..ChainEntry::default() }))
    }

    /// Copies an error together with its status.
    pub(crate) fn with_status(error: impl Error + IntoStatus + 'static) -> Self {
        let mut copy = Self::copy(&error);
        copy.0.status = Some(error.shown().unwrap_or_else(|| error.status().internal()));
        copy.0.fails_over = error.fails_over();
        copy
    }

    pub(crate) fn was_marked_for_failover(&self) -> bool {
        self.0.fails_over
    }

    fn copy(error: &(dyn Error + 'static)) -> Self {
        if let Some(remote) = error.downcast_ref::<Self>() {
            return remote.clone();
        }
        let entry = |error: &(dyn Error + 'static)| ChainEntry {
            message: error.to_string(),
            io_kind: match error.downcast_ref::<io::Error>() {
                Some(error) => Some(error.kind()),
                None => error.downcast_ref().and_then(Self::io_kind),
            },
            ..ChainEntry::default()
        };
        let causes = iter::successors(error.source(), |&cause| cause.source());
        Self::from_chain(entry(error), causes.map(entry))
    }

    fn from_chain(first: ChainEntry, causes: impl Iterator<Item = ChainEntry>) -> Self {
        let causes: Vec<_> = causes.take(MAX_CAUSES).collect();
        let wrap = |source, entry| Self(Box::new(ChainEntry { source, ..entry }));
        let source = causes.into_iter().rfold(None, |source, entry| Some(wrap(source, entry)));
        wrap(source, first)
    }

    fn causes(&self) -> impl Iterator<Item = &Self> {
        iter::successors(self.0.source.as_ref(), |cause| cause.0.source.as_ref())
    }
}

impl fmt::Display for RemoteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)?;
        if f.alternate() {
            self.causes().try_for_each(|cause| write!(f, ": {cause}"))?;
        }
        Ok(())
    }
}

impl fmt::Debug for RemoteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChainEntry { message, io_kind, source, .. } = &*self.0;
        f.debug_struct("RemoteError")
            .field("message", message)
            .field("io_kind", io_kind)
            .field("source", source)
            .finish()
    }
}

impl Error for RemoteError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source.as_ref().map(|source| source as _)
    }
}

/// The status of the original error if it had one, else an internal error.
impl IntoStatus for RemoteError {
    fn status(&self) -> Status {
        self.0.status.clone().unwrap_or_else(|| Status::internal_error(format!("{self:#}")))
    }
}

/// Keeps the kind; it is `Other` if the original error was not an I/O error.
impl From<RemoteError> for io::Error {
    fn from(error: RemoteError) -> Self {
        Self::new(error.io_kind().unwrap_or(io::ErrorKind::Other), error)
    }
}

impl From<RemoteError> for crate::contract::error::Error {
    fn from(mut error: RemoteError) -> Self {
        let converted = Self::from_display(&error);
        match error.0.source.take() {
            Some(source) => converted.caused_by(source),
            None => converted,
        }
    }
}

/// Serializes an error as a [`RemoteError`], for `#[serde(with = "nebula::remote_error")]`.
///
/// # Errors
///
/// Fails only if the serializer fails.
pub fn serialize<E: AsError<Kind>, Kind, S: Serializer>(
    error: &E,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    RemoteError::copy(error.as_error()).serialize(serializer)
}

/// Rebuilds an error from a [`RemoteError`], for `#[serde(with = "nebula::remote_error")]`.
///
/// # Errors
///
/// The input is not a `RemoteError`.
pub fn deserialize<'de, E: From<RemoteError>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<E, D::Error> {
    RemoteError::deserialize(deserializer).map(E::from)
}
