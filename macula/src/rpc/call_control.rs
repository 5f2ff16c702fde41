//! [`CallControl`]: the state that a running call shares between its handler and the server.
//!
//! Each call that this node serves has one, whether the caller is a peer or in this process. The
//! handler uses it to extend its deadline, to open streams and to set reply headers. The server
//! uses it to stop the call, in one of these ways:
//!
//! - *Finished*: the handler has returned (`end`), or the deadline has passed (`expire`).
//! - *Cancelled*: work must stop, usually because the caller no longer waits (`cancel`).
//! - *Aborted*: cancelled by this node while the caller still waits for a reply (`abort`).
//!
//! A handler extends its deadline without asking the caller, because that takes a round trip, for
//! which the call may have no time left. The caller enforces the same limits as the server, so a
//! faulty server cannot keep it waiting. The trade-off is that an extension may arrive after the
//! caller has timed out.

use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use nebula_util::sync::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::RpcError;
use super::logic::call_terms::{DeadlineBudget, NotExtended, ReplyHeaderCollector};
use super::signed::Origin;
use crate::limits::MAX_TIME_LEFT;
use crate::transport::items::{ItemBuffer, ItemReader, ItemWriter, ItemsError};
use crate::transport::link::PeerLink;
use crate::wire::Message;
use crate::wire::headers::fields::Field;
use crate::wire::headers::{HeaderError, Headers};

/// Handle to a running call: its extensible deadline, its cancellation and its reply headers.
/// Clones share the same call.
#[derive(Clone)]
pub struct CallControl(Arc<CallControlInner>);

struct CallControlInner {
    /// The initial deadline and its extension in microseconds, so that the deadline can be read
    /// without the lock.
    initial_deadline: Instant,
    extension_micros: AtomicU64,
    state: Mutex<CallLifecycle>,
    /// The call has an input or output stream.
    has_streams: AtomicBool,
    is_aborted: AtomicBool,
    /// Mirrors `CallLifecycle::cancelled`. Created lazily, because most calls finish without any
    /// task waiting on the token. Once it exists, its holders can also cancel it directly.
    token: OnceLock<CancellationToken>,
    /// Like `token`, but also cancelled when the call finishes. Created lazily.
    finished_token: OnceLock<CancellationToken>,
    /// The caller's link, and the call id on that link. `None` for an in-process caller.
    caller: Option<(Weak<PeerLink>, u64)>,
    origin: Option<Arc<Origin>>,
    /// When a peer's request was read.
    arrived_at: Option<Instant>,
}

/// Why a node stopped a running handler.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum StopReason {
    /// The service is closing.
    Closing,
    /// An item of the input stream could not be read, for the given reason.
    Input(String),
    /// The idle timeout expired: the caller stopped reading the output stream, or the handler
    /// stopped reading the input stream.
    Idle,
    /// The handler forwarded the call to another node, where it failed with this error.
    ///
    /// The caller gets the same error, unless the error concerns the connection to the other node.
    /// In that case the caller gets [`RpcError::Draining`] if the call has not run, and
    /// [`RpcError::OutcomeUnknown`] if it may have.
    PassedOn(RpcError),
}

/// The mutable state of a running call, under one lock.
struct CallLifecycle {
    budget: DeadlineBudget,
    stop_reason: Option<Box<StopReason>>,
    /// The headers of the reply.
    reply_headers: ReplyHeaderCollector,
    /// The chunks that continue the body of the reply.
    reply_tail: Vec<Bytes>,
    is_finished: bool,
    cancelled: bool,
    /// Only the deadline and the local node can cancel the call.
    ignores_caller: bool,
    /// The task that runs a remote call, which thus needs no token to learn of a cancellation. It
    /// is woken once: at the cancellation, or when a token is created, which it then waits for
    /// instead.
    waker: Option<Waker>,
    /// The response is streamed, on a dedicated stream.
    has_streaming_reply: bool,
    /// When the call entered a queue, and when it left it. The latter is `None` while it is queued.
    wait: Option<(Instant, Option<Instant>)>,
}

impl CallControl {
    /// Creates the handle for an in-process call.
    pub fn new(budget: DeadlineBudget) -> Self {
        Self::with_caller(budget, None, None)
    }

