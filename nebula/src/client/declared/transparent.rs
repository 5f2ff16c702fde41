//! Turns the result of a call back into the declared return type, for `transparent` clients.

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};

use crate::client::error::CallError;
use crate::client::streams::streaming::Streaming;

/// A call result that can be converted into the declared return type `R`.
#[diagnostic::on_unimplemented(
    message = "a `transparent` client cannot return `{R}`",
    label = "cannot represent a failed call",
    note = "a call and each stream item can fail in transport, so return a `Result` or a boxed \
     stream of `Result`s"
)]
pub trait IntoDeclared<R> {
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

impl<T, E, F: FromCallError<E>> IntoDeclared<Result<T, F>> for Result<T, CallError<E>> {
    fn into_declared(self) -> Result<T, F> {
        self.map_err(F::from_error)
    }
}

#[diagnostic::do_not_recommend]
impl<'a, T, E, F> IntoDeclared<BoxStream<'a, Result<T, F>>> for Result<Streaming<T, E>, CallError>
where
    T: Send + 'static,
    E: Send + 'static,
    F: FromCallError<E> + 'static,
{
    fn into_declared(self) -> BoxStream<'a, Result<T, F>> {
        let items = stream::iter([self.map_err(CallError::widen)]).try_flatten();
        Box::pin(items.map_err(F::from_error))
    }
}

#[diagnostic::do_not_recommend]
impl<'a, T, E, F, ItemE, ItemF> IntoDeclared<Result<BoxStream<'a, Result<T, ItemF>>, F>>
    for Result<Streaming<T, ItemE>, CallError<E>>
where
    T: 'static,
    ItemE: 'static,
    F: FromCallError<E>,
    ItemF: FromCallError<ItemE> + 'static,
{
    fn into_declared(self) -> Result<BoxStream<'a, Result<T, ItemF>>, F> {
        Ok(Box::pin(self.map_err(F::from_error)?.map_err(ItemF::from_error)))
    }
}

/// The stream of a method that is not `async`: it makes the call when it is first polled.
pub fn deferred<'a, S: Stream + Send + 'a>(
    call: impl Future<Output = S> + Send + 'a,
) -> BoxStream<'a, S::Item> {
    Box::pin(stream::once(call).flatten())
}
