//! Limits the calls and control messages of a leaf at a hub, with one token bucket for each.
//!
//! A *leaf* is a node that reaches the cluster through one member, its *hub*. A request is rejected
//! only while its bucket is overdrawn, so a request that is larger than the burst passes too.
//!
//! A leaf counts what its calls cost, so that it can pace its events to the rest of the quota.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use nebula_util::sync::Mutex;
use nebula_util::token_bucket::TokenBucket;
use tokio::time::Instant;

use super::Channel;
use crate::wire::{Message, TrustMessage};

/// How far a leaf may spend its allowance ahead of time.
const BURST: Duration = Duration::from_secs(2);
/// A request costs one more call for each full multiple of this size.
const BYTES_PER_CALL: usize = 16 << 10;
/// The retry delay if too many calls are in flight.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The cost of a control message. This is generous, since a leaf sends a few per second at most.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(10);

/// How many calls of a leaf's quota a request with this many bytes costs.
#[inline]
fn request_cost(bytes: usize) -> u64 {
    1 + (bytes / BYTES_PER_CALL) as u64
}

/// The cost of an outgoing request, unless a leaf's pacer has already charged it.
#[inline]
pub(in crate::rpc) fn unpaced_cost(is_paced: bool, bytes: usize) -> u64 {
    if is_paced { 0 } else { request_cost(bytes) }
}

/// On a leaf, the calls that its pacer has not charged yet, and that its hub has not refilled.
#[derive(Debug)]
pub(super) struct UnpacedCalls {
    calls: f64,
    calls_per_second: f64,
    /// While the pacer keeps taking the count, events use the rate, and so nothing refills.
    refills_from: Instant,
}

impl UnpacedCalls {
    pub(super) fn add(&mut self, calls: u64, now: Instant) {
        let refilled = now.saturating_duration_since(self.refills_from).as_secs_f64();
        self.calls = (self.calls - refilled * self.calls_per_second).max(0.0) + calls as f64;
        self.refills_from = self.refills_from.max(now);

        // The hub rejects the calls beyond its burst, and does not charge them.
        self.calls = self.calls.min(BURST.as_secs_f64() * self.calls_per_second);
    }

    fn take(&mut self, now: Instant) -> u64 {
        self.add(0, now);
        self.refills_from = now + BURST;
        std::mem::take(&mut self.calls) as u64
    }
}

/// What the leaf has used of its rates.
#[derive(Debug, Default)]
pub(super) struct LeafQuota {
    calls: Mutex<TokenBucket>,
    messages: Mutex<TokenBucket>,
    /// The leaf has attached to this hub, and is not merely connected to it.
    is_attached: AtomicBool,
}

impl Channel {
    /// Starts to count this leaf's calls, on a channel to a hub. Its own limit stands in for the
    /// hub's, until that is known.
    pub(crate) fn count_unpaced_calls(&self) {
        let calls_per_second = self.quota_rate().into();
        let unpaced = UnpacedCalls { calls: 0.0, calls_per_second, refills_from: Instant::now() };
        self.calls().unpaced_calls = Some(Box::new(unpaced));
    }

    /// Returns that count, and resets it.
    pub(crate) fn take_unpaced_calls(&self, hub_quota: Option<u32>) -> u64 {
        let mut calls = self.calls();
        let Some(unpaced) = &mut calls.unpaced_calls else { return 0 };
        unpaced.calls_per_second = hub_quota.map_or(unpaced.calls_per_second, f64::from);
        unpaced.take(Instant::now())
    }

    /// Subjects the peer to the quota, until the connection closes.
    pub(super) fn enable_quota(&self) -> &LeafQuota {
        self.quota.get_or_init(|| {
            // A surcharge adds to the last charge, so there must be one.
            let quota = LeafQuota::default();
            quota.calls.lock().charge(Duration::ZERO, Instant::now());
            quota
        })
    }

    /// Marks the peer as a leaf of this hub, which stays so until the connection closes.
    pub(crate) fn mark_attached(&self) {
        self.enable_quota().is_attached.store(true, Relaxed);
        self.stop_port_probes();
    }

    pub(crate) fn has_attached_leaf(&self) -> bool {
        self.quota.get().is_some_and(|quota| quota.is_attached.load(Relaxed))
    }

    /// Charges a control message, and returns whether it is within the quota.
    pub(super) fn charge_message(&self, message: &Message, now: Instant) -> bool {
        // These messages are exempt, because the peer would not send a dropped one again.
        let is_free = match message {
            Message::Goodbye | Message::Trust(TrustMessage::Proofs { .. }) => true,
            Message::Trust(TrustMessage::Revocation(_)) => self.link.is_leaf,
            _ => false,
        };
        let charge =
            |quota: &LeafQuota| quota.messages.lock().try_overdraw(MESSAGE_INTERVAL, BURST, now);
        is_free || self.quota.get().is_none_or(|quota| charge(quota).is_ok())
    }

    /// The calls per second that a leaf may make.
    pub(crate) fn quota_rate(&self) -> u32 {
        self.server.limits.leaf_calls_per_second
    }

    /// How long the leaf must pause until it has half of its burst again.
    pub(crate) fn quota_backlog(&self) -> Duration {
        let debt = self.quota.get().map(|quota| quota.calls.lock().debt(Instant::now()));
        debt.unwrap_or_default().saturating_sub(BURST / 2)
    }

    /// Charges this many more bytes to the call rate. That cannot fail, but may reject later calls.
    pub(crate) fn add_to_quota(&self, bytes: usize) {
        if let Some(quota) = self.quota.get() {
            let cost =
                Duration::from_secs((bytes / BYTES_PER_CALL) as u64) / self.quota_rate().max(1);
            quota.calls.lock().add_to_last_charge(cost);
        }
    }

    /// Charges a request with this many bytes, or returns the retry delay.
    #[inline]
    pub(in crate::rpc) fn charge_quota(&self, bytes: usize, now: Instant) -> Result<(), Duration> {
        let Some(quota) = self.quota.get() else { return Ok(()) };
        let rate = self.quota_rate();
        // The calls per second also limit the calls in flight.
        if self.running.count() >= rate as usize {
            return Err(RETRY_AFTER);
        }
        quota.calls.lock().try_overdraw(Duration::from_secs(request_cost(bytes)) / rate, BURST, now)
    }
}