    /// Creates the handle for the request that a peer has sent with this id, and that arrives
    /// `now`.
    #[inline]
    pub(crate) fn remote(
        budget: DeadlineBudget,
        link: &Arc<PeerLink>,
        id: u64,
        now: Instant,
        origin: Option<Arc<Origin>>,
    ) -> Self {
        Self::with_caller(budget, Some((link, id, now)), origin)
    }

    #[inline(always)]
    fn with_caller(
        budget: DeadlineBudget,
        caller: Option<(&Arc<PeerLink>, u64, Instant)>,
        origin: Option<Arc<Origin>>,
    ) -> Self {
        let state = CallLifecycle {
            budget,
            stop_reason: None,
            reply_headers: ReplyHeaderCollector::default(),
            reply_tail: Vec::new(),
            is_finished: false,
            cancelled: false,
            ignores_caller: false,
            waker: None,
            has_streaming_reply: false,
            wait: None,
        };

        Self(Arc::new(CallControlInner {
            initial_deadline: budget.deadline(),
            extension_micros: AtomicU64::new(0),
            state: Mutex::new(state),
            has_streams: AtomicBool::new(false),
            is_aborted: AtomicBool::new(false),
            token: OnceLock::new(),
            finished_token: OnceLock::new(),
            caller: caller.map(|(link, id, _)| (Arc::downgrade(link), id)),
            origin,
            arrived_at: caller.map(|(.., now)| now),
        }))
    }

    /// The node that has signed the call, if it is from or to a leaf.
    #[inline]
    pub fn origin(&self) -> Option<&Origin> {
        self.0.origin.as_deref()
    }

    /// The current deadline. Takes no lock.
    #[inline]
    pub fn deadline(&self) -> Instant {
        match self.0.extension_micros.load(Ordering::Acquire) {
            0 => self.0.initial_deadline,
            micros => self.0.initial_deadline + Duration::from_micros(micros),
        }
    }

    /// The current deadline, and how far it may still be extended.
    pub fn budget(&self) -> DeadlineBudget {
        self.0.state.lock().budget
    }

    /// A token that is cancelled when the caller abandons the call.
    pub fn cancelled(&self) -> &CancellationToken {
        if let Some(token) = self.0.token.get() {
            return token;
        }

        // Hold the lock, so that a concurrent cancellation either sees the token or is seen here.
        let mut state = self.0.state.lock();
        let token = self.0.token.get_or_init(CancellationToken::new);
        if state.cancelled {
            token.cancel();
        }
        // The call's task must now wait for the token: see `poll_cancelled`.
        let waker = state.waker.take();
        drop(state);
        waker.inspect(Waker::wake_by_ref);
        token
    }

    /// Registers the task that runs the call. It is woken when the call is cancelled or gets a
    /// token, and must then call [`poll_cancelled`](Self::poll_cancelled).
    pub(super) fn wake_on_cancel(&self, waker: &Waker) {
        let mut state = self.0.state.lock();
        if state.cancelled || self.0.token.get().is_some() {
            drop(state);
            return waker.wake_by_ref();
        }
        state.waker = Some(waker.clone());
    }

    /// Polls for the cancellation, from the task that is registered with
    /// [`wake_on_cancel`](Self::wake_on_cancel).
    ///
    /// This creates no token. If one exists, its holder can cancel it directly, so the task waits
    /// for the token, with a future that it keeps in `wait` between polls.
    pub(super) fn poll_cancelled(
        &self,
        wait: &mut Option<Pin<Box<WaitForCancellationFutureOwned>>>,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        match self.0.token.get() {
            Some(token) => wait
                .get_or_insert_with(|| Box::pin(token.clone().cancelled_owned()))
                .as_mut()
                .poll(cx),
            None if self.0.state.lock().cancelled => Poll::Ready(()),
            None => Poll::Pending,
        }
    }

    /// A token that is cancelled when the handler returns or the caller abandons the call.
    pub fn over(&self) -> &CancellationToken {
        if let Some(token) = self.0.finished_token.get() {
            return token;
        }

        let cancelled = self.cancelled();
        // Under the lock, as in `cancelled`.
        let state = self.0.state.lock();
        let token = self.0.finished_token.get_or_init(|| cancelled.child_token());
        if state.is_finished {
            token.cancel();
        }
        token
    }

    /// Cancels the call, because the caller has abandoned it or work on it must stop.
    pub fn cancel(&self) {
        self.cancel_unless(|_| false);
    }

