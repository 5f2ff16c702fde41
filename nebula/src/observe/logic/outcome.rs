//! How a unit of work, a call or an attempt ended.

use crate::contract::payload::error_text::{DEPENDENCY_OVERLOADED, blamed_status};
use crate::contract::status::Status;

/// The cause of an `all` or a rolling call that did not succeed on every member.
pub(crate) const PARTIAL: &str = "partial";

/// The counts of [`WorkCounts`](crate::extend::diagnostics::WorkCounts).
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum WorkOutcome {
    /// No error.
    Succeeded,
    /// A negative answer.
    NotFound,
    /// The request was at fault.
    ClientError,
    /// An error that may be routine.
    Error,
    /// The unit did not start.
    Rejected,
    /// The unit was stopped through no fault of its own. Meters do not count it.
    Cancelled,
    /// An attempt got no reply, but that did not fail its call.
    Unanswered,
    /// Holds the cause.
    Failed(&'static str),
}

impl WorkOutcome {
    /// Classifies an error by its HTTP status if it has one, or else by its message.
    pub fn from_error(http: Option<u16>, message: &str) -> Self {
        match http {
            Some(404) => Self::NotFound,
            Some(DEPENDENCY_OVERLOADED) => Self::Failed("overloaded"),
            Some(503) => Self::Failed("unavailable"),
            // The status of a nested call that timed out.
            Some(408 | 504) => Self::Failed("timeout"),
            Some(500..) => Self::Failed("internal"),
            Some(_) => Self::ClientError,
            None if message.to_ascii_lowercase().replace([' ', '_'], "").contains("notfound") => {
                Self::NotFound
            }
            None => Self::Error,
        }
    }

    /// Classifies an error by its status.
    pub fn from_status(status: &Status) -> Self {
        Self::from_error(Some(blamed_status(status)), "")
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "ok",
            Self::NotFound => "not_found",
            Self::ClientError => "client_error",
            Self::Error => "error",
            Self::Rejected => "rejected",
            Self::Cancelled => "cancelled",
            Self::Unanswered => "unanswered",
            Self::Failed(cause) => cause,
        }
    }
}
