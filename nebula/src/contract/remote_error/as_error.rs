//! A uniform interface to errors, whether they implement [`Error`] or hold a `dyn Error`.

use std::error::Error;
use std::ops::DerefMut;

/// An error, or a container of one such as `anyhow::Error`, `eyre::Report` or `Box<dyn Error>`.
/// `Kind` tells the two apart, and is inferred.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an error type",
    note = "implement `std::error::Error` for it, for example with `thiserror`"
)]
pub trait AsError<Kind> {
    /// The error as a trait object.
    fn as_error(&self) -> &(dyn Error + 'static);
}

/// The `Kind` marker for types that implement [`Error`].
#[derive(Debug)]
pub enum Plain {}

/// The `Kind` marker for types that hold a `dyn Error`.
#[derive(Debug)]
pub enum Boxed {}

impl<E: Error + 'static> AsError<Plain> for E {
    fn as_error(&self) -> &(dyn Error + 'static) {
        self
    }
}

// `Deref` would also match `Arc<dyn Error>`, which is `Plain`.
impl<E: DerefMut<Target: DynError>> AsError<Boxed> for E {
    fn as_error(&self) -> &(dyn Error + 'static) {
        (**self).upcast()
    }
}

/// `dyn Error`, with any auto traits.
pub trait DynError {
    /// Drops the auto traits.
    fn upcast(&self) -> &(dyn Error + 'static);
}

macro_rules! dyn_errors {
    ($($object:ty),*) => {$(
        impl DynError for $object {
            fn upcast(&self) -> &(dyn Error + 'static) {
                self
            }
        }
    )*};
}

dyn_errors!(dyn Error, dyn Error + Send, dyn Error + Sync, dyn Error + Send + Sync);
