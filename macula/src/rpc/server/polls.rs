//! Detects handlers that block their thread. Each poll is timed, and other tasks move to another
//! thread during a long poll.

// The task that reads the connection polls a handler once, which saves a task if the handler
// finishes. A handler that blocks there delays all messages from that peer.

mod preemption;
pub(crate) mod threads;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::poll_fn;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use self::preemption::run_queue_delay;
use self::threads::{BlockingThread, is_multi_threaded};
use crate::rpc::{Method, Service};

/// A longer poll delays other calls by far more than sharing a write saves.
const SLOW_POLL: Duration = Duration::from_micros(200);
/// The longest poll that does not count as blocking its thread.
pub(super) const BLOCKING_THRESHOLD: Duration = Duration::from_millis(1);
/// For each millisecond that a poll blocks, this many subsequent calls of the method are treated as
/// blocking.
///
/// Short stalls often come from the OS on a busy machine, and treating a call as blocking costs CPU
/// time, so a short stall must not affect many calls.
const PENALTY_CALLS_PER_BLOCKED_MS: u32 = 8;
/// Maximum number of calls that are treated as blocking after one poll.
const MAX_TREATED_AS_BLOCKING: u32 = 256;
/// A shorter poll may have been slow only because its thread was preempted.
const MAX_PREEMPTION: Duration = Duration::from_millis(50);
/// How long shorter polls must block in total, each within this gap of the previous one.
const MIN_SUSTAINED_BLOCKING: Duration = Duration::from_millis(20);
const MAX_BLOCKING_GAP: Duration = Duration::from_millis(500);
/// The shortest poll that is logged. After about this long, callers start checking whether the node
/// is responsive.
const LOG_THRESHOLD: Duration = Duration::from_millis(200);

/// The longest call that counts as fast.
pub(super) const FAST_CALL: Duration = Duration::from_millis(2);

/// A method is fast from this score on. A fast call adds one, up to twice as much, and a slow call
/// takes two, so that a few preempted calls change nothing.
const FAST_SCORE: u32 = 128;

/// History of a method's blocking polls, and of the duration of its calls.
#[derive(Debug, Default)]
pub(crate) struct BlockingHistory {
    /// The number of upcoming calls to treat as blocking.
    blocking_calls_left: AtomicU32,
    /// See [`FAST_SCORE`]. Concurrent calls may lose updates.
    fast_score: AtomicU32,
    /// Whether the polls behind that count have really blocked, and for long. Only then do other
    /// tasks move to another thread, whose allocator arena grows as large as the first one's.
    is_confirmed: AtomicBool,
    /// The time of the last poll that is known to have blocked, and the total of its series.
    sustained: Mutex<Option<(Instant, Duration)>>,
    /// The longest poll that was logged, in milliseconds.
    longest_logged_ms: AtomicU64,
    /// The longest poll that stalled other calls since the last reset, in milliseconds.
    longest_stall_ms: AtomicU64,
}

impl BlockingHistory {
    /// Whether nearly all recent calls that had to wait were fast.
    #[inline]
    pub(super) fn is_fast(&self) -> bool {
        self.fast_score.load(Relaxed) >= FAST_SCORE
    }

    /// Counts a call that has ended after it had to wait.
    #[inline]
    pub(super) fn record_pending_call(&self, was_fast: bool) {
        let score = self.fast_score.load(Relaxed);
        let next = if was_fast { (score + 1).min(2 * FAST_SCORE) } else { score.saturating_sub(2) };
        if next != score {
            self.fast_score.store(next, Relaxed);
        }
    }

    /// Counts a starting call, and returns whether to treat it as blocking.
    pub(super) fn count_call(&self) -> bool {
        let calls_left = self.blocking_calls_left.load(Relaxed);
        if calls_left > 0 {
            self.blocking_calls_left.store(calls_left - 1, Relaxed);
        }
        calls_left > 0
    }

    /// Returns and resets the longest poll that stalled other calls, in milliseconds; 0 if there
    /// was none.
    pub(crate) fn take_longest_stall_ms(&self) -> u64 {
        self.longest_stall_ms.swap(0, Relaxed)
    }

    fn may_block(&self) -> bool {
        self.blocking_calls_left.load(Relaxed) > 0
    }

    /// Adds a time that excludes preemption.
    fn add_blocked_time(&self, blocked: Duration, now: Instant) {
        let mut sustained = self.sustained.lock();
        let earlier = sustained.filter(|(at, _)| now < *at + blocked + MAX_BLOCKING_GAP);
        let total = earlier.map_or(blocked, |(_, total)| total + blocked);
        *sustained = Some((now, total));
        self.is_confirmed.fetch_or(total >= MIN_SUSTAINED_BLOCKING, Relaxed);
    }

