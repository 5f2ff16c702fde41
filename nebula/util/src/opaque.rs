//! A compilation firewall for auto traits.

use std::borrow::Borrow;
use std::ops::Deref;

/// A box that is `Send` and `Sync` without the compiler looking at the fields of `T`.
///
/// rustc proves these traits again for each generic function, by visiting every type that a value
/// can reach. A node reaches thousands, so without this box those proofs take half of the time to
/// check `nebula`. Each access costs one indirect call.
pub struct Opaque<T>(Box<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    /// Boxes a value, or a pointer such as `Arc<T>`.
    pub fn new(value: impl Borrow<T> + Send + Sync + 'static) -> Self {
        Self(Box::new(value))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}

impl<T: std::fmt::Debug> std::fmt::Debug for Opaque<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        T::fmt(self, f)
    }
}
