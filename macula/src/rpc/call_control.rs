//! [`CallControl`]: the state that a running call shares between its handler and the server.
//!
//! Each call that this node serves has one, whether the caller is a peer or in this process. The
//! handler uses it to extend its deadline, to open streams and to set reply headers. The server
//! uses it to stop the call, in one of these ways:
//!
//! - *Finished*: the handler has returned (`end`), or the deadline has passed (`expire`).
//! - *Cancelled*: the caller no longer waits (`abandon`). The call is also stopped, unless its
//!   handler outlives its caller.
//! - *Stopped*: the handler is dropped, and its own calls are cancelled (`cancel`).
//! - *Aborted*: stopped by this node while the caller still waits for a reply (`abort`).
//!
//! A handler extends its deadline without asking the caller, because that takes a round trip, for
//! which the call may have no time left. The caller enforces the same limits as the server, so a
//! faulty server cannot keep it waiting. The trade-off is that an extension may arrive after the
//! caller has timed out.

mod cast;

use std::fmt;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use nebula_util::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

pub(super) use self::cast::CastTimeout;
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
    /// The bits below. A call that never takes the lock of `state` pays only for these.
    flags: AtomicU8,
    /// The tokens are created lazily, because most calls finish without any task waiting on one.
    cancelled: OnceLock<CancellationToken>,
    stopped: OnceLock<CancellationToken>,
    over: OnceLock<CancellationToken>,
    /// `None` for an in-process caller.
    caller: Option<RemoteCaller>,
}

struct RemoteCaller {
    link: Weak<PeerLink>,
    /// The id of the request on that link, and when it was read.
    id: u64,
    arrived_at: Instant,
    origin: Option<Arc<Origin>>,
}

const FINISHED: u8 = 1;
const CANCELLED: u8 = 1 << 1;
const STOPPED: u8 = 1 << 2;
const ABORTED: u8 = 1 << 3;
const OUTLIVES_CALLER: u8 = 1 << 4;
/// The call has an input or output stream.
const HAS_STREAMS: u8 = 1 << 5;
const HAS_STREAMING_REPLY: u8 = 1 << 6;
/// The call has a token, or has changed its `state`.
const CHANGED: u8 = 1 << 7;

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
    /// The task that runs a remote call.
    task: Option<Waker>,
    /// When the call entered a queue, and when it left it. The latter is `None` while it is queued.
    wait: Option<(Instant, Option<Instant>)>,
    /// Set for a cast.
    cast_timeout: Option<Duration>,
}

impl CallControl {
    /// Creates the handle for an in-process call.
    pub fn new(budget: DeadlineBudget) -> Self {
        Self::with_caller(budget, None)
    }

    /// Creates a handle for the requests on a link, to be [prepared](Self::reuse) for each.
    pub(crate) fn remote(
        budget: DeadlineBudget,
        link: &Arc<PeerLink>,
        origin: Option<Arc<Origin>>,
    ) -> Self {
        let caller =
            RemoteCaller { link: Arc::downgrade(link), id: 0, arrived_at: link.since, origin };
        Self::with_caller(budget, Some(caller))
    }

    #[inline(always)]
    fn with_caller(budget: DeadlineBudget, caller: Option<RemoteCaller>) -> Self {
        let state = CallLifecycle {
            budget,
            stop_reason: None,
            reply_headers: ReplyHeaderCollector::default(),
            reply_tail: Vec::new(),
            task: None,
            wait: None,
            cast_timeout: None,
        };
        Self(Arc::new(CallControlInner {
            initial_deadline: budget.deadline(),
            extension_micros: AtomicU64::new(0),
            state: Mutex::new(state),
            flags: AtomicU8::new(0),
            cancelled: OnceLock::new(),
            stopped: OnceLock::new(),
            over: OnceLock::new(),
            caller,
        }))
    }