    /// Cancels the call because its caller has cancelled it or disconnected. A handler that
    /// [ignores its caller](Self::ignore_caller) is spared until it has finished.
    pub(super) fn cancel_for_caller(&self) {
        self.cancel_unless(|state| state.ignores_caller && !state.is_finished);
    }

    /// Lets the handler run on if its caller cancels the call or disconnects. Returns false if the
    /// call is cancelled already.
    pub(super) fn ignore_caller(&self) -> bool {
        let mut state = self.0.state.lock();
        state.ignores_caller = !state.cancelled;
        state.ignores_caller
    }

    /// Tells the caller of a forwarded call whether the node that runs it is unresponsive. Returns
    /// false if the caller is not connected to this node.
    pub fn report_stall(&self, is_stalled: bool) -> bool {
        let Some((link, (_, id))) = self.link().zip(self.0.caller.as_ref()) else { return false };
        link.lane.push_if_open(&Message::Stalled { id: *id, is_stalled });
        true
    }

    /// Cancels the call, unless `is_exempt` holds. The check and the change happen under one lock.
    fn cancel_unless(&self, is_exempt: fn(&CallLifecycle) -> bool) {
        let waker = {
            let mut state = self.0.state.lock();
            if is_exempt(&state) {
                return;
            }
            state.cancelled = true;
            state.waker.take()
        };

        if let Some(token) = self.0.token.get() {
            token.cancel();
        }
        waker.inspect(Waker::wake_by_ref);
    }

    /// Cancels a call whose caller still waits, and so needs a reply.
    pub fn abort(&self) {
        self.0.is_aborted.store(true, Ordering::Release);
        self.cancel();
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.0.is_aborted.load(Ordering::Acquire)
    }

    /// Whether the call has been cancelled.
    pub fn is_cancelled(&self) -> bool {
        match self.0.token.get() {
            Some(token) => token.is_cancelled(),
            None => self.0.state.lock().cancelled,
        }
    }

    /// Extends the deadline by as much of `by` as the caller allows, notifies the caller, and
    /// returns the granted duration.
    ///
    /// # Errors
    ///
    /// Fails if the call has finished or was cancelled, or if the caller's extension budget is
    /// exhausted.
    pub fn extend(&self, by: Duration) -> Result<Duration, NotExtended> {
        let is_cancelled = self.is_cancelled();
        let mut state = self.0.state.lock();
        if state.is_finished || is_cancelled {
            return Err(NotExtended::Over);
        }

        let granted = state.budget.extend(by, Instant::now())?;
        let micros = u64::try_from(granted.as_micros()).unwrap_or(u64::MAX);
        self.0.extension_micros.fetch_add(micros, Ordering::AcqRel);

        if let Some((link, id)) = &self.0.caller
            && let Some(link) = link.upgrade()
        {
            link.lane.push_if_open(&Message::Extend { id: *id, by: granted });
        }
        Ok(granted)
    }

    /// Lowers the time and the number of the extensions that are left to at most these.
    pub fn limit_extensions(&self, time: Duration, extensions: u32) {
        let budget = &mut self.0.state.lock().budget;
        let (time, extensions) = (budget.room().min(time), budget.extensions().min(extensions));
        *budget = DeadlineBudget::new(budget.deadline(), time, extensions);
    }

    /// Notes that the call is queued. Several waits count as one, from the start of the first.
    pub fn begin_wait(&self, since: Instant) {
        let mut state = self.0.state.lock();
        let (_start, end) = state.wait.get_or_insert((since, None));
        *end = None;
    }

    /// Notes that the call leaves its queue.
    pub fn end_wait(&self) {
        if let Some((_, end)) = &mut self.0.state.lock().wait {
            *end = Some(Instant::now());
        }
    }

    /// When the call was queued, and when it left its queue.
    pub fn wait(&self) -> Option<(Instant, Option<Instant>)> {
        self.0.state.lock().wait
    }

    /// When the call left its queue or, if it never queued, when the peer's request arrived. This
    /// spares a clock read. `None` while it is queued, and for an in-process call that never
    /// queued.
    #[inline]
    pub fn started_at(&self) -> Option<Instant> {
        self.wait().map_or(self.0.arrived_at, |(_, end)| end)
    }

