//! The calls to actors that wait for a slot of the quota.
//!
//! An actor runs one call at a time, so its further calls would only hold slots in its mailbox. They
//! wait here instead, and a hot key leaves the slots to other keys.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use super::{Flow, Permit, RETRY_AFTER, Usage};

/// One actor key gets at most this fraction of the slots.
const SHARES_PER_QUOTA: usize = 8;
/// Twice the window of one sender's casts to a service.
const MAX_WAITING: usize = 4096;
const MAX_WAITING_PER_KEY: usize = 1024;
const MAX_WAITING_BYTES: usize = 64 << 20;

/// The calls of one remote cluster to actors.
#[derive(Debug)]
pub(super) struct ActorQueues {
    slots_per_key: usize,
    /// The slots of each key that has a call, which holds a reference.
    keys: BTreeMap<String, Arc<Semaphore>>,
    waiting: usize,
    waiting_bytes: usize,
}

impl ActorQueues {
    pub(super) fn new(slots: u32, is_fair: bool) -> Self {
        let slots = (slots as usize).min(Semaphore::MAX_PERMITS);
        // Without a limit per key, the quota itself rejects a call.
        let slots_per_key =
            if is_fair { slots.div_ceil(SHARES_PER_QUOTA).max(1) } else { Semaphore::MAX_PERMITS };
        Self { slots_per_key, keys: BTreeMap::new(), waiting: 0, waiting_bytes: 0 }
    }

    fn stop_waiting(&mut self, bytes: usize) {
        self.waiting -= 1;
        self.waiting_bytes -= bytes;
    }
}

/// A call to an actor, from its arrival to its end.
#[derive(Debug)]
pub(crate) struct ActorCall {
    usage: Arc<Usage>,
    flow: Flow,
    bytes: usize,
    may_wait: bool,
    key: String,
    /// `None` only during the drop.
    key_slots: Option<Arc<Semaphore>>,
    permits: OnceLock<(OwnedSemaphorePermit, Permit)>,
}

impl Usage {
    /// Lets a call with `bytes` of arguments wait for a slot, or returns the retry delay. `key`
    /// includes the service.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        method: u64,
        key: &str,
        bytes: usize,
    ) -> Result<ActorCall, Duration> {
        let mut queues = self.actors.lock();
        let slots = queues.slots_per_key;
        // An admitted call holds two references.
        let waiting_for_key = queues.keys.get(key).map_or(0, |key_slots| {
            (Arc::strong_count(key_slots) - 1)
                .saturating_sub(2 * (slots - key_slots.available_permits()))
        });
        let has_key_slot =
            queues.keys.get(key).is_none_or(|key_slots| key_slots.available_permits() > 0);
        // A full queue does not reject a call that need not wait.
        let may_wait = queues.waiting < MAX_WAITING && queues.waiting_bytes < MAX_WAITING_BYTES;
        let must_wait = waiting_for_key > 0 || !has_key_slot;
        if waiting_for_key >= MAX_WAITING_PER_KEY || must_wait && !may_wait {
            return Err(RETRY_AFTER);
        }
        queues.waiting += 1;
        queues.waiting_bytes += bytes;
        let new = || Arc::new(Semaphore::new(slots));
        let key_slots = Some(Arc::clone(queues.keys.entry(key.to_owned()).or_insert_with(new)));
        let (usage, flow, key) = (Arc::clone(self), Flow::Calls(method), key.to_owned());
        Ok(ActorCall { usage, flow, bytes, may_wait, key, key_slots, permits: OnceLock::new() })
    }
}

impl ActorCall {
    /// Waits for a slot of the key, and then takes one of the quota. Returns the retry delay if there
    /// is none and the call may not wait.
    pub(crate) async fn admit(&self, may_wait: bool) -> Result<(), Duration> {
        let key_slots = self.key_slots.clone().ok_or(RETRY_AFTER)?;
        let key_slot = key_slots.acquire_owned().await.map_err(|_| RETRY_AFTER)?;
        let permit = loop {
            match self.usage.admit(self.flow, self.bytes, Instant::now()) {
                Err(delay) if may_wait && self.may_wait => sleep(delay).await,
                result => break result?,
            }
        };
        if self.permits.set((key_slot, permit)).is_ok() {
            self.usage.actors.lock().stop_waiting(self.bytes);
        }
        Ok(())
    }
}

impl Drop for ActorCall {
    fn drop(&mut self) {
        let was_waiting = self.permits.take().is_none();
        let mut queues = self.usage.actors.lock();
        if was_waiting {
            queues.stop_waiting(self.bytes);
        }
        if self.key_slots.take().is_some_and(|key_slots| Arc::strong_count(&key_slots) == 2) {
            queues.keys.remove(&self.key);
        }
    }
}