    /// Records the duration of a poll. Returns whether to log it: a poll is logged if it took at
    /// least twice as long as the last logged one.
    fn record(&self, took: Duration) -> bool {
        if took <= BLOCKING_THRESHOLD {
            return false;
        }
        if took >= MAX_PREEMPTION || !self.may_block() {
            self.is_confirmed.store(took >= MAX_PREEMPTION, Relaxed);
        }
        let millis = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        let calls =
            u32::try_from(millis).unwrap_or(u32::MAX).saturating_mul(PENALTY_CALLS_PER_BLOCKED_MS);
        self.blocking_calls_left.fetch_max(calls.min(MAX_TREATED_AS_BLOCKING), Relaxed);
        let should_log =
            took >= LOG_THRESHOLD && millis / 2 >= self.longest_logged_ms.load(Relaxed);
        if should_log {
            self.longest_logged_ms.store(millis, Relaxed);
        }
        should_log
    }
}

/// Times the polls of a call. Other tasks move off the thread before any poll that is likely to
/// block.
pub(super) struct PollTimer {
    service: Arc<Service>,
    method_index: usize,
    pub(super) first_poll_blocks: bool,
    thread: BlockingThread,
}

impl PollTimer {
    /// `first_poll_blocks` marks the first poll as likely to block, because calls that start before
    /// that poll may exhaust the `blocking_calls_left` count.
    #[inline]
    pub(super) fn new(
        service: &Arc<Service>,
        method_index: usize,
        first_poll_blocks: bool,
    ) -> Self {
        let service = Arc::clone(service);
        Self { service, method_index, first_poll_blocks, thread: BlockingThread::default() }
    }

    /// Gives up a wait for a thread.
    pub(super) fn stop_waiting(&mut self) {
        self.thread.stop_waiting();
    }

    /// Also returns when the poll ended, and whether it was slow. A call that `has_streams` is polled
    /// so often that some polls are slow on a busy machine.
    #[inline]
    pub(super) fn poll<T>(
        &mut self,
        has_streams: bool,
        cx: &mut Context<'_>,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> (Poll<T>, Instant, bool) {
        let method = self.service.methods.get(self.method_index);
        let mut blocks = |method: &Method| {
            !has_streams
                && (std::mem::take(&mut self.first_poll_blocks) || method.polls.may_block())
        };
        let suspect =
            method.filter(|method| (method.spawn || blocks(method)) && is_multi_threaded());
        let should_offload =
            suspect.is_some_and(|method| method.spawn || method.polls.is_confirmed.load(Relaxed));
        let delay_before = suspect.filter(|method| !method.spawn).and_then(|_| run_queue_delay());
        let mut times = None;
        // Exclude the time spent acquiring another thread.
        let mut timed = poll_fn(|cx| {
            let started_at = Instant::now();
            let polled = poll(cx);
            times = Some((started_at, Instant::now()));
            polled
        });
        let polled = if should_offload {
            self.thread.poll(method.map_or(0, |method| method.id), Pin::new(&mut timed), cx)
        } else {
            self.thread.stop_waiting();
            Pin::new(&mut timed).poll(cx)
        };
        let Some((started_at, ended_at)) = times else { return (polled, Instant::now(), false) };
        let is_slow = ended_at > started_at + SLOW_POLL;
        let took = if is_slow { ended_at - started_at } else { Duration::ZERO };
        if took > BLOCKING_THRESHOLD && (!has_streams || took >= LOG_THRESHOLD) {
            let preempted = delay_before.and_then(|before| run_queue_delay()?.checked_sub(before));
            let blocked = took.saturating_sub(preempted.unwrap_or_default());
            record_poll(&self.service, method, blocked, should_offload);
            if let Some(method) = suspect.filter(|_| blocked > BLOCKING_THRESHOLD) {
                method.polls.add_blocked_time(blocked, ended_at);
            }
        }
        (polled, ended_at, is_slow)
    }
}

