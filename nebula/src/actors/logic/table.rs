//! The actors of one service on one node, and their mailboxes.
//!
//! Guarantee: each key has one *turn*, the exclusive right to use or activate its actor, which is
//! held until [`Table::finish`]. A key stays in the table from before its claim until its actor is
//! deactivated, so no other node sees it as free in between.
//!
//! The life of a key:
//!
//! 1. `arrive` inserts its entry, and gives the first call the turn without an actor.
//! 2. The turn's holder claims the key from the other nodes (`claims.rs`), and loads the actor.
//! 3. `finish` passes the turn and the actor to the next waiter, or stores the actor as idle.
//! 4. `deactivate` marks the entry. Once the actor is unused, `next_deactivation` hands it out for
//!    `on_leave`, and `finish` without an actor removes the entry, unless calls wait for a new
//!    actor.
//!
//! An entry's *id* is its index in `slots`, and is reused after its removal. `deactivation.rs`,
//! `handoff.rs` and `held_shards.rs` have further methods of the table.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hashlink::LinkedHashSet;

use super::deactivation::LeaveReason;
use super::entry::Entry;
use super::held_shards::{CallChain, HeldShard};
use super::mailbox::Waiter;
use super::peers::{Member, Peers};

/// How many actors beyond the node's limit may still be deactivating.
const MAX_EXCESS_DEACTIVATING: usize = 1024;
/// The interval of [`Table::tick`]. Calls read no clock, and use the time of the last tick.
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// A gap of this length between two ticks means that the node has stalled.
const STALL_THRESHOLD: Duration = Duration::from_secs(2);

/// Iteration order is never used: lists are built from [`Table::entries`].
#[allow(clippy::disallowed_types)]
type KeyIndex = std::collections::HashMap<Arc<str>, u32>;

/// The settings of a keyed service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) max_objects: usize,
    pub(crate) idle_timeout: Duration,
    pub(crate) is_exclusive: bool,
    /// Maximum number of calls that wait for one actor.
    pub(crate) mailbox: usize,
    pub(crate) reactivates: bool,
}

impl Settings {
    pub(crate) const DEFAULT: Self = Self {
        max_objects: 100_000,
        idle_timeout: Duration::from_secs(600),
        is_exclusive: false,
        mailbox: 1024,
        reactivates: false,
    };
}

/// Whether the service accepts calls on this node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Availability {
    Serving,
    /// The service is expected back soon, so it keeps the actors that no other node claims.
    Suspended,
    Stopped,
}

/// The outcome for an incoming call.
#[derive(Debug)]
pub(crate) enum Arrival<O> {
    /// The call has exclusive access to this entry (its turn). If there is no actor, the call must
    /// [claim](Table::claim) the key and activate one.
    Turn(u32, Option<O>),
    Queued,
    NotServing,
    /// The key is about to move to another node.
    Moving,
    /// The mailbox is full, or the call would miss its deadline. It may be retried after this
    /// delay.
    Overloaded(Duration),
    /// The node is at its actor limit, and no actor is idle.
    TableFull,
}

/// `N` is a node id, `O` an actor, and `W` a queued call.
pub(crate) struct Table<N: Member, O, W> {
    /// This node's id and incarnation.
    pub(super) local_node: (N, u64),
    pub(super) settings: Settings,
    /// The time of the last tick.
    pub(super) now: Duration,
    pub(super) availability: Availability,
    /// Set while a stopping node serves only its own calls. It then outranks no other node.
    pub(crate) is_local_only: bool,
    /// Whether the peers that existed at startup have been discovered.
    pub(super) peers_discovered: bool,
    /// See [`take_wakeup`](Self::take_wakeup).
    pub(super) needs_wakeup: bool,
    /// Incremented when other nodes may have taken keys from this node. A peer's `cedes` flag is
    /// ignored in responses to claim requests from an earlier epoch.
    pub(super) epoch: u64,
    pub(super) peers: Peers<N>,
    /// The id of each key.
    ids: KeyIndex,
    pub(super) slots: Vec<Option<Entry<N, O, W>>>,
    /// The ids of the empty `slots`.
    vacant: Vec<u32>,
    /// The actors without a running or queued call, least recently used first.
    idle: LinkedHashSet<u32>,
    /// The number of entries with `deactivation_reason`.
    pub(crate) deactivating_count: usize,
    /// Entries whose actors await deactivation. May contain duplicates.
    pub(super) deactivations: VecDeque<u32>,
    /// The entries of an exclusive service that run a call or a loader, with its start.
    pub(super) busy: BTreeMap<u32, Duration>,
    /// The shards that this node keeps for their running calls. Empty while the service serves.
    pub(super) held_shards: Vec<HeldShard<N, W>>,
    /// When this node last renewed its incarnation, and last met a peer again.
    pub(super) renewed_at: Option<Duration>,
    pub(super) reconnected_at: Option<Duration>,
}

