//! Forwards the stream items of a call in both directions. Backpressure propagates end to end.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::Bytes;
use macula::rpc::{
    Answer, CallInput, Headers, ItemBuffer, ItemWriter, ReplyItems, Request, RpcError,
};
use nebula_util::sync::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::attempt::ForwardedAttempt;

/// Stream items shorter than this are copied. Longer items keep their own buffer.
const COPY_THRESHOLD_BYTES: usize = 4 << 10;

/// The reason that stream forwarding stopped early.
enum Interrupted<E> {
    /// The source stream failed.
    Source(E),
    /// The receiver stopped reading.
    ReceiverClosed,
}

impl ForwardedAttempt<'_> {
    /// Makes one attempt at a call that may take or return a stream.
    pub(super) async fn run_with_streams(&self, request: Request) -> Result<Answer, RpcError> {
        let (sender, input) = oneshot::channel();
        let start = Box::new(move |input: CallInput| drop(sender.send(input)));
        let mut response_future =
            self.call.mesh().open_vectored(self.target.node, request, Vec::new(), Some(start));
        let upload = async {
            if let Ok(input) = input.await {
                self.forward_input(input).await;
            }
            pending::<Infallible>().await
        };
        let reply = async {
            let response = self.response(&mut response_future).await;
            match response_future.take_items() {
                Some(items) => self.forward_result(items, &response.headers).await,
                None => Ok(Answer { body: response.result?, headers: response.headers }),
            }
        };
        tokio::select! {
            biased;
            answer = reply => answer,
            never = upload => match never {},
        }
    }

    /// Requests the caller's input stream only once the handler reads it, so that the call can fail
    /// over until then.
    async fn forward_input(&self, mut input: CallInput) {
        if poll_fn(|cx| input.writer.poll_wanted(cx)).await.is_err() {
            return;
        }
        let Some(mut items) = self.call.incoming.lease.input_items() else { return };
        self.call.has_items.store(true, Ordering::Relaxed);
        // From here on the caller enforces the deadline, and cancels the call when it expires.
        self.call.incoming.lease.lift_deadline();
        input.begin();
        // The caller's timeouts must follow the handler, which may be a window behind this node.
        items.defer_end();
        let items = Mutex::new(items);
        let mut progress = input.writer.progress();
        let mut poll_handler = |writer: &mut ItemWriter, cx: &Context<'_>| {
            let done = writer.poll_done(cx);
            if std::mem::replace(&mut progress, writer.progress()) != progress {
                items.lock().report_progress();
            }
            done.map(drop)
        };
        let next = |cx: &mut Context<'_>| items.lock().poll_next(cx);
        match self.forward_items(next, &mut poll_handler, &mut input.writer).await {
            Ok(()) => {
                // The reply reports a failure.
                poll_fn(|cx| poll_handler(&mut input.writer, cx)).await;
                if !self.has_reply_stream.load(Ordering::Relaxed) {
                    self.set_caller_timeout(Some(self.timeout));
                }
            }
            // The handler must not mistake a truncated input for a complete one.
            Err(Interrupted::Source(error)) => input.fail(RpcError::Input(error.to_string())),
            Err(Interrupted::ReceiverClosed) => {}
        }
    }

    async fn forward_result(
        &self,
        mut items: Box<ReplyItems>,
        headers: &Headers,
    ) -> Result<Answer, RpcError> {
        self.call.has_items.store(true, Ordering::Relaxed);
        self.has_reply_stream.store(true, Ordering::Relaxed);
        self.set_caller_timeout(None);
        self.call.incoming.lease.replace_reply_headers(headers.clone());
        let mut writer = self.call.incoming.lease.reply_items().map_err(|_| RpcError::Aborted)?;
        let idle_timeout = self.return_type().and_then(|return_type| return_type.idle_timeout);
        let mut is_source_pending = false;
        let next = |cx: &mut Context<'_>| {
            let polled = items.poll_next(cx);
            if let Poll::Ready(Ok(Some(item))) = &polled {
                self.record_item(item);
            }
            if idle_timeout.is_some() && is_source_pending != polled.is_pending() {
                is_source_pending = !is_source_pending;
                self.set_caller_timeout(idle_timeout.filter(|_| is_source_pending));
            }
            polled
        };
        let delivered = async {
            self.forward_items(next, |_, _| Poll::Pending, &mut writer).await?;
            poll_fn(|cx| writer.poll_finish(cx)).await.map_err(|_| Interrupted::ReceiverClosed)
        };
        match delivered.await {
            Ok(()) => Ok(Answer::default()),
            Err(Interrupted::Source(error)) => Err(error),
            Err(Interrupted::ReceiverClosed) => Err(RpcError::Aborted),
        }
    }

    /// Writes the items that `next` returns, followed by the end-of-stream marker. While it waits,
    /// it polls `receiver_done`.
    async fn forward_items<E>(
        &self,
        mut next: impl FnMut(&mut Context<'_>) -> Poll<Result<Option<Bytes>, E>>,
        mut receiver_done: impl FnMut(&mut ItemWriter, &Context<'_>) -> Poll<()>,
        writer: &mut ItemWriter,
    ) -> Result<(), Interrupted<E>> {
        // The first write starts the result stream, even if it carries no item yet.
        let mut buffer = ItemBuffer::default();
        let mut is_first = true;
        loop {
            let mut bytes = 0;
            let gather = poll_fn(|cx| {
                while !buffer.is_full() {
                    match next(cx).map_err(Interrupted::Source) {
                        Poll::Ready(Ok(Some(item))) => {
                            bytes += item.len();
                            push(&mut buffer, item);
                        }
                        Poll::Ready(end) => return Poll::Ready(Some(end.map(drop))),
                        Poll::Pending if receiver_done(writer, cx).is_ready() => {
                            return Poll::Ready(Some(Err(Interrupted::ReceiverClosed)));
                        }
                        Poll::Pending if buffer.is_empty() && !is_first => return Poll::Pending,
                        Poll::Pending => break,
                    }
                }
                Poll::Ready(None)
            });
            let end = gather.await;
            if std::mem::take(&mut is_first) {
                self.call.hop.charge(std::mem::take(&mut bytes));
            }
            if let Some(Ok(())) = end {
                buffer.push_end();
            }
            let flushed = poll_fn(|cx| match writer.poll_flush(&mut buffer, cx) {
                Poll::Pending => {
                    receiver_done(writer, cx).map(|()| Err(Interrupted::ReceiverClosed))
                }
                flushed => flushed.map_err(|_| Interrupted::ReceiverClosed),
            });
            flushed.await?;
            let delay = self.call.hop.pace(bytes);
            if !delay.is_zero() {
                sleep(delay).await;
            }
            if let Some(end) = end {
                return end;
            }
            // Yield cooperatively, since both sides may always be ready.
            tokio::task::coop::consume_budget().await;
        }
    }
}

fn push(buffer: &mut ItemBuffer, item: Bytes) {
    let Ok(()) = buffer.push(|out| {
        if item.len() > COPY_THRESHOLD_BYTES {
            return Ok::<_, Infallible>(Some(item));
        }
        out.extend_from_slice(&item);
        Ok(None)
    });
}
