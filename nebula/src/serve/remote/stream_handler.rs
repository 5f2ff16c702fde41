//! Serves a remote call whose method takes or returns a stream.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use macula::rpc::{CallControl, HandlerError, Headers, ItemWriter, ItemsError, StopReason};
use nebula_util::sync::Mutex;

use crate::contract::payload::streams::output::EncodedItems;
use crate::contract::payload::values::TypedPayload;
use crate::serve::execution::running::RunningCall;
use crate::serve::execution::stream_stop::{IdleTimer, StopWatcher};

/// The number of full buffers after which the task yields to the runtime.
const BUFFERS_PER_POLL: usize = 8;

/// A running call, with the buffer for its handler's items.
pub(crate) struct StreamingCall {
    pub(crate) control: CallControl,
    pub(crate) call: RunningCall,
    pub(crate) values: Box<dyn TypedPayload>,
    pub(crate) items: Arc<Mutex<EncodedItems>>,
    /// The idle timeout for a caller that stops reading.
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) stop: StopWatcher,
}

impl StreamingCall {
    /// Runs the handler, and sends its items as they are produced. Returns the reply headers if the
    /// handler returned a single value instead of a stream.
    pub(crate) async fn run(&mut self) -> Result<Option<Headers>, HandlerError> {
        let stream_opened = poll_fn(|cx| {
            let polled = self.poll(cx);
            let has_begun = self.items.lock().has_begun;
            if has_begun {
                Poll::Ready(Ok(polled))
            } else if polled.is_ready() {
                polled.map(Err)
            } else {
                self.stop.poll_opening(cx).map(|reason| Err(Err(self.record_stop(reason))))
            }
        });
        let polled = match stream_opened.await {
            Ok(polled) => polled,
            Err(result) => return result.map(Some),
        };
        let mut writer = self.control.reply_items().map_err(unread_stream_error)?;
        self.send(&mut writer, polled).await?;
        self.finish(&mut writer).await?;
        Ok(None)
    }

    fn poll(&mut self, cx: &mut TaskContext<'_>) -> Poll<Result<Headers, HandlerError>> {
        let polled = self.call.poll(&mut *self.values, cx);
        match self.stop.poll_input(cx) {
            Poll::Ready(reason) => Poll::Ready(Err(self.record_stop(reason))),
            Poll::Pending => polled.map_err(|failure| failure.into_reply(&self.control)),
        }
    }

    fn poll_aborted(&mut self, cx: &mut TaskContext<'_>) -> Poll<HandlerError> {
        self.stop.poll_aborted(cx).map(|reason| self.record_stop(reason))
    }

    /// Records why the handler was stopped, and returns a placeholder error. The caller receives
    /// `reason` instead of the placeholder.
    fn record_stop(&self, reason: StopReason) -> HandlerError {
        self.control.set_stop_reason(reason);
        HandlerError::Overran
    }

    /// Sends the items of the handler, and then the end of the stream. `polled` is the result of
    /// the handler's latest poll. If the handler fails, the caller gets the items before the error.
    async fn send(
        &mut self,
        writer: &mut ItemWriter,
        polled: Poll<Result<Headers, HandlerError>>,
    ) -> Result<(), HandlerError> {
        let mut idle_timer = IdleTimer::new(self.idle_timeout);
        let mut polled = Some(polled);
        let mut result = None;
        poll_fn(|cx| {
            for _ in 0..BUFFERS_PER_POLL {
                if result.is_none() {
                    result = self.poll_items(&mut polled, cx);
                }
                let mut encoded = self.items.lock();
                let was_full = encoded.items.is_full();
                match writer.poll_flush(&mut encoded.items, cx) {
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(unread_stream_error(error))),
                    Poll::Ready(Ok(())) => {
                        idle_timer.reset();
                        if let Some(result) = result.take() {
                            return Poll::Ready(result);
                        }
                        if was_full {
                            continue;
                        }
                    }
                    Poll::Pending if idle_timer.poll(writer.progress(), cx).is_ready() => {
                        return Poll::Ready(Err(self.record_stop(StopReason::Idle)));
                    }
                    Poll::Pending => {}
                }
                drop(encoded);
                return self.poll_aborted(cx).map(Err);
            }
            cx.waker().wake_by_ref();
            self.poll_aborted(cx).map(Err)
        })
        .await
    }

    /// Waits until the caller has received the whole stream. The idle timeout and the grace
    /// period apply, because a lost caller never acknowledges it.
    async fn finish(&mut self, writer: &mut ItemWriter) -> Result<(), HandlerError> {
        poll_fn(|cx| {
            if let Poll::Ready(result) = writer.poll_finish(cx) {
                return Poll::Ready(result.map_err(unread_stream_error));
            }
            let stopped = self.stop.poll_finished(writer.progress(), cx);
            stopped.map(|reason| Err(self.record_stop(reason)))
        })
        .await
    }

    /// Polls the handler while the item buffer has capacity. Returns its result if it has finished.
    fn poll_items(
        &mut self,
        polled: &mut Option<Poll<Result<Headers, HandlerError>>>,
        cx: &mut TaskContext<'_>,
    ) -> Option<Result<(), HandlerError>> {
        let has_capacity = !self.items.lock().items.is_full();
        let polled = polled.take().or_else(|| has_capacity.then(|| self.poll(cx)));
        let mut encoded = self.items.lock();
        if let Some(reason) = encoded.failure.take() {
            return Some(Err(HandlerError::Unwritable(reason)));
        }
        match polled {
            Some(Poll::Ready(Ok(_))) => {
                encoded.items.push_end();
                Some(Ok(()))
            }
            Some(Poll::Ready(Err(error))) => Some(Err(error)),
            Some(Poll::Pending) | None => None,
        }
    }
}

/// The error when the caller does not read the returned stream.
fn unread_stream_error(_: ItemsError) -> HandlerError {
    HandlerError::Unwritable(
        "the caller does not read the stream that the method returns".to_owned(),
    )
}
