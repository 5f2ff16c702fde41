//! Item sources for reply streams, and the formats in which items are decoded.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, MaybeDone};
use futures_util::{FutureExt, Stream};
#[cfg(feature = "json")]
use macula::rpc::ItemBuffer;
use macula::rpc::{DeadlineBudget, Executed, Phase, ReplyItems, RpcError};
#[cfg(feature = "json")]
use nebula_codec::wire::Wire;
use tokio::time::Instant;
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::call::error::CallError;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::method::CalledMethod;
use crate::call::outcome::failed::{FailedAttempt, FailureContext};
use crate::call::plan::calling_node::{CallingNode, enter};
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::tracked::{TrackedAttempt, outcome_of};
use crate::call::reply::NodeRef;
use crate::call::routing::outcome::Outcome;
use crate::cluster::logic::snapshot::Path;
use crate::contract::context::OuterCall;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::shape::ShapeOf;
use crate::contract::payload::streams::input::InputSlot;
use crate::contract::payload::streams::item::read_item;
use crate::contract::payload::streams::output::{EncodeItems, HandlerItems};
use crate::serve::execution::stream_stop::IdleTimer;
use crate::serve::failure::Failure;

/// A type-erased stream that a call has opened. Only the reader knows the item type.
pub(crate) struct OpenedStream {
    items: OpenedItems,
    origin: StreamOrigin,
    /// The idle timeout between items.
    idle_timeout: Option<Duration>,
    cancellation: ParentCancellation,
}

/// Resolves when the parent of a call by a client `within` a context is cancelled.
type ParentCancellation = Option<Pin<Box<WaitForCancellationFutureOwned>>>;

impl OpenedStream {
    pub(crate) fn new(items: OpenedItems, origin: StreamOrigin, call: &OutgoingCall) -> Self {
        let idle_timeout = call.streams.as_ref().and_then(|streams| streams.idle_timeout);
        let cancellation = call.cancellation.clone().map(|token| Box::pin(token.cancelled_owned()));
        Self { items, origin, idle_timeout, cancellation }
    }

    /// The undecoded items of a remote stream, and its attempt.
    #[cfg(any(feature = "bridges", feature = "fleets"))]
    pub(crate) fn into_remote(self) -> Option<(Box<ReplyItems>, StreamOrigin)> {
        let OpenedItems::Remote { items, .. } = self.items else { return None };
        Some((items, self.origin))
    }
}

/// Where the items of a stream come from, and the input of a bidirectional stream.
pub(crate) enum OpenedItems {
    /// From a local handler, which keeps running while the items are read.
    Local {
        items: Box<dyn EncodeItems>,
        call: LocalHandlerFuture,
        input: Option<Arc<dyn InputSlot>>,
    },
    /// From another node, in this encoding.
    Remote { items: Box<ReplyItems>, codec: CallCodec, input: Option<Arc<dyn InputSlot>> },
}

/// A handler in this process that sends items.
pub(crate) type LocalHandlerFuture = BoxFuture<'static, Result<(), Box<Failure>>>;

/// The call that has opened a stream.
pub(crate) struct StreamOrigin {
    pub(crate) local_node: Option<Arc<CallingNode>>,
    pub(crate) method: CalledMethod,
    pub(crate) node: NodeRef,
    pub(crate) path: Path,
    pub(crate) began: Instant,
    /// The attempt lasts as long as its stream, and has the outcome of the last item.
    pub(crate) tracked: Option<TrackedAttempt>,
}

impl StreamOrigin {
    pub(crate) fn set_outcome(&mut self, outcome: Outcome) {
        if let Some(tracked) = &mut self.tracked {
            tracked.set(outcome, None);
        }
    }

    /// Converts a failure that terminates the stream into its error. The method has certainly run.
    fn fail(&mut self, failure: Failure) -> CallError {
        let is_idle = matches!(failure, Failure::Rpc(RpcError::Idle));
        self.set_outcome(if is_idle { Outcome::TimedOut } else { outcome_of(&failure) });
        let context = FailureContext {
            node: self.node.clone(),
            path: self.path,
            elapsed: self.began.elapsed(),
            time_budget: DeadlineBudget::fixed(Instant::now()),
            key: self.method.key().unwrap_or_default(),
            waits_until_accepted: false,
            executed: Some(Executed::Yes),
        };
        let log = AttemptLog::default().take(&self.method);
        FailedAttempt::new(failure, &context).into_call_error(&self.method, log)
    }
}