    /// Removes the deadline, so that the call may run indefinitely.
    pub fn lift_deadline(&self) {
        let mut state = self.0.state.lock();
        state.budget.lift();
        let extension = state.budget.deadline().saturating_duration_since(self.0.initial_deadline);
        let micros = u64::try_from(extension.as_micros()).unwrap_or(u64::MAX);
        self.0.extension_micros.store(micros, Ordering::Release);
    }

    /// Records why the handler is being stopped. The caller gets this reason instead of the error
    /// that the handler returns.
    pub fn set_stop_reason(&self, reason: StopReason) {
        self.0.state.lock().stop_reason = Some(Box::new(reason));
    }

    pub(crate) fn take_stop_reason(&self) -> Option<StopReason> {
        self.0.state.lock().stop_reason.take().map(|reason| *reason)
    }

    /// Whether the deadline has been [removed](Self::lift_deadline).
    pub fn has_no_deadline(&self) -> bool {
        is_lifted(self.deadline())
    }

    /// Returns the call's input stream, or `None` for an in-process caller. The caller sends no
    /// items before the first poll.
    pub fn input_items(&self) -> Option<ItemReader> {
        let (link, id) = self.0.caller.as_ref()?;
        let items = ItemReader::for_input(link.upgrade()?, *id);
        self.0.has_streams.store(true, Ordering::Release);
        Some(items)
    }

    /// The connection on which the call has arrived.
    pub(crate) fn link(&self) -> Option<Arc<PeerLink>> {
        self.0.caller.as_ref()?.0.upgrade()
    }

    /// Removes the deadline and starts a streaming response with the reply headers set so far.
    ///
    /// If the handler then returns successfully, nothing else is sent, so it must
    /// [finish](ItemWriter::finish) the stream first.
    ///
    /// # Errors
    ///
    /// Fails if the caller has disconnected or is in this process.
    pub fn reply_items(&self) -> Result<ItemWriter, ItemsError> {
        let link = self.0.caller.as_ref().and_then(|(link, id)| Some((link.upgrade()?, *id)));
        let (link, id) = link.ok_or(ItemsError::Lost)?;
        let items = ItemWriter::for_reply(link, id, self.reply_headers());
        self.lift_deadline();
        self.0.has_streams.store(true, Ordering::Release);
        self.0.state.lock().has_streaming_reply = true;
        Ok(items)
    }

    /// Creates a buffer for [`reply_items`](Self::reply_items) that knows the caller's limit.
    pub fn new_reply_buffer(&self) -> ItemBuffer {
        self.link().map(|link| link.items.new_buffer()).unwrap_or_default()
    }

    /// Prepares a reply whose body is `first`, followed by the chunks in `tail`. The handler must
    /// return the result, unchanged, as the body of its [`Answer`](super::Answer).
    ///
    /// The chunks are copied only for an in-process caller. Every caller receives them as one body,
    /// and [`Limits::max_body`](crate::Limits) applies to their total length. A later call replaces
    /// the chunks, and they are dropped if the handler fails.
    ///
    /// ```
    /// # use macula::rpc::{Answer, Incoming};
    /// fn download(call: &Incoming, file: bytes::Bytes) -> Answer {
    ///     call.lease.reply_vectored("report.pdf\n".into(), vec![file]).into()
    /// }
    /// ```
    #[must_use = "the result is the body of the handler's answer"]
    pub fn reply_vectored(&self, first: Bytes, mut tail: Vec<Bytes>) -> Bytes {
        if self.0.caller.is_none() {
            tail.insert(0, first);
            return tail.concat().into();
        }
        // The former chunks are dropped after the lock is released.
        std::mem::swap(&mut self.0.state.lock().reply_tail, &mut tail);
        first
    }

    /// Whether the call has an input or output stream. Such a call may be long-lived, so its poll
    /// times say little about other calls of the method.
    pub(super) fn has_streams(&self) -> bool {
        self.0.has_streams.load(Ordering::Acquire)
    }

    /// Whether the response is streamed.
    #[inline]
    pub(super) fn has_streaming_reply(&self) -> bool {
        self.has_streams() && self.0.state.lock().has_streaming_reply
    }

    /// Inserts a reply header, replacing any with the same key. Returns `false` if the call has
    /// finished or was cancelled, so that no reply can carry the header.
    ///
    /// The header reaches the caller if [`reply_headers`](Self::reply_headers) are put into the
    /// [`Answer`](super::Answer).
    ///
    /// # Errors
    ///
    /// Same as [`Headers::insert`]. The headers are left unchanged.
    pub fn reply_header(&self, key: &str, value: &str) -> Result<bool, HeaderError> {
        self.set_reply_header(|reply_headers| reply_headers.insert(key, value).map(|()| true))
    }

