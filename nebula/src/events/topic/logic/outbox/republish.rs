//! The part of the [`Outbox`] that only bridges use.

use std::sync::Arc;

use tokio::sync::Notify;

use super::super::pacing::{self, Admission, FillLevel};
use super::{Outbox, RemoteSubscriber, WorkerGroup};
use crate::events::groups::logic::queue::GroupJob;
use crate::events::imports::logic::positions::Import;
use crate::events::publishing::logic::peer_queue::PeerQueue;
use crate::events::wire::frames::{EncodedEvent, Origin};

/// How an event of another cluster is [republished](crate::extend::events::OpaqueEvents::republish).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Delivery {
    /// No node of this cluster has published the event. All receivers get it.
    New,
    /// Another node may have published the event. Subscribers get it unless they have it already.
    /// Queue groups cannot deduplicate, and skip it.
    Replay,
    /// The event is the last one of its key. Subscribers get it unless they have it or a newer one,
    /// and it is retained for later subscriptions. Queue groups skip it.
    Retained,
}

/// Where a republished event comes from, and who gets it.
pub(crate) struct Imported<'a> {
    pub(crate) origin: Origin,
    pub(crate) cluster: Option<&'a str>,
    pub(crate) delivery: Delivery,
    /// Whether the event replaces the retained one of its key.
    pub(crate) retains: bool,
}

impl Outbox {
    /// Whether an imported event of this length [has to wait](pacing) for a receiver.
    pub(crate) fn must_delay_import(
        &mut self,
        key: &[u8],
        length: usize,
        admission: Admission,
    ) -> bool {
        if !admission.isolates_receivers {
            return !self.has_capacity_for(key, length, admission.may_wait);
        }

        // Subscribers of other keys count too, because their events wait behind this one.
        let peers =
            self.peers.values_mut().map(|RemoteSubscriber { queue, receiver_state, .. }| {
                let has_capacity = queue.has_capacity(length) || !queue.filter.matches(key);
                (receiver_state, FillLevel::new(has_capacity, queue.is_half_empty()))
            });

        for group in self.groups.values_mut() {
            group.is_hung |= admission.is_overdue && !group.queue.has_capacity(length);
        }
        let is_feed_waiting = self.feeds.values().any(PeerQueue::is_half_empty);
        let groups = self.groups.values_mut().filter(|group| !(group.is_hung && is_feed_waiting));
        let groups = groups.map(|WorkerGroup { queue, receiver_state, .. }| {
            (receiver_state, FillLevel::new(queue.has_capacity(length), queue.is_half_empty()))
        });

        pacing::must_wait(peers.chain(groups), admission.may_wait)
    }

    /// Like [`enqueue`](Self::enqueue), for an event with an origin. Only feeds and taps get
    /// `annotated_key`. Returns how many older events were dropped.
    pub(crate) fn republish(
        &mut self,
        event: &EncodedEvent,
        annotated_key: &[u8],
        import: Imported<'_>,
    ) -> u64 {
        let Imported { origin, cluster, delivery, retains } = import;
        let seq = self.next_seq;
        self.next_seq += 1;
        let mut dropped = 0;
        let imported = event.edit(|frame| frame.cluster = cluster);
        let key = event.key();
        let with_origin = imported.edit(|frame| frame.origin = Some(origin));
        for peer in self.peers.values_mut().filter(|peer| peer.queue.filter.matches(&key)) {
            dropped += peer.queue.push(seq, with_origin.clone(), None);
        }

        let annotate = |event: &EncodedEvent| {
            if key == annotated_key { event.clone() } else { event.with_key(annotated_key) }
        };
        for feed in self.feeds.values_mut() {
            dropped += feed.push_for_feed(seq, annotate(&with_origin));
        }

        if delivery == Delivery::New {
            for group in self.groups.values_mut() {
                let job = GroupJob::imported(imported.clone(), (origin.run, origin.seq));
                dropped += group.queue.push(job);
                group.wake.notify_one();
            }
            self.taps.iter().for_each(|tap| tap.send(&annotate(event)));
        }

        if !origin.is_retained {
            self.imports.advance(cluster, origin.run, origin.seq.saturating_add(1));
        }

        if retains {
            self.store.get_or_insert_default().retain_imported(seq, imported, annotated_key);
        }
        dropped
    }

    /// Queues an imported event for one group. Returns how many older ones were dropped.
    pub(crate) fn replay(&mut self, group: &str, event: EncodedEvent, origin: (u64, u64)) -> u64 {
        let Some(group) = self.groups.get_mut(group) else { return 0 };
        group.wake.notify_one();
        group.queue.push(GroupJob::imported(event, origin))
    }

    /// Begins an import, and sends its position to the receivers.
    pub(crate) fn begin_import(&mut self, cluster: &str, import: Import) {
        self.imports.0.insert(cluster.to_owned(), import);
        if self.send_queues().next().is_some() {
            self.report_missed(0);
        }
    }

    /// Opens the queue of a group that has no worker now. Returns `None` if it has a queue.
    pub(crate) fn open_group(&mut self, name: &str) -> Option<Arc<Notify>> {
        let wake = self.open_suspended_group(name)?;
        self.groups.get_mut(name)?.is_suspended = false;
        Some(wake)
    }

    /// Makes all subscribing nodes report `count` missed events.
    pub(crate) fn report_missed(&mut self, count: u64) {
        let seq = self.next_seq;
        self.send_queues_mut().for_each(|queue| queue.add_lost(seq, count));
        self.next_seq += 1;
        self.reports += 1;
    }
}
