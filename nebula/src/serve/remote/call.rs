//! Runs one remote call: decodes the arguments, polls the handler, and encodes the reply.
//!
//! `exported.rs` calls `start_call` on the serving node, after the call has been admitted. Values
//! are either *positional* (postcard), which needs the same types on both nodes, or in the *named*
//! encoding (CBOR), which includes the field names.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{self, Poll, Waker, ready};

use bytes::Bytes;
use macula::rpc::{self, CallControl, Handled, HandlerError, Headers};
use nebula_codec::size_limit::with_size_limit;
use nebula_codec::vectored::VectoredBody;
use tokio::time::Instant;

use super::stream_handler::StreamingCall;
use crate::contract::context::Context;
use crate::contract::context::trace::needs_server_span;
use crate::contract::fields::{Encoding, KeepDeadline};
use crate::contract::info::MethodInfo;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::stored;
use crate::contract::payload::streams::item::ItemDecoder;
use crate::contract::payload::streams::item_errors::ItemErrors;
use crate::contract::payload::streams::output::HandlerOutput;
use crate::contract::payload::values::TypedPayload;
use crate::observe::running::Unit;
use crate::serve::execution::activity::{record_error, record_undecodable, with_queueing};
use crate::serve::execution::running::{Callee, RunningCall, Unfinished, decode, poll_in_place};
use crate::serve::execution::span::ServerSpan;
use crate::serve::execution::stream_stop::StopWatcher;
use crate::serve::served::ServedService;

/// Returns a reply with a body in the named encoding and the matching field.
pub(crate) fn cbor_reply(body: Bytes, mut headers: Headers) -> rpc::Answer {
    headers.set_field(&Encoding::Cbor);
    rpc::Answer { body, headers }
}

/// The encoding of a call.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum CallEncoding {
    /// Positional. The caller has the same types, and can also decode a reply in the named
    /// encoding.
    SameTypes,
    /// The named encoding, or JSON.
    Other(CallCodec),
    /// A `StoredCall`. It uses the named encoding, and its reply omits the value.
    Stored,
}

impl CallEncoding {
    pub(crate) fn codec(self) -> CallCodec {
        match self {
            Self::SameTypes => CallCodec::Postcard,
            Self::Other(codec) => codec,
            Self::Stored => CallCodec::Cbor,
        }
    }
}

/// How to encode the reply of a call.
#[derive(Clone, Copy)]
struct ReplyFormat {
    encoding: CallEncoding,
    /// The size limit of the encoded reply, in bytes.
    max_body: usize,
}

/// Starts a remote call, and completes it inline if its first poll returns `Ready`. The arguments
/// are decoded first, so a call with invalid arguments is guaranteed not to have run.
///
/// `waker` is used for the first poll. Without one, the call is returned unpolled.
#[inline]
pub(crate) fn start_call(
    served: Arc<ServedService>,
    method_index: u16,
    mut cx: Context,
    encoding: CallEncoding,
    args: &Bytes,
    waker: Option<&Waker>,
) -> Result<Handled, HandlerError> {
    let mut values = decode(&served, method_index, encoding.codec(), args).map_err(|failure| {
        // The call never runs, but still appears in the trace and in the statistics.
        let mut unit = Unit::new(Instant::now(), cx.unrecorded_headers().clone());
        if let Some(span) = ServerSpan::new(&served, method_index, &mut cx) {
            span.follow(&mut unit);
            span.record_rejection();
        }
        record_undecodable(&served.meter(method_index), unit, &failure, encoding.codec());
        failure.into_handler_error()
    })?;

    if let Some(method) = served.info().at(method_index).filter(|method| method.has_streams()) {
        let mut running = start_streaming(served, method, cx, encoding, values);
        // A short stream that is ready needs no task.
        let poll = |waker| running.as_mut().poll(&mut task::Context::from_waker(waker));
        return Ok(match waker.map(poll) {
            Some(Poll::Ready(result)) => Handled::Done(result),
            _ => Handled::Running(running),
        });
    }

    let control = cx.control();
    let reply_format = ReplyFormat { encoding, max_body: served.max_body() };
    let is_local = false;

    // A call that needs a span, or must wait behind another call to its actor, needs its full
    // state before the first poll.
    let can_poll_in_place =
        || !needs_server_span(cx.unrecorded_headers()) && !served.has_earlier_call(&cx);
    let Some(waker) = waker.filter(|_| can_poll_in_place()) else {
        let call = RunningCall::new(served, method_index, cx, is_local);
        return Ok(schedule_first_poll(poll_to_reply(call, control, reply_format, values), waker));
    };

    let scope = cx.scope();
    let request_headers = cx.unrecorded_headers().clone();
    let task = &mut task::Context::from_waker(waker);
    let callee = Callee { served: &served, method_index, local_start: None };
    match poll_in_place(callee, || cx, scope, &mut *values, task) {
        Ok(headers) => {
            if values.is_error() {
                let unit =
                    with_queueing(Unit::new(Instant::now(), request_headers), Some(&control));
                record_error(&served.meter(method_index), unit, &*values, is_local);
            }
            Ok(Handled::Done(encode(&control, reply_format, &mut *values, headers)))
        }
        Err(Unfinished::Failed(failure)) => Err(failure.into_handler_error()),
        Err(Unfinished::Pending(call)) => {
            Ok(Handled::Running(poll_to_reply(call, control, reply_format, values)))
        }
    }
}