    /// Inserts a reply header on behalf of the method body, as opposed to the code that wraps it.
    /// Also returns `false` once the body has been [abandoned](Self::give_up_body), which can
    /// happen during the call.
    ///
    /// # Errors
    ///
    /// Same as [`Headers::insert`]. The headers are left unchanged.
    pub fn reply_header_of_body(&self, key: &str, value: &str) -> Result<bool, HeaderError> {
        self.set_reply_header(|reply_headers| reply_headers.insert_from_body(key, value))
    }

    /// Like [`reply_header`](Self::reply_header), for a field.
    pub fn reply_field(&self, field: &impl Field) -> bool {
        self.set_reply_header(|reply_headers| Ok(reply_headers.set_field(field))) == Ok(true)
    }

    /// Like [`reply_header_of_body`](Self::reply_header_of_body), for a field.
    pub fn reply_field_of_body(&self, field: &impl Field) -> bool {
        self.set_reply_header(|headers| Ok(headers.set_field_from_body(field))) == Ok(true)
    }

    /// Abandons the body while the call continues. The [body's headers](Self::reply_header_of_body)
    /// are removed, which restores any [other headers](Self::reply_header) that they replaced.
    pub fn give_up_body(&self) {
        self.0.state.lock().reply_headers.abandon_body();
    }

    /// For a proxy: replaces the reply headers and fields by those of the reply that it forwards.
    pub fn replace_reply_headers(&self, headers: Headers) {
        self.0.state.lock().reply_headers.replace(headers);
    }

    /// Applies `set` to the reply headers, or returns `Ok(false)` if the call is over.
    fn set_reply_header(
        &self,
        set: impl FnOnce(&mut ReplyHeaderCollector) -> Result<bool, HeaderError>,
    ) -> Result<bool, HeaderError> {
        let is_cancelled = self.is_cancelled();
        let mut state = self.0.state.lock();
        if state.is_finished || is_cancelled { Ok(false) } else { set(&mut state.reply_headers) }
    }

    /// The reply headers set so far.
    pub fn reply_headers(&self) -> Headers {
        self.0.state.lock().reply_headers.all().clone()
    }

    /// Marks the call as finished and returns its final reply headers. The deadline can no longer
    /// be extended.
    pub fn end(&self) -> Headers {
        self.end_and(|_| ()).0
    }

    /// Like [`end`](Self::end), and takes the chunks that continue the reply.
    #[inline]
    pub(super) fn end_with_tail(&self) -> (Headers, Vec<Bytes>) {
        self.end_and(|state| std::mem::take(&mut state.reply_tail))
    }

    #[inline]
    fn end_and<T>(&self, take: impl FnOnce(&mut CallLifecycle) -> T) -> (Headers, T) {
        // `take` runs under the same lock, which saves locking twice.
        let ended = {
            let mut state = self.0.state.lock();
            state.is_finished = true;
            (state.reply_headers.all().clone(), take(&mut state))
        };
        if let Some(token) = self.0.finished_token.get() {
            token.cancel();
        }
        ended
    }

    /// Whether the handler has returned, or the deadline has passed.
    pub(super) fn has_ended(&self) -> bool {
        self.0.state.lock().is_finished
    }

    /// Marks the call as finished if its deadline has passed, and returns whether it has passed.
    pub fn expire(&self) -> bool {
        let mut state = self.0.state.lock();
        let is_expired = Instant::now() >= state.budget.deadline();
        state.is_finished |= is_expired;
        is_expired
    }

    /// Resolves when the deadline, including any extensions, has passed.
    ///
    /// This method is cancel safe.
    pub async fn expired(&self) {
        loop {
            sleep_until(self.deadline()).await;
            if self.expire() {
                return;
            }
        }
    }
}

impl fmt::Debug for CallControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallControl").field("deadline", &self.deadline()).finish_non_exhaustive()
    }
}

/// Whether a deadline was removed, which is stored as a time further ahead than any real deadline.
pub(super) fn is_lifted(deadline: Instant) -> bool {
    deadline.saturating_duration_since(Instant::now()) > 2 * MAX_TIME_LEFT
}

#[cfg(test)]
mod tests;
