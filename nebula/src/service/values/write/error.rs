//! The error of a value that cannot be encoded.

use std::fmt;

use serde::ser;

use crate::service::values::too_deep;

/// The reason why a value cannot be encoded.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum WriteError {
    /// The value leaves something out, so without names it would be decoded as another value.
    #[error("{0}")]
    NeedsNames(String),
    /// The value exceeds the maximum nesting depth.
    #[error("{}", too_deep())]
    TooDeep,
    /// The value cannot be encoded in any format.
    #[error("{0}")]
    Refused(String),
}

impl ser::Error for WriteError {
    fn custom<T: fmt::Display>(reason: T) -> Self {
        Self::Refused(reason.to_string())
    }
}
