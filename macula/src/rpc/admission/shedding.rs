//! Decides whether a call that finds no free slot may queue, and which calls to evict for it.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::fair_queue::EvictionScope;
use super::flow::{Flow, Priority};
use super::permit::ReservedSlot;
use super::slots::QueueOutcome;
use super::{Gate, SAMPLED_FROM, hold_time};
use crate::wire::headers::Headers;

/// After this many calls without a sample, the estimate is stale and rejects no calls.
pub(super) const STALE_AFTER: u8 = 64;

/// The assumed duration of calls before the first sample.
pub(super) const DEFAULT_HOLD_TIME: Duration = Duration::from_millis(50);

pub(super) const RETRY_MIN: Duration = Duration::from_millis(1);
pub(super) const RETRY_MAX: Duration = Duration::from_secs(10);

/// Overload is sustained when the gate has rejected calls for this long. Until then it may be only
/// a burst, so queued calls are not evicted in favour of calls of the same priority.
const SUSTAINED_AFTER: Duration = Duration::from_secs(1);
/// Overload is over after this time without a rejection.
const OVERLOAD_RESET_TIME: Duration = Duration::from_secs(10);

/// One in this many of the calls that a peer may have in flight is reserved for lightly used
/// methods.
const PEER_RESERVE_DIVISOR: usize = 16;

/// A call that wants to queue.
#[derive(Clone, Copy)]
pub(super) struct QueueRequest {
    /// `None` for a call that neither evicts nor is evicted.
    pub(super) flow: Option<Flow>,
    /// Zero if the call has no deadline, or has already missed it.
    pub(super) time_left: Duration,
}

impl Gate {
    /// Sheds load fairly between the values of this header, instead of between calling nodes. Only
    /// the first call has an effect.
    pub fn set_fairness_header(&self, key: &str) {
        self.fairness_header.get_or_init(|| key.into());
    }

    /// Returns the flow of a call. `node` identifies the calling node.
    pub fn flow(&self, method: u64, node: u64, headers: &Headers) -> Flow {
        let value = self.fairness_header.get().and_then(|key| headers.get(key));
        let hash = |value| BuildHasherDefault::<DefaultHasher>::default().hash_one(value);
        Flow { priority: Priority::from_headers(headers), method, caller: value.map_or(node, hash) }
    }

    /// Whether a peer with `calls` in flight, of at most `max`, may add one at this gate. The last
    /// slots are reserved, so that hung methods do not lock the peer out of all others.
    #[inline]
    pub(crate) fn admits_peer(&self, calls: usize, max: usize) -> bool {
        let reserve = max / PEER_RESERVE_DIVISOR;
        calls < max - reserve || (calls < max && self.may_use_reserve(reserve))
    }

    #[cold]
    fn may_use_reserve(&self, reserve: usize) -> bool {
        self.running() + self.queued() < reserve || self.is_static()
    }

    /// Takes a slot if one is free, or joins the queue if the call can meet its deadline. `inner`
    /// is the gate that the call came from, if any.
    #[inline]
    pub(super) fn acquire_or_enqueue(
        &self,
        inner: Option<&Self>,
        call: &impl Fn() -> QueueRequest,
    ) -> QueueOutcome<ReservedSlot> {
        if self.slots.take() { QueueOutcome::Acquired } else { self.join(inner, call()) }
    }

    fn join(&self, inner: Option<&Self>, call: QueueRequest) -> QueueOutcome<ReservedSlot> {
        if self.queued_here() >= self.max_queued || self.meets_deadline(inner, call.time_left) {
            match self.slots.join(self.max_queued, call.flow) {
                QueueOutcome::Full => {}
                joined => return joined,
            }
        }
        match call.flow {
            Some(flow) if !self.is_static() && self.evict_for(inner, flow, call.time_left) => {
                self.slots.join(self.max_queued, call.flow)
            }
            _ => QueueOutcome::Full,
        }
    }

