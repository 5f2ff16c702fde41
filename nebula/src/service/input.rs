//! The interface between a call and the generated dispatcher, which knows the types of the methods.

#![deny(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::unwrap_used
)]

use std::any::Any;
use std::fmt;
use std::pin::Pin;

use super::handler::{ErasedHandlerFuture, TypedHandlerFuture};
use super::method::Method;
use super::payload::{CallValues, TypedPayload};
use crate::context::Context;

/// A request to a dispatcher: to start a handler, or to create a container for the values of a
/// call.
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
    pub(crate) fn make_values() -> Self {
        Self { cx: None, values: None }
    }

    /// Creates the future of `method` with the arguments of the call. The method does not run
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
        Started(DispatchResult::Handler(Box::pin(TypedHandlerFuture::<M, _>::new(method(
            cx, args,
        )))))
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
        Started(DispatchResult::Handler(Box::pin(TypedHandlerFuture::<M, _>::new(method(
            cx, args, input,
        )))))
    }

    /// Takes the context and the arguments of a call of `M`. Returns the response if there is no
    /// such call.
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

    /// Returns the response for a method index that the service does not have.
    pub fn unknown(&mut self) -> Started {
        Started(DispatchResult::Unknown)
    }
}

impl fmt::Debug for Input<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Input").field("cx", &self.cx).finish_non_exhaustive()
    }
}

/// The response of a dispatcher.
pub struct Started(pub(crate) DispatchResult);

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
