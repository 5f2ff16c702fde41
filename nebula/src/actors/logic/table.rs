//! The actors of one service on one node, and their mailboxes.
//!
//! Guarantee: each key has one *turn*, the exclusive right to use or activate its actor, which is
//! held until [`Table::finish`]. A key stays in the table from before its admission until its actor is
//! deactivated, so no other node sees it as free in between.
//!
//! The life of a key:
//!
//! 1. `arrive` inserts its entry, and gives the first call the turn without an actor.
//! 2. The turn's holder gets the key admitted (`placement.rs`), and loads the actor.
//! 3. `finish` passes the turn and the actor to the next waiter, or stores the actor as idle.
//! 4. `deactivate` marks the entry. Once the actor is unused, `next_deactivation` hands it out for
//!    `on_leave`, and `finish` without an actor removes the entry, unless calls wait for a new
//!    actor.
//!
//! An entry's *id* is its index in `slots`, and is reused after its removal. `deactivation.rs` and
//! `placement.rs` have further methods of the table.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hashlink::LinkedHashSet;

use super::deactivation::LeaveReason;
use super::entry::Entry;
use super::mailbox::Waiter;
use super::placement::Placement;
use crate::contract::info::sticky_key::StickyKey;

/// How many actors beyond the node's limit may still be deactivating.
const MAX_EXCESS_DEACTIVATING: usize = 1024;
/// The interval of [`Table::tick`]. Calls read no clock, and use the time of the last tick.
pub(crate) const TICK: Duration = Duration::from_millis(250);

/// Iteration order is never used: lists are built from [`Table::entries`].
#[allow(clippy::disallowed_types)]
type KeyIndex = std::collections::HashMap<Arc<str>, u32>;

/// The settings of a keyed service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) max_objects: usize,
    pub(crate) idle_timeout: Duration,
    /// Maximum number of calls that wait for one actor.
    pub(crate) mailbox: usize,
    pub(crate) reactivates: bool,
}

impl Settings {
    pub(crate) const DEFAULT: Self = Self {
        max_objects: 100_000,
        idle_timeout: Duration::from_secs(600),
        mailbox: 1024,
        reactivates: false,
    };
}

/// Whether the service accepts calls on this node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Availability {
    Serving,
    /// The service is expected back soon, so it keeps the actors that no other node asks for.
    Suspended,
    Stopped,
}

/// The outcome for an incoming call.
#[derive(Debug)]
pub(crate) enum Arrival<O> {
    /// The call has exclusive access to this entry (its turn). If there is no actor, the call must
    /// get the key [admitted](Table::admit), and activate one.
    Turn(u32, Option<O>),
    Queued,
    NotServing,
    /// The key belongs to another node, or is about to move there.
    Moving,
    /// The mailbox is full, or the call would miss its deadline. It may be retried after this
    /// delay.
    Overloaded(Duration),
    /// The node is at its actor limit, and no actor is idle.
    TableFull,
}

/// `O` is an actor, and `W` a queued call.
pub(crate) struct Table<O, W> {
    pub(super) settings: Settings,
    /// The time of the last tick.
    pub(super) now: Duration,
    pub(super) availability: Availability,
    /// When the service last began to serve.
    pub(super) serving_since: Duration,
    /// Set while a stopping node serves only its own calls. It then gets keys only as a last resort.
    pub(crate) is_local_only: bool,
    /// See [`take_wakeup`](Self::take_wakeup).
    pub(super) needs_wakeup: bool,
    pub(super) placement: Placement,
    /// The id of each key.
    ids: KeyIndex,
    pub(super) slots: Vec<Option<Entry<O, W>>>,
    /// The ids of the empty `slots`.
    vacant: Vec<u32>,
    /// The actors without a running or queued call, least recently used first.
    idle: LinkedHashSet<u32>,
    /// The number of entries with `deactivation_reason`.
    pub(crate) deactivating_count: usize,
    /// Entries whose actors await deactivation. May contain duplicates.
    pub(super) deactivations: VecDeque<u32>,
}

impl<O, W: Waiter> Table<O, W> {
    /// Creates a table that accepts no calls yet.
    pub(crate) fn new() -> Self {
        Self {
            settings: Settings::DEFAULT,
            now: Duration::ZERO,
            availability: Availability::Stopped,
            serving_since: Duration::ZERO,
            is_local_only: false,
            needs_wakeup: false,
            placement: Placement::default(),
            ids: KeyIndex::new(),
            slots: Vec::new(),
            vacant: Vec::new(),
            idle: LinkedHashSet::new(),
            deactivating_count: 0,
            deactivations: VecDeque::new(),
        }
    }

    pub(crate) fn set_settings(&mut self, settings: Settings) {
        self.settings = settings;
    }

