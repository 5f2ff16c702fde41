//! Write-invalidate protocol among the publishers of a type with `keep_last`.
//!
//! Guarantee: once all claims are delivered, every retained event of a key equals its newest one, so
//! an older value cannot reappear when the newest one's node stops.
//!
//! A publisher that starts to retain a key sends a *claim* to the other publishers: the key, and the
//! time and digest of its event. A receiver drops its older event, and answers a newer one with its
//! own claim. If the two events are equal, both nodes keep theirs under the later time, and *share*
//! the key. Further events of a key cost nothing while it is not shared.
//!
//! Limits: [`MAX_PENDING`] undelivered claims per publisher. Events are equal if their encodings
//! are. A claim without a digest equals nothing. A third node forwards such claims, because it
//! cannot know whether the claimant has changed the value since.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use macula::identity::NodeId;
use nebula_util::event_store::CompactedLog;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::event_times::NewestEventTimes;
use super::store::{EventStore, MAX_KEYS_FOR_LEAVES, RetainedEvent};
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::key_bytes::SortedKey;

/// A new publisher is owed a claim of each retained key, and the forwarded claims.
const MAX_PENDING: usize = MAX_KEYS_FOR_LEAVES + 32_768;
const MAX_CLAIMS_PER_CALL: usize = 256;
/// How many departed publishers are recognized when they return.
const MAX_DEPARTED: usize = 1024;

/// The newest event of a key that a publisher knows.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Claim {
    pub(crate) key: Bytes,
    /// Nanoseconds since the Unix epoch.
    pub(crate) time: u64,
    /// The digest of the event's body, if the publisher retains it.
    pub(crate) digest: Option<[u8; 32]>,
}

fn digest(retained: &RetainedEvent) -> [u8; 32] {
    blake3::hash(&retained.event.body()).into()
}

/// The claims that this node owes to the other publishers of one event type.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    pub(crate) queues: BTreeMap<NodeId, ClaimQueue>,
    /// Whether the others send their claims to this node, which they stop doing when it drains.
    is_listed: bool,
    /// The claims received from others. They are forwarded to a publisher that returns from a
    /// partition, because their claimant may be gone by then.
    received: NewestEventTimes,
    departed: CompactedLog<NodeId, ()>,
}

/// The claims that one publisher has not acknowledged.
#[derive(Debug, Default)]
pub(crate) struct ClaimQueue {
    /// The time to claim for each key.
    pending: BTreeMap<Bytes, u64>,
    /// Wakes the task that sends the claims.
    pub(crate) wake: Arc<Notify>,
}

impl Claims {
    /// Opens and closes queues to match the publishers that the directory lists. Returns the new
    /// publishers, each with the `Notify` that wakes its task.
    pub(crate) fn set_publishers(
        &mut self,
        mut listed: BTreeSet<NodeId>,
        this_node: NodeId,
        store: &EventStore,
    ) -> Vec<(NodeId, Arc<Notify>)> {
        let was_listed = self.is_listed;
        self.is_listed = listed.remove(&this_node);
        if was_listed && !self.is_listed {
            // This node can no longer answer the claims that are in flight.
            self.queues.values_mut().for_each(|queue| queue.push_all(store));
        }

        // Closes the queues of departed publishers, and leaves only the new ones in `listed`.
        for (id, _) in self.queues.extract_if(.., |id, _| !listed.remove(id)) {
            self.departed.push(id, (), 0);
            self.departed.pop_excess(MAX_DEPARTED, usize::MAX);
        }

        let open = |id| {
            let queue = self.queues.entry(id).or_default();
            queue.push_all(store);
            if self.departed.remove(&id).is_some() {
                self.received.iter().for_each(|(key, time)| queue.push(&key, time));
            }
            (id, Arc::clone(&queue.wake))
        };
        listed.into_iter().map(open).collect()
    }

    /// Claims the key of an event that is about to be retained, unless only this node holds the key.
    pub(crate) fn on_publish(&mut self, event: &EncodedEvent, store: &EventStore) {
        let Some(time) = event.time().filter(|_| !self.queues.is_empty()) else { return };
        let key = SortedKey(event.key());
        if !self.is_listed || store.get(&key).is_none_or(|last| last.shared_time.is_some()) {
            self.queues.values_mut().for_each(|queue| queue.push(&key.0, time));
        }
    }

    /// Applies the claim of another publisher. Returns whether the two now share its key.
    pub(crate) fn on_claim(&mut self, from: NodeId, claim: &Claim, store: &mut EventStore) -> bool {
        let Claim { key, time, .. } = claim;
        self.received.add(key, *time);
        let sorted_key = SortedKey(key.clone());
        let Some(local) = store.retained.get_mut(&sorted_key) else { return false };

        let local_time = local.time();
        let is_equal = claim.digest.is_some_and(|theirs| theirs == digest(local));
        if is_equal {
            local.shared_time = Some(local_time.max(*time));
        } else if local_time < *time {
            store.invalidate(&sorted_key);
        }
        // The local event is newer, so the claimant gets a claim in return.
        if let Some(queue) = self.queues.get_mut(&from).filter(|_| local_time > *time) {
            queue.push(key, local_time);
        }
        is_equal
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.queues.values().all(|queue| queue.pending.is_empty())
    }
}

impl ClaimQueue {
    fn push_all(&mut self, store: &EventStore) {
        store.retained.since(0).for_each(|(_, key, last)| self.push(&key.0, last.time()));
    }

    fn push(&mut self, key: &[u8], time: u64) {
        if self.pending.len() < MAX_PENDING {
            // Copy the key, so that it does not keep the event's buffer alive.
            let known = self.pending.entry(Bytes::copy_from_slice(key)).or_default();
            *known = time.max(*known);
            self.wake.notify_one();
        }
    }

    /// Removes the `acknowledged` claims, and returns the next ones to send.
    pub(crate) fn advance(&mut self, acknowledged: &[Claim], store: &EventStore) -> Vec<Claim> {
        for Claim { key, time, .. } in acknowledged {
            if self.pending.get(key).is_some_and(|pending| pending <= time) {
                self.pending.remove(key);
            }
        }

        let claim = |(key, pending): (&Bytes, &u64)| {
            // The event may have been replaced since its key was queued.
            let event = store.get(&SortedKey(key.clone())).filter(|event| event.time() >= *pending);
            let time = event.map_or(*pending, RetainedEvent::time);
            Claim { key: key.clone(), time, digest: event.map(digest) }
        };
        self.pending.iter().take(MAX_CLAIMS_PER_CALL).map(claim).collect()
    }
}

impl Drop for ClaimQueue {
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}
