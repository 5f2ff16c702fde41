//! The shape of replies that are streams.
//!
//! A streaming reply is never encoded as a whole: the caller gets a stream. Only two things are
//! encoded here: the error of a method that fails instead of returning a stream, and sample items,
//! with which nodes compare their types.

use std::any::Any;
use std::convert::Infallible;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll};

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use nebula_codec::Format;
use nebula_codec::shape::{ShapeError, samples_of};
use nebula_codec::wire::{self, Malformed, Unencodable, Wire};
use nebula_util::fnv::{FNV_OFFSET, fnv1a, fnv1a_text};

#[cfg(feature = "json")]
use super::source::JsonItems;
use super::source::{OpenedStream, ReplyStream, TypedItems};
use crate::call::error::CallError;
use crate::contract::context::Context;
use crate::contract::payload::error_codec::{ErrorCodec, PlainError};
#[cfg(feature = "json")]
use crate::contract::payload::json::schemas::{ReplyTypes, read_error};
#[cfg(feature = "json")]
use crate::contract::payload::method::Method;
#[cfg(feature = "testing")]
use crate::contract::payload::sampled::SampledType;
use crate::contract::payload::shape::ShapeOf;
use crate::contract::payload::streams::output::send_all;
use crate::contract::status::Status;

/// The stream of items that a method returns, on the caller's side.
///
/// Items arrive in order, without duplicates or gaps. `None` means that the method has sent all
/// items. If the method fails or its node is lost, the last item is an error. The call is not
/// retried then, because the caller knows where the stream stopped and can request the rest.
///
/// Backpressure propagates to the method: a stalled reader blocks that method and nothing else.
/// Dropping the stream cancels the method at its next await.
///
/// For a method whose items are `Result<T, E>`, the items here are `Result<T, CallError<E>>`.
/// Application errors arrive as [`CallError::App`], after which more items may follow.
///
/// Reading the stream is cancel safe: a dropped `next()` loses no item.
///
/// ```
/// use nebula::prelude::*;
/// use nebula::stream;
///
/// #[service(global)]
/// trait Countdown {
///     #[api]
///     async fn from(&self, number: u32) -> impl Stream<Item = u32>;
/// }
///
/// struct Clock;
/// impl Countdown for Clock {
///     async fn from(&self, number: u32) -> impl Stream<Item = u32> {
///         stream::iter((0..number).rev())
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let countdown = CountdownClient::local(Clock);
/// let mut numbers = countdown.from(3).await?;
/// while let Some(number) = numbers.next().await {
///     println!("{}", number?);
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a stream does nothing unless it is read"]
pub struct Streaming<T, E = Infallible> {
    items: Option<BoxStream<'static, Result<T, CallError<E>>>>,
}

impl<T, E> Streaming<T, E> {
    /// Returns the next item, or `None` after the last item or after a non-application error.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<T, CallError<E>>> {
        StreamExt::next(self).await
    }

    /// An empty stream, which a handler returns once it has sent all its items.
    pub(super) fn empty() -> Self {
        Self { items: None }
    }
}

#[cfg(feature = "json")]
impl<V: Wire> Streaming<V, V> {
    /// Wraps the opened response stream of a call by name.
    pub(crate) fn open_json(opened: OpenedStream) -> Self {
        Self { items: Some(Box::pin(ReplyStream::<JsonItems<V>>::new(opened))) }
    }

    /// A stream of one item.
    pub(crate) fn once(item: V) -> Self {
        Self { items: Some(Box::pin(futures_util::stream::iter([Ok(item)]))) }
    }
}

impl<T, E> Stream for Streaming<T, E> {
    type Item = Result<T, CallError<E>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Option<Self::Item>> {
        match &mut self.items {
            Some(items) => items.as_mut().poll_next(cx),
            None => Poll::Ready(None),
        }
    }
}

impl<T, E> fmt::Debug for Streaming<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Streaming").finish_non_exhaustive()
    }
}

/// The shape of a stream or, if `RESULT` is true, of a `Result` containing a stream. Its items have
/// the type `R` and the shape `S`. `C` is the [`ErrorCodec`] of the `Result`.
pub struct StreamShape<const RESULT: bool, S, R, C = PlainError>(PhantomData<fn(S, R, C)>);

impl<const RESULT: bool, S, R, C> fmt::Debug for StreamShape<RESULT, S, R, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StreamShape")
    }
}

/// Sends a handler's items to its caller, and resolves once the last item has been dispatched.
pub(crate) async fn send_items<S: ShapeOf<R>, R: Send + 'static, I: Stream<Item = R>>(
    cx: &Context,
    stream: I,
) -> Streaming<S::Value, S::Error> {
    send_all::<S, R>(cx, stream).await;
    Streaming::empty()
}

fn shape_of_items<S: ShapeOf<R>, R>() -> Result<u64, ShapeError> {
    Ok(fnv1a(fnv1a_text(FNV_OFFSET, "stream"), &S::shape()?.to_le_bytes()))
}

/// Wraps a call's opened response stream. `R` is the item type that the method declares.
fn take_opened_stream<S, R>(stream: &mut dyn Any) -> Option<Streaming<S::Value, S::Error>>
where
    S: ShapeOf<R>,
    R: Send + 'static,
{
    let opened = stream.downcast_mut::<Option<OpenedStream>>()?.take()?;
    Some(Streaming { items: Some(Box::pin(ReplyStream::<TypedItems<S, R>>::new(opened))) })
}

