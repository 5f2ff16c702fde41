//! The input stream of a method.

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context as TaskContext, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream, StreamExt};
use macula::rpc::{CallControl, ItemBuffer, ItemReader, ItemsError};
use nebula_codec::wire::Wire;
use nebula_util::discard::Discard as _;
use nebula_util::panics::{catch_panic, panic_message};
use tokio::runtime::Handle;
use tokio::task::coop::poll_proceed;
use tokio::time::sleep;

use super::item::{ItemDecoder, write_item};
use super::output::EncodeItems;
use super::progress::InputProgress;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::shape::Shape;

/// A handler is dropped as soon as its call ends, so a reader that is still alive after this delay
/// must be a separate task or thread.
const HANDLER_DROP_DELAY: Duration = Duration::from_millis(100);

/// The number of items that count as one operation in a task's cooperative budget.
const READS_PER_BUDGET: u8 = 16;

/// A stream that a method takes as an argument: the items that its caller sends.
///
/// Reading the stream is cancel safe: a dropped `next()` loses no item.
///
/// Items arrive in order and without gaps. End of stream means that the input is complete: if the
/// caller fails or disconnects, no more items arrive and the handler is dropped at its next await,
/// as for any cancelled call. A slow reader applies backpressure to the caller. Dropping the
/// `Incoming` stops the caller from sending.
///
/// A separate task or thread outlives the handler, so it should read with
/// [`try_next`](Self::try_next), which reports whether the stream is complete.
///
/// A caller passes any [`Stream`] of such items, including the `Incoming` of a call that it serves.
/// In a test, create an `Incoming` with [`new`](Self::new):
///
/// ```
/// use nebula::prelude::*;
/// use nebula::stream;
///
/// #[service(global)]
/// trait Totals {
///     #[api]
///     async fn sum(&self, numbers: Incoming<u32>) -> u64;
/// }
///
/// struct Adder;
/// impl Totals for Adder {
///     async fn sum(&self, mut numbers: Incoming<u32>) -> u64 {
///         let mut sum = 0;
///         while let Some(number) = numbers.next().await {
///             sum += u64::from(number);
///         }
///         sum
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let totals = TotalsClient::local(Adder);
/// assert_eq!(totals.sum(stream::iter([1, 2, 3])).await?, 6);
/// assert_eq!(Adder.sum(Incoming::new(stream::iter([4, 5]))).await, 9);
/// # Ok(())
/// # }
/// ```
pub struct Incoming<T> {
    /// `None` once the stream has ended.
    items: Option<BoxStream<'static, Result<T, String>>>,
    /// The calls whose handlers read the stream: more than one if a handler has forwarded it.
    calls: Vec<ReadingCall>,
    /// The calls on whose behalf the stream is sent, by a client `within` their context.
    parents: Vec<CallControl>,
    /// Whether another node sends the items, and so marks their end explicitly.
    is_remote: bool,
    /// Whether the deadlines of `calls` have been disabled.
    are_deadlines_lifted: bool,
    /// The number of reads not yet charged to the task's cooperative budget.
    uncharged_reads: u8,
    /// The final result of the stream, once it has ended.
    result: Option<Result<(), String>>,
    /// Whether one of `calls` has ended and its handler was dropped.
    is_call_finished: bool,
    has_warned: bool,
}

/// A call whose handler reads a stream.
struct ReadingCall {
    control: CallControl,
    progress: Arc<InputProgress>,
    /// Resolves when the call has ended and its handler was dropped. Created when the reader first
    /// waits.
    finished: Option<BoxFuture<'static, ()>>,
}

impl ReadingCall {
    fn poll_call_finished(&mut self, cx: &mut TaskContext<'_>) -> Poll<()> {
        let control = &self.control;
        let finished = || {
            let finished = control.over().clone();
            async move {
                finished.cancelled_owned().await;
                if Handle::try_current().is_ok() {
                    sleep(HANDLER_DROP_DELAY).await;
                }
            }
        };
        self.finished.get_or_insert_with(|| finished().boxed()).poll_unpin(cx)
    }
}

/// A stream that can be passed as an [`Incoming`] argument. Implemented for every [`Stream`] that
/// is `Send`.
#[diagnostic::on_unimplemented(
    message = "the method takes a stream, but `{Self}` is not a stream",
    label = "not a stream",
    note = "convert a collection with `nebula::stream::iter(..)`; await a function that \
     opens a stream, such as `stream::file(..)`, first"
)]
pub trait InputStream: Stream + Send + 'static {}

#[diagnostic::do_not_recommend]
impl<S: Stream + Send + 'static> InputStream for S {}