    /// Makes this the handle of the request `id`, which arrives `now`. Returns false if the
    /// previous call has left a trace in it, or a clone of it.
    #[inline]
    pub(crate) fn reuse(&mut self, id: u64, budget: DeadlineBudget, now: Instant) -> bool {
        let Some(inner) = Arc::get_mut(&mut self.0) else { return false };
        let is_pristine = *inner.flags.get_mut() & !(FINISHED | OUTLIVES_CALLER) == 0;
        let Some(caller) = inner.caller.as_mut().filter(|_| is_pristine) else { return false };

        caller.id = id;
        caller.arrived_at = now;
        inner.initial_deadline = budget.deadline();
        let mut state = inner.state.lock();
        state.budget = budget;
        state.cast_timeout = None;
        *inner.flags.get_mut() = 0;
        true
    }

    #[inline]
    fn has(&self, flags: u8) -> bool {
        self.0.flags.load(Ordering::Acquire) & flags != 0
    }

    /// Sets flags, and returns the previous ones.
    #[inline]
    fn set(&self, flags: u8) -> u8 {
        self.0.flags.fetch_or(flags, Ordering::AcqRel)
    }

    /// Locks the state in order to change it.
    fn change(&self) -> MutexGuard<'_, CallLifecycle> {
        let state = self.0.state.lock();
        self.set(CHANGED);
        state
    }

    /// The node that has signed the call, if it is from or to a leaf.
    #[inline]
    pub fn origin(&self) -> Option<&Origin> {
        self.0.caller.as_ref()?.origin.as_deref()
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

    /// A token that is cancelled when the caller abandons the call, or the call is
    /// [stopped](Self::stopped).
    pub fn cancelled(&self) -> &CancellationToken {
        self.token(&self.0.cancelled, CANCELLED)
    }

    /// A token that is cancelled when the handler must stop, and its own calls with it. A handler
    /// that [outlives its caller](Self::outlive_caller) is cancelled before it is stopped.
    pub fn stopped(&self) -> &CancellationToken {
        self.token(&self.0.stopped, STOPPED)
    }

    /// A token that is cancelled when the handler returns or the caller abandons the call.
    pub fn over(&self) -> &CancellationToken {
        self.token(&self.0.over, FINISHED | CANCELLED)
    }

    /// Returns the token in `cell`, which any of the `flags` cancels.
    fn token<'a>(&self, cell: &'a OnceLock<CancellationToken>, flags: u8) -> &'a CancellationToken {
        cell.get().unwrap_or_else(|| {
            // A concurrent change of the flags either sees the token, or is seen here.
            let token = cell.get_or_init(CancellationToken::new);
            if self.set(CHANGED) & flags != 0 {
                token.cancel();
            }
            token
        })
    }

    /// Sets the task that runs the call, which is woken when the call is stopped or due.
    pub(super) fn set_task(&self, task: &Waker) {
        self.0.state.lock().task = Some(task.clone());
    }

    pub(super) fn wake_task(&self) {
        let task = self.0.state.lock().task.clone();
        task.into_iter().for_each(Waker::wake);
    }

    /// Lets the handler run on if its caller leaves, unless it has a stream, which needs the caller.
    #[inline]
    pub fn outlive_caller(&self) {
        self.set(OUTLIVES_CALLER);
    }

    /// Cancels the call because its caller has left, and stops it unless it
    /// [outlives its caller](Self::outlive_caller). A cast needs no connection to its sender.
    pub fn abandon(&self) {
        if self.0.caller.is_some() && self.is_cast() {
            return;
        }

        // One atomic step, so that a handler that starts concurrently sees it or is not stopped.
        let flags = self.set(CANCELLED);
        let runs_on = flags & (OUTLIVES_CALLER | HAS_STREAMS | FINISHED) == OUTLIVES_CALLER;
        self.signal(if runs_on { CANCELLED } else { CANCELLED | STOPPED });
    }

    /// Cancels and stops the call.
    pub fn cancel(&self) {
        self.signal(CANCELLED | STOPPED);
    }

    /// Cancels and stops a call whose caller still waits, and so needs a reply.
    pub fn abort(&self) {
        self.signal(CANCELLED | STOPPED | ABORTED);
    }

    /// Sets flags that include `CANCELLED`, and tells whoever waits for them.
    fn signal(&self, flags: u8) {
        self.set(flags);
        self.0.cancelled.get().inspect(|token| token.cancel());
        self.0.over.get().inspect(|token| token.cancel());
        if flags & STOPPED != 0 {
            self.0.stopped.get().inspect(|token| token.cancel());
            self.wake_task();
        }
    }

    /// Whether the call has been [cancelled](Self::cancelled).
    #[inline]
    pub fn is_cancelled(&self) -> bool {
        self.has(CANCELLED)
    }

    /// Whether the call has been [stopped](Self::stopped).
    #[inline]
    pub fn is_stopped(&self) -> bool {
        self.has(STOPPED)
    }

    #[inline]
    pub(super) fn is_aborted(&self) -> bool {
        self.has(ABORTED)
    }

    /// Tells the caller of a forwarded call whether the node that runs it is unresponsive. Returns
    /// false if the caller is not connected to this node.
    pub fn report_stall(&self, is_stalled: bool) -> bool {
        let Some((link, id)) = self.request() else { return false };
        link.lane.push_if_open(&Message::Stalled { id, is_stalled });
        true
    }

    /// Extends the deadline by as much of `by` as the caller allows, notifies the caller, and
    /// returns the granted duration.
    ///
    /// # Errors
    ///
    /// Fails if the call has finished or was stopped, or if the caller's extension budget is
    /// exhausted.
    pub fn extend(&self, by: Duration) -> Result<Duration, NotExtended> {
        let mut state = self.change();
        if self.has(FINISHED | STOPPED) {
            return Err(NotExtended::Over);
        }

        let granted = state.budget.extend(by, Instant::now())?;
        let micros = u64::try_from(granted.as_micros()).unwrap_or(u64::MAX);
        self.0.extension_micros.fetch_add(micros, Ordering::AcqRel);

        if let Some((link, id)) = self.request() {
            link.lane.push_if_open(&Message::Extend { id, by: granted });
        }
        Ok(granted)
    }

    /// Notes that the call is queued. Several waits count as one, from the start of the first.
    pub fn begin_wait(&self, since: Instant) {
        let mut state = self.change();
        let (_start, end) = state.wait.get_or_insert((since, None));
        *end = None;
    }

    /// Notes that the call leaves its queue.
    pub fn end_wait(&self) {
        let mut state = self.0.state.lock();
        if let Some((_, end)) = &mut state.wait {
            let now = *end.insert(Instant::now());
            self.restart_at(&mut state, now);
        }
    }

    /// When the call was queued, and when it left its queue.
    pub fn wait(&self) -> Option<(Instant, Option<Instant>)> {
        if self.has(CHANGED) { self.0.state.lock().wait } else { None }
    }

    /// When the call left its queue or, if it never queued, when the peer's request arrived. This
    /// spares a clock read. `None` while it is queued, and for an in-process call that never
    /// queued.
    #[inline]
    pub fn started_at(&self) -> Option<Instant> {
        let arrived_at = self.0.caller.as_ref().map(|caller| caller.arrived_at);
        self.wait().map_or(arrived_at, |(_, end)| end)
    }

    /// Removes the deadline, so that the call may run indefinitely.
    pub fn lift_deadline(&self) {
        let mut state = self.change();
        state.budget.lift();
        let extension = state.budget.deadline().saturating_duration_since(self.0.initial_deadline);
        let micros = u64::try_from(extension.as_micros()).unwrap_or(u64::MAX);
        self.0.extension_micros.store(micros, Ordering::Release);
    }

    /// Records why the handler is being stopped. The caller gets this reason instead of the error
    /// that the handler returns.
    pub fn set_stop_reason(&self, reason: StopReason) {
        self.change().stop_reason = Some(Box::new(reason));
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
        let (link, id) = self.request()?;
        let items = ItemReader::for_input(link, id);
        self.set_streams(HAS_STREAMS);
        Some(items)
    }

    /// The connection on which the call has arrived.
    pub(crate) fn link(&self) -> Option<Arc<PeerLink>> {
        self.0.caller.as_ref()?.link.upgrade()
    }

    /// That connection, and the id of the request on it.
    fn request(&self) -> Option<(Arc<PeerLink>, u64)> {
        Some((self.link()?, self.0.caller.as_ref()?.id))
    }

    fn set_streams(&self, flags: u8) {
        // The caller may have left while the handler could still do without it.
        if self.set(flags) & CANCELLED != 0 {
            self.cancel();
        }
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
        let (link, id) = self.request().ok_or(ItemsError::Lost)?;
        let items = ItemWriter::for_reply(link, id, self.reply_headers());
        self.lift_deadline();
        self.set_streams(HAS_STREAMS | HAS_STREAMING_REPLY);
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
        std::mem::swap(&mut self.change().reply_tail, &mut tail);
        first
    }

    /// Whether the call has an input or output stream. Such a call may be long-lived, so its poll
    /// times say little about other calls of the method.
    pub(super) fn has_streams(&self) -> bool {
        self.has(HAS_STREAMS)
    }

    /// Whether the response is streamed.
    #[inline]
    pub(super) fn has_streaming_reply(&self) -> bool {
        self.has(HAS_STREAMING_REPLY)
    }

    /// Inserts a reply header, replacing any with the same key. Returns `false` if the call has
    /// finished or was stopped.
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
        self.change().reply_headers.abandon_body();
    }

    /// For a proxy: replaces the reply headers and fields by those of the reply that it forwards.
    pub fn replace_reply_headers(&self, headers: Headers) {
        self.change().reply_headers.replace(headers);
    }

    /// Applies `set` to the reply headers, or returns `Ok(false)` if the call is over.
    fn set_reply_header(
        &self,
        set: impl FnOnce(&mut ReplyHeaderCollector) -> Result<bool, HeaderError>,
    ) -> Result<bool, HeaderError> {
        let mut state = self.change();
        if self.has(FINISHED | STOPPED) { Ok(false) } else { set(&mut state.reply_headers) }
    }

    /// The reply headers set so far.
    pub fn reply_headers(&self) -> Headers {
        self.0.state.lock().reply_headers.all().clone()
    }

    /// Marks the call as finished and returns its final reply headers. The deadline can no longer
    /// be extended.
    #[inline]
    pub fn end(&self) -> Headers {
        self.end_and(|_| ()).0
    }

    /// Like [`end`](Self::end), and takes the chunks that continue the reply.
    #[inline]
    pub(super) fn end_with_tail(&self) -> (Headers, Vec<Bytes>) {
        self.end_and(|state| std::mem::take(&mut state.reply_tail))
    }

    #[inline]
    fn end_and<T: Default>(&self, take: impl FnOnce(&mut CallLifecycle) -> T) -> (Headers, T) {
        if self.set(FINISHED) & CHANGED == 0 {
            return (Headers::new(), T::default());
        }

        self.0.over.get().inspect(|token| token.cancel());
        let mut state = self.0.state.lock();
        (state.reply_headers.all().clone(), take(&mut state))
    }

    /// Whether the handler has returned, or the deadline has passed.
    pub(super) fn has_ended(&self) -> bool {
        self.has(FINISHED)
    }

    /// Marks the call as finished if its deadline has passed, and returns whether it has passed.
    pub fn expire(&self) -> bool {
        let mut state = self.0.state.lock();
        let now = Instant::now();
        let is_expired = now >= self.renew(&mut state, now);
        if is_expired {
            self.set(FINISHED);
        }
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
