//! The interface between a call and the generated dispatcher, which knows the types of the methods.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll, ready};

use pin_project_lite::pin_project;

use super::failure::Failure;
use super::plugin::Refusal;
use crate::contract::context::Context;
use crate::contract::payload::method::Method;
use crate::contract::payload::shape::ShapeOf as _;
use crate::contract::payload::values::{CallValues, TypedPayload};

/// A request to a dispatcher: to start a handler, or to create the container for a call's values
/// (arguments and return value).
pub struct Input<'v> {
    /// The context for the handler, until the handler takes it.
    cx: Option<Context>,
    /// The values of the call. `None` requests a container for them.
    values: Option<&'v mut dyn Any>,
}

impl<'v> Input<'v> {
    /// Requests the handler of a call with these values.
    #[inline]
    pub(crate) fn start(cx: Context, values: &'v mut dyn Any) -> Self {
        Self { cx: Some(cx), values: Some(values) }
    }

    /// Requests a container for the values of a call.
    pub(crate) fn values_request() -> Self {
        Self { cx: None, values: None }
    }

    /// The context of the call, unless only a container is requested.
    #[inline]
    pub(crate) fn context(&self) -> Option<&Context> {
        self.cx.as_ref()
    }

    /// Takes the context, for a handler that starts the method later.
    #[inline]
    pub(crate) fn take_context(&mut self) -> Option<Context> {
        self.cx.take()
    }

    /// Creates a future that runs `method` with the call's arguments. The method does not run
    /// before the future is polled.
    #[inline(always)]
    pub fn run<M, F, Fut>(&mut self, method: F) -> Started
    where
        M: Method,
        F: FnOnce(Context, M::Args) -> Fut,
        Fut: Future<Output = M::Reply> + Send + 'static,
    {
        let (cx, args, _) = match self.take::<M>() {
            Ok(taken) => taken,
            Err(started) => return started,
        };
        Started::handler::<M, Unchanged, _>(method(cx, args))
    }

    /// Like [`run`](Self::run), but uses `Form` to convert the method's return value into the
    /// reply.
    #[inline(always)]
    pub fn run_as<M, Form, F, Fut>(&mut self, method: F) -> Started
    where
        M: Method,
        Form: Starts<Fut::Output, M>,
        F: FnOnce(Context, M::Args) -> Fut,
        Fut: Future + Send + 'static,
    {
        match self.take::<M>() {
            Ok((cx, args, _)) => Form::start(method, cx, args),
            Err(started) => started,
        }
    }

    /// Like [`run`](Self::run), for a method that takes a stream.
    pub fn run_with_input<M, F, Fut>(&mut self, method: F) -> Started
    where
        M: Method,
        F: FnOnce(Context, M::Args, M::Input) -> Fut,
        Fut: Future<Output = M::Reply> + Send + 'static,
    {
        let (cx, args, values) = match self.take::<M>() {
            Ok(taken) => taken,
            Err(started) => return started,
        };
        let Some(input) = values.take_input(&cx) else { return self.unknown() };
        Started::handler::<M, Unchanged, _>(method(cx, args, input))
    }

    /// Takes the context and the arguments of a call of `M`. If the input is not such a call,
    /// returns the dispatcher's response as the error.
    #[inline(always)]
    fn take<M: Method>(&mut self) -> Result<(Context, M::Args, &mut CallValues<M>), Started> {
        let Some(values) = &mut self.values else {
            return Err(Started(DispatchResult::Values(CallValues::<M>::boxed())));
        };
        let unknown = || Started(DispatchResult::Unknown);
        let Some(values) = values.downcast_mut::<CallValues<M>>() else { return Err(unknown()) };
        match (self.cx.take(), values.take_args()) {
            (Some(cx), Some(args)) => Ok((cx, args, values)),
            _ => Err(unknown()),
        }
    }

    /// Returns the response for an unknown method index.
    pub fn unknown(&mut self) -> Started {
        Started(DispatchResult::Unknown)
    }
}

impl fmt::Debug for Input<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Input").field("cx", &self.cx).finish_non_exhaustive()
    }
}

/// Starts a handler of `M` that returns an `R`.
pub trait Starts<R, M: Method> {
    /// Creates a future that runs `method` and maps its return value to the reply.
    fn start<F, Fut>(method: F, cx: Context, args: M::Args) -> Started
    where
        F: FnOnce(Context, M::Args) -> Fut,
        Fut: Future<Output = R> + Send + 'static;
}

/// Converts a return value of type `R` into the type that is sent as the reply.
pub trait Converts<R>: 'static {
    /// The type that is sent.
    type Sent;

    /// Converts the value.
    fn convert(returned: R) -> Self::Sent;
}

/// Sends a return value unchanged.
pub(crate) struct Unchanged;

impl<R> Converts<R> for Unchanged {
    type Sent = R;

    #[inline(always)]
    fn convert(returned: R) -> R {
        returned
    }
}

/// The response of a dispatcher.
pub struct Started(pub(crate) DispatchResult);

impl Started {
    /// Wraps `future` as the handler for `M`, using `C` to convert its output into the reply.
    #[inline(always)]
    pub(crate) fn handler<M, C, F>(future: F) -> Self
    where
        M: Method,
        C: Converts<F::Output, Sent = M::Reply>,
        F: Future + Send + 'static,
    {
        let handler = TypedHandlerFuture::<M, C, F> { future, types: PhantomData };
        Self(DispatchResult::Handler(Box::pin(handler)))
    }
}

pub(crate) enum DispatchResult {
    Handler(Pin<Box<dyn ErasedHandlerFuture>>),
    Values(Box<dyn TypedPayload>),
    /// The implementation of the service has been dropped.
    Gone,
    /// The service does not have this method, or the values belong to another method.
    Unknown,
}

impl fmt::Debug for Started {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            DispatchResult::Handler(_) => "Handler",
            DispatchResult::Values(_) => "Values",
            DispatchResult::Gone => "Gone",
            DispatchResult::Unknown => "Unknown",
        })
    }
}

/// The future of a call: the handler alone, or the plugins around it.
pub(crate) trait ErasedHandlerFuture: Send {
    /// Polls the handler. The return value of the method is stored in `values`, which must be the
    /// values that the handler was started with.
    fn poll(
        self: Pin<&mut Self>,
        task: &mut TaskContext<'_>,
        values: &mut dyn TypedPayload,
    ) -> Poll<Result<(), Box<Failure>>>;
}

pin_project! {
    /// The handler of the method `M`.
    struct TypedHandlerFuture<M, C, F> {
        #[pin]
        future: F,
        types: PhantomData<fn(M, C)>,
    }
}

impl<M, C, F> ErasedHandlerFuture for TypedHandlerFuture<M, C, F>
where
    M: Method,
    C: Converts<F::Output, Sent = M::Reply>,
    F: Future + Send,
{
    fn poll(
        self: Pin<&mut Self>,
        task: &mut TaskContext<'_>,
        values: &mut dyn TypedPayload,
    ) -> Poll<Result<(), Box<Failure>>> {
        let reply = C::convert(ready!(self.project().future.poll(task)));
        if M::may_decline()
            && let Some(reason) = M::Shape::decline_reason(&reply)
        {
            let executed = false;
            return Poll::Ready(Err(Failure::refused(Refusal::declined(&reason), executed)));
        }

        let values: &mut dyn Any = values;
        if let Some(values) = values.downcast_mut::<CallValues<M>>() {
            values.set_reply(reply);
        }
        Poll::Ready(Ok(()))
    }
}
