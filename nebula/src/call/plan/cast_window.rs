//! Backpressure for casts: a window limits the casts in flight to one provider, or with one key.
//!
//! A cast is a fire-and-forget call. A *window* is a semaphore on the calling node, of which each
//! cast holds one *slot* until it has finished. `SlotWait` bounds the wait for a slot.
//!
//! A window alone does not keep an actor's mailbox from rejecting casts: the mailbox may be smaller
//! than the window, other nodes may fill it too, or the actor may be slow. Retrying rejected casts
//! would reorder them, and sending one at a time would cost a round trip each. So the window
//! bounds the memory, and the mailbox admits every cast that has passed a window.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::slice;
use std::sync::{Arc, Weak};
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::sync::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until};

use crate::call::error::CallError;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::plan::spec::CallSpec;
use crate::contract::context::Context;
use crate::contract::info::ProviderWaitLimit;
use crate::contract::info::limits::TIMEOUT_MAX;
use crate::contract::info::sticky_key::StickyKey;

/// The largest window of a plain method: well below the default `max_calls_per_peer`.
pub(crate) const MAX_METHOD_WINDOW: usize = 1024;
/// How often a waiting cast checks whether its providers have changed or stalled.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The silence after which a full window counts as hung. A provider that runs the default window's
/// casts one at a time answers more often, or it would exceed the default timeout.
const HUNG_AFTER: Duration = Duration::from_millis(250);

/// The windows that have casts in flight or waiting, by a hash of their target.
#[derive(Debug, Default)]
pub(crate) struct CastWindows(Mutex<BTreeMap<u64, Weak<Window>>>);

pub(crate) struct Window {
    /// The table from which the window removes its entry, `key`, on drop.
    table: Arc<CastWindows>,
    pub(crate) key: u64,
    slots: Arc<Semaphore>,
    /// Orders the casts that wait for this provider. Only the holder waits for a slot.
    pub(crate) queue: Arc<tokio::sync::Mutex<()>>,
    outcomes: Mutex<Outcomes>,
}

/// When the latest casts of a window have ended, from which a waiting cast detects a stall.
#[derive(Default)]
struct Outcomes {
    last_answer: Option<Instant>,
    /// When a cast has first found the window full since then.
    full_since: Option<Instant>,
    /// The first failure since `last_answer` that counts as `Lost`.
    first_loss: Option<Instant>,
    last_failure: Option<Instant>,
    second_last_failure: Option<Instant>,
}

/// How a cast has ended.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum CastOutcome {
    Answered,
    Failed,
    /// It has failed, and its node may be unresponsive or gone.
    Lost,
}

/// A cast's share of a window, until it has finished.
pub(crate) struct Slot {
    _permit: OwnedSemaphorePermit,
    pub(crate) window: Arc<Window>,
}

impl CastWindows {
    /// Returns the window with `size` slots for this target, and creates it if it is not in use.
    pub(crate) fn get(self: &Arc<Self>, target: impl Hash, size: usize) -> Arc<Window> {
        let size = size.clamp(1, Semaphore::MAX_PERMITS);
        let key = StickyKey::of(&(target, size)).as_u64();
        let mut windows = self.0.lock();
        if let Some(window) = windows.get(&key).and_then(Weak::upgrade) {
            return window;
        }

        let table = Arc::clone(self);
        let slots = Arc::new(Semaphore::new(size));
        let (queue, outcomes) = Default::default();
        let window = Arc::new(Window { table, key, slots, queue, outcomes });
        windows.insert(key, Arc::downgrade(&window));
        window
    }

    /// The window of a method's casts to one provider.
    pub(crate) fn of_provider(
        self: &Arc<Self>,
        method: u64,
        provider: NodeId,
        size: usize,
    ) -> Arc<Window> {
        self.get((method, provider), size)
    }
}

impl Window {
    pub(crate) fn try_acquire(self: &Arc<Self>) -> Option<Slot> {
        let permit = Arc::clone(&self.slots).try_acquire_owned().ok()?;
        Some(Slot { _permit: permit, window: Arc::clone(self) })
    }

    /// Whether the window is full, and its provider does not answer.
    pub(crate) fn is_hung(&self) -> bool {
        self.slots.available_permits() == 0
            && self.outcomes.lock().full_since.get_or_insert_with(Instant::now).elapsed()
                >= HUNG_AFTER
    }

    /// Counts the last answer of `other` as one of this window, whose waiting casts drain into it.
    pub(crate) fn share_progress_of(&self, other: &Self) {
        let answered_at = other.outcomes.lock().last_answer;
        let mut outcomes = self.outcomes.lock();
        outcomes.last_answer = outcomes.last_answer.max(answered_at);
    }

