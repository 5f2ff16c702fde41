//! Contains [`Status`], the outcome of a request in a form for programs and people, and
//! [`IntoStatus`], which converts errors into it.
//!
//! ```
//! use nebula::Status;
//!
//! let status = Status::not_found("There is no user 7").with("user", 7);
//! assert_eq!((status.code(), status.http()), ("not_found", 404));
//! ```
//!
//! Promise: a [`Status`] has a code for programs, an HTTP status code, a message and data, for
//! every failure. Details that are not marked as public are never shown outside the cluster: there,
//! the status has a [`Reference`], under which the log has the details.
//!
//! Limits: a code has at most 64 bytes. The wire format has at most 4 KiB, and longer statuses are
//! truncated.

mod bytes;
pub(crate) mod into;
pub(crate) mod optional;
#[cfg(feature = "axum")]
mod response;
#[cfg(test)]
mod tests;
mod value;
pub(crate) mod withheld;

pub use bytes::{MAX_BYTES, MalformedStatus};
pub use into::IntoStatus;
pub use value::{Reference, Status};
