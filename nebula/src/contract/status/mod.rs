//! [`Status`], the machine- and human-readable outcome of a request, and [`IntoStatus`], which
//! converts errors into it.
//!
//! ```
//! use nebula::Status;
//!
//! let status = Status::not_found("There is no user 7").with("user", 7);
//! assert_eq!((status.code(), status.http()), ("not_found", 404));
//! ```
//!
//! Guarantee: for every failure, a [`Status`] has a machine-readable code, an HTTP status code, a
//! message and data. Details that are not marked as public are never shown outside the cluster:
//! there, the status has a [`Reference`], a correlation id under which the details are logged.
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
pub(crate) mod value;
pub(crate) mod withheld;

pub(crate) use into::IntoStatus;
pub use value::Reference;
pub(crate) use value::Status;
