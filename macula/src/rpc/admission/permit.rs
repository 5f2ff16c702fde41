//! The guards that hold a slot of a gate.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::adaptive::Outcome;
use super::credits::CastId;
use super::method_limits::Observation;
use super::{Gate, SAMPLED_FROM};
use crate::rpc::{CallControl, CastWindow};

/// With at least this many calls running, an adaptive gate observes every call whose handler waits.
/// Below this threshold, only sampled calls are observed, because overload needs concurrency.
const OBSERVE_ALL_FROM: usize = 4;

/// A slot in a gate and in its outer gate, released on drop.
pub struct Permit {
    gate: Arc<Gate>,
    started_at: Option<Instant>,
    pub(super) observation: Option<Observation>,
    /// Set for a cast until it succeeds. No adaptive limit observes a cast.
    pub(super) cast: Option<CastId>,
}

impl Permit {
    pub(super) fn new(gate: Arc<Gate>) -> Self {
        let started_at = sampled(gate.slots.acquisitions());
        Self { gate, started_at, observation: None, cast: None }
    }

    /// Lets an [adaptive](Gate::adaptive) gate measure this call of `method`. Call it when the
    /// handler turns out to wait or block, and call [`complete`](Self::complete) when the handler
    /// returns. Other gates ignore it.
    #[inline]
    pub fn observe(&mut self, method: u64, call: &CallControl) {
        self.observe_at(method, call, Instant::now);
    }

    #[inline]
    pub(crate) fn observe_at(
        &mut self,
        method: u64,
        call: &CallControl,
        now: impl FnOnce() -> Instant,
    ) {
        if let Some(limits) = &self.gate.limits
            && (self.started_at.is_some() || self.gate.running() >= OBSERVE_ALL_FROM)
            && self.observation.is_none()
            && self.cast.is_none()
            && !self.gate.is_static()
        {
            self.observation = Some(limits.observe(method, call.deadline(), now()));
        }
        if let Some(observation) = &mut self.observation {
            observation.set_control(call);
        }
    }

    /// Like [`observe`](Self::observe), for a method whose calls are too fast to be congested.
    #[inline]
    pub(crate) fn observe_if_sampled(&mut self, method: u64, call: &CallControl, now: Instant) {
        if self.started_at.is_some() || self.observation.is_some() {
            self.observe_at(method, call, || now);
        }
    }

    /// Records that the handler has returned. Without this, an adaptive gate counts the call as
    /// cancelled.
    #[inline]
    pub fn complete(&mut self) {
        self.complete_at(Instant::now);
    }

    /// Returns the new window of a cast's sender.
    #[inline]
    pub(crate) fn complete_at(&mut self, now: impl Fn() -> Instant) -> Option<CastWindow> {
        if let Some(observation) = &mut self.observation {
            observation.end(Outcome::Completed, now());
        }
        self.gate.complete_cast(self.cast.take()?, now())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(id) = self.cast {
            self.gate.fail_cast(id);
        }
        self.gate.leave(self.started_at);
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Permit")
    }
}

/// Like a [`Permit`], but borrows its gate.
pub struct Pass<'g> {
    gate: &'g Arc<Gate>,
    started_at: Option<Instant>,
    is_disarmed: bool,
}

/// Returns the current time if the call is sampled. `acquisitions` is the number of calls so far.
#[inline]
fn sampled(acquisitions: u8) -> Option<Instant> {
    (acquisitions >= SAMPLED_FROM).then(Instant::now)
}

impl<'g> Pass<'g> {
    #[inline]
    pub(super) fn new(gate: &'g Arc<Gate>, acquisitions: u8) -> Self {
        Self { gate, started_at: sampled(acquisitions), is_disarmed: false }
    }

    /// Converts the pass into an owned permit for the same slot.
    pub fn keep(mut self) -> Permit {
        self.is_disarmed = true;
        let gate = Arc::clone(self.gate);
        Permit { gate, started_at: self.started_at, observation: None, cast: None }
    }
}

impl Drop for Pass<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.is_disarmed {
            self.gate.leave(self.started_at);
        }
    }
}

impl fmt::Debug for Pass<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pass")
    }
}

/// An entry in the queue, removed when dropped.
pub(super) struct QueuedCall {
    pub(super) gate: Arc<Gate>,
    pub(super) entry_id: u64,
    pub(super) grant: oneshot::Receiver<ReservedSlot>,
}

impl QueuedCall {
    /// Waits for a slot. Fails with a `retry_after` if the call is evicted.
    pub(super) async fn grant(mut self) -> Result<ReservedSlot, Duration> {
        (&mut self.grant).await.map_err(|_| self.gate.retry_after())
    }
}

impl Drop for QueuedCall {
    fn drop(&mut self) {
        self.gate.slots.leave(self.entry_id);
    }
}

/// A slot that has no permit yet, released on drop.
pub(super) struct ReservedSlot {
    pub(super) gate: Arc<Gate>,
    is_disarmed: bool,
}

impl ReservedSlot {
    pub(super) fn new(gate: &Arc<Gate>) -> Self {
        Self { gate: Arc::clone(gate), is_disarmed: false }
    }

    /// Waits for a slot in the outer gate, where a call that has queued may always queue too.
    pub(super) async fn enter_outer(self) -> Result<Permit, Duration> {
        if let Some(outer) = &self.gate.outer {
            // The permit releases the slots of both gates, so the outer slot's guard must not.
            outer.reserve().await?.disarm();
        }
        Ok(self.permit())
    }

    /// Converts this slot, and an already acquired slot in the outer gate, into a permit.
    pub(super) fn permit(self) -> Permit {
        let permit = Permit::new(Arc::clone(&self.gate));
        self.disarm();
        permit
    }

    /// Consumes the guard without releasing the slot.
    pub(super) fn disarm(mut self) {
        self.is_disarmed = true;
    }
}

impl Drop for ReservedSlot {
    fn drop(&mut self) {
        if !self.is_disarmed {
            self.gate.release_slot();
        }
    }
}
