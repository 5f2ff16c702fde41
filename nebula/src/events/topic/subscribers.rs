//! This node's subscriptions to one event type.
//!
//! A `LocalSubscription` is the buffer of one subscription: the receiver and local publishers push
//! into it, and the application's stream takes from it. `LocalSubscriptions` finds the
//! subscriptions that match a key.
//!
//! No application code runs under the locks of this file: events are decoded before locking, and
//! dropped after unlocking.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use macula::identity::NodeId;
use nebula_util::sync::Mutex;
use tokio::time::Instant;

use crate::call::reply::NodeRef;
use crate::contract::context::trace::TraceContext;
use crate::events::event::SharedEvent;
use crate::events::imports::logic::opaque_event::Observer;
use crate::events::outcomes::missed::Missed;
use crate::events::subscribing::logic::buffer::{BufferedEvent, SubscriptionBuffer};
use crate::events::wire::frames::EventFrame;
use crate::events::wire::interest::{KeySelection, NodeInterests};

/// An event for the subscriptions of this node.
#[derive(Clone, Copy)]
pub(crate) struct DeliveredEvent<'e> {
    pub(crate) publisher: &'e Arc<NodeRef>,
    /// The publisher's random run id, as in a `BatchHeader`.
    pub(crate) run: u64,
    pub(crate) seq: u64,
    pub(crate) key: &'e [u8],
    pub(crate) event: &'e SharedEvent,
    pub(crate) trace: Option<TraceContext>,
    pub(crate) cluster: Option<&'e str>,
    pub(crate) bytes: usize,
}

impl<'e> DeliveredEvent<'e> {
    /// An event whose `run` and `seq` are zero. Events from and to leaves need neither, and other
    /// callers set them afterwards.
    pub(crate) fn new(
        publisher: &'e Arc<NodeRef>,
        frame: &EventFrame<'e>,
        key: &'e [u8],
        event: &'e SharedEvent,
    ) -> Self {
        let bytes = key.len() + frame.body.len();
        let EventFrame { trace, cluster, .. } = *frame;
        Self { publisher, run: 0, seq: 0, key, event, trace, cluster, bytes }
    }

    pub(crate) fn to_buffered(self) -> BufferedEvent<SharedEvent> {
        let Self { seq, bytes, .. } = self;
        let (publisher, event) = (Arc::clone(self.publisher), Arc::clone(self.event));
        let (trace, cluster) = (self.trace.map(Box::new), self.cluster.map(Arc::from));
        BufferedEvent { publisher, seq, event, trace, cluster, bytes }
    }
}

/// Work that is deferred until all locks are released, because it runs application code: dropping
/// events and waking tasks.
#[derive(Default)]
pub(crate) struct DeferredWork {
    dropped: Vec<SharedEvent>,
    wakers: Vec<Waker>,
}

impl DeferredWork {
    /// Runs the deferred work. Returns the number of events that were dropped because a buffer was
    /// full.
    pub(crate) fn run(self) -> u64 {
        self.wakers.into_iter().for_each(Waker::wake);
        self.dropped.len() as u64
    }
}

/// A buffered event, or a report of missed events.
pub(crate) type BufferEntry = Result<BufferedEvent<SharedEvent>, Missed>;

/// The number of entries that a subscription takes from its buffer in one batch.
const TAKE_BATCH_SIZE: usize = 64;
/// The maximum total size of a subscription's buffered events, in bytes.
const BUFFER_BYTES: usize = 4 << 20;

/// A subscription.
pub(crate) struct LocalSubscription {
    pub(crate) key_selection: KeySelection,
    pub(crate) is_lossless: bool,
    /// The node whose events are excluded.
    pub(crate) excluded_node: Option<NodeId>,
    /// A callback that gets whole batches of undecoded events. If it is set, no event is buffered.
    observer: Option<Observer>,
    state: Mutex<SubscriptionState>,
}

struct SubscriptionState {
    buffer: SubscriptionBuffer<SharedEvent>,
    /// The task that waits for an event.
    waker: Option<Waker>,
    /// For each publisher whose retained events were fetched: its run id and the first sequence
    /// number to deliver.
    start_positions: BTreeMap<NodeId, (u64, u64)>,
    /// When `LocalSubscriptions::backlog` first found the buffer non-empty. Each read resets it.
    unread_since: Option<Instant>,
    is_closed: bool,
}

impl LocalSubscription {
    pub(crate) fn new(
        key_selection: KeySelection,
        is_lossless: bool,
        excluded_node: Option<NodeId>,
        max_events: usize,
    ) -> Self {
        let buffer = SubscriptionBuffer::new(max_events, BUFFER_BYTES, is_lossless);
        let state = Mutex::new(SubscriptionState {
            buffer,
            waker: None,
            start_positions: BTreeMap::new(),
            unread_since: None,
            is_closed: false,
        });
        Self { key_selection, is_lossless, excluded_node, observer: None, state }
    }

