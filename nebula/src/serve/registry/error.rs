//! Errors of the registry.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use crate::contract::error::Error;

/// The name is used by another value. Nothing was registered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "name `{name}` is already registered for a value of type `{holder}`; choose another \
     name, or drop the existing registration first"
)]
pub struct NameTaken {
    pub(super) name: Box<str>,
    pub(super) holder: &'static str,
}

impl From<NameTaken> for Error {
    fn from(error: NameTaken) -> Self {
        Self::from_display(&error).with_origin(error)
    }
}

impl NameTaken {
    /// The name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// An error updating a value in a [`Domain`](super::Domain). A failed update has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ValueError {
    /// There is no value.
    #[error(
        "`{key}` in `{domain}` has no value; put one first, for example with `put_new(..)` \
         when the service starts"
    )]
    Missing {
        /// The domain.
        domain: Box<str>,
        /// The key.
        key: Box<str>,
    },
    /// The value has another type.
    #[error("`{key}` in `{domain}` has type `{found}`, expected `{expected}`")]
    WrongType {
        /// The domain.
        domain: Box<str>,
        /// The key.
        key: Box<str>,
        /// The type of the value.
        found: &'static str,
        /// The expected type.
        expected: &'static str,
    },
    /// The sum overflows `i64`.
    #[error("cannot increment `{key}` in `{domain}`: {value} + {by} overflows `i64`")]
    Overflow {
        /// The domain.
        domain: Box<str>,
        /// The key.
        key: Box<str>,
        /// The value.
        value: i64,
        /// The increment.
        by: i64,
    },
    /// User code panicked during the update.
    #[error("the update of `{key}` in `{domain}` panicked: {message}")]
    Panicked {
        /// The domain.
        domain: Box<str>,
        /// The key.
        key: Box<str>,
        /// The panic message, truncated to 1 KiB.
        message: String,
    },
    /// The value was replaced or removed during the update by a non-blocking write: from inside
    /// this or another update, or by node shutdown. The result of the update is discarded.
    #[error(
        "`{key}` in `{domain}` was replaced or removed during an update; do not call `put` \
         or `remove` inside an update"
    )]
    Overtaken {
        /// The domain.
        domain: Box<str>,
        /// The key.
        key: Box<str>,
    },
    /// Nested update: this thread is already updating a value, in any registry, and must not start
    /// another change that may block.
    #[error("cannot change `{key}` in `{domain}` inside an update; change it afterwards")]
    Nested {
        /// The domain.
        domain: Box<str>,
        /// The key.
        key: Box<str>,
    },
}

impl From<ValueError> for Error {
    fn from(error: ValueError) -> Self {
        Self::from_display(&error).with_origin(error)
    }
}
