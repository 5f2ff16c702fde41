//! The actors of one service on one node, and their mailboxes.
//!
//! Guarantee: each key has one *turn*, the exclusive right to use or activate its actor, which is
//! held until [`Table::finish`]. A key stays in the table from before its claim until its actor is
//! deactivated, so no other node sees it as free in between.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hashlink::LinkedHashSet;

use super::peers::{Member, Peers};

/// Mailbox capacity of an actor.
pub(crate) const MAX_WAITING: usize = 64;
/// How many actors beyond the node's limit may still be deactivating.
const MAX_EXCESS_DEACTIVATING: usize = 1024;
/// The interval of [`Table::tick`]. Calls read no clock, and use the time of the last tick.
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// Length of a statistics window. An actor's calls are counted for the current and the previous
/// window.
const WINDOW_SECONDS: u64 = 10;

/// Iteration order is never used: lists are built from [`Table::entries`].
#[allow(clippy::disallowed_types)]
type KeyIndex = std::collections::HashMap<Arc<str>, u32>;

/// The reason for an actor's deactivation, passed to `on_leave`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum LeaveReason {
    /// The actor received no call within the [idle timeout](nebula::Service::idle_after).
    Idle,
    /// The node has [too many actors](nebula::Service::max_objects), and evicted the one that was
    /// idle longest.
    Crowded,
    /// The key moves to another node, or another node also had an actor for this key.
    Moved,
    /// The service no longer accepts calls on this node.
    Stopped,
}

impl LeaveReason {
    /// Whether queued calls must resolve the owner of the key again.
    #[inline]
    fn gives_up_key(self) -> bool {
        matches!(self, Self::Moved | Self::Stopped)
    }
}

/// The settings of a keyed service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) max_objects: usize,
    pub(crate) idle_after: Duration,
    pub(crate) is_exclusive: bool,
}

impl Settings {
    pub(crate) const DEFAULT: Self =
        Self { max_objects: 100_000, idle_after: Duration::from_secs(600), is_exclusive: false };
}

/// A call in a mailbox. Dropping it rejects the call.
pub(crate) trait Waiter {
    fn has_given_up(&self) -> bool;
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
    QueueFull,
    /// The node is at its actor limit, and no actor is idle.
    TableFull,
}

#[derive(Debug)]
pub(crate) struct Entry<N: Member, O, W> {
    pub(crate) key: Arc<str>,
    pub(super) place: N::Place,
    /// `None` while a call or a deactivation has exclusive access.
    object: Option<O>,
    /// The nodes that have agreed to the claim. `None` once the actor may be activated.
    pub(super) agreed: Option<Vec<N>>,
    queue: VecDeque<W>,
    pub(super) leaving: Option<LeaveReason>,
    /// Another node is waiting for the deactivation.
    is_wanted: bool,
    used: Duration,
    /// Call counts for the statistics window that contains `used`, and for the previous window.
    calls: [u32; 2],
}

impl<N: Member, O, W> Entry<N, O, W> {
    /// Number of running and queued calls.
    pub(crate) fn load(&self) -> usize {
        usize::from(self.object.is_none()) + self.queue.len()
    }

    /// Time since a call last started or finished.
    pub(crate) fn unused(&self, now: Duration) -> Duration {
        now.saturating_sub(self.used)
    }

    /// Number of calls in the last 10 to 20 seconds, and the length of that window.
    pub(crate) fn recent_calls(&self, now: Duration) -> (u32, Duration) {
        let [present, last] = self.calls_at(now);
        let began = Duration::from_secs(now.as_secs() / WINDOW_SECONDS * WINDOW_SECONDS);
        let span = now - began.saturating_sub(Duration::from_secs(WINDOW_SECONDS));
        (present.saturating_add(last), span.max(TICK))
    }

    fn calls_at(&self, now: Duration) -> [u32; 2] {
        let [present, _] = self.calls;
        match (now.as_secs() / WINDOW_SECONDS).wrapping_sub(self.used.as_secs() / WINDOW_SECONDS) {
            0 => self.calls,
            1 => [0, present],
            _ => [0, 0],
        }
    }

    fn touch(&mut self, now: Duration, calls: u32) {
        let [present, last] = self.calls_at(now);
        (self.calls, self.used) = ([present.saturating_add(calls), last], now);
    }
}

