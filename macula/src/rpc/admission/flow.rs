//! The attributes that decide which call is shed: priority, method and caller.

use std::fmt;

use crate::wire::headers::Headers;
use crate::wire_keys::PRIORITY_HEADER;

/// How important a call is when a service sheds load. Calls with a lower priority are rejected
/// first. Priority has no effect without overload.
///
/// ```
/// use macula::rpc::Headers;
/// use macula::rpc::admission::{PRIORITY_HEADER, Priority};
///
/// let mut headers = Headers::new();
/// assert_eq!(Priority::from_headers(&headers), Priority::Normal);
/// headers.insert(PRIORITY_HEADER, Priority::Low.as_str())?;
/// assert_eq!(Priority::from_headers(&headers), Priority::Low);
/// # Ok::<(), macula::rpc::HeaderError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Priority {
    /// Work that can be retried later, such as a background job.
    Low,
    /// The default.
    #[default]
    Normal,
    /// Work that is shed last, such as a checkout or a health check.
    High,
}

impl Priority {
    /// Returns the value of the header `nebula-priority`: `low`, `normal` or `high`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Low => "low",
            Self::Normal => "normal",
            Self::High => "high",
        }
    }

    /// Reads the priority of a request. A missing or unknown value means `Normal`.
    pub fn from_headers(headers: &Headers) -> Self {
        match headers.get(PRIORITY_HEADER) {
            Some("low") => Self::Low,
            Some("high") => Self::High,
            _ => Self::Normal,
        }
    }
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The calls of one method from one caller, at one priority. A gate that sheds load divides its
/// queue fairly between flows.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Flow {
    /// The priority of the calls.
    pub priority: Priority,
    /// Any number that identifies the method among those that share the gate.
    pub method: u64,
    /// Any number that identifies the caller.
    pub caller: u64,
}