impl<N: Member, O, W: Waiter> Table<N, O, W> {
    /// Creates a table that accepts no calls yet. `local_node` is this node's id and incarnation.
    pub(crate) fn new(local_node: (N, u64)) -> Self {
        Self {
            local_node,
            settings: Settings::DEFAULT,
            now: Duration::ZERO,
            availability: Availability::Stopped,
            is_local_only: false,
            peers_discovered: false,
            needs_wakeup: false,
            epoch: 0,
            peers: Peers(Vec::new()),
            ids: KeyIndex::new(),
            slots: Vec::new(),
            vacant: Vec::new(),
            idle: LinkedHashSet::new(),
            deactivating_count: 0,
            deactivations: VecDeque::new(),
            busy: BTreeMap::new(),
            held_shards: Vec::new(),
            renewed_at: None,
            reconnected_at: None,
        }
    }

    /// Prepares a start of the service. No actor is activated before
    /// [`mark_peers_discovered`](Self::mark_peers_discovered).
    pub(crate) fn start(&mut self, local_node: (N, u64), settings: Settings) {
        self.local_node = local_node;
        self.settings = settings;
        self.peers_discovered = false;
    }

    pub(crate) fn set_availability(&mut self, availability: Availability) {
        let did_serve = self.serves();
        let before = std::mem::replace(&mut self.availability, availability);

        // Other nodes take over this node's keys while it is not serving.
        if did_serve != self.serves() {
            self.epoch += 1;
            self.peers.0.iter_mut().for_each(|peer| peer.has_ceded = false);
            if did_serve { self.hold_busy_shards() } else { self.release_all_shards() }
        }

        if availability == Availability::Stopped && before != availability {
            (0..self.slots.len() as u32).for_each(|id| self.stop_actor(id));
        }
    }

    pub(crate) fn availability(&self) -> Availability {
        self.availability
    }

    pub(crate) fn serves(&self) -> bool {
        self.availability == Availability::Serving
    }

    /// Whether this node keeps the keys for which it ranks higher than a peer.
    pub(super) fn defends_keys(&self) -> bool {
        self.serves() && !self.is_local_only
    }

    /// Sets the time, and deactivates actors that have been idle for too long.
    pub(crate) fn tick(&mut self, now: Duration) {
        let has_stalled = now.saturating_sub(self.now) >= STALL_THRESHOLD;
        self.now = now;
        if has_stalled && self.peers_discovered && !self.peers.0.is_empty() {
            self.record_reconnect();
        }

        self.peers.remove_expired(now);
        for shard in &mut self.held_shards {
            shard.delayed.retain(|waiter| !waiter.is_cancelled());
        }

        // A call is stamped with the last tick, so an actor's idle time may be a tick too long.
        let limit = self.settings.idle_timeout.saturating_add(TICK);
        while let Some(id) = self.idle.front().copied()
            && self.entry(id).is_some_and(|entry| entry.idle_time(now) >= limit)
        {
            self.deactivate(id, LeaveReason::Idle);
        }
    }

    /// Handles a call. `key_hash` is called for a new key, and `waiter` if the call must wait.
    pub(crate) fn arrive(
        &mut self,
        key: &str,
        key_hash: impl Fn() -> N::KeyHash,
        chain: &impl CallChain,
        mut waiter: impl FnMut() -> W,
    ) -> Arrival<O> {
        if !self.serves()
            && let Some(arrival) = self.delay(key_hash(), chain, &mut waiter)
        {
            return arrival;
        }

        let now = self.now;
        let Some(id) = self.find(key) else { return self.insert(key, key_hash()) };
        let arrival = self.acquire_or_enqueue(id, || chain.length(), waiter);
        if let (Arrival::Turn(..) | Arrival::Queued, Some(entry)) = (&arrival, self.entry(id)) {
            entry.touch(now, 1);
            self.mark_used(id);
        }
        arrival
    }

