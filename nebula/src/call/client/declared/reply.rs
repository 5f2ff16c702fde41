//! Converts a method's return value into its reply, as selected by the codes from `probe`.

use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};

use super::probe::{Code, IsErrorCode, IsItemCode, NO_STREAM, SendsError, VALUE};
use crate::call::streams::streaming::{StreamShape, Streaming, send_items};
use crate::contract::context::Context;
use crate::contract::payload::method::Method;
use crate::contract::payload::shape::{Shape, ShapeOf};
use crate::serve::input::{Converts, Started, Starts, Unchanged};

/// Classifies a return type by its probe code and the probe code of its stream items.
///
/// `IS_RESULT` is set if the type is spelled `Result<T, E>`. It is redundant for the compiler, but
/// leaves a single candidate impl for an IDE that does not evaluate the codes.
#[derive(Debug)]
pub struct ReplyForm<const IS_RESULT: bool, const CODE: u8, const ITEMS: u8 = NO_STREAM>;

impl<const IS_RESULT: bool, const CODE: u8, const ITEMS: u8> ReplyForm<IS_RESULT, CODE, ITEMS> {
    /// Whether the method returns a stream.
    pub const IS_STREAM: bool = ITEMS != NO_STREAM;
}

/// The reply of a method that returns an `R`.
pub trait Returns<R> {
    /// The type of the reply.
    type Reply;
    /// Its shape.
    type Shape;

    /// Awaits the method, and sends the items if it returns a stream. The future is boxed, because
    /// the compiler cannot prove `Send` for a handler that holds an opaque future over a borrowed
    /// `R`.
    fn reply<'a>(
        cx: &'a Context,
        method: impl Future<Output = R> + Send + 'a,
    ) -> BoxFuture<'a, Self::Reply>
    where
        R: 'a;
}

/// The shape of a non-streaming return value.
pub trait Unary<R>: Converts<R> {
    /// The shape of the converted value.
    type Shape;
}

impl<R> Converts<R> for ReplyForm<false, VALUE> {
    type Sent = R;

    #[inline(always)]
    fn convert(returned: R) -> R {
        returned
    }
}

impl<R> Unary<R> for ReplyForm<false, VALUE> {
    type Shape = Shape<false>;
}

type SentError<const CODE: u8, E> = <Code<CODE> as SendsError<E>>::Sent;
type Codec<const CODE: u8, E> = <Code<CODE> as SendsError<E>>::Codec;

impl<T, E, const IS_RESULT: bool, const CODE: u8> Converts<Result<T, E>>
    for ReplyForm<IS_RESULT, CODE>
where
    Code<CODE>: IsErrorCode + SendsError<E>,
{
    type Sent = Result<T, SentError<CODE, E>>;

    #[inline(always)]
    fn convert(returned: Result<T, E>) -> Self::Sent {
        returned.map_err(Code::<CODE>::send)
    }
}

impl<T, E, const IS_RESULT: bool, const CODE: u8> Unary<Result<T, E>> for ReplyForm<IS_RESULT, CODE>
where
    Code<CODE>: IsErrorCode + SendsError<E>,
{
    type Shape = Shape<true, Codec<CODE, E>>;
}

impl<R, const IS_RESULT: bool, const CODE: u8> Returns<R> for ReplyForm<IS_RESULT, CODE>
where
    Self: Unary<R>,
{
    type Reply = <Self as Converts<R>>::Sent;
    type Shape = <Self as Unary<R>>::Shape;

    fn reply<'a>(
        _: &'a Context,
        method: impl Future<Output = R> + Send + 'a,
    ) -> BoxFuture<'a, Self::Reply> {
        Box::pin(async move { Self::convert(method.await) })
    }
}

impl<R, M: Method, const IS_RESULT: bool, const CODE: u8> Starts<R, M>
    for ReplyForm<IS_RESULT, CODE>
where
    Self: Converts<R, Sent = M::Reply>,
{
    #[inline(always)]
    fn start<F, Fut>(method: F, cx: Context, args: M::Args) -> Started
    where
        F: FnOnce(Context, M::Args) -> Fut,
        Fut: Future<Output = R> + Send + 'static,
    {
        Started::handler::<M, Self, _>(method(cx, args))
    }
}