    /// A subscription whose callback gets whole batches, so that its buffer stays unused.
    pub(crate) fn with_observer(observer: Observer) -> Self {
        Self { observer: Some(observer), ..Self::new(KeySelection::default(), false, None, 1) }
    }

    /// Buffers the events that are not excluded. Returns whether any event was buffered.
    pub(crate) fn push<'e>(
        &self,
        events: impl IntoIterator<Item = &'e DeliveredEvent<'e>>,
        deferred: &mut DeferredWork,
    ) -> bool {
        if self.observer.is_some() {
            return false;
        }

        let mut state = self.state.lock();
        let mut accepted = false;
        for event @ &DeliveredEvent { publisher, run, seq, .. } in events {
            // The fetched retained events already stand for the events before the start position.
            let start = state.start_positions.get(&publisher.id);
            let is_before_start =
                start.is_some_and(|&(start_run, first)| start_run == run && seq < first);
            if self.excluded_node == Some(publisher.id) || is_before_start {
                continue;
            }
            state.buffer.push(event.to_buffered(), &mut deferred.dropped);
            accepted = true;
        }

        if accepted {
            deferred.wakers.extend(state.waker.take());
        }
        accepted
    }

    pub(crate) fn push_missed(&self, missed: Missed, deferred: &mut DeferredWork) {
        let mut state = self.state.lock();
        state.buffer.push_missed(missed, &mut deferred.dropped);
        deferred.wakers.extend(state.waker.take());
    }

    /// Seeds the subscription with retained events. `start_positions` has each publisher's run id
    /// and the first sequence number to deliver.
    pub(crate) fn seed_retained(
        &self,
        start_positions: BTreeMap<NodeId, (u64, u64)>,
        retained: Vec<BufferedEvent<SharedEvent>>,
        evictions: Vec<Missed>,
    ) {
        let first =
            start_positions.iter().map(|(publisher, (_, next))| (*publisher, *next)).collect();
        let mut state = self.state.lock();
        let replaced = state.buffer.seed_retained(&first, retained, evictions);
        state.start_positions.extend(start_positions);
        drop(state);
        // Dropping an event runs application code, so the lock is released first.
        drop(replaced);
    }

    /// Runs `work` under the buffer's lock, so it must drop no event.
    pub(crate) fn with_buffer<R>(
        &self,
        work: impl FnOnce(&mut SubscriptionBuffer<SharedEvent>) -> R,
    ) -> R {
        work(&mut self.state.lock().buffer)
    }

    /// Moves the next events and losses into `prefetched`, which must be empty. Returns whether the
    /// buffer was full, or `None` at the end of the stream.
    pub(crate) fn poll_take(
        &self,
        cx: &mut Context<'_>,
        prefetched: &mut VecDeque<BufferEntry>,
    ) -> Poll<Option<bool>> {
        let mut state = self.state.lock();
        state.unread_since = None;
        let was_full = state.buffer.is_full();
        prefetched.extend(std::iter::from_fn(|| state.buffer.pop()).take(TAKE_BATCH_SIZE));

        if !prefetched.is_empty() {
            return Poll::Ready(Some(was_full));
        }
        if state.is_closed {
            return Poll::Ready(None);
        }

        match &mut state.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }

    /// Closes the subscription. Buffered events are still delivered.
    fn close(&self, deferred: &mut DeferredWork) {
        let mut state = self.state.lock();
        state.is_closed = true;
        deferred.wakers.extend(state.waker.take());
    }
}

/// The subscriptions to one event type, indexed by key.
#[derive(Default)]
pub(crate) struct LocalSubscriptions {
    /// The union of all subscriptions' keys and patterns, which is announced to the publishers.
    pub(crate) interests: NodeInterests,
    /// All subscriptions by id. Each is also in one of the next three indexes, according to its
    /// filter.
    all: BTreeMap<u64, Arc<LocalSubscription>>,
    /// Subscriptions to all events.
    unfiltered: BTreeMap<u64, Arc<LocalSubscription>>,
    /// Subscriptions with exact keys only.
    by_key: BTreeMap<Bytes, BTreeMap<u64, Arc<LocalSubscription>>>,
    /// Subscriptions with patterns.
    with_patterns: BTreeMap<u64, Arc<LocalSubscription>>,
    /// Subscriptions that apply backpressure to publishers.
    lossless: BTreeMap<u64, Arc<LocalSubscription>>,
    next_id: u64,
    is_closed: bool,
}

impl LocalSubscriptions {
    /// Adds a subscription, and returns its id. `None` after [`close`](Self::close).
    pub(crate) fn add(&mut self, subscriber: &Arc<LocalSubscription>) -> Option<u64> {
        if self.is_closed {
            return None;
        }

        let id = self.next_id;
        self.next_id += 1;
        self.interests.add(&subscriber.key_selection, subscriber.is_lossless);
        if subscriber.is_lossless {
            self.lossless.insert(id, Arc::clone(subscriber));
        }
        self.all.insert(id, Arc::clone(subscriber));

        let KeySelection { is_filtered, keys, patterns } = &subscriber.key_selection;
        if !is_filtered {
            self.unfiltered.insert(id, Arc::clone(subscriber));
        } else if !patterns.is_empty() {
            self.with_patterns.insert(id, Arc::clone(subscriber));
        } else {
            for key in keys {
                self.by_key.entry(key.clone()).or_default().insert(id, Arc::clone(subscriber));
            }
        }
        Some(id)
    }

