//! The shards that an exclusive service keeps after it has stopped serving.
//!
//! In an exclusive service, the keys of a shard share one distributed lock, which a running method
//! holds. Suppose that actor A calls actor B of the same shard while their node drains. No other
//! node can activate B before A returns, so this node must still run that call.
//!
//! Invariant: until no method, timer or loader of a shard runs, this node runs the calls for which
//! one of them may be waiting, and delays the shard's other calls. Then it releases the shard, and
//! does not take it back.
//!
//! A call's *chain* lists the actors that wait for it, and so tells which calls must run:
//!
//! - An actor certainly waits for a call whose chain names it.
//! - It may also wait for a call whose chain is longer than its own: two nodes that drain together
//!   would deadlock if each delayed the other's nested call.
//!
//! A chain grows with each wait, so the delayed calls form no cycle. And no admitted call has the
//! shortest chain of its shard, so steady calls cannot keep the shard busy.

use super::deactivation::LeaveReason;
use super::entry::Entry;
use super::mailbox::Waiter;
use super::peers::Member;
use super::table::{Arrival, Availability, TICK, Table};

/// The actors that wait for an incoming call.
pub(crate) trait CallChain {
    /// The number of actors in the chain, which is capped.
    fn length(&self) -> u8;

    /// Whether the actor of this service with this key is among them.
    fn contains(&self, key: &str) -> bool;
}

pub(super) struct HeldShard<N: Member, W> {
    pub(super) key_hash: N::KeyHash,
    /// The calls that fail over when the shard is released, which drops them. If they were rejected
    /// now, they would use up their attempts while no other node can take the lock.
    pub(super) delayed: Vec<W>,
}

impl<N: Member, O, W: Waiter> Table<N, O, W> {
    /// Whether the service must stay reachable although it does not serve.
    pub(crate) fn holds_shards(&self) -> bool {
        !self.held_shards.is_empty()
    }

    /// Releases the shards even if their methods run, because no call can reach them anymore.
    pub(crate) fn release_all_shards(&mut self) {
        self.release_shards_except(&[]);
    }

    pub(super) fn held_shard(&mut self, key_hash: N::KeyHash) -> Option<&mut HeldShard<N, W>> {
        self.held_shards.iter_mut().find(|shard| shard.key_hash == key_hash)
    }

    /// Handles a call while the service does not serve. Returns `None` if the call may run.
    pub(super) fn delay(
        &mut self,
        key_hash: N::KeyHash,
        chain: &impl CallChain,
        waiter: &mut impl FnMut() -> W,
    ) -> Option<Arrival<O>> {
        let capacity = self.settings.mailbox;
        let is_awaited = self.may_await(key_hash, chain);
        let Some(shard) = self.held_shard(key_hash) else { return Some(Arrival::NotServing) };
        if is_awaited {
            return None;
        }

        let waiter = waiter();
        if shard.delayed.len() >= capacity && !waiter.has_backpressure() {
            return Some(Arrival::Overloaded(TICK));
        }
        shard.delayed.push(waiter);
        Some(Arrival::Queued)
    }

    /// Whether a running actor may be waiting for a call to this shard.
    fn may_await(&self, key_hash: N::KeyHash, chain: &impl CallChain) -> bool {
        let length = chain.length();
        let has_shorter_chain = |entry: &Entry<N, O, W>| {
            let mut queued = entry.mailbox.iter().flat_map(|mailbox| mailbox.waiters());
            entry.chain_length < length || queued.any(|waiter| waiter.chain_length() < length)
        };
        length > 0
            && self.busy_entries().any(|entry| {
                (entry.key_hash == key_hash && has_shorter_chain(entry))
                    || chain.contains(&entry.key)
            })
    }

    /// Holds each shard in which a call or a loader runs. Called when the service stops serving.
    pub(super) fn hold_busy_shards(&mut self) {
        let hold = |key_hash| HeldShard { key_hash, delayed: Vec::new() };
        self.held_shards = self.busy_shards().into_iter().map(hold).collect();
        self.needs_wakeup |= self.holds_shards();
    }

    #[cold]
    pub(super) fn release_idle_shards(&mut self) {
        self.release_shards_except(&self.busy_shards());
    }

    /// Deactivates an actor of a service that has stopped. In a held shard the actor stays instead:
    /// its mailbox keeps the nested calls, and the others are delayed.
    pub(super) fn stop_actor(&mut self, id: u32) {
        let Some(entry) = self.slots.get_mut(id as usize).and_then(Option::as_mut) else { return };
        let Some(shard) = self.held_shards.iter_mut().find(|held| held.key_hash == entry.key_hash)
        else {
            return self.deactivate(id, LeaveReason::Stopped);
        };

        if let Some(mailbox) = &mut entry.mailbox {
            let (nested, others): (Vec<_>, Vec<_>) =
                mailbox.take_all().into_iter().partition(|waiter| waiter.chain_length() > 0);
            nested.into_iter().for_each(|waiter| mailbox.push_back(waiter));
            shard.delayed.extend(others);
        }
    }

    /// Deactivates the actors of a shard that a peer claims, if the service is suspended and does
    /// not hold the shard. Any remaining actor would keep the lock for which that peer waits. This
    /// is the rule of `locks/yielding.rs`.
    pub(super) fn yield_shard(&mut self, key_hash: N::KeyHash) {
        if self.settings.is_exclusive
            && self.availability == Availability::Suspended
            && self.held_shard(key_hash).is_none()
        {
            for id in 0..self.slots.len() as u32 {
                if self.entry(id).is_some_and(|entry| entry.key_hash == key_hash) {
                    self.deactivate(id, LeaveReason::Moved);
                }
            }
        }
    }

    fn busy_entries(&self) -> impl Iterator<Item = &Entry<N, O, W>> {
        self.busy.keys().filter_map(|id| self.slots.get(*id as usize)?.as_ref())
    }

    fn busy_shards(&self) -> Vec<N::KeyHash> {
        let mut shards = Vec::new();
        for entry in self.busy_entries() {
            if !shards.contains(&entry.key_hash) {
                shards.push(entry.key_hash);
            }
        }
        shards
    }

    fn release_shards_except(&mut self, kept: &[N::KeyHash]) {
        let count = self.held_shards.len();
        self.held_shards.retain(|shard| kept.contains(&shard.key_hash));
        if self.held_shards.len() < count {
            self.needs_wakeup = true;
            // Deactivate the actors that stayed only because their shard was held.
            if self.availability == Availability::Stopped {
                (0..self.slots.len() as u32).for_each(|id| self.stop_actor(id));
            }
        }
    }
}