/// The items of the stream `S`.
pub trait SendsItems<S> {
    /// The type of an item on the wire.
    type Item: Send + 'static;
    /// Its shape.
    type Shape: ShapeOf<Self::Item>;

    /// Sends all items.
    fn send<'a>(cx: &'a Context, stream: S) -> BoxFuture<'a, CallerStream<Self, S>>
    where
        S: 'a;
}

/// The stream that the caller gets.
type CallerStream<C, S> = Streaming<
    <<C as SendsItems<S>>::Shape as ShapeOf<<C as SendsItems<S>>::Item>>::Value,
    <<C as SendsItems<S>>::Shape as ShapeOf<<C as SendsItems<S>>::Item>>::Error,
>;
type Item<const ITEMS: u8, S> = <Code<ITEMS> as SendsItems<S>>::Item;
type ItemShape<const ITEMS: u8, S> = <Code<ITEMS> as SendsItems<S>>::Shape;

impl<S, Sent, const ITEMS: u8> SendsItems<S> for Code<ITEMS>
where
    S: Stream + Send,
    Sent: Send + 'static,
    ReplyForm<false, ITEMS>: Unary<S::Item, Sent = Sent, Shape: ShapeOf<Sent>>,
{
    type Item = Sent;
    type Shape = <ReplyForm<false, ITEMS> as Unary<S::Item>>::Shape;

    fn send<'a>(cx: &'a Context, stream: S) -> BoxFuture<'a, CallerStream<Self, S>>
    where
        S: 'a,
    {
        let items = stream.map(ReplyForm::<false, ITEMS>::convert);
        Box::pin(send_items::<Self::Shape, _, _>(cx, items))
    }
}

impl<S, const ITEMS: u8> Returns<S> for ReplyForm<false, VALUE, ITEMS>
where
    Code<ITEMS>: IsItemCode + SendsItems<S>,
{
    type Reply = CallerStream<Code<ITEMS>, S>;
    type Shape = StreamShape<false, ItemShape<ITEMS, S>, Item<ITEMS, S>>;

    fn reply<'a>(
        cx: &'a Context,
        method: impl Future<Output = S> + Send + 'a,
    ) -> BoxFuture<'a, Self::Reply>
    where
        S: 'a,
    {
        Box::pin(async move {
            let sending = Code::<ITEMS>::send(cx, method.await);
            sending.await
        })
    }
}

impl<S, E, const IS_RESULT: bool, const CODE: u8, const ITEMS: u8> Returns<Result<S, E>>
    for ReplyForm<IS_RESULT, CODE, ITEMS>
where
    Code<CODE>: IsErrorCode + SendsError<E>,
    Code<ITEMS>: IsItemCode + SendsItems<S>,
{
    type Reply = Result<CallerStream<Code<ITEMS>, S>, SentError<CODE, E>>;
    type Shape = StreamShape<true, ItemShape<ITEMS, S>, Item<ITEMS, S>, Codec<CODE, E>>;

    fn reply<'a>(
        cx: &'a Context,
        method: impl Future<Output = Result<S, E>> + Send + 'a,
    ) -> BoxFuture<'a, Self::Reply>
    where
        Result<S, E>: 'a,
    {
        Box::pin(async move {
            let sending = match method.await {
                Ok(stream) => <Code<ITEMS> as SendsItems<S>>::send(cx, stream),
                Err(error) => return Err(<Code<CODE> as SendsError<E>>::send(error)),
            };
            Ok(sending.await)
        })
    }
}

impl<R, M, const IS_RESULT: bool, const CODE: u8, const ITEMS: u8> Starts<R, M>
    for ReplyForm<IS_RESULT, CODE, ITEMS>
where
    R: 'static,
    M: Method,
    Code<ITEMS>: IsItemCode,
    Self: Returns<R, Reply = M::Reply>,
{
    fn start<F, Fut>(method: F, cx: Context, args: M::Args) -> Started
    where
        F: FnOnce(Context, M::Args) -> Fut,
        Fut: Future<Output = R> + Send + 'static,
    {
        let items_cx = cx.local_clone();
        let method = method(cx, args);
        Started::handler::<M, Unchanged, _>(async move { Self::reply(&items_cx, method).await })
    }
}