/// An item of a stream that is passed as an [`Incoming<T>`](Incoming) argument: either `T` or
/// `Result<T, E>`.
#[diagnostic::on_unimplemented(
    message = "the method takes a stream of `{T}`, not of `{Self}`",
    label = "its items are `{Self}`",
    note = "convert the items with `.map(..)` from `nebula::stream::StreamExt`"
)]
pub trait InputItem<T>: Send + 'static {
    /// Returns the item, or the reason why the stream has failed.
    fn into_item(self) -> Result<T, String>;
}

impl<T: Send + 'static> InputItem<T> for T {
    fn into_item(self) -> Result<T, String> {
        Ok(self)
    }
}

impl<T: Send + 'static, E: fmt::Display + Send + 'static> InputItem<T> for Result<T, E> {
    fn into_item(self) -> Result<T, String> {
        self.map_err(|error| error.to_string())
    }
}

impl<T: Send + 'static> Incoming<T> {
    /// Creates the input of a call from a stream of `T` or of `Result<T, E>`. The first error fails
    /// the call: the caller gets the reason, and the handler is dropped.
    pub fn new(stream: impl InputStream<Item = impl InputItem<T>>) -> Self {
        let mut stream = Some(stream);
        let incoming: &mut dyn Any = &mut stream;
        if let Some(incoming) = incoming.downcast_mut::<Option<Self>>().and_then(Option::take) {
            return incoming;
        }
        Self::from_results(futures_util::stream::iter(stream).flatten().map(InputItem::into_item))
    }

    fn from_results(items: impl Stream<Item = Result<T, String>> + Send + 'static) -> Self {
        Self {
            items: Some(Box::pin(items.fuse())),
            calls: Vec::new(),
            parents: Vec::new(),
            is_remote: false,
            are_deadlines_lifted: false,
            uncharged_reads: 0,
            result: None,
            is_call_finished: false,
            has_warned: false,
        }
    }

    /// The next item; `None` once the caller has sent all of them.
    ///
    /// If the stream is aborted, the handler is dropped. **In a separate task or thread, use
    /// [`try_next`](Self::try_next) instead**, which returns an error. This method logs a warning
    /// there and panics, or with `panic = "abort"` never returns.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<T> {
        StreamExt::next(self).await
    }

    /// The next item; `None` once the caller has sent all of them. For a reader that must detect a
    /// truncated stream:
    ///
    /// ```
    /// use nebula::prelude::*;
    ///
    /// # #[service(global)]
    /// # trait Uploads {
    /// #     #[api]
    /// #     async fn put(&self, body: Incoming<Vec<u8>>) -> Result<u64, String>;
    /// # }
    /// # struct Disk;
    /// impl Uploads for Disk {
    ///     async fn put(&self, mut body: Incoming<Vec<u8>>) -> Result<u64, String> {
    ///         let runtime = tokio::runtime::Handle::current();
    ///         let written = tokio::task::spawn_blocking(move || {
    ///             let mut size = 0;
    ///             while let Some(piece) = runtime.block_on(body.try_next())? {
    ///                 size += piece.len() as u64;
    ///             }
    ///             std::io::Result::Ok(size)
    ///         });
    ///         written.await.unwrap().map_err(|error| error.to_string())
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// [`UnexpectedEof`](io::ErrorKind::UnexpectedEof): the stream was aborted. The caller is gone,
    /// the stream has failed, or the method has already replied. The message gives the reason.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn try_next(&mut self) -> io::Result<Option<T>> {
        let item = poll_fn(|cx| self.poll_read(cx)).await;
        item.transpose().map_err(|reason| io::Error::new(io::ErrorKind::UnexpectedEof, reason))
    }

    /// Registers the handler of this call as a reader of the stream.
    pub(super) fn with_reader(
        mut self,
        control: CallControl,
        progress: Arc<InputProgress>,
    ) -> Self {
        self.are_deadlines_lifted = false;
        self.calls.push(ReadingCall { control, progress, finished: None });
        self
    }

    pub(super) fn with_parent(mut self, parent: CallControl) -> Self {
        self.parents.push(parent);
        self
    }

    /// Like `poll_item`, but yields to other tasks even if the caller always has an item ready.
    fn poll_read(&mut self, cx: &mut TaskContext<'_>) -> Poll<Option<Result<T, String>>> {
        if self.uncharged_reads == READS_PER_BUDGET {
            ready!(poll_proceed(cx)).made_progress();
            self.uncharged_reads = 0;
        }
        self.uncharged_reads += 1;
        self.poll_item(cx)
    }

    fn poll_item(&mut self, cx: &mut TaskContext<'_>) -> Poll<Option<Result<T, String>>> {
        if let Some(result) = &self.result {
            return Poll::Ready(result.clone().err().map(Err));
        }
        let item = match self.poll_source(cx) {
            Poll::Ready(item) => item,
            Poll::Pending => {
                for call in &self.calls {
                    call.progress.record_wait(cx);
                    if !self.are_deadlines_lifted && call.progress.lifts_on_wait.load(Relaxed) {
                        call.control.lift_deadline();
                    }
                }
                ready!(self.poll_call_finished(cx));
                Some(Err("the call finished before its input stream".to_owned()))
            }
        };
        if !matches!(item, Some(Err(_))) && !std::mem::replace(&mut self.are_deadlines_lifted, true)
        {
            // From here on, no deadline applies while the caller is sending.
            self.calls.iter().for_each(|call| call.control.lift_deadline());
        }
        match &item {
            Some(Ok(_)) => self.calls.iter().for_each(|call| call.progress.record_item()),
            Some(Err(reason)) => self.end(Err(reason.clone())),
            None => {
                self.calls.iter().for_each(|call| call.progress.set_awaited(false));
                self.end(Ok(()));
            }
        }
        Poll::Ready(item)
    }

    fn poll_source(&mut self, cx: &mut TaskContext<'_>) -> Poll<Option<Result<T, String>>> {
        let Some(items) = &mut self.items else { return Poll::Ready(None) };
        // The stream belongs to the caller, so its panic must not count as a handler panic.
        match catch_unwind(AssertUnwindSafe(|| items.as_mut().poll_next(cx))) {
            // A cancellation also drops the sender of a channel, which looks like its end. The
            // reader waits for its call to finish instead, as it does for a lost caller.
            Ok(Poll::Ready(None)) if !self.is_remote && self.is_stopped() => Poll::Pending,
            Ok(item) => item,
            Err(panic) => {
                Poll::Ready(Some(Err(format!("the stream panicked: {}", panic_message(panic)))))
            }
        }
    }

    fn is_stopped(&self) -> bool {
        let calls = self.calls.iter().map(|call| &call.control);
        calls.chain(&self.parents).any(CallControl::is_stopped)
    }
}

