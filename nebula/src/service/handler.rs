//! The future of a started handler, with its type erased.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::any::Any;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context as Task, Poll, ready};

use pin_project_lite::pin_project;

use super::failure::Failure;
use super::method::Method;
use super::payload::{CallValues, TypedPayload};

/// The future of a call: the handler alone, or the plugins around it.
pub(crate) trait ErasedHandlerFuture: Send {
    /// Polls the handler. The return value of the method is stored in `values`, which must be the
    /// values that the handler was started with.
    fn poll(
        self: Pin<&mut Self>,
        task: &mut Task<'_>,
        values: &mut dyn TypedPayload,
    ) -> Poll<Result<(), Box<Failure>>>;
}

pin_project! {
    /// The handler of the method `M`.
    pub(super) struct TypedHandlerFuture<M, F> {
        #[pin]
        future: F,
        method: PhantomData<fn() -> M>,
    }
}

impl<M, F> TypedHandlerFuture<M, F> {
    #[inline]
    pub(super) fn new(future: F) -> Self {
        Self { future, method: PhantomData }
    }
}

impl<M: Method, F: Future<Output = M::Reply> + Send> ErasedHandlerFuture
    for TypedHandlerFuture<M, F>
{
    fn poll(
        self: Pin<&mut Self>,
        task: &mut Task<'_>,
        values: &mut dyn TypedPayload,
    ) -> Poll<Result<(), Box<Failure>>> {
        let returned = ready!(self.project().future.poll(task));
        let values: &mut dyn Any = values;
        if let Some(values) = values.downcast_mut::<CallValues<M>>() {
            values.set_reply(returned);
        }
        Poll::Ready(Ok(()))
    }
}
