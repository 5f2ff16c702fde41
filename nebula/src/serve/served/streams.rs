//! The open streams of a service: tells them when the service closes, and aborts those that outlast
//! the grace period.
//!
//! Closing a service aborts nothing. A stream has no deadline, though, so whatever cannot go on
//! beside it aborts it after the whole grace period: a shutdown, a stop or a resynchronization.

use std::time::Duration;

use nebula_util::discard::Discard as _;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::ServedService;

/// How long to wait for aborted handlers. One that a local caller does not poll never exits.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

/// What a stream that opens now watches. A cancelled token is replaced for later streams.
#[derive(Default)]
pub(super) struct OpenStreams {
    closing: CancellationToken,
    aborted: CancellationToken,
    /// Counts the streams that watch `aborted`.
    tracker: TaskTracker,
}

/// The registration of one call with streams.
pub(crate) struct OpenStream {
    /// Cancelled when the handler should end the stream.
    pub(crate) closing: CancellationToken,
    /// Cancelled when the handler must be dropped.
    pub(crate) aborted: CancellationToken,
    /// Counts the stream as open until it is dropped.
    pub(crate) count_guard: TaskTrackerToken,
}

impl ServedService {
    pub(crate) fn register_stream(&self) -> OpenStream {
        let streams = self.core.streams.lock();
        OpenStream {
            closing: streams.closing.clone(),
            aborted: streams.aborted.clone(),
            count_guard: streams.tracker.token(),
        }
    }

    /// The number of running calls with streams.
    pub(crate) fn open_streams(&self) -> usize {
        // A local stream whose handler has returned stays registered until its reader notices.
        let registered = self.core.streams.lock().tracker.len();
        registered.min(self.load())
    }

    /// Whether a call without streams is running or queued.
    pub(crate) fn has_calls_without_streams(&self) -> bool {
        // The first test alone could take such a call for a stream that has just ended.
        let mut methods = (0..).zip(self.info().methods());
        self.load() > self.open_streams()
            || methods.any(|(index, method)| !method.has_streams() && self.method_load(index).0 > 0)
    }

    /// Asks the streams that are open now to end, although the service may stay open.
    pub(crate) fn ask_streams_to_end(&self) {
        self.core.streams.lock().closing.cancel();
        self.update_closing_signal();
    }

    /// Makes the signal follow the flags. They are read under the lock, so the last change wins.
    pub(super) fn update_closing_signal(&self) {
        let mut streams = self.core.streams.lock();
        if self.is_closed() || self.is_withdrawn() {
            streams.closing.cancel();
        } else if streams.closing.is_cancelled() {
            streams.closing = CancellationToken::new();
        }
    }

    /// Waits until no stream is open.
    pub(crate) async fn streams_ended(&self) {
        let tracker = self.core.streams.lock().tracker.clone();
        self.wait_for_streams(tracker).await;
    }

    /// Aborts the open streams, waits briefly for their handlers to exit, and returns their number.
    pub(crate) async fn abort_streams(&self) -> usize {
        let (aborted, tracker) = {
            let streams = &mut *self.core.streams.lock();
            (std::mem::take(&mut streams.aborted), std::mem::take(&mut streams.tracker))
        };
        let count = tracker.len().min(self.load());
        aborted.cancel();
        if count == 0 {
            return 0;
        }

        tracing::warn!(
            target: "nebula::service::instance",
            service = self.info.service_name(),
            streams = count,
            "aborting open streams; end them when `cx.closing()` resolves"
        );
        let exited = timeout(ABORT_TIMEOUT, self.wait_for_streams(tracker));
        exited.await.discard("the others exit at their next poll");
        count
    }

    async fn wait_for_streams(&self, tracker: TaskTracker) {
        // A closed tracker still counts new streams.
        tracker.close();
        tokio::select! {
            biased;
            () = tracker.wait() => {}
            () = self.idle() => {}
        }
    }
}