    /// Like [`arrive`](Self::arrive), but neither activates an actor nor keeps it alive.
    pub(crate) fn arrive_for_timer(&mut self, key: &str, waiter: W) -> Arrival<O> {
        let Some(id) = self.find(key).filter(|_| self.serves()) else { return Arrival::NotServing };
        if self.entry(id).is_some_and(|entry| entry.deactivation_reason.is_none()) {
            self.acquire_or_enqueue(id, || 0, || waiter)
        } else {
            Arrival::Moving
        }
    }

    /// Takes exclusive access to a key that is not in the table, in order to activate it.
    pub(crate) fn reserve(&mut self, key: &str, key_hash: N::KeyHash) -> Option<u32> {
        let is_new = self.serves() && self.find(key).is_none();
        match is_new.then(|| self.insert(key, key_hash))? {
            Arrival::Turn(id, _) => Some(id),
            _ => None,
        }
    }

    /// Gives the caller the turn if the actor is unused, and otherwise queues it in the mailbox.
    #[inline]
    fn acquire_or_enqueue(
        &mut self,
        id: u32,
        chain_length: impl FnOnce() -> u8,
        waiter: impl FnOnce() -> W,
    ) -> Arrival<O> {
        let now = self.now;
        let capacity = self.settings.mailbox;
        let Some(entry) = self.entry(id) else { return Arrival::Moving };
        let deactivation_reason = entry.deactivation_reason;

        if deactivation_reason.is_none()
            && let Some(actor) = entry.actor.take()
        {
            self.record_chain(id, chain_length);
            self.mark_busy(id);
            return Arrival::Turn(id, Some(actor));
        }

        // Only a key that moves rejects the call. For any other reason, the call waits for a new
        // activation. That includes `Stopped`, since a call gets here only if it may run.
        if deactivation_reason == Some(LeaveReason::Moved) {
            self.prioritize_deactivation(id);
            return Arrival::Moving;
        }

        if let Err(delay) = entry.mailbox.get_or_insert_default().admit(waiter(), capacity, now) {
            return Arrival::Overloaded(delay);
        }
        if deactivation_reason.is_some() {
            self.prioritize_deactivation(id);
        }

        Arrival::Queued
    }

    /// Adds the entry to the end of the idle list, unless it is in that list.
    #[inline]
    fn mark_idle(&mut self, id: u32) {
        if self.entry(id).is_some_and(|entry| !std::mem::replace(&mut entry.is_idle, true)) {
            self.idle.insert(id);
        }
    }

    /// Removes the entry from the idle list.
    #[inline]
    pub(super) fn mark_used(&mut self, id: u32) {
        if self.entry(id).is_some_and(|entry| std::mem::take(&mut entry.is_idle)) {
            self.idle.remove(&id);
        }
    }

    #[inline]
    fn record_chain(&mut self, id: u32, length: impl FnOnce() -> u8) {
        if self.settings.is_exclusive
            && let Some(entry) = self.entry(id)
        {
            entry.chain_length = length();
        }
    }

    /// Records that a call or a loader has started. Only an exclusive service tracks this.
    pub(super) fn mark_busy(&mut self, id: u32) {
        if self.settings.is_exclusive {
            self.busy.insert(id, self.now);
        }
    }

    /// Releases exclusive access to an entry, returning the actor to the table unless it was
    /// deactivated. Returns the next queued call to get access, and its actor.
    pub(crate) fn finish(&mut self, id: u32, actor: Option<O>) -> Option<(W, Option<O>)> {
        let next = self.pass_turn(id, actor);
        if let Some((waiter, _)) = &next {
            self.record_chain(id, || waiter.chain_length());
        }
        if self.holds_shards() {
            self.release_idle_shards();
        }
        next
    }