/// The format in which stream items are decoded: typed, or JSON.
pub(super) trait ItemFormat: 'static {
    /// The items of a handler in this process.
    type Local: Send;
    type Value: Send;
    type Error;

    /// Takes the items of a local handler; `None` if they belong to another method.
    fn local(items: Box<dyn EncodeItems>) -> Option<Self::Local>;
    /// The next item of a handler.
    fn poll_local(items: &mut Self::Local, cx: &mut Context<'_>)
    -> Poll<Option<DecodedItem<Self>>>;
    /// Decodes an item received from a remote node.
    fn read(item: &Bytes, codec: CallCodec) -> DecodedItem<Self>;
}

/// An item or an application error, or else the decoding error.
pub(super) type DecodedItem<F> =
    Result<Result<<F as ItemFormat>::Value, <F as ItemFormat>::Error>, String>;

/// The items of a stream, read in the format `F`.
pub(super) struct ReplyStream<F: ItemFormat> {
    source: ItemSource<F>,
    origin: StreamOrigin,
    idle_timer: IdleTimer,
    /// The input whose progress also resets the timer.
    input: Option<Arc<dyn InputSlot>>,
    cancellation: ParentCancellation,
}

enum ItemSource<F: ItemFormat> {
    /// The handler may have exited before its last items are read.
    Local {
        items: F::Local,
        handler: MaybeDone<LocalHandlerFuture>,
    },
    Remote {
        items: Box<ReplyItems>,
        codec: CallCodec,
    },
    Finished,
}

impl<F: ItemFormat> ReplyStream<F> {
    pub(super) fn new(opened: OpenedStream) -> Self {
        let OpenedStream { items, mut origin, idle_timeout, cancellation } = opened;
        origin.set_outcome(Outcome::Inconclusive);
        let (source, input) = match items {
            OpenedItems::Remote { items, codec, input } => {
                (ItemSource::Remote { items, codec }, input)
            }
            OpenedItems::Local { items, call, input } => match F::local(items) {
                Some(items) => {
                    (ItemSource::Local { items, handler: MaybeDone::Future(call) }, input)
                }
                None => (ItemSource::Finished, None),
            },
        };
        // The input matters only to the idle timer, which it restarts.
        let input = input.filter(|_| idle_timeout.is_some());
        Self { source, origin, idle_timer: IdleTimer::new(idle_timeout), input, cancellation }
    }

