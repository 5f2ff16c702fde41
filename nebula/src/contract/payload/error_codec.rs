//! Converts application errors for the caller and for the gateway.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::any::TypeId;
use std::convert::Infallible;
use std::marker::PhantomData;

use nebula_codec::shape::{ShapeError, shape_of};
use nebula_codec::wire::Wire;
use serde::{Deserialize, Serialize};

use crate::contract::remote_error::RemoteError;
use crate::contract::status::{IntoStatus, Status};

/// Interprets an error that was sent as an `E`.
pub trait ErrorCodec<E>: 'static {
    /// The error type that is returned to the caller.
    type Error: Send + 'static;
    /// Whether the error type is inhabited.
    const CAN_FAIL: bool = true;

    /// Converts the error for the caller.
    fn receive(error: E) -> Self::Error;

    /// The public part of the error's status, if its type has one. The rest is logged.
    fn status(error: &E) -> Option<Status> {
        let _ = error;
        None
    }

    /// The whole status of the error, if the application has given it one.
    fn declared_status(error: &E) -> Option<Status> {
        let _ = error;
        None
    }

    /// Whether some errors of the type [decline](Self::decline_reason) their call.
    fn may_decline() -> bool {
        false
    }

    /// The message of the error, if a handler returns it to say that another node should try.
    fn decline_reason(error: &E) -> Option<String> {
        let _ = error;
        None
    }

    /// The hash of the shape of the error.
    fn shape() -> Result<u64, ShapeError>
    where
        E: Wire,
    {
        if Self::CAN_FAIL { shape_of::<E>() } else { Ok(0) }
    }
}

/// Passes the error through unchanged.
#[derive(Debug)]
pub struct PlainError;

impl<E: Send + 'static> ErrorCodec<E> for PlainError {
    type Error = E;

    fn receive(error: E) -> E {
        error
    }
}

/// Passes the error through unchanged. The gateway sends its status.
#[derive(Debug)]
pub struct StatusError;

impl<E: IntoStatus + Send + 'static> ErrorCodec<E> for StatusError {
    type Error = E;

    fn receive(error: E) -> E {
        error
    }

    fn status(error: &E) -> Option<Status> {
        // A string converts to an internal status, but a method that returns a `String` error
        // intends clients to see it.
        (TypeId::of::<E>() != TypeId::of::<String>()).then(|| error.public())
    }

    fn declared_status(error: &E) -> Option<Status> {
        (TypeId::of::<E>() != TypeId::of::<String>()).then(|| error.status())
    }

    fn may_decline() -> bool {
        E::may_fail_over()
    }

    fn decline_reason(error: &E) -> Option<String> {
        error.fails_over().then(|| error.status().message().to_owned())
    }
}

/// Like the codec `C`, for the [`RemoteError`] that was copied from an `E` with its status.
#[derive(Debug)]
pub struct CopiedError<E, C>(PhantomData<fn() -> (E, C)>);

impl<E: IntoStatus + 'static, C: ErrorCodec<RemoteError>> ErrorCodec<RemoteError>
    for CopiedError<E, C>
{
    type Error = C::Error;

    fn receive(error: RemoteError) -> C::Error {
        C::receive(error)
    }

    fn status(error: &RemoteError) -> Option<Status> {
        C::status(error)
    }

    fn declared_status(error: &RemoteError) -> Option<Status> {
        C::declared_status(error)
    }

    fn may_decline() -> bool {
        E::may_fail_over()
    }

    fn decline_reason(error: &RemoteError) -> Option<String> {
        error.was_marked_for_failover().then(|| error.to_string())
    }
}

/// The error is sent as a [`RemoteError`], from which the caller rebuilds the declared type `E`.
#[derive(Debug)]
pub struct RebuiltError<E>(PhantomData<fn() -> E>);

impl<E: From<RemoteError> + Send + 'static> ErrorCodec<RemoteError> for RebuiltError<E> {
    type Error = E;

    fn receive(error: RemoteError) -> E {
        error.into()
    }

    fn status(error: &RemoteError) -> Option<Status> {
        Some(error.public())
    }

    fn declared_status(error: &RemoteError) -> Option<Status> {
        error.declared_status()
    }
}

/// Stands in for [`Infallible`], which lacks serde's traits. It is its own codec.
#[derive(Debug, Deserialize, Serialize)]
pub enum NoError {}

impl ErrorCodec<Self> for NoError {
    type Error = Infallible;
    const CAN_FAIL: bool = false;

    fn receive(error: Self) -> Infallible {
        match error {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_public_and_only_for_errors_that_have_one() {
        let missing = Status::not_found("no user");
        assert_eq!(StatusError::status(&missing), Some(missing.clone()));
        let secret = Status::new("disk_full", 507, "/var").internal();
        assert_eq!(StatusError::status(&secret).unwrap().code(), "internal_error");
        assert_eq!(StatusError::status(&"text".to_owned()), None);
        assert_eq!(PlainError::status(&missing), None);
    }
}
