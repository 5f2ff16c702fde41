//! Forwards the stream items of a call in both directions. Backpressure propagates end to end.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use macula::rpc::{Answer, CallInput, Headers, ItemBuffer, ItemWriter, ReplyItems, RpcError};
use nebula_util::sync::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::call::ForwardedCall;
use super::errors::AttemptErrors;
use super::opaque::HopRoute;
use crate::call::plan::CallPlan;
use crate::call::routing::outcome::Outcome;
use crate::call::streams::source::StreamOrigin;
use crate::contract::payload::streams::item::ERROR_FLAG;

/// Stream items shorter than this are copied. Longer items keep their own buffer.
const COPY_THRESHOLD_BYTES: usize = 4 << 10;

/// The caller chooses its idle timeout, and a shorter one does not count against a node.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_millis(100);

/// The reason that stream forwarding stopped early.
enum Interrupted<E> {
    /// The source stream failed.
    Source(E),
    /// The receiver stopped reading.
    ReceiverClosed,
}

impl ForwardedCall<'_> {
    /// Forwards a call that may take or return a stream.
    pub(super) async fn run_with_streams(
        &self,
        plan: &CallPlan,
        mut route: HopRoute,
        mut errors: AttemptErrors<'_>,
    ) -> Result<Answer, RpcError> {
        let timeout = self.incoming.lease.deadline() - Instant::now();
        let (sender, mut inputs) = mpsc::unbounded_channel();
        route.inputs = Some(sender);
        let uploads = async {
            let inputs = stream::poll_fn(|cx| inputs.poll_recv(cx));
            inputs.for_each_concurrent(None, |input| self.forward_input(input, timeout)).await;
            pending::<Infallible>().await
        };

        let reply = async {
            // Later calls must not wait for the end of a stream.
            let ticket = None;
            let payload = self.call_targets(plan, route, ticket, &mut errors).await?;
            let stream = payload.stream.and_then(|stream| stream.into_remote());
            let Some((items, mut origin)) = stream else { return Ok(payload.answer) };

            match self.forward_result(items, &mut origin, payload.answer.headers).await {
                Ok(()) => Ok(Answer::default()),
                Err(Interrupted::ReceiverClosed) => Err(RpcError::Aborted),
                Err(Interrupted::Source(error)) => {
                    let has_replied = true;
                    origin.set_outcome(Outcome::from_error(&error, has_replied));
                    errors.record(origin.node.id, error, &Headers::new());
                    Err(errors.reply_after_start())
                }
            }
        };
        tokio::select! {
            biased;
            answer = reply => answer,
            never = uploads => match never {},
        }
    }

    /// Requests the caller's input stream only once the handler reads it, so that the call can fail
    /// over until then. `timeout` is how long the caller waits for the reply after its last item.
    async fn forward_input(&self, mut input: CallInput, timeout: Duration) {
        if poll_fn(|cx| input.writer.poll_wanted(cx)).await.is_err() {
            return;
        }
        let items = (!self.has_items()).then(|| self.incoming.lease.input_items());
        let Some(mut items) = items.flatten() else {
            let reason = "another attempt has consumed the input stream".to_owned();
            return input.fail(RpcError::Input(reason));
        };
        self.input.iter().for_each(|input| input.set_reader());

        // From here on the caller enforces the deadline, and cancels the call when it expires.
        self.incoming.lease.lift_deadline();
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
                let now = Instant::now();
                *self.reply_wait.lock() = Some(now..now + timeout);
            }
            // The handler must not mistake a truncated input for a complete one.
            Err(Interrupted::Source(error)) => input.fail(RpcError::Input(error.to_string())),
            Err(Interrupted::ReceiverClosed) => {}
        }
    }

    /// Forwards the reply stream. Its attempt has the outcome of the last item.
    async fn forward_result(
        &self,
        mut items: Box<ReplyItems>,
        origin: &mut StreamOrigin,
        headers: Headers,
    ) -> Result<(), Interrupted<RpcError>> {
        let lease = &self.incoming.lease;
        lease.replace_reply_headers(headers);
        let mut writer = lease.reply_items().map_err(|_| Interrupted::ReceiverClosed)?;

        let idle_timeout = self.hints.idle_timeout.filter(|timeout| *timeout >= MIN_IDLE_TIMEOUT);
        let idle_wait = |timeout| Some(Instant::now()..Instant::now().checked_add(timeout)?);
        let next = |cx: &mut Context<'_>| {
            let polled = items.poll_next(cx);
            match (&polled, &mut origin.tracked) {
                (Poll::Ready(Ok(Some(item))), Some(tracked)) => {
                    let is_error = item.first().is_some_and(|format| format & ERROR_FLAG != 0);
                    tracked.set(Outcome::from_reply(is_error), None);
                }
                (Poll::Ready(Ok(None)), Some(tracked))
                    if tracked.outcome != Outcome::MethodError =>
                {
                    tracked.set(Outcome::Succeeded, None);
                }
                (Poll::Pending, Some(tracked)) if tracked.reader_wait.is_none() => {
                    tracked.reader_wait = idle_timeout.and_then(idle_wait);
                }
                _ => {}
            }
            polled
        };
        self.forward_items(next, |_, _| Poll::Pending, &mut writer).await?;
        poll_fn(|cx| writer.poll_finish(cx)).await.map_err(|_| Interrupted::ReceiverClosed)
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
                self.hop.charge(std::mem::take(&mut bytes));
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
            let delay = self.hop.pace(bytes);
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