/// Returns a call that has not been polled. It has not registered `waker`, so this wakes it.
pub(crate) fn schedule_first_poll(call: rpc::HandlerFuture, waker: Option<&Waker>) -> Handled {
    waker.inspect(|waker| waker.wake_by_ref());
    Handled::Running(call)
}

/// Runs a call whose method takes or returns a stream.
fn start_streaming(
    served: Arc<ServedService>,
    method: &'static MethodInfo,
    mut cx: Context,
    encoding: CallEncoding,
    mut values: Box<dyn TypedPayload>,
) -> rpc::HandlerFuture {
    let control = cx.control();
    let codec = encoding.codec();
    let reply_format = ReplyFormat { encoding, max_body: served.max_body() };
    let method_index = method.position();
    let dropped_fields = served.dropped_fields().cloned();

    values.receive_input(&control, ItemDecoder { codec, method, dropped_fields });
    if cx.take_field::<KeepDeadline>().is_none() {
        // The caller's idle timeout replaces the deadline, and the caller enforces it.
        values.input().inspect(|input| input.progress().lift_deadline_on_wait());
    }

    let items = HandlerOutput::for_remote_caller(&mut cx, codec, ItemErrors::new(codec, &*values));
    let stop = StopWatcher::new(&served, method_index, &mut cx, values.input());
    let is_local = false;
    let call = RunningCall::new(served, method_index, cx, is_local);
    let mut call =
        StreamingCall { control, call, values, items, idle_timeout: method.idle_timeout(), stop };

    Box::pin(async move {
        match call.run().await? {
            Some(headers) => encode(&call.control, reply_format, &mut *call.values, headers),
            None => Ok(Bytes::new().into()),
        }
    })
}

/// Polls a call until it is complete.
#[inline]
fn poll_to_reply(
    mut call: RunningCall,
    control: CallControl,
    reply_format: ReplyFormat,
    mut values: Box<dyn TypedPayload>,
) -> rpc::HandlerFuture {
    Box::pin(poll_fn(move |cx| {
        let headers =
            ready!(call.poll(&mut *values, cx)).map_err(|failure| failure.into_handler_error())?;
        Poll::Ready(encode(&control, reply_format, &mut *values, headers))
    }))
}

/// Encodes the reply in the request's encoding. Falls back to the named encoding if the reply
/// requires it.
fn encode(
    control: &CallControl,
    ReplyFormat { encoding, max_body }: ReplyFormat,
    values: &mut dyn TypedPayload,
    headers: Headers,
) -> Result<rpc::Answer, HandlerError> {
    let reply = with_size_limit(max_body, || match encoding {
        CallEncoding::Stored => {
            stored::write_outcome(values).map(|(codec, body)| (codec, body.into()))
        }
        _ => encoding.codec().write_reply_vectored(values),
    });

    let (reply_codec, VectoredBody { first, tail }) = reply.map_err(HandlerError::Unwritable)?;
    let body = if tail.is_empty() { first } else { control.reply_vectored(first, tail) };
    if reply_codec == encoding.codec() {
        Ok(rpc::Answer { body, headers })
    } else {
        Ok(cbor_reply(body, headers))
    }
}

#[cfg(test)]
mod tests;
