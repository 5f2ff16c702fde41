use std::convert::Infallible;
use std::fmt;
use std::pin::Pin;
use std::task::{Context as Task, Poll};

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};

#[cfg(feature = "json")]
use super::format::JsonItems;
use super::format::TypedItems;
use super::source::{OpenedStream, ReplyStream};
use crate::client::error::CallError;
use crate::service::shape::ShapeOf;
#[cfg(feature = "json")]
use crate::service::wire::Wire;

/// The items that a method returns, as its caller reads them.
///
/// They arrive in order, once and without gaps. `None` means that the method has sent all of them.
/// If it fails, or its node is lost, the last item is an error that says so. The call is not made
/// again then: the caller knows where it stopped and can ask for the rest.
///
/// A reader that stands still stops the method, and nobody else. Dropping the stream cancels the
/// method at its next await.
///
/// For a method whose items are `Result<T, E>`, the items here are `Result<T, CallError<E>>`: its
/// own errors are [`CallError::App`], after which more items may come.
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
    /// The next item; `None` after the last one, and after an error that is not the method's own.
    pub async fn next(&mut self) -> Option<Result<T, CallError<E>>> {
        StreamExt::next(self).await
    }

    /// The items of a stream that a call has opened. Their type in the method is `R`.
    pub(super) fn open<S, R>(opened: OpenedStream) -> Self
    where
        S: ShapeOf<R, Value = T, Error = E>,
        R: Send + 'static,
    {
        Self { items: Some(Box::pin(ReplyStream::<TypedItems<S, R>>::new(opened))) }
    }

    /// A stream without items: what a handler returns when it has sent all of them.
    pub(super) fn empty() -> Self {
        Self { items: None }
    }
}

#[cfg(feature = "json")]
impl<V: Wire> Streaming<V, V> {
    /// The items of a stream that a call by name has opened.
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

    fn poll_next(mut self: Pin<&mut Self>, task: &mut Task<'_>) -> Poll<Option<Self::Item>> {
        match &mut self.items {
            Some(items) => items.as_mut().poll_next(task),
            None => Poll::Ready(None),
        }
    }
}

impl<T, E> fmt::Debug for Streaming<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Streaming").finish_non_exhaustive()
    }
}
