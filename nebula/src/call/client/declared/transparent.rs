//! Turns the result of a call back into the declared return type, for `transparent` clients.

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};

use super::probe::{Code, IsErrorCode, IsItemCode, VALUE};
use super::reply::ReplyForm;
use crate::call::error::CallError;
use crate::call::streams::streaming::Streaming;

/// A call result that can be converted into the declared return type `R`, whose [`ReplyForm`] is
/// `Form`.
#[diagnostic::on_unimplemented(
    message = "a `transparent` client cannot return `{R}`",
    label = "cannot represent a failed call",
    note = "a call and each stream item can fail in transport, so return a `Result` or a boxed \
     stream of `Result`s",
    note = "a stream type of your own must implement `From<BoxStream<'static, Item>>`"
)]
pub trait IntoDeclared<R, Form> {
    /// Converts the result.
    fn into_declared(self) -> R;
}

/// An error type that can represent both an application error, received as an `E`, and a failed
/// call.
#[diagnostic::on_unimplemented(
    message = "a `transparent` client cannot return the error `{Self}`",
    label = "needs `From<CallError>`, and serde's traits or `From<RemoteError>`",
    note = "derive `Serialize` and `Deserialize` for it, and add a variant for failed calls: \
            `Call(#[from] nebula::CallError)`. For a field without serde, such as an `io::Error`, add \
            `#[serde(with = \"nebula::remote_error\")]`"
)]
pub trait FromCallError<E> {
    /// Converts the error.
    fn from_error(error: CallError<E>) -> Self;
}

#[diagnostic::do_not_recommend]
impl<E, F: From<E> + From<CallError>> FromCallError<E> for F {
    fn from_error(error: CallError<E>) -> F {
        error.flatten()
    }
}

/// A stream type that can represent the items of a call, which are `T`s or errors `E`.
pub trait FromItems<T, E> {
    /// Converts the stream.
    fn from_items(items: impl Stream<Item = Result<T, CallError<E>>> + Send + 'static) -> Self;
}

/// The form of a `Result` that contains no stream. Its error code does not matter here.
type UnaryForm = ReplyForm<true, 0>;

impl<S, T: 'static, E: 'static> FromItems<T, E> for S
where
    S: Stream + From<BoxStream<'static, S::Item>> + 'static,
    Result<T, CallError<E>>: IntoDeclared<S::Item, UnaryForm>,
{
    fn from_items(items: impl Stream<Item = Result<T, CallError<E>>> + Send + 'static) -> S {
        S::from(items.map(IntoDeclared::<S::Item, UnaryForm>::into_declared).boxed())
    }
}

impl<T, E, F, const IS_RESULT: bool, const CODE: u8>
    IntoDeclared<Result<T, F>, ReplyForm<IS_RESULT, CODE>> for Result<T, CallError<E>>
where
    F: FromCallError<E>,
{
    fn into_declared(self) -> Result<T, F> {
        self.map_err(F::from_error)
    }
}

#[diagnostic::do_not_recommend]
impl<S, T, E, const ITEMS: u8> IntoDeclared<S, ReplyForm<false, VALUE, ITEMS>>
    for Result<Streaming<T, E>, CallError>
where
    Code<ITEMS>: IsItemCode,
    S: FromItems<T, E>,
    T: Send + 'static,
    E: Send + 'static,
{
    fn into_declared(self) -> S {
        S::from_items(stream::iter([self.map_err(CallError::widen)]).try_flatten())
    }
}

#[diagnostic::do_not_recommend]
impl<S, T, E, F, ItemE, const IS_RESULT: bool, const CODE: u8, const ITEMS: u8>
    IntoDeclared<Result<S, F>, ReplyForm<IS_RESULT, CODE, ITEMS>>
    for Result<Streaming<T, ItemE>, CallError<E>>
where
    Code<CODE>: IsErrorCode,
    Code<ITEMS>: IsItemCode,
    S: FromItems<T, ItemE>,
    T: 'static,
    ItemE: 'static,
    F: FromCallError<E>,
{
    fn into_declared(self) -> Result<S, F> {
        self.map(S::from_items).map_err(F::from_error)
    }
}

/// The stream of a method that is not `async`: it makes the call when it is first polled.
pub fn deferred<'a, S: Stream + Send + 'a>(
    call: impl Future<Output = S> + Send + 'a,
) -> BoxStream<'a, S::Item> {
    Box::pin(stream::once(call).flatten())
}
