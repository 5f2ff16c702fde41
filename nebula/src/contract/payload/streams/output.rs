//! Delivers the output stream of a handler to its reader.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::any::Any;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::{Context as TaskContext, Poll, ready};

use futures_util::{Stream, StreamExt};
use macula::rpc::ItemBuffer;
use nebula_util::sync::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use super::item::{CALL_ENCODING, write_item};
use super::item_errors::ItemErrors;
use crate::contract::context::Context;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::error_text::{ErrorSummary, summarize_item};
use crate::contract::payload::shape::ShapeOf;

/// The number of items by which a handler may run ahead of an in-process reader.
const READ_AHEAD: usize = 1;
/// The same for a method that also takes a stream, whose caller may pipeline its requests.
const BIDIRECTIONAL_READ_AHEAD: usize = 64;
/// The number of items after which a sender yields. The connection's task usually waits for the
/// same thread, and the receiver should decode one batch while the sender encodes the next.
pub(crate) const ITEMS_PER_YIELD: u64 = 1024;

/// A type-erased stream of items.
pub trait EncodeItems: Any + Send {
    /// Encodes the next item and appends it to the send buffer. Ready with `None` after the last
    /// item, and with an error message if the item cannot be encoded or the stream has failed.
    fn poll_encode(
        &mut self,
        codec: CallCodec,
        items: &mut ItemBuffer,
        task: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<(), String>>>;
}

/// A handler's output items for an in-process caller. `S` is the shape of the item type `R`.
pub(crate) struct HandlerItems<S, R> {
    pub(crate) items: mpsc::Receiver<R>,
    errors: ItemErrors,
    shape: PhantomData<fn() -> S>,
}

impl<S: ShapeOf<R>, R: Send + 'static> EncodeItems for HandlerItems<S, R> {
    fn poll_encode(
        &mut self,
        codec: CallCodec,
        items: &mut ItemBuffer,
        task: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<(), String>>> {
        let item = ready!(self.items.poll_recv(task));
        Poll::Ready(item.map(|item| write_output::<S, R>(item, codec, self.errors, items)))
    }
}

/// The sink for the items of a handler, stored in the context of the call.
pub(crate) struct HandlerOutput {
    reader: OutputReader,
    sent: AtomicU64,
    errors: ItemErrors,
    /// The first item that is an error, for the record of work.
    pub(crate) first_error: Arc<OnceLock<ErrorSummary>>,
}

enum OutputReader {
    /// The caller is in this process, and takes the items unencoded.
    Local { reader: Mutex<Option<oneshot::Sender<Box<dyn EncodeItems>>>>, read_ahead: usize },
    /// The caller is on another node.
    Remote(Arc<Mutex<EncodedItems>>),
}

/// The items of a handler for a caller on another node.
#[derive(Default)]
pub(crate) struct EncodedItems {
    codec: CallCodec,
    pub(crate) items: ItemBuffer,
    /// The handler has begun to send.
    pub(crate) has_begun: bool,
    /// The reason why an item cannot be encoded.
    pub(crate) failure: Option<String>,
}

impl HandlerOutput {
    /// Adds the sink to the context of an in-process call. Returns the receiving end.
    pub(crate) fn for_local_caller(
        cx: &mut Context,
        errors: ItemErrors,
        is_pipelined: bool,
    ) -> oneshot::Receiver<Box<dyn EncodeItems>> {
        let (sender, receiver) = oneshot::channel();
        let read_ahead = if is_pipelined { BIDIRECTIONAL_READ_AHEAD } else { READ_AHEAD };
        let reader = OutputReader::Local { reader: Mutex::new(Some(sender)), read_ahead };
        Self::add_to(cx, reader, errors);
        receiver
    }

    /// Adds the sink to the context of a remote call. Returns the buffer of items, which are
    /// encoded with `codec`.
    pub(crate) fn for_remote_caller(
        cx: &mut Context,
        codec: CallCodec,
        errors: ItemErrors,
    ) -> Arc<Mutex<EncodedItems>> {
        let items = cx.control().new_reply_buffer();
        let items = Arc::new(Mutex::new(EncodedItems { codec, items, ..EncodedItems::default() }));
        Self::add_to(cx, OutputReader::Remote(Arc::clone(&items)), errors);
        items
    }

    fn add_to(cx: &mut Context, reader: OutputReader, errors: ItemErrors) {
        let sent = AtomicU64::new(0);
        cx.insert_extension(Self { reader, sent, errors, first_error: Arc::default() });
    }

    #[inline]
    fn note_error<S: ShapeOf<R>, R>(&self, item: &mut R) {
        if S::value(item).is_none() {
            self.first_error.get_or_init(|| summarize_item::<S, R>(item));
        }
    }

    /// The number of items that the handler has sent.
    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Relaxed)
    }
}

/// Sends the items of a stream to the caller, until the stream ends or the reader is dropped.
pub(crate) async fn send_all<S: ShapeOf<R>, R: Send + 'static>(
    cx: &Context,
    stream: impl Stream<Item = R>,
) {
    let Some(output) = cx.unrecorded_extension::<HandlerOutput>() else { return };
    // From here on, the caller has no deadline for reading.
    cx.control().lift_deadline();
    match &output.reader {
        OutputReader::Local { reader, read_ahead } => {
            let reader = reader.lock().take();
            let (sender, items) = mpsc::channel(*read_ahead);
            let items = HandlerItems::<S, R> { items, errors: output.errors, shape: PhantomData };
            if reader.and_then(|reader| reader.send(Box::new(items)).ok()).is_none() {
                return;
            }
            let mut stream = pin!(stream);
            while let Some(mut item) = stream.next().await {
                output.note_error::<S, R>(&mut item);
                if sender.send(item).await.is_err() {
                    return;
                }
                output.sent.fetch_add(1, Relaxed);
            }
        }
        OutputReader::Remote(items) => {
            items.lock().has_begun = true;
            let mut stream = pin!(stream);
            while poll_fn(|cx| poll_encode::<S, R>(stream.as_mut(), items, output, cx))
                .await
                .is_continue()
            {
                yield_now().await;
            }
        }
    }
}

/// Encodes a batch of items, and breaks after the last item. While the buffer is full, no waker is
/// registered, because the sending task polls again when capacity frees up.
fn poll_encode<S: ShapeOf<R>, R: 'static>(
    mut stream: std::pin::Pin<&mut impl Stream<Item = R>>,
    encoded: &Mutex<EncodedItems>,
    output @ HandlerOutput { sent, errors, .. }: &HandlerOutput,
    task: &mut TaskContext<'_>,
) -> Poll<ControlFlow<()>> {
    let mut encoded = encoded.lock();
    let EncodedItems { codec, items, failure, .. } = &mut *encoded;
    while !items.is_full() && failure.is_none() {
        let Some(mut item) = ready!(stream.as_mut().poll_next(task)) else {
            return Poll::Ready(ControlFlow::Break(()));
        };
        output.note_error::<S, R>(&mut item);
        *failure = write_output::<S, R>(item, *codec, *errors, items).err();

        let count = sent.load(Relaxed) + 1;
        sent.store(count, Relaxed);
        if count.is_multiple_of(ITEMS_PER_YIELD) {
            return Poll::Ready(ControlFlow::Continue(()));
        }
    }
    Poll::Pending
}

#[inline]
fn write_output<S: ShapeOf<R>, R: 'static>(
    item: R,
    codec: CallCodec,
    errors: ItemErrors,
    items: &mut ItemBuffer,
) -> Result<(), String> {
    errors.write(item, CALL_ENCODING, items, |item, items| write_item::<S, R>(item, codec, items))
}
