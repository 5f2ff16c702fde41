//! The catch-all error type for applications: [`Error`].

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::net::AddrParseError;
use std::{fmt, io};

use crate::contract::context::errors::ExtendError;
use crate::contract::info::BadServiceName;
use crate::contract::status::{IntoStatus, Status};

/// The result type of programs that use this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A type-erased error of this crate, for `main` to return.
///
/// `Display` is one sentence that says what to do. `{:#}` and `Debug`, which `main` prints, add the
/// attempt log. To handle errors by kind, match on the original error:
/// [`CallError`](crate::CallError) and the other call errors all convert into this type with
/// `?`, and keep the message of an application error.
///
/// An error from starting a node, a service, a voter, a queue or a bridge has the typed error as
/// its [`source`](std::error::Error::source), and [`find`](Self::find) searches that chain.
///
/// `VoterError`, `JobsError` and `BridgeError` keep their own cause only as a message.
pub struct Error(Box<ErrorInner>);

struct ErrorInner {
    message: String,
    /// The message, followed by the attempt log.
    detailed: String,
    source: Option<BoxError>,
    /// The typed error that the message came from. It is not exposed as the source, because the
    /// message would be printed twice.
    origin: Option<BoxError>,
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

impl Error {
    /// Creates an error from a message.
    pub fn msg(message: impl Into<String>) -> Self {
        let message = message.into();
        Self(Box::new(ErrorInner {
            detailed: message.clone(),
            message,
            source: None,
            origin: None,
        }))
    }

    /// Wraps a typed error, which provides the message and becomes the
    /// [`source`](std::error::Error::source).
    pub fn new(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::from_display(&error).caused_by(error)
    }

    /// Returns the first error of type `E` among the error that this one was converted from and
    /// its sources.
    ///
    /// ```
    /// use std::io;
    ///
    /// fn is_port_in_use(error: &nebula::Error) -> bool {
    ///     error.find::<io::Error>().is_some_and(|cause| cause.kind() == io::ErrorKind::AddrInUse)
    /// }
    /// assert!(is_port_in_use(&io::Error::from(io::ErrorKind::AddrInUse).into()));
    /// ```
    pub fn find<E: std::error::Error + 'static>(&self) -> Option<&E> {
        let first = self.origin().or_else(|| std::error::Error::source(self));
        std::iter::successors(first, |&cause| cause.source()).find_map(|cause| cause.downcast_ref())
    }

    /// Creates an error with the short and the alternate (`{:#}`) message of `error`.
    pub(crate) fn from_display(error: &impl fmt::Display) -> Self {
        let message = error.to_string();
        let detailed = format!("{error:#}");
        Self(Box::new(ErrorInner { message, detailed, source: None, origin: None }))
    }

    /// Sets the source.
    pub(crate) fn caused_by(mut self, source: impl Into<BoxError>) -> Self {
        self.0.source = Some(source.into());
        self
    }

    /// Stores the typed error that the message came from.
    pub(crate) fn with_origin(mut self, origin: impl Into<BoxError>) -> Self {
        self.0.origin = Some(origin.into());
        self
    }

    pub(crate) fn origin(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.origin.as_deref().map(|error| error as _)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if f.alternate() { &self.0.detailed } else { &self.0.message })
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.detailed)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source.as_deref().map(|error| error as _)
    }
}

/// Lets `?` convert these errors. The result has the same message, and [`Error::find`] returns the
/// original.
macro_rules! impl_into_error {
    ($($error:ty),+) => {$(
        impl From<$error> for $crate::contract::error::Error {
            fn from(error: $error) -> Self {
                Self::from_display(&error).with_origin(error)
            }
        }
    )+};
}
pub(crate) use impl_into_error;

impl_into_error!(BadServiceName, ExtendError, Status, std::env::VarError);
impl_into_error!(macula::directory::LabelError);

/// An internal error: the kind of the original error is lost.
impl IntoStatus for Error {
    fn status(&self) -> Status {
        Status::internal_error(self.to_string())
    }
}