    /// Removes a subscription. Returns whether the publishers' filters should be narrowed.
    pub(crate) fn remove(&mut self, id: u64) -> bool {
        let Some(subscriber) = self.all.remove(&id) else { return false };
        let narrows_filter =
            self.interests.remove(&subscriber.key_selection, subscriber.is_lossless);
        self.lossless.remove(&id);
        self.unfiltered.remove(&id);
        self.with_patterns.remove(&id);

        for key in &subscriber.key_selection.keys {
            if let Some(key_subscriptions) = self.by_key.get_mut(key) {
                key_subscriptions.remove(&id);
                if key_subscriptions.is_empty() {
                    self.by_key.remove(key);
                }
            }
        }
        narrows_filter
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// The number of buffered entries, and the longest time for which a buffer has not been read.
    /// That time counts from the first call that finds the buffer non-empty.
    pub(crate) fn backlog(&self, now: Instant) -> (u64, Duration) {
        self.all.values().fold((0, Duration::ZERO), |(events, longest), subscriber| {
            let mut state = subscriber.state.lock();
            let unread = state.buffer.len() as u64;
            let since = if unread > 0 { *state.unread_since.get_or_insert(now) } else { now };
            (events + unread, longest.max(now.saturating_duration_since(since)))
        })
    }

    pub(crate) fn observers(&self) -> Vec<Observer> {
        self.unfiltered.values().filter_map(|one| one.observer.clone()).collect()
    }

    /// The number of subscriptions with patterns.
    pub(crate) fn pattern_subscription_count(&self) -> usize {
        self.with_patterns.len()
    }

    fn wants_all_keys(&self) -> bool {
        !self.unfiltered.is_empty()
    }

    /// Whether any subscription matches this key.
    pub(crate) fn wants(&self, key: &[u8]) -> bool {
        self.wants_all_keys() || self.filtering_for(key).next().is_some()
    }

    /// Whether any subscription accepts events with this key from this publisher.
    pub(crate) fn wants_from(&self, publisher: NodeId, key: &[u8]) -> bool {
        let mut all = self.all.values();
        all.any(|candidate| {
            candidate.excluded_node != Some(publisher) && candidate.key_selection.matches(key)
        })
    }

    /// Whether a full lossless subscription is applying backpressure to this publisher.
    pub(crate) fn is_blocked(&self, publisher: NodeId) -> bool {
        let mut lossless = self.lossless.values();
        lossless.any(|candidate| {
            candidate.excluded_node != Some(publisher) && candidate.state.lock().buffer.is_full()
        })
    }

    /// Delivers events to the matching subscriptions. Returns how many events reached at least one
    /// subscription.
    pub(crate) fn deliver(
        &self,
        events: &[DeliveredEvent<'_>],
        deferred: &mut DeferredWork,
    ) -> usize {
        let mut accepted_all = false;
        for subscriber in self.unfiltered.values() {
            accepted_all |= subscriber.push(events, deferred);
        }

        if self.by_key.is_empty() && self.with_patterns.is_empty() {
            return if accepted_all { events.len() } else { 0 };
        }

        let mut delivered = 0;
        for event in events {
            let mut accepted = accepted_all;
            for subscriber in self.filtering_for(event.key) {
                accepted |= subscriber.push([event], deferred);
            }
            delivered += usize::from(accepted);
        }
        delivered
    }

    /// Reports a loss to all subscriptions.
    pub(crate) fn push_missed(&self, missed: &Missed, deferred: &mut DeferredWork) {
        self.all.values().for_each(|subscriber| subscriber.push_missed(missed.clone(), deferred));
    }

    /// Reports a loss to the subscriptions that match this key.
    pub(crate) fn push_missed_for_key(
        &self,
        key: &[u8],
        missed: &Missed,
        deferred: &mut DeferredWork,
    ) {
        let recipients = self.unfiltered.values().chain(self.filtering_for(key));
        recipients.for_each(|subscriber| subscriber.push_missed(missed.clone(), deferred));
    }

    /// Closes all subscriptions on node shutdown.
    pub(crate) fn close(&mut self, deferred: &mut DeferredWork) {
        self.is_closed = true;
        self.all.values().for_each(|subscriber| subscriber.close(deferred));
    }

    /// The subscriptions with keys or patterns that want events with this key.
    fn filtering_for(&self, key: &[u8]) -> impl Iterator<Item = &Arc<LocalSubscription>> {
        let by_key = self.by_key.get(key).into_iter().flat_map(BTreeMap::values);
        let with_patterns = self.with_patterns.values();
        by_key.chain(with_patterns.filter(move |subscriber| subscriber.key_selection.matches(key)))
    }
}