/// Records a poll's duration. `was_offloaded` is whether other tasks kept running during the poll.
pub(super) fn record_poll(
    service: &Service,
    method: Option<&Method>,
    took: Duration,
    was_offloaded: bool,
) {
    let Some(method) = method else { return };
    let should_log = method.polls.record(took);
    if took < LOG_THRESHOLD {
        return;
    }
    let is_internal = service.handler.is_internal();
    if !is_internal && !was_offloaded {
        let millis = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        method.polls.longest_stall_ms.fetch_max(millis, Relaxed);
    }
    if !should_log {
        return;
    }
    let service = &service.name;
    let method = &method.name;
    if is_internal {
        tracing::debug!(
            target: "macula::rpc::server::polls",
            service,
            method,
            ?took,
            "internal service blocked its thread; the machine may be busy"
        );
    } else if was_offloaded {
        tracing::info!(
            target: "macula::rpc::server::polls",
            service,
            method,
            ?took,
            "handler blocked a thread without awaiting; other calls kept running"
        );
    } else {
        tracing::warn!(
            target: "macula::rpc::server::polls",
            service,
            method,
            ?took,
            "handler blocked its thread without awaiting, which stalled other calls, \
             including calls to other services; mark the method `#[api(spawn)]` and use a \
             multi-threaded runtime, or move the blocking code into \
             `tokio::task::spawn_blocking`"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::rpc::admission::Gate;
    use crate::rpc::{Handler, HandlerFuture, Incoming};

    #[test]
    fn poll_history_treats_more_calls_as_blocking_after_a_longer_poll() {
        let polls = BlockingHistory::default();
        let treated = |took| {
            assert!(!polls.record(took), "too short to be logged");
            (0..1000).take_while(|_| polls.may_block() && polls.count_call()).count()
        };
        assert_eq!(treated(BLOCKING_THRESHOLD), 0);
        assert_eq!(treated(3 * BLOCKING_THRESHOLD), 24);
        assert_eq!(treated(100 * BLOCKING_THRESHOLD), 256);
        assert!(!polls.record(100 * BLOCKING_THRESHOLD));
        assert_eq!(treated(3 * BLOCKING_THRESHOLD), 256, "a short poll does not lower the count");
    }

    #[test]
    fn poll_history_logs_a_poll_that_took_twice_as_long_as_the_last_logged_one() {
        let polls = BlockingHistory::default();
        let long = [199, 200, 300, 399, 400, 700, 5000, 5000].map(Duration::from_millis);
        let logged = long.map(|took| polls.record(took));
        assert_eq!(logged, [false, true, false, false, true, false, true, false]);
        assert!(polls.record(Duration::MAX));
    }

    #[test]
    fn short_polls_are_confirmed_only_if_they_are_frequent() {
        for (gap, is_confirmed) in [(MAX_BLOCKING_GAP / 2, true), (MAX_BLOCKING_GAP * 2, false)] {
            let polls = BlockingHistory::default();
            let start = Instant::now();
            (0..10).for_each(|call| {
                polls.add_blocked_time(2 * BLOCKING_THRESHOLD, start + call * gap)
            });
            assert_eq!(polls.is_confirmed.load(Relaxed), is_confirmed);
        }
    }

    struct Idle {
        is_internal: bool,
    }

    impl Handler for Idle {
        fn handle(&self, _: Incoming) -> HandlerFuture {
            Box::pin(std::future::pending())
        }

        fn is_internal(&self) -> bool {
            self.is_internal
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn short_stall_moves_no_task_until_another_poll_has_blocked() {
        let method = Method::new("work", 1, [0; 8], Gate::new(1, 1));
        let service =
            Arc::new(Service::new("Work", [method], Arc::new(Idle { is_internal: false })));
        record_poll(&service, service.methods.first(), 5 * BLOCKING_THRESHOLD, false);
        // Returns whether another task ran while a poll was waiting for it.
        let block = |timeout| {
            let (result, has_run) = std::sync::mpsc::channel();
            let mut handler = Box::pin(async move {
                let (sender, receiver) = std::sync::mpsc::channel();
                tokio::spawn(async move { sender.send(()) });
                result.send(receiver.recv_timeout(timeout).is_ok()).unwrap();
            });
            let mut timer = PollTimer::new(&service, 0, true);
            tokio::spawn(poll_fn(move |cx| {
                let (polled, ..) = timer.poll(false, cx, |cx| handler.as_mut().poll(cx));
                polled.map(|()| has_run.recv().unwrap())
            }))
        };
        assert!(!block(Duration::from_secs(1)).await.unwrap());
        assert!(block(Duration::from_secs(60)).await.unwrap());
    }

    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl std::io::Write for Log {
        fn write(&mut self, text: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(text)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn log_warns_of_services_that_block_unless_they_are_internal() {
        for is_internal in [false, true] {
            let method = Method::new("work", 1, [0; 8], Gate::new(1, 1));
            let service = Service::new("Work", [method], Arc::new(Idle { is_internal }));
            let log = Log::default();
            let writer = log.clone();
            let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).finish();
            tracing::subscriber::with_default(subscriber, || {
                record_poll(&service, service.methods.first(), Duration::from_secs(1), false);
            });
            assert_eq!(log.0.lock().unwrap().is_empty(), is_internal);
        }
    }
}