/// `N` is a node id, `O` an actor, and `W` a queued call.
pub(crate) struct Table<N: Member, O, W> {
    pub(super) me: (N, u64),
    pub(super) settings: Settings,
    pub(super) now: Duration,
    pub(super) serves: bool,
    /// Whether the peers that existed at startup have been discovered.
    pub(super) knows_peers: bool,
    /// Incremented when other nodes may have taken keys from this node. A peer's `cedes` flag is
    /// ignored in responses to claim requests from an earlier epoch.
    pub(super) epoch: u64,
    pub(super) peers: Peers<N>,
    ids: KeyIndex,
    pub(super) slots: Vec<Option<Entry<N, O, W>>>,
    vacant: Vec<u32>,
    /// The idle actors, least recently used first.
    idle: LinkedHashSet<u32>,
    /// The number of entries with `leaving`.
    leaving: usize,
    /// Entries whose actors await deactivation. May contain duplicates.
    endings: VecDeque<u32>,
}

impl<N: Member, O, W: Waiter> Table<N, O, W> {
    /// Creates a table that accepts no calls yet. `me` is this node's id and incarnation.
    pub(crate) fn new(me: (N, u64)) -> Self {
        Self {
            me,
            settings: Settings::DEFAULT,
            now: Duration::ZERO,
            serves: false,
            knows_peers: false,
            epoch: 0,
            peers: Peers(Vec::new()),
            ids: KeyIndex::new(),
            slots: Vec::new(),
            vacant: Vec::new(),
            idle: LinkedHashSet::new(),
            leaving: 0,
            endings: VecDeque::new(),
        }
    }

    /// Prepares a start of the service. No actor is activated before
    /// [`peers_are_known`](Self::peers_are_known).
    pub(crate) fn start(&mut self, me: (N, u64), settings: Settings) {
        (self.me, self.settings, self.knows_peers) = (me, settings, false);
    }

    /// Sets whether the service accepts calls here. If not, all actors are deactivated.
    pub(crate) fn set_serves(&mut self, serves: bool) {
        if std::mem::replace(&mut self.serves, serves) == serves {
            return;
        }
        // Other nodes take over this node's keys while it is not serving.
        if !cfg!(mutant = "ceded_keys_outlast_a_pause") {
            self.epoch += 1;
            self.peers.0.iter_mut().for_each(|peer| peer.has_ceded = false);
        }
        if !serves {
            (0..self.slots.len() as u32).for_each(|id| self.end(id, LeaveReason::Stopped));
        }
    }

    /// Sets the time, and deactivates actors that have been idle for too long.
    pub(crate) fn tick(&mut self, now: Duration) {
        self.now = now;
        self.peers.forget_old(now);
        let limit = self.settings.idle_after.saturating_add(TICK);
        while let Some(id) = self.idle.front().copied()
            && self.entry(id).is_some_and(|entry| entry.unused(now) >= limit)
        {
            self.end(id, LeaveReason::Idle);
        }
    }

    /// Handles a call. `place` is called for a new key, and `waiter` if the call must wait.
    pub(crate) fn arrive(
        &mut self,
        key: &str,
        place: impl FnOnce() -> N::Place,
        waiter: impl FnOnce() -> W,
    ) -> Arrival<O> {
        if !self.serves {
            return Arrival::NotServing;
        }
        let (now, Some(id)) = (self.now, self.find(key)) else { return self.insert(key, place()) };
        let Some(entry) = self.entry(id) else { return Arrival::Moving };
        if entry.leaving.is_none()
            && let Some(object) = entry.object.take()
        {
            entry.touch(now, 1);
            self.idle.remove(&id);
            return Arrival::Turn(id, Some(object));
        }
        if entry.leaving.is_some_and(LeaveReason::gives_up_key) {
            return Arrival::Moving;
        }
        if entry.queue.len() >= MAX_WAITING {
            entry.queue.retain(|waiter| !waiter.has_given_up());
        }
        if entry.queue.len() >= MAX_WAITING {
            return Arrival::QueueFull;
        }
        entry.touch(now, 1);
        entry.queue.push_back(waiter());
        Arrival::Queued
    }

