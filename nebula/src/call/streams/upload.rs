//! Uploads a call's input stream to the node that runs the call.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt as _;
use macula::rpc::{CallInput, ItemBuffer, ItemWriter, RpcError, StartInput};
use tokio::runtime::Handle;
use tokio::task::coop::poll_proceed;
use tokio::task::yield_now;

use crate::call::plan::StreamOptions;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::streams::input::InputSlot;
use crate::contract::payload::streams::output::{EncodeItems, ITEMS_PER_YIELD};
use crate::contract::payload::streams::progress::InputProgress;
use crate::serve::execution::stream_stop::IdleTimer;

/// Returns a callback that starts the upload once the request is sent. A separate task sends the
/// items, so that they flow regardless of what the caller awaits.
pub(crate) fn start(
    input: Arc<dyn InputSlot>,
    codec: CallCodec,
    options: StreamOptions,
    runtime: &Handle,
) -> StartInput {
    let runtime = runtime.clone();
    Box::new(move |call| drop(runtime.spawn(upload(input, codec, options, call).boxed())))
}

async fn upload(
    input: Arc<dyn InputSlot>,
    codec: CallCodec,
    options: StreamOptions,
    mut call: CallInput,
) {
    // A node that rejects the call never requests the items, so they stay available for another
    // node.
    if poll_fn(|cx| call.writer.poll_wanted(cx)).await.is_err() {
        return;
    }
    let Some(items) = input.take() else {
        let reason = "another attempt has consumed the input stream".to_owned();
        return call.fail(RpcError::Input(reason));
    };
    match send_input(items, input.progress(), codec, options, &mut call).await {
        Ok(()) => call.limit_reply(options.reply_timeout),
        Err(UploadError::Source(reason)) => call.fail(RpcError::Input(reason)),
        Err(UploadError::Idle) => call.fail(RpcError::Idle),
        Err(UploadError::Stopped) => {}
    }
}

/// Sends the items. Resolves when the handler has read to the end or has stopped reading.
async fn send_input(
    mut items: Box<dyn EncodeItems>,
    progress: &InputProgress,
    codec: CallCodec,
    options: StreamOptions,
    call: &mut CallInput,
) -> Result<(), UploadError> {
    let mut buffer = call.writer.new_buffer();
    let mut idle_timer = IdleTimer::new(options.idle_timeout);
    let mut has_begun = false;
    let sent = poll_fn(|cx| {
        let sent = poll_send(&mut *items, codec, &mut buffer, &mut call.writer, cx);
        let has_items = sent.is_ready() || !buffer.is_empty() || call.writer.has_sent();
        // A timeout also stops the upload, and its error reports the state before that.
        if sent.is_pending() || call.is_pending() {
            progress.set_awaited(sent.is_pending() && buffer.is_empty());
        }
        if (has_items || options.idle_replaces_timeout) && !std::mem::replace(&mut has_begun, true)
        {
            // From now on, only the idle timeout limits the wait for the next item.
            call.begin();
        }
        progress.record_upload(call.writer.progress());
        match sent {
            Poll::Pending => poll_idle(&mut idle_timer, call, cx).map(Err),
            sent => sent,
        }
    });
    match sent.await {
        // The handler may have stopped reading.
        Ok(()) | Err(UploadError::Stopped) => {}
        Err(error) => return Err(error),
    }
    drop(items);
    buffer.push_end();
    poll_fn(|cx| {
        // If the stream has failed, the remaining items are never read.
        let done = match call.writer.poll_flush(&mut buffer, cx) {
            Poll::Ready(_) => call.writer.poll_done(cx),
            Poll::Pending => Poll::Pending,
        };
        progress.record_upload(call.writer.progress());
        match done {
            Poll::Pending => poll_idle(&mut idle_timer, call, cx).map(Err),
            done => done.map_err(|_| UploadError::Stopped),
        }
    })
    .await
}

/// Resolves when the upload makes no progress for the idle timeout while the caller waits for the
/// handler. Once the handler sends items itself, both sides may be idle.
fn poll_idle(
    idle_timer: &mut IdleTimer,
    call: &CallInput,
    cx: &mut Context<'_>,
) -> Poll<UploadError> {
    ready!(idle_timer.poll(call.writer.progress(), cx));
    if call.awaits_reply() {
        Poll::Ready(UploadError::Idle)
    } else {
        idle_timer.reset();
        idle_timer.poll(call.writer.progress(), cx).map(|()| UploadError::Idle)
    }
}

enum UploadError {
    /// The stream of the caller has failed.
    Source(String),
    /// The idle timeout expired.
    Idle,
    /// The handler has stopped reading, or the call has finished.
    Stopped,
}

/// Sends the items, and resolves after the last item. The buffer still has to be flushed.
fn poll_send(
    items: &mut dyn EncodeItems,
    codec: CallCodec,
    buffer: &mut ItemBuffer,
    writer: &mut ItemWriter,
    cx: &mut Context<'_>,
) -> Poll<Result<(), UploadError>> {
    let mut count = 0;
    loop {
        // Yield cooperatively, because the caller's stream and the connection may both always be
        // ready.
        ready!(poll_proceed(cx)).made_progress();
        while count < ITEMS_PER_YIELD
            && !buffer.is_full()
            && let Poll::Ready(encoded) = items.poll_encode(codec, buffer, cx)
        {
            let Some(encoded) = encoded else { return Poll::Ready(Ok(())) };
            encoded.map_err(UploadError::Source)?;
            count += 1;
        }

        let is_full = buffer.is_full();
        ready!(writer.poll_flush(buffer, cx)).map_err(|_| UploadError::Stopped)?;
        if count == ITEMS_PER_YIELD {
            ready!(pin!(yield_now()).poll(cx));
            count = 0;
        } else if !is_full {
            // The next item may never arrive, so also watch for the handler to stop reading.
            return writer.poll_done(cx).map(|_| Err(UploadError::Stopped));
        }
    }
}