impl From<AddrParseError> for Error {
    fn from(error: AddrParseError) -> Self {
        Self::msg(format!(
            "{error}; use an IP address and a port, such as `0.0.0.0:9443` to listen on all \
             addresses, `127.0.0.1:9443` for `localhost`, or `203.0.113.7:9443` to advertise; host \
             names are not resolved"
        ))
        .caused_by(error)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::new(error)
    }
}

/// Never implemented. When `?` finds no conversion, the compiler prints this label instead of listing
/// all conversions.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not convert into `nebula::Error`",
    label = "write `.map_err(nebula::Error::new)?`, or return `anyhow::Result`"
)]
pub trait NebulaError {
    /// Cannot be called.
    fn never(self) -> Error;
}

#[doc(hidden)]
impl<E: NebulaError> From<E> for Error {
    fn from(error: E) -> Self {
        error.never()
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::call::error::CallError;
    use crate::call::error::attempt::Executed;
    use crate::call::error::attempt::tests::attempt;
    use crate::call::error::attempt_log::AttemptLog;
    use crate::call::error::candidate_report::{CandidateReport, NoTarget};
    use crate::call::reply::fanout_error::{FirstError, QuorumError};

    fn shown(error: &Error) -> (String, String, String) {
        (error.to_string(), format!("{error:#}"), format!("{error:?}"))
    }

    #[test]
    fn error_prints_the_attempts_of_a_failed_call() {
        let call: CallError =
            CallError::Disconnected(AttemptLog::from(attempt("db@h1", Executed::No)));
        let (short, long) = (call.to_string(), format!("{call:#}"));
        assert!(long.contains("\n  1. db@h1"), "{long}");
        assert_eq!(shown(&call.into()), (short, long.clone(), long));
    }

    #[test]
    fn error_keeps_the_text_of_the_methods_own_error() {
        struct NoDebug;
        impl fmt::Display for NoDebug {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("read only")
            }
        }
        let text = "read only".to_owned();
        let error = Error::from(CallError::App(NoDebug));
        assert_eq!(shown(&error), (text.clone(), text.clone(), text));
    }

    #[test]
    fn error_keeps_the_io_error_as_its_source() {
        let error = Error::from(io::Error::from(io::ErrorKind::AddrInUse));
        let source = std::error::Error::source(&error).unwrap();
        assert_eq!(source.to_string(), error.to_string());
        assert!(std::error::Error::source(&Error::msg("no cookie")).is_none());
    }

    #[test]
    fn error_converts_from_errors_of_a_fan_out() {
        let why = CandidateReport::new("Users", "find").node("a@h", "lacks the tag db");
        let quorum = QuorumError::<()>::NoTarget(why.clone());
        assert_eq!(Error::from(quorum.clone()).to_string(), quorum.to_string());
        let first = FirstError::<()>::NoTarget(why.clone());
        assert_eq!(format!("{:?}", Error::from(first)), format!("{why:#}"));
        assert_eq!(format!("{:?}", Error::from(NoTarget(why.clone()))), format!("{why:#}"));
    }

    #[test]
    fn error_keeps_the_text_of_topology_and_selector_errors() {
        let topology = crate::cluster::Topology::new().node("", ["db"]).unwrap_err();
        let text = topology.to_string();
        assert_eq!(Error::from(topology).to_string(), text);
        let selector = crate::cluster::parse("&").unwrap_err();
        let text = selector.to_string();
        assert_eq!(Error::from(selector).to_string(), text);
        let unknown =
            crate::cluster::Topology::new().check(&crate::cluster::tag("db")).unwrap_err();
        let text = unknown.to_string();
        assert_eq!(Error::from(unknown).to_string(), text);
    }

    #[test]
    fn error_is_send_and_one_pointer_wide() {
        fn check<T: std::error::Error + Send + Sync + 'static>() {}
        check::<Error>();
        assert_eq!(size_of::<Result<()>>(), size_of::<usize>());
    }
}