    /// Releases exclusive access to an entry, returning the actor to the table unless it was
    /// deactivated. Returns the next queued call to get access, and its actor.
    pub(crate) fn finish(&mut self, id: u32, object: Option<O>) -> Option<(W, Option<O>)> {
        let now = self.now;
        let entry = self.entry(id)?;
        entry.touch(now, 0);
        if object.is_some() && entry.leaving.is_some() {
            entry.object = object;
            match entry.is_wanted {
                true => self.endings.push_front(id),
                false => self.endings.push_back(id),
            }
            return None;
        }
        match (entry.queue.pop_front(), object) {
            (Some(waiter), Some(object)) => Some((waiter, Some(object))),
            (Some(waiter), None) => {
                entry.agreed = Some(Vec::new());
                self.leaving -= usize::from(self.entry(id)?.leaving.take().is_some());
                Some((waiter, None))
            }
            (None, Some(object)) => {
                entry.object = Some(object);
                self.idle.insert(id);
                None
            }
            (None, None) => {
                self.remove(id);
                None
            }
        }
    }

    /// Deactivates an actor after its current call.
    pub(crate) fn end(&mut self, id: u32, reason: LeaveReason) {
        let Some(entry) = self.entry(id) else { return };
        let (earlier, is_idle) = (entry.leaving, entry.object.is_some());
        entry.leaving = earlier.filter(|earlier| earlier.gives_up_key()).or(Some(reason));
        if reason.gives_up_key() {
            entry.queue.clear();
        }
        if earlier.is_none() {
            self.leaving += 1;
            if is_idle {
                self.idle.remove(&id);
                self.endings.push_back(id);
            }
        }
    }

    /// Deactivates an actor that another node is waiting for, ahead of other pending deactivations.
    pub(super) fn end_first(&mut self, id: u32) {
        self.end(id, LeaveReason::Moved);
        if self.entry(id).is_some_and(|entry| !std::mem::replace(&mut entry.is_wanted, true)) {
            self.endings.push_front(id);
        }
    }

    /// Deactivates the idle actors for which `has_lost_lock` is true.
    pub(crate) fn end_unlocked(&mut self, has_lost_lock: impl Fn(&O) -> bool) {
        for id in 0..self.slots.len() as u32 {
            if self.entry(id).and_then(|entry| entry.object.as_ref()).is_some_and(&has_lost_lock) {
                self.end(id, LeaveReason::Moved);
            }
        }
    }

    pub(crate) fn has_endings(&self) -> bool {
        !self.endings.is_empty()
    }

    /// Takes exclusive access to the next actor to deactivate. Release it by calling
    /// [`finish`](Self::finish) without the actor.
    pub(crate) fn next_ending(&mut self) -> Option<(u32, O, LeaveReason)> {
        loop {
            let id = self.endings.pop_front()?;
            if let Some(entry) = self.entry(id)
                && let Some(reason) = entry.leaving
                && let Some(object) = entry.object.take()
            {
                return Some((id, object, reason));
            }
        }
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

    #[cold]
    fn insert(&mut self, key: &str, place: N::Place) -> Arrival<O> {
        let most = self.settings.max_objects.min(u32::MAX as usize - MAX_EXCESS_DEACTIVATING);
        if self.len() >= most + MAX_EXCESS_DEACTIVATING {
            return Arrival::TableFull;
        }
        if self.len() - self.leaving >= most {
            let Some(oldest) = self.idle.front().copied() else { return Arrival::TableFull };
            self.end(oldest, LeaveReason::Crowded);
        }
        let id = self.vacant.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() as u32 - 1
        });
        let key = Arc::<str>::from(key);
        self.ids.insert(Arc::clone(&key), id);
        if let Some(slot) = self.slots.get_mut(id as usize) {
            *slot = Some(Entry {
                key,
                place,
                object: None,
                agreed: Some(Vec::new()),
                queue: VecDeque::new(),
                leaving: None,
                is_wanted: false,
                used: self.now,
                calls: [1, 0],
            });
        }
        self.count_ahead(place, 1);
        Arrival::Turn(id, None)
    }

    fn remove(&mut self, id: u32) {
        let Some(entry) = self.slots.get_mut(id as usize).and_then(Option::take) else { return };
        self.ids.remove(&entry.key);
        self.vacant.push(id);
        self.leaving -= usize::from(entry.leaving.is_some());
        self.count_ahead(entry.place, -1);
    }

    fn count_ahead(&mut self, place: N::Place, change: isize) {
        for peer in self.peers.0.iter_mut().filter(|peer| peer.id.is_ahead(self.me.0, place)) {
            peer.keys_ahead = peer.keys_ahead.saturating_add_signed(change);
        }
    }
}
