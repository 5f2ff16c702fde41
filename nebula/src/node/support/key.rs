//! Key arguments of the event and shared state APIs.

use std::borrow::Cow;

/// A value accepted as a key of type `K`: a `K`, a `&K`, or a `&str` for a string key.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be used as a key of type `{K}`",
    label = "expected a key of type `{K}`"
)]
pub trait IntoKey<K> {
    /// Calls `read` with the key.
    fn with_key<R>(self, read: impl FnOnce(&K) -> R) -> R;
}

impl<K> IntoKey<K> for K {
    fn with_key<R>(self, read: impl FnOnce(&K) -> R) -> R {
        read(&self)
    }
}

impl<K> IntoKey<K> for &K {
    fn with_key<R>(self, read: impl FnOnce(&K) -> R) -> R {
        read(self)
    }
}

impl IntoKey<String> for &str {
    fn with_key<R>(self, read: impl FnOnce(&String) -> R) -> R {
        read(&self.to_owned())
    }
}

impl IntoKey<Box<str>> for &str {
    fn with_key<R>(self, read: impl FnOnce(&Box<str>) -> R) -> R {
        read(&self.into())
    }
}

impl IntoKey<Cow<'static, str>> for &str {
    fn with_key<R>(self, read: impl FnOnce(&Cow<'static, str>) -> R) -> R {
        read(&Cow::Owned(self.to_owned()))
    }
}
