//! Runs the remote calls of one peer to one method: decodes the arguments, polls the handler, and
//! encodes the reply.
//!
//! The peer's connection reuses a [`CallRunner`], so a call allocates only its handler. Values are
//! either *positional* (postcard), which needs the same types on both nodes, or in the *named*
//! encoding (CBOR), which includes the field names.

use std::sync::Arc;
use std::task::{self, Poll, ready};

use bytes::Bytes;
use macula::rpc::{self, CallControl, DeadlineBudget, HandlerError, Headers, Incoming};
use nebula_codec::size_limit::with_size_limit;
use nebula_codec::vectored::VectoredBody;
use tokio::time::Instant;

use super::exported::Exported;
use super::stream_handler::StreamingCall;
use crate::cluster::callers::signed_caller;
use crate::contract::context::Context;
use crate::contract::context::trace::needs_server_span;
use crate::contract::fields::Spelling;
use crate::contract::fields::{
    Encoding, KeepDeadline, LoadReport, MethodError, ReadableTypes, ReadsStream, RunTime,
    WantsReport,
};
use crate::contract::info::MethodInfo;
use crate::contract::payload::args::fit_args;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::stored;
use crate::contract::payload::streams::item::ItemDecoder;
use crate::contract::payload::streams::item_errors::ItemErrors;
use crate::contract::payload::streams::output::HandlerOutput;
use crate::contract::payload::types::NO_KEY;
use crate::contract::payload::values::TypedPayload;
use crate::observe::meter::WorkMeter;
use crate::observe::running::Unit;
use crate::serve::execution::activity::record_undecodable;
use crate::serve::execution::running::{RunningCall, decode_into};
use crate::serve::execution::span::ServerSpan;
use crate::serve::execution::stream_stop::StopWatcher;
use crate::serve::failure::Failure;
use crate::serve::served::ServedService;

type Reply = Result<rpc::Answer, HandlerError>;

/// Returns a reply with a body in the named encoding and the matching field.
pub(super) fn cbor_reply(body: Bytes, mut headers: Headers) -> rpc::Answer {
    headers.set_field(&Encoding::Cbor);
    rpc::Answer { body, headers }
}

/// The encoding of a call.
#[derive(Clone, Copy, Eq, PartialEq)]
enum CallEncoding {
    /// Positional. The caller has the same types, and can also decode a reply in the named
    /// encoding.
    SameTypes,
    /// The named encoding, or JSON.
    Other(CallCodec),
    /// A `StoredCall`. It uses the named encoding, and its reply omits the value.
    Stored,
}