    pub(crate) fn set_availability(&mut self, availability: Availability) {
        if std::mem::replace(&mut self.availability, availability) == availability {
            return;
        }

        self.needs_wakeup = true;
        match availability {
            Availability::Serving => self.serving_since = self.now,
            Availability::Suspended => {}
            Availability::Stopped => {
                (0..self.slots.len() as u32)
                    .for_each(|id| self.deactivate(id, LeaveReason::Stopped));
            }
        }
    }

    pub(crate) fn availability(&self) -> Availability {
        self.availability
    }

    pub(crate) fn serves(&self) -> bool {
        self.availability == Availability::Serving
    }

    /// Sets the time, and deactivates actors that have been idle for too long.
    pub(crate) fn tick(&mut self, now: Duration) {
        self.now = now;

        // A call is stamped with the last tick, so an actor's idle time may be a tick too long.
        let limit = self.settings.idle_timeout.saturating_add(TICK);
        while let Some(id) = self.idle.front().copied()
            && self.entry(id).is_some_and(|entry| entry.idle_time(now) >= limit)
        {
            self.deactivate(id, LeaveReason::Idle);
        }
    }

    /// Handles a call. `waiter` is called if the call must wait.
    pub(crate) fn arrive(&mut self, key: &str, waiter: impl FnOnce() -> W) -> Arrival<O> {
        if !self.serves() {
            return Arrival::NotServing;
        }

        let now = self.now;
        let Some(id) = self.find(key) else { return self.insert(key, StickyKey::of(key)) };
        let arrival = self.acquire_or_enqueue(id, waiter);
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
            self.acquire_or_enqueue(id, || waiter)
        } else {
            Arrival::Moving
        }
    }

    /// Takes exclusive access to a key that is not in the table, in order to activate it.
    pub(crate) fn reserve(&mut self, key: &str, key_hash: StickyKey) -> Option<u32> {
        let is_new = self.serves() && self.find(key).is_none();
        match is_new.then(|| self.insert(key, key_hash))? {
            Arrival::Turn(id, _) => Some(id),
            _ => None,
        }
    }

    /// Gives the caller the turn if the actor is unused, and otherwise queues it in the mailbox.
    #[inline]
    fn acquire_or_enqueue(&mut self, id: u32, waiter: impl FnOnce() -> W) -> Arrival<O> {
        let now = self.now;
        let capacity = self.settings.mailbox;
        let Some(entry) = self.entry(id) else { return Arrival::Moving };
        let deactivation_reason = entry.deactivation_reason;

        if deactivation_reason.is_none()
            && let Some(actor) = entry.actor.take()
        {
            return Arrival::Turn(id, Some(actor));
        }

        // Only a key that moves rejects the call. For any other reason, the call waits for a new
        // activation. That includes `Stopped`, since the service serves again.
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

    /// Releases exclusive access to an entry, returning the actor to the table unless it was
    /// deactivated. Returns the next queued call to get access, and its actor.
    #[inline]
    pub(crate) fn finish(&mut self, id: u32, actor: Option<O>) -> Option<(W, Option<O>)> {
        let now = self.now;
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
                Some((waiter, Some(actor)))
            }
            // The actor is gone but a waiter is left, so the entry starts over.
            (Some(waiter), None) => {
                entry.is_deactivation_awaited = false;
                if entry.deactivation_reason.take().is_some() {
                    self.deactivating_count -= 1;
                }
                self.unadmit(id);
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

    /// Whether, since the last call, the lease or the availability has changed, a waiting activation
    /// was rejected, the last misplaced actor has gone, or the table has become empty.
    pub(crate) fn take_wakeup(&mut self) -> bool {
        std::mem::take(&mut self.needs_wakeup)
    }

    pub(crate) fn find(&self, key: &str) -> Option<u32> {
        self.ids.get(key).copied()
    }

    /// Whether the key has an actor, or one that is being loaded.
    pub(crate) fn is_active(&mut self, key: &str) -> bool {
        let entry = self.find(key).and_then(|id| self.entry(id));
        entry.is_some_and(|entry| entry.is_admitted && entry.deactivation_reason.is_none())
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

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry<O, W>> {
        self.slots.iter().flatten()
    }

    pub(crate) fn entry(&mut self, id: u32) -> Option<&mut Entry<O, W>> {
        self.slots.get_mut(id as usize)?.as_mut()
    }

    /// Adds an entry and returns its turn. At the actor limit, this evicts the actor that was idle
    /// longest.
    #[cold]
    fn insert(&mut self, key: &str, key_hash: StickyKey) -> Arrival<O> {
        if !self.may_own(key_hash) {
            return Arrival::Moving;
        }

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
        Arrival::Turn(id, None)
    }

    fn remove(&mut self, id: u32) {
        self.mark_used(id);
        self.unadmit(id);
        let Some(entry) = self.slots.get_mut(id as usize).and_then(Option::take) else { return };
        self.ids.remove(&entry.key);
        self.needs_wakeup |= self.ids.is_empty();
        self.vacant.push(id);
        self.deactivating_count -= usize::from(entry.deactivation_reason.is_some());
    }
}