    #[inline]
    fn pass_turn(&mut self, id: u32, actor: Option<O>) -> Option<(W, Option<O>)> {
        let now = self.now;
        self.busy.remove(&id);
        let entry = self.entry(id)?;
        // The entry is in the idle list if only a timer has run, which does not count as use.
        if !entry.is_idle {
            entry.touch(now, 0);
        }

        // The deactivation has waited for this call. Queued calls keep waiting for the next actor.
        if actor.is_some() && entry.deactivation_reason.is_some() {
            entry.actor = actor;
            if entry.is_deactivation_awaited {
                self.deactivations.push_front(id);
            } else {
                self.deactivations.push_back(id);
            }
            return None;
        }

        match (entry.mailbox.as_mut().and_then(|mailbox| mailbox.pop()), actor) {
            (Some(waiter), Some(actor)) => {
                // Timers do not keep an actor alive, so it is idle if only timers wait.
                let is_timer = |waiter: &W| waiter.method_and_timeout().is_none();
                if is_timer(&waiter)
                    && entry.mailbox.iter().all(|rest| rest.waiters().all(is_timer))
                {
                    self.mark_idle(id);
                }
                self.mark_busy(id);
                Some((waiter, Some(actor)))
            }
            // The actor is gone but a waiter is left, so the entry starts over with a new claim.
            (Some(waiter), None) => {
                entry.claim_acks = Some(Vec::new());
                entry.is_deactivation_awaited = false;
                if entry.deactivation_reason.take().is_some() {
                    self.deactivating_count -= 1;
                }
                Some((waiter, None))
            }
            (None, Some(actor)) => {
                entry.actor = Some(actor);
                entry.mailbox = None;
                self.mark_idle(id);
                None
            }
            (None, None) => {
                self.remove(id);
                None
            }
        }
    }

    /// Whether, since the last call, the peers were discovered, a pending claim was rejected, the
    /// held shards changed or the table became empty.
    pub(crate) fn take_wakeup(&mut self) -> bool {
        std::mem::take(&mut self.needs_wakeup)
    }

    pub(crate) fn find(&self, key: &str) -> Option<u32> {
        self.ids.get(key).copied()
    }

    pub(crate) fn settings(&self) -> Settings {
        self.settings
    }

    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    /// Number of keys, including those whose actors are activating or deactivating.
    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry<N, O, W>> {
        self.slots.iter().flatten()
    }

    pub(crate) fn entry(&mut self, id: u32) -> Option<&mut Entry<N, O, W>> {
        self.slots.get_mut(id as usize)?.as_mut()
    }

    /// Adds an entry and returns its turn. At the actor limit, this evicts the actor that was idle
    /// longest.
    #[cold]
    fn insert(&mut self, key: &str, key_hash: N::KeyHash) -> Arrival<O> {
        let limit = self.settings.max_objects.min(u32::MAX as usize - MAX_EXCESS_DEACTIVATING);
        if self.len() >= limit + MAX_EXCESS_DEACTIVATING {
            return Arrival::TableFull;
        }

        if self.len() - self.deactivating_count >= limit {
            let Some(oldest) = self.idle.front().copied() else { return Arrival::TableFull };
            self.deactivate(oldest, LeaveReason::Crowded);
        }

        let id = self.vacant.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() as u32 - 1
        });
        let key = Arc::<str>::from(key);
        self.ids.insert(Arc::clone(&key), id);
        if let Some(slot) = self.slots.get_mut(id as usize) {
            *slot = Some(Entry::new(key, key_hash, self.now));
        }

        self.update_misplaced_keys(key_hash, 1);
        Arrival::Turn(id, None)
    }

    fn remove(&mut self, id: u32) {
        self.mark_used(id);
        let Some(entry) = self.slots.get_mut(id as usize).and_then(Option::take) else { return };
        self.ids.remove(&entry.key);
        self.needs_wakeup |= self.ids.is_empty();
        self.vacant.push(id);
        self.deactivating_count -= usize::from(entry.deactivation_reason.is_some());
        self.update_misplaced_keys(entry.key_hash, -1);
    }

    /// Adjusts the count of misplaced keys of each peer that outranks this node for the key.
    fn update_misplaced_keys(&mut self, key_hash: N::KeyHash, change: isize) {
        for peer in
            self.peers.0.iter_mut().filter(|peer| peer.id.outranks(self.local_node.0, key_hash))
        {
            peer.misplaced_keys = peer.misplaced_keys.saturating_add_signed(change);
        }
    }
}