    /// Waiters are served in order.
    pub(crate) async fn acquire(self: &Arc<Self>) -> Slot {
        let permit = Arc::clone(&self.slots).acquire_owned().await;
        Slot { _permit: permit.expect("the semaphore is never closed"), window: Arc::clone(self) }
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        // A new window may already have replaced this one under the same key.
        let mut windows = self.table.0.lock();
        if windows.get(&self.key).is_some_and(|window| window.strong_count() == 0) {
            windows.remove(&self.key);
        }
    }
}

impl Slot {
    /// Records the outcome of the cast, and releases the slot.
    pub(crate) fn finish(self, outcome: CastOutcome) {
        let (mut outcomes, now) = (self.window.outcomes.lock(), Instant::now());
        if outcome == CastOutcome::Answered {
            outcomes.last_answer = Some(now);
            (outcomes.full_since, outcomes.first_loss) = (None, None);
            return;
        }

        outcomes.second_last_failure = outcomes.last_failure.replace(now);
        if outcome == CastOutcome::Lost {
            outcomes.first_loss.get_or_insert(now);
        }
    }
}

/// One cast's wait for all of its slots.
pub(crate) struct SlotWait {
    began: Instant,
    timeout: Duration,
    limit: WaitLimit,
}

enum WaitLimit {
    NoWait,
    Timeout,
    /// The cast waits while its providers make progress.
    Stall,
}

impl SlotWait {
    pub(crate) fn new(spec: &CallSpec<'_>) -> Self {
        // An attribute describes the method, and not how long its senders can wait.
        let (call, client) = (&spec.options, &spec.client_state.options);
        let limit = match spec.rare_options().find_map(|rare| rare.provider_wait) {
            Some(ProviderWaitLimit::NoWait) => WaitLimit::NoWait,
            _ if call.timeout.or(client.timeout).is_some() => WaitLimit::Timeout,
            _ => WaitLimit::Stall,
        };
        let timeout = call.timeout.unwrap_or(spec.defaults().limits.timeout()).min(TIMEOUT_MAX);
        Self { began: Instant::now(), timeout, limit }
    }

    /// Takes a slot in a window that belongs to no single provider.
    pub(crate) async fn acquire(
        &self,
        spec: &mut CallSpec<'_>,
        window: Arc<Window>,
    ) -> Result<Slot, CallError> {
        if let Some(slot) = window.try_acquire() {
            return Ok(slot);
        }

        // After a loss, the next casts of this window go to another node, and need time to answer.
        let progress = |outcomes: &Outcomes| outcomes.last_answer.max(outcomes.first_loss);
        let stalled = self.stalled(slice::from_ref(&window), progress);
        self.bound(spec, stalled, window.acquire()).await
    }

    /// Runs `wait`, which waits for one of these providers' full windows.
    pub(crate) async fn run<T>(
        &self,
        spec: &mut CallSpec<'_>,
        windows: &[Arc<Window>],
        wait: impl Future<Output = T>,
    ) -> Result<T, CallError> {
        self.bound(spec, self.stalled(windows, |outcomes| outcomes.last_answer), wait).await
    }

    /// Runs `wait` within this cast's limit. A shared `spec` would not be `Send`.
    async fn bound<T>(
        &self,
        spec: &mut CallSpec<'_>,
        stalled: impl Future<Output = ()>,
        wait: impl Future<Output = T>,
    ) -> Result<T, CallError> {
        let log = AttemptLog::default().take(&spec.method);
        let expired = async {
            match self.limit {
                WaitLimit::NoWait => {}
                WaitLimit::Timeout => sleep_until(self.began + self.timeout).await,
                WaitLimit::Stall => stalled.await,
            }
        };
        let token =
            spec.client_state.handler_context.as_ref().map(Context::token).unwrap_or_default();

        let error = tokio::select! {
            // A sequential sender gets the slot of the first cast that fails, and so never stalls.
            biased;
            done = wait => return Ok(done),
            () = token.cancelled() => CallError::Cancelled(log),
            () = expired => match self.limit {
                WaitLimit::Timeout => CallError::Deadline(log),
                _ => CallError::Overloaded { retry_after: RECHECK_INTERVAL, log },
            },
        };
        spec.record_failure(&error);
        Err(error)
    }

    /// Resolves once a window has had two failures, and none has made `progress` for one timeout.
    ///
    /// Without a failure, the casts in flight are still within their deadlines, which may be longer
    /// or extended. One failure may be one slow message to a receiver that runs one at a time.
    async fn stalled(&self, windows: &[Arc<Window>], progress: fn(&Outcomes) -> Option<Instant>) {
        loop {
            let latest = windows.iter().filter_map(|window| progress(&window.outcomes.lock()));
            let since = latest.fold(self.began, Instant::max);
            let has_failed =
                |window: &Arc<Window>| window.outcomes.lock().second_last_failure > Some(since);

            match since.elapsed().checked_sub(self.timeout) {
                None => sleep_until(since + self.timeout).await,
                Some(_) if windows.iter().any(has_failed) => return,
                Some(overdue) => sleep(overdue.max(RECHECK_INTERVAL)).await,
            }
        }
    }
}