impl<S, R> ShapeOf<Streaming<S::Value, S::Error>> for StreamShape<false, S, R>
where
    S: ShapeOf<R>,
    R: Send + 'static,
{
    type Value = Streaming<S::Value, S::Error>;
    type Error = Infallible;

    fn encode(_: &Self::Value, _: Format, _: &mut Vec<u8>) -> Result<(), Unencodable> {
        Err(Unencodable::stream())
    }

    #[cfg(feature = "json")]
    fn encode_json(_: &Self::Value, _: &mut Vec<u8>) -> Result<(), Unencodable> {
        Err(Unencodable::stream())
    }

    fn decode(bytes: &[u8], format: Format) -> Result<Self::Value, Malformed> {
        S::decode(bytes, format).map(|_| Streaming::empty())
    }

    fn shape() -> Result<u64, ShapeError> {
        shape_of_items::<S, R>()
    }

    fn samples() -> Vec<Vec<u8>> {
        S::samples()
    }

    #[cfg(feature = "testing")]
    fn sampled_types() -> Vec<SampledType> {
        S::sampled_types()
    }

    #[cfg(feature = "json")]
    fn schema_types<M: Method>() -> ReplyTypes {
        let ReplyTypes { value, errors: [item_error, _] } = S::schema_types::<M>();
        ReplyTypes { value, errors: [None, item_error] }
    }

    fn split(reply: Self::Value) -> Result<Self::Value, Infallible> {
        Ok(reply)
    }

    fn whole(value: Self::Value) -> Self::Value {
        value
    }

    fn value(reply: &mut Self::Value) -> Option<&mut Self::Value> {
        Some(reply)
    }

    fn open(stream: &mut dyn Any) -> Option<Self::Value> {
        take_opened_stream::<S, R>(stream)
    }

    fn item_status(item: &dyn Any) -> Option<Status> {
        S::error_status(item.downcast_ref()?)
    }
}

impl<S, R, E, C> ShapeOf<Result<Streaming<S::Value, S::Error>, E>> for StreamShape<true, S, R, C>
where
    S: ShapeOf<R>,
    R: Send + 'static,
    E: Wire,
    C: ErrorCodec<E>,
{
    type Value = Streaming<S::Value, S::Error>;
    type Error = C::Error;

    fn encode(
        reply: &Result<Self::Value, E>,
        format: Format,
        out: &mut Vec<u8>,
    ) -> Result<(), Unencodable> {
        match reply {
            Ok(_) => Err(Unencodable::stream()),
            Err(error) => wire::encode_error(error, format, out),
        }
    }

    #[cfg(feature = "json")]
    fn encode_json(reply: &Result<Self::Value, E>, out: &mut Vec<u8>) -> Result<(), Unencodable> {
        match reply {
            Ok(_) => Err(Unencodable::stream()),
            Err(error) => wire::encode_json(&Err::<(), _>(error), out),
        }
    }

    fn decode(bytes: &[u8], format: Format) -> Result<Result<Self::Value, E>, Malformed> {
        match wire::split_result(bytes, format)? {
            Ok(item) => S::decode(item, format).map(|_| Ok(Streaming::empty())),
            Err(error) => wire::decode_message(error, format).map(Err),
        }
    }

    fn shape() -> Result<u64, ShapeError> {
        Ok(fnv1a(shape_of_items::<S, R>()?, &C::shape()?.to_le_bytes()))
    }

    fn samples() -> Vec<Vec<u8>> {
        wire::result_samples(S::samples(), samples_of::<E>())
    }

    #[cfg(feature = "testing")]
    fn sampled_types() -> Vec<SampledType> {
        let error = C::CAN_FAIL.then(|| SampledType::new::<E>().within("Err"));
        S::sampled_types().into_iter().map(|item| item.within("Ok")).chain(error).collect()
    }

    #[cfg(feature = "json")]
    fn schema_types<M: Method>() -> ReplyTypes {
        let ReplyTypes { value, errors: [item_error, _] } = S::schema_types::<M>();
        ReplyTypes {
            value,
            errors: [C::CAN_FAIL.then_some(read_error::<M, Self::Value, E>), item_error],
        }
    }

    fn split(reply: Result<Self::Value, E>) -> Result<Self::Value, C::Error> {
        reply.map_err(C::receive)
    }

    fn whole(value: Self::Value) -> Result<Self::Value, E> {
        Ok(value)
    }

    fn value(reply: &mut Result<Self::Value, E>) -> Option<&mut Self::Value> {
        reply.as_mut().ok()
    }

    fn open(stream: &mut dyn Any) -> Option<Result<Self::Value, E>> {
        take_opened_stream::<S, R>(stream).map(Ok)
    }

    fn error_status(reply: &Result<Self::Value, E>) -> Option<Status> {
        C::status(reply.as_ref().err()?)
    }

    fn declared_status(reply: &Result<Self::Value, E>) -> Option<Status> {
        C::declared_status(reply.as_ref().err()?)
    }

    fn may_decline() -> bool {
        C::may_decline()
    }

    fn decline_reason(reply: &Result<Self::Value, E>) -> Option<String> {
        C::decline_reason(reply.as_ref().err()?)
    }

    fn item_status(item: &dyn Any) -> Option<Status> {
        S::error_status(item.downcast_ref()?)
    }
}