impl CallEncoding {
    fn codec(self) -> CallCodec {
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

pub(super) struct CallRunner {
    exported: Arc<Exported>,
    method_index: u16,
    /// Whether the calls come with the method's types key.
    has_same_types: bool,
    /// The method's meter, once a call has had to wait.
    meter: Option<Arc<WorkMeter>>,
    /// Whether the meter counts the current call, without listing it.
    is_untracked: bool,

    /// The current call. It is dropped before its values.
    call: RunningCall,
    /// The arguments, and later the reply. Empty between calls.
    values: Option<Box<dyn TypedPayload>>,
    format: ReplyFormat,
    /// Replaces `call` for a stream or a description.
    future: Option<rpc::HandlerFuture>,
    /// Whether the caller asks for the method's load.
    wants_report: bool,
}

impl CallRunner {
    pub(super) fn new(exported: Arc<Exported>, method_index: u16, has_same_types: bool) -> Self {
        Self {
            exported,
            method_index,
            has_same_types,
            meter: None,
            is_untracked: false,
            call: RunningCall::default(),
            values: None,
            format: ReplyFormat { encoding: CallEncoding::SameTypes, max_body: 0 },
            future: None,
            wants_report: false,
        }
    }

    /// Starts a call that has passed the method's admission limits. The arguments are decoded
    /// first, so a call with invalid arguments is guaranteed not to have run.
    #[inline]
    fn start_call(
        &mut self,
        mut call: Incoming,
        task: Option<&mut task::Context<'_>>,
    ) -> Poll<Reply> {
        // The service may have been closed or replaced after this call was admitted.
        let Self { exported, method_index, .. } = self;
        let method_index = *method_index;
        let served = exported.accepting_service().or_else(|| exported.finishing_service(&call));
        let served = served.ok_or(HandlerError::Draining)?;
        let method = served.info().at(method_index).ok_or(HandlerError::Draining)?;

        let mut encoding = CallEncoding::SameTypes;
        if !call.headers.is_blank() || !self.has_same_types {
            check_types(
                &mut call.headers,
                method,
                exported.types_key(call.method).unwrap_or(NO_KEY),
            )?;

            // A request about the method does not run it, and neither does one of an unknown kind.
            if let Some(request) = call.headers.checked_field()? {
                served.meter(method_index).ignore_reply();
                self.future = Some(exported.reflect(request, &served, call.method));
                return task.map_or(Poll::Pending, |task| self.poll_call(task));
            }
            encoding = negotiate(&mut call, method, self.has_same_types)?;
        }

        // A signed call comes through a hub, and its caller is the node that has signed it.
        let Incoming { body, headers, caller, lease, .. } = call;
        let caller = match lease.origin() {
            None => exported.callers.get(caller.node),
            Some(origin) => signed_caller(caller.node, origin)?,
        };
        let budget = DeadlineBudget::fixed(lease.deadline());
        let mut cx = Context::new(Some(caller), budget, Some(lease), headers);

        let decoded = decode_into(&mut self.values, &served, method_index, encoding.codec(), &body);
        let values = match decoded {
            Ok(values) => values,
            Err(failure) => {
                self.values = None;
                return Poll::Ready(Err(reject(&served, method_index, &mut cx, encoding, failure)));
            }
        };
        self.format = ReplyFormat { encoding, max_body: served.max_body() };

        // A call with a span, or one that must wait behind another call to its actor, needs its
        // full state before the first poll.
        let is_plain = !method.has_streams()
            && !needs_server_span(cx.unrecorded_headers())
            && !served.has_earlier_call(&cx);
        let task = match task {
            Some(task) if is_plain => task,
            task => {
                let served = served.into_arc();
                self.prepare(served, method, cx);
                return task.map_or(Poll::Pending, |task| self.poll_call(task));
            }
        };

        let polled = self.call.start_untracked(&served, method_index, cx, values, task);
        let is_success = matches!(polled, Poll::Ready(Ok(_))) && !values.is_error();
        if !is_success && self.meter.is_none() {
            self.meter = Some(served.meter(method_index));
        }
        if let Some(meter) = self.meter.as_ref().filter(|_| polled.is_pending()) {
            meter.begin_untracked();
            self.is_untracked = true;
        }
        polled.map(|result| self.finish(result))
    }

    /// Builds the full state of a call, which runs nothing.
    #[inline(never)]
    fn prepare(&mut self, served: Arc<ServedService>, method: &'static MethodInfo, cx: Context) {
        if let Some(values) = self.values.take_if(|_| method.has_streams()) {
            self.future = Some(start_streaming(served, method, cx, self.format, values));
        } else {
            let is_local = false;
            self.call = RunningCall::new(served, self.method_index, cx, is_local);
        }
    }

    #[inline]
    fn poll_call(&mut self, task: &mut task::Context<'_>) -> Poll<Reply> {
        match (&mut self.future, &mut self.values) {
            (Some(future), _) => {
                let reply = ready!(future.as_mut().poll(task));
                self.future = None;
                Poll::Ready(reply)
            }
            (None, Some(values)) => {
                self.call.poll(&mut **values, task).map(|result| self.finish(result))
            }
            (None, None) => Poll::Ready(Err(HandlerError::Draining)),
        }
    }

    /// Encodes the result of the call, and prepares for the next.
    #[inline]
    fn finish(&mut self, result: Result<Headers, Box<Failure>>) -> Reply {
        self.end_untracked();
        let Self { call, values: Some(values), meter, format, .. } = self else {
            return Err(HandlerError::Draining);
        };

        // The method's counters tell its meter of the successes.
        let is_error = result.is_ok() && values.is_error();
        if let Some(meter) = meter.as_ref().filter(|_| is_error || result.is_err()) {
            call.record_untracked(meter, result.as_ref().err().map(Box::as_ref), &mut **values);
        }

        let reply = match (result, call.existing_control()) {
            (Ok(headers), Some(control)) => {
                encode(control, *format, &mut **values, headers, is_error)
            }
            (Ok(_), None) => Err(HandlerError::Draining),
            (Err(failure), Some(control)) => Err(failure.into_reply(control)),
            (Err(failure), None) => Err(failure.into_handler_error()),
        };
        call.clear();
        values.clear();
        reply
    }

    #[inline]
    fn end_untracked(&mut self) {
        if std::mem::take(&mut self.is_untracked) {
            self.meter.iter().for_each(|meter| meter.end_untracked());
        }
    }

    /// Adds the load of the method at the time of the reply.
    #[cold]
    fn add_load(&self, answer: &mut rpc::Answer) {
        let Some(served) = self.exported.accepting_service() else { return };
        let (other_calls, is_congested) = served.method_load(self.method_index);

        // The caller still counts this call as in flight.
        let calls = (other_calls + 1).try_into().unwrap_or(u32::MAX);
        answer.headers.set_field(&LoadReport { calls, is_congested });
    }
}

impl rpc::Runner for CallRunner {
    fn start(&mut self, mut call: Incoming, task: Option<&mut task::Context<'_>>) -> Poll<Reply> {
        self.wants_report = call.headers.take_field::<WantsReport>().is_some();
        let started_at = self.wants_report.then(Instant::now);
        let mut polled = self.start_call(call, task);

        // A handler that returns `Pending` reports no run time, since it does not occupy its thread.
        if let (Some(started_at), Poll::Ready(Ok(answer))) = (started_at, &mut polled) {
            let micros = started_at.elapsed().as_micros().try_into().unwrap_or(u32::MAX);
            answer.headers.set_field(&RunTime(micros));
            self.add_load(answer);
        }
        polled
    }

    fn poll(&mut self, task: &mut task::Context<'_>) -> Poll<Reply> {
        let mut polled = self.poll_call(task);
        if self.wants_report
            && let Poll::Ready(Ok(answer)) = &mut polled
        {
            self.add_load(answer);
        }
        polled
    }

    fn track(&mut self) {
        if let Some(meter) = &self.meter {
            self.call.track(meter);
        }
        self.end_untracked();
    }
}

impl Drop for CallRunner {
    /// A call that is cancelled is recorded, however fast its method is.
    fn drop(&mut self) {
        rpc::Runner::track(self);
    }
}

/// Rejects a call whose fields ask for other types than those with this key, and removes those fields.
#[inline(never)]
fn check_types(
    headers: &mut Headers,
    method: &MethodInfo,
    key: [u8; 8],
) -> Result<(), HandlerError> {
    // Behind a bridge, the caller cannot tell which types it will meet.
    let readable = headers.checked_field()?;
    headers.take_field::<ReadableTypes>();

    let is_unreadable = readable.is_some_and(|ReadableTypes(keys)| !keys.contains(&key));
    let is_respelled = headers
        .take_field()
        .is_some_and(|Spelling(theirs)| theirs != method.spelling() && theirs.to_be_bytes() != key);
    if is_unreadable || is_respelled || stored::is_for_other_version(headers, method) {
        return Err(HandlerError::Incompatible { theirs: key });
    }
    Ok(())
}

/// Determines the encoding of a call that has fields or other types, and removes the fields that
/// concern it. For a stored call, also restarts the timeout.
#[inline(never)]
fn negotiate(
    call: &mut Incoming,
    method: &'static MethodInfo,
    has_same_types: bool,
) -> Result<CallEncoding, HandlerError> {
    let encoding = match CallCodec::take_from(&mut call.headers)? {
        CallCodec::Postcard if has_same_types => return Ok(CallEncoding::SameTypes),
        // The mesh also admits signature keys, which do not prove that the fields are the same.
        CallCodec::Postcard => {
            return Err(HandlerError::Malformed(
                "positional arguments need the types key".to_owned(),
            ));
        }
        CallCodec::Cbor if stored::admit(&mut call.headers, &call.lease) => CallEncoding::Stored,
        codec => CallEncoding::Other(codec),
    };

    // A JSON caller does not know the types, so check that it can handle the method's streams.
    if method.has_streams() && encoding.codec().is_json() {
        let caller_reads_stream = call.headers.take_field::<ReadsStream>().is_some();
        if let Some(reason) = method.call_by_name_rejection(caller_reads_stream) {
            return Err(HandlerError::Malformed(reason.to_owned()));
        }
    }

    if encoding.codec() == CallCodec::Cbor {
        call.body = fit_args(method, std::mem::take(&mut call.body));
    }
    Ok(encoding)
}

/// Rejects a call whose arguments cannot be decoded. It still appears in the trace and in the
/// statistics.
#[cold]
fn reject(
    served: &Arc<ServedService>,
    method_index: u16,
    cx: &mut Context,
    encoding: CallEncoding,
    failure: Box<Failure>,
) -> HandlerError {
    let mut unit = Unit::new(Instant::now(), cx.unrecorded_headers().clone());
    if let Some(span) = ServerSpan::new(served, method_index, cx) {
        span.follow(&mut unit);
        span.record_rejection();
    }
    record_undecodable(&served.meter(method_index), unit, &failure, encoding.codec());
    failure.into_handler_error()
}

/// Runs a call whose method takes or returns a stream.
fn start_streaming(
    served: Arc<ServedService>,
    method: &'static MethodInfo,
    mut cx: Context,
    format: ReplyFormat,
    mut values: Box<dyn TypedPayload>,
) -> rpc::HandlerFuture {
    let control = cx.control();
    let codec = format.encoding.codec();
    let method_index = method.position();
    values.receive_input(&control, ItemDecoder { codec });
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
        let Some(headers) = call.run().await? else { return Ok(Bytes::new().into()) };
        let is_error = call.values.is_error();
        encode(&call.control, format, &mut *call.values, headers, is_error)
    })
}

/// Encodes the reply in the request's encoding. Falls back to the named encoding if the reply
/// requires it.
#[inline]
fn encode(
    control: &CallControl,
    format: ReplyFormat,
    values: &mut dyn TypedPayload,
    mut headers: Headers,
    is_error: bool,
) -> Reply {
    let ReplyFormat { encoding, max_body } = format;
    let reply = with_size_limit(max_body, || match encoding {
        CallEncoding::Stored => {
            stored::write_outcome(values).map(|(codec, body)| (codec, body.into()))
        }
        _ => encoding.codec().write_reply_vectored(values),
    });
    let (reply_codec, VectoredBody { first, tail }) = reply.map_err(HandlerError::Unwritable)?;
    let body = if tail.is_empty() { first } else { control.reply_vectored(first, tail) };

    if is_error {
        headers.set_field(&MethodError);
    }
    Ok(if reply_codec == encoding.codec() {
        rpc::Answer { body, headers }
    } else {
        cbor_reply(body, headers)
    })
}

#[cfg(test)]
mod tests;