impl<T> Incoming<T> {
    /// Resolves when one of the reading calls has ended and its handler was dropped.
    fn poll_call_finished(&mut self, cx: &mut TaskContext<'_>) -> Poll<()> {
        self.is_call_finished = self.is_call_finished
            || self.calls.iter_mut().any(|call| call.poll_call_finished(cx).is_ready());
        if self.is_call_finished { Poll::Ready(()) } else { Poll::Pending }
    }

    fn end(&mut self, result: Result<(), String>) {
        // Later events on the input do not change the outcome of a call that has ended.
        let running = self.calls.iter().filter(|call| !call.control.over().is_cancelled());
        running.for_each(|call| call.progress.end(result.clone()));
        self.result = Some(result);
        let items = self.items.take();
        catch_unwind(AssertUnwindSafe(|| drop(items))).discard("all items have arrived");
    }
}

impl<T> Drop for Incoming<T> {
    fn drop(&mut self) {
        if self.result.is_none() {
            self.end(Ok(()));
        }
    }
}

impl<T: Wire> Incoming<T> {
    /// Creates the stream of items that a remote caller sends.
    pub(super) fn from_reader(mut reader: ItemReader, decoder: ItemDecoder) -> Self {
        let items = futures_util::stream::poll_fn(move |cx| {
            Poll::Ready(match ready!(reader.poll_next(cx)) {
                Ok(item) => item.map(|item| decoder.read::<Shape<false>, T>(&item)),
                // The caller is gone or has failed, so the call is about to be cancelled.
                Err(ItemsError::Lost) => return Poll::Pending,
                Err(error) => Some(Err(error.to_string())),
            })
        });
        let mut incoming = Self::from_results(items);
        incoming.is_remote = true;
        incoming
    }
}

impl<T: Send + 'static> Stream for Incoming<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Option<T>> {
        let reason = match ready!(self.poll_read(cx)) {
            Some(Ok(item)) => return Poll::Ready(Some(item)),
            None => return Poll::Ready(None),
            Some(Err(reason)) => reason,
        };
        assert!(!self.calls.is_empty(), "input stream failed: {reason}");
        // The call's task has been woken and will drop the handler.
        ready!(self.poll_call_finished(cx));
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                target: "nebula::stream",
                item = std::any::type_name::<T>(),
                ?reason,
                "an aborted `Incoming` was read outside its handler, so that task cannot continue; \
                 read it with `try_next`"
            );
        }
        if cfg!(panic = "unwind") {
            // Bypasses the panic hook, because this is not a local fault.
            resume_unwind(Box::new(format!("input stream aborted: {reason}")));
        }
        Poll::Pending
    }
}

impl<T: Wire> EncodeItems for Incoming<T> {
    fn poll_encode(
        &mut self,
        codec: CallCodec,
        items: &mut ItemBuffer,
        cx: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<(), String>>> {
        let item = ready!(self.poll_item(cx));
        Poll::Ready(item.map(|item| {
            let item = item?;
            catch_panic(|| write_item::<Shape<false>, T>(item, codec, items))
        }))
    }
}

impl<T> fmt::Debug for Incoming<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Incoming").field("ended", &self.result).finish_non_exhaustive()
    }
}