    fn poll_item(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<DecodedItem<F>>, Box<Failure>>> {
        // Checked first, because a slow reader always finds an item.
        if self.cancellation.as_mut().is_some_and(|token| token.poll_unpin(cx).is_ready()) {
            return Poll::Ready(Err(Box::new(Failure::Cancelled(Phase::Run, Executed::Yes))));
        }
        match &mut self.source {
            ItemSource::Finished => Poll::Ready(Ok(None)),
            ItemSource::Remote { items, codec } => {
                let item = ready!(items.poll_next(cx))?;
                Poll::Ready(Ok(item.map(|item| F::read(&item, *codec))))
            }
            ItemSource::Local { items, handler } => {
                let _entered = enter(self.origin.local_node.as_deref());
                poll_handler::<F>(items, handler, cx)
            }
        }
    }

    /// Resolves when the idle timeout expires.
    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<Box<Failure>> {
        if let Some(tracked) = &mut self.origin.tracked {
            tracked.reader_wait =
                OuterCall::deadline().map(|deadline| tracked.ticket.began..deadline);
        }
        let _entered = enter(self.origin.local_node.as_deref());
        let input_progress = self.input.as_ref().map_or(0, |input| input.progress().watch(cx));
        // Each output item resets the timer too.
        self.idle_timer.poll(input_progress, cx).map(|()| RpcError::Idle.into())
    }
}

/// The next item of a local handler. Unless the handler has a task, it makes progress only here.
fn poll_handler<F: ItemFormat>(
    items: &mut F::Local,
    handler: &mut MaybeDone<LocalHandlerFuture>,
    cx: &mut Context<'_>,
) -> Poll<Result<Option<DecodedItem<F>>, Box<Failure>>> {
    loop {
        let item = F::poll_local(items, cx);
        if let Poll::Ready(Some(item)) = item {
            return Poll::Ready(Ok(Some(item)));
        }
        if let MaybeDone::Done(result) = handler {
            // Remaining items come before the end of the stream. They may still be `Pending` if the
            // task's coop budget is exhausted.
            ready!(item);
            return Poll::Ready(std::mem::replace(result, Ok(())).map(|()| None));
        }
        if handler.poll_unpin(cx).is_pending() {
            return match F::poll_local(items, cx) {
                Poll::Ready(Some(item)) => Poll::Ready(Ok(Some(item))),
                _ => Poll::Pending,
            };
        }
    }
}

impl<F: ItemFormat> Stream for ReplyStream<F> {
    type Item = Result<F::Value, CallError<F::Error>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = match self.poll_item(cx) {
            Poll::Ready(item) => item,
            Poll::Pending => Err(ready!(self.poll_idle(cx))),
        };
        self.idle_timer.reset();
        let error = match item {
            Ok(Some(Ok(item))) => {
                self.origin.set_outcome(Outcome::from_reply(item.is_err()));
                return Poll::Ready(Some(item.map_err(CallError::App)));
            }
            Ok(Some(Err(reason))) => Some(self.origin.fail(Failure::Undecodable(reason))),
            Ok(None) => {
                if self
                    .origin
                    .tracked
                    .as_ref()
                    .is_some_and(|tracked| tracked.outcome != Outcome::MethodError)
                {
                    self.origin.set_outcome(Outcome::Succeeded);
                }
                None
            }
            Err(failure) => Some(self.origin.fail(*failure)),
        };
        // The handler is dropped, if it still runs.
        self.source = ItemSource::Finished;
        self.origin.tracked = None;
        self.input = None;
        self.cancellation = None;
        Poll::Ready(error.map(|error| Err(error.widen())))
    }
}

// No field is structurally pinned.
impl<F: ItemFormat> Unpin for ReplyStream<F> {}

/// Items of the type `R`, whose shape is `S`.
pub(super) struct TypedItems<S, R>(PhantomData<fn() -> (S, R)>);

impl<S: ShapeOf<R>, R: Send + 'static> ItemFormat for TypedItems<S, R> {
    type Local = HandlerItems<S, R>;
    type Value = S::Value;
    type Error = S::Error;

    fn local(items: Box<dyn EncodeItems>) -> Option<Self::Local> {
        let items: Box<dyn Any> = items;
        items.downcast().ok().map(|items| *items)
    }

    fn poll_local(
        local: &mut Self::Local,
        cx: &mut Context<'_>,
    ) -> Poll<Option<DecodedItem<Self>>> {
        local.items.poll_recv(cx).map(|item| item.map(|item| Ok(S::split(item))))
    }

    #[inline]
    fn read(item: &Bytes, codec: CallCodec) -> DecodedItem<Self> {
        read_item::<S, R>(item, codec).map(S::split)
    }
}

/// Items as JSON, parsed or raw, for callers that do not know the types.
#[cfg(feature = "json")]
pub(crate) struct JsonItems<V>(PhantomData<fn() -> V>);

#[cfg(feature = "json")]
impl<V: Wire> ItemFormat for JsonItems<V> {
    type Local = Box<dyn EncodeItems>;
    type Value = V;
    type Error = V;

    fn local(items: Box<dyn EncodeItems>) -> Option<Self::Local> {
        Some(items)
    }

    fn poll_local(
        local: &mut Self::Local,
        cx: &mut Context<'_>,
    ) -> Poll<Option<DecodedItem<Self>>> {
        let mut items = ItemBuffer::default();
        let encoded = local.poll_encode(CallCodec::Json, &mut items, cx);
        let mut read = || {
            let item = items.take_items().pop().unwrap_or_default();
            Self::read(&item, CallCodec::Json)
        };
        encoded.map(|encoded| encoded.map(|encoded| encoded.and_then(|()| read())))
    }

    fn read(item: &Bytes, codec: CallCodec) -> DecodedItem<Self> {
        use crate::contract::payload::streams::item::split;

        let (_, value) = split(item, codec).map_err(|error| error.to_string())?;
        serde_json::from_slice(value).map_err(|error| error.to_string())
    }
}
