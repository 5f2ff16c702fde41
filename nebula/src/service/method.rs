//! The marker traits that generated code implements: one type per method, and one per service.

use std::any::{Any, TypeId};

use super::encoding::args::Args;
use super::encoding::shape::ShapeOf;
use super::info::{MethodInfo, ServiceInfo};
use super::streams::input::MethodInput;
use crate::status::{IntoStatus, Status};

/// One method of a service. `#[service]` generates a unit struct for each method marked `#[api]`.
pub trait Method: Sized + Send + Sync + 'static {
    /// The service it belongs to.
    type Api: Service;
    /// Its arguments, without `&self`, `cx` and the stream.
    type Args: Args;
    /// The stream that it takes as an argument; `()` if it takes none.
    type Input: MethodInput;
    /// The return type of the method.
    type Reply: Send + 'static;
    /// Whether the return type is a `Result`.
    type Shape: ShapeOf<Self::Reply>;
    /// Its names, ids and defaults.
    const INFO: &'static MethodInfo;

    /// The public status of a reply, if it is an error that has one.
    fn error_status(reply: &Self::Reply) -> Option<Status> {
        let _ = reply;
        None
    }

    /// The same for an item of the stream that the method returns.
    fn item_status(item: &dyn Any) -> Option<Status> {
        let _ = item;
        None
    }
}

/// One service. Its generated client is its marker.
pub trait Service: Sized + Send + Sync + 'static {
    /// The description of the contract: its names, methods and attributes.
    const INFO: &'static ServiceInfo;
}

/// A method that can safely run twice, so that its calls may be retried or hedged on another node.
/// It is marked with `#[api(idempotent)]`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not idempotent, so its calls cannot be hedged or stored",
    label = "may run the method twice",
    note = "if running it twice is harmless, say so in the trait: `#[api(idempotent)]`"
)]
pub trait Idempotent: Method {}

/// The value that a successful call of `M` returns.
pub type Value<M> = <<M as Method>::Shape as ShapeOf<<M as Method>::Reply>>::Value;

/// The error type of the method `M`; `Infallible` if it returns no `Result`.
pub type Error<M> = <<M as Method>::Shape as ShapeOf<<M as Method>::Reply>>::Error;

// Finds the status of a method's own error, if its type has one.
//
// As with [`Probe`](super::encoding::shape::Probe), the inherent function of `ErrorStatus<Result<T, E>>` shadows the one that
// [`ErrorStatusFallback`] provides for every other type.

/// A reply whose status is wanted: `ErrorStatus(&reply).nebula_error_status()`, with
/// [`ErrorStatusFallback`] in scope. The name is a long one, since a trait of the program may have a method for all types.
#[derive(Debug)]
pub struct ErrorStatus<'r, R>(pub &'r R);

impl<T, E: IntoStatus + 'static> ErrorStatus<'_, Result<T, E>> {
    /// The public part of the error's status. The rest of it is in the log.
    pub fn nebula_error_status(&self) -> Option<Status> {
        // A text has a status too, of which nothing is public.
        let is_text = TypeId::of::<E>() == TypeId::of::<String>();
        self.0.as_ref().err().filter(|_| !is_text).map(IntoStatus::public)
    }
}

/// The fallback for replies that are no `Result`, or whose error has no status.
pub trait ErrorStatusFallback {
    /// There is none.
    fn nebula_error_status(&self) -> Option<Status> {
        None
    }
}

impl<R> ErrorStatusFallback for ErrorStatus<'_, R> {}

#[cfg(test)]
mod tests {
    use super::*;

    struct Plain;

    #[test]
    fn status_is_found_only_for_errors_that_have_one() {
        let missing: Result<u8, Status> = Err(Status::not_found("no user"));
        assert_eq!(ErrorStatus(&missing).nebula_error_status(), Some(Status::not_found("no user")));
        let secret: Result<u8, Status> = Err(Status::new("disk_full", 507, "/var").internal());
        assert_eq!(ErrorStatus(&secret).nebula_error_status().unwrap().code(), "internal_error");
        assert_eq!(ErrorStatus(&Ok::<_, Status>(1)).nebula_error_status(), None);
        assert_eq!(ErrorStatus(&Err::<u8, _>("text".to_owned())).nebula_error_status(), None);
        assert_eq!(ErrorStatus(&Err::<u8, _>(Plain)).nebula_error_status(), None);
        assert_eq!(ErrorStatus(&7).nebula_error_status(), None);
    }
}