    /// Like `acquire_or_enqueue`, but never rejects. For a call that has already queued once.
    pub(super) fn acquire_or_force_enqueue(self: &Arc<Self>) -> QueueOutcome<ReservedSlot> {
        if self.slots.take() { QueueOutcome::Acquired } else { self.slots.join(usize::MAX, None) }
    }

    /// Evicts just enough calls of lower-priority or heavier flows for a call of `flow` to meet its
    /// deadline. If that is not possible, evicts nothing. The order of the remaining calls does not
    /// change.
    fn evict_for(&self, inner: Option<&Self>, flow: Flow, time_left: Duration) -> bool {
        let scope =
            if self.record_rejection() { EvictionScope::Any } else { EvictionScope::LowerPriority };
        self.slots.evict_for(flow, scope, |queued| {
            let mut ahead = (0..=queued.min(self.max_queued.checked_sub(1)?)).rev();
            ahead.find(|ahead| self.meets_deadline_behind(*ahead, inner, time_left) != Some(false))
        })
    }

    /// Records that some call is rejected. Returns whether the overload is sustained.
    fn record_rejection(&self) -> bool {
        let mut shedding = self.shedding.lock();
        let now = Instant::now();
        let ongoing = shedding.filter(|(_, last)| now - *last < OVERLOAD_RESET_TIME);
        let (first, last) = ongoing.unwrap_or((now, now));
        *shedding = Some((first, now));
        last - first >= SUSTAINED_AFTER
    }

    /// Whether a call would finish in time if it queued. Also true if there are too few samples to
    /// decide.
    fn meets_deadline(&self, inner: Option<&Self>, time_left: Duration) -> bool {
        if (STALE_AFTER..SAMPLED_FROM).contains(&self.slots.acquisitions()) {
            self.hold_time.expire();
        }
        let in_time = self.meets_deadline_behind(self.queued_here(), inner, time_left);
        if in_time != Some(true) {
            // The estimate rejects a call, or is not reliable enough to do so: take more samples.
            inner
                .into_iter()
                .chain([self])
                .for_each(|gate| gate.slots.raise_acquisitions(SAMPLED_FROM));
        }
        in_time.unwrap_or(true)
    }

    /// Whether a call would finish in time behind `ahead` queued calls. `None` without an estimate.
    fn meets_deadline_behind(
        &self,
        ahead: usize,
        inner: Option<&Self>,
        time_left: Duration,
    ) -> Option<bool> {
        let hold_time = self.hold_time.reliable_mean()?;
        // A call that has a slot here keeps it while it waits for the outer gate.
        let outer_wait = self.outer.as_ref().map_or(Duration::ZERO, |outer| outer.estimated_wait());
        let expected_wait = hold_time::expected_wait(
            hold_time.saturating_add(outer_wait),
            ahead,
            self.max_concurrent,
        );
        let hold_time =
            inner.and_then(|inner| inner.hold_time.reliable_mean()).unwrap_or(hold_time);
        Some(
            time_left.is_zero()
                || hold_time::fits(expected_wait.saturating_add(outer_wait), hold_time, time_left),
        )
    }

    fn queued_here(&self) -> usize {
        self.slots.waiting()
    }

    /// The expected wait of a new call, if there is an estimate.
    fn estimated_wait(&self) -> Duration {
        let full = self.running() >= self.max_concurrent;
        let hold_time = self.hold_time.reliable_mean().filter(|_| full).unwrap_or_default();
        hold_time::expected_wait(hold_time, self.queued_here(), self.max_concurrent)
    }

    /// The estimated time until a new call finds a free slot: the total hold time of the queued
    /// calls and the new call, divided by the number of slots.
    pub(super) fn retry_after(&self) -> Duration {
        let hold_time = self.hold_time.mean().unwrap_or(DEFAULT_HOLD_TIME);
        hold_time::expected_wait(hold_time, self.queued_here(), self.max_concurrent)
            .clamp(RETRY_MIN, RETRY_MAX)
    }
}
