//! A hub's replicas of the [stores](EventStore) of all publishers of one type, which its leaves read.
//!
//! Every hub has every event under the publisher's sequence number, so a reader can continue at
//! another hub. The log of a departed publisher stays for the leaves that were offline.
//!
//! Terms:
//!
//! - A *run* is one process of a publisher, and numbers its events from 1. It has one replica here.
//! - A replica is *archived* once its publisher has departed and its recent events were compacted.
//!   The oldest archived replicas are *evicted*, that is removed entirely.
//! - A [`Reader`] is one subscription of a leaf, with its position in each run.
//! - A [`Trigger`] names what a reader waits for. Changes record the triggers that they fire, and
//!   `SharedLog::write` then wakes the readers.
//!
//! Events arrive through `append` (a publisher's batches) and `merge` (anti-entropy).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::event_store::CompactedLog;

use super::reader::{Reader, Trigger};
use crate::events::retained::logic::store::{EventStore, MAX_BYTES_FOR_LEAVES};
use crate::events::subscribing::logic::sequence::BatchSequencer;
use crate::events::wire::batch::{BATCH_BYTES, EventBatch, MAX_BYTES};
use crate::events::wire::cursor::EventCursor;
use crate::events::wire::frames;
use crate::events::wire::frames::{EncodedEvent, loss_marker_count};
use crate::events::wire::key_bytes::SortedKey;
use crate::events::wire::leaf_protocol::{
    Append, Loss, MAX_OPEN_RUNS, Millis, PagePart, Run, Segment, Tail, before, owner,
};

/// How long an event stays among the recent events, before it is compacted.
pub(crate) const MAX_AGE: Duration = Duration::from_secs(300);
const MAX_RUNS: usize = EventCursor::MAX_RUNS / 2 + MAX_ARCHIVED;
/// The limits of all archived logs together.
const MAX_ARCHIVED: usize = 256;
const MAX_ARCHIVED_BYTES: usize = 2 * MAX_BYTES_FOR_LEAVES;

#[derive(Debug, Default)]
pub(crate) struct EventLog {
    /// By run id.
    replicas: BTreeMap<u64, Replica>,
    /// The time of the last event whose whole log was evicted.
    pub(crate) forgotten_at: Option<Millis>,
    /// The runs that were evicted last. Any other run without a replica may still arrive.
    evicted: CompactedLog<u64, ()>,
    /// The triggers that changes have fired, until their readers are woken.
    pub(crate) fired: BTreeSet<Trigger>,
}

#[derive(Debug)]
struct Replica {
    run: Run,
    log: EventStore,
    sequencer: BatchSequencer,
    has_departed: bool,
}

impl Replica {
    /// Whether the log has advanced beyond its initial position.
    fn has_started(&self) -> bool {
        self.log.next() > 1
    }

    /// Whether the publisher is gone, and only retained events and records of losses remain. The
    /// log then serves only the subscriptions that are older than its last event.
    fn is_archived(&self) -> bool {
        self.has_departed && self.log.recent.is_empty()
    }

    /// Whether the reader is behind in this log. A reader skips an archived log that ended before
    /// it subscribed. It then has no position, so it gets the retained events if the publisher
    /// returns.
    fn has_unread(&self, reader: &Reader) -> bool {
        let position = reader.positions.get(&self.run.id).copied();
        position.unwrap_or(1) < self.log.next()
            && (position.is_some()
                || !self.is_archived()
                || reader.existed_at(self.log.last_event_at))
    }
}

impl EventLog {
    pub(crate) fn has_capacity_for(&self, run: u64) -> bool {
        self.replicas.len() < MAX_RUNS || self.replicas.contains_key(&run)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.replicas.is_empty() && self.forgotten_at.is_none()
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = (&Run, &EventStore)> {
        self.replicas.values().filter(|r| r.has_started()).map(|r| (&r.run, &r.log))
    }

    pub(crate) fn get(&self, run: u64) -> Option<&EventStore> {
        self.replicas.get(&run).filter(|replica| replica.has_started()).map(|replica| &replica.log)
    }

    /// The positions of a reader that has read everything: each run with its next sequence number.
    pub(crate) fn head(&self) -> Vec<(u64, u64)> {
        let current = self.replicas.iter().filter(|(_, r)| !r.is_archived() && r.has_started());
        current.map(|(run, r)| (*run, r.log.next())).collect()
    }

    /// The runs of which the reader may get more events.
    pub(crate) fn open_runs(&self, reader: &Reader) -> Vec<u64> {
        let is_open = |replica: &&Replica| {
            (!replica.has_departed && replica.has_started()) || replica.has_unread(reader)
        };
        self.replicas.values().filter(is_open).map(|r| r.run.id).take(MAX_OPEN_RUNS).collect()
    }

    /// Calls `change` with the replica of `run`, which is created if needed. The replica is removed
    /// from `self` for the call, so that `change` can also modify the other replicas.
    ///
    /// Returns `None` if there are too many runs, or the id belongs to another publisher.
    /// `is_visible` says whether readers can see the change.
    fn update<R>(
        &mut self,
        run: Run,
        is_visible: bool,
        change: impl FnOnce(&mut Self, &mut Replica) -> Option<R>,
    ) -> Option<R> {
        let id = run.id;
        let is_foreign = self.replicas.get(&id).is_some_and(|r| r.run.publisher != run.publisher);
        if is_foreign || !self.has_capacity_for(id) {
            return None;
        }

        let mut replica = self.replicas.remove(&id).unwrap_or_else(|| Replica {
            run,
            log: EventStore::for_leaves(),
            sequencer: BatchSequencer::default(),
            has_departed: false,
        });
        // A run that starts or resumes changes the open runs, which concern all readers.
        if is_visible && (replica.log.next() == 1 || replica.is_archived()) {
            self.fired.insert(Trigger::ALL);
        }
        let result = change(self, &mut replica);
        self.replicas.insert(id, replica);
        result
    }

    /// Applies a batch from its publisher. Returns the next expected sequence number, or `None` if
    /// the publisher must reopen its session.
    pub(crate) fn append(&mut self, publisher: NodeId, append: Append, now: Millis) -> Option<u64> {
        let Append { source, head, events, .. } = append;
        let run = Run { id: head.run, publisher, source };

        // Numbers that the batch skips count as lost events of unknown keys.
        let skip_to = |log: &mut EventStore, seq: u64| {
            log.skip_to(seq, now, Some((seq.saturating_sub(1), now))).then_some(Trigger::ALL)
        };
        let is_visible = true;
        self.update(run, is_visible, |others, replica| {
            for ordered in replica.sequencer.accept(EventBatch { head, events }).ok()? {
                let end = ordered.batch.head.end;
                for (seq, event) in frames::split(&ordered.batch.events) {
                    let is_marker = event.frame().is_none_or(|f| loss_marker_count(&f).is_some());
                    if !is_marker && (replica.log.next()..end).contains(&seq) {
                        others.fired.extend(skip_to(&mut replica.log, seq));
                        others.push(replica, event, now);
                    }
                }
                others.fired.extend(skip_to(&mut replica.log, end));
            }
            Some(replica.sequencer.next())
        })
    }

    /// Applies a segment of another replica, whose times `to_local` converts. Returns the next
    /// sequence number, unless the segment does not fit.
    pub(crate) fn merge(
        &mut self,
        run: Run,
        segment: Segment,
        to_local: impl Fn(Millis) -> Millis,
    ) -> Option<u64> {
        // Readers see nothing before the tail.
        let is_visible = matches!(segment, Segment::Tail(_));
        self.update(run, is_visible, |others, replica| {
            let log = &mut replica.log;
            let next = log.next();
            match segment {
                Segment::Losses(losses) => {
                    for (seq, key, loss) in losses.into_iter().filter(|(seq, ..)| *seq >= next) {
                        log.record_loss(seq, &key, Loss { at: to_local(loss.at), ..loss });
                    }
                }
                Segment::Retained(events) => {
                    for (seq, at, event) in events.into_iter().filter(|(seq, ..)| *seq >= next) {
                        let key = SortedKey(event.key());
                        log.retain(seq, to_local(at), event);
                        others.supersede(log, &key);
                    }
                }
                Segment::Tail(Tail { from, first, at, unkeyed_loss, events }) => {
                    // The segments cover the numbers from `from` on, so a replica that is further
                    // behind would be left with an unexplained gap.
                    let end = first.checked_add(events.len() as u64).filter(|_| from <= next)?;
                    let unkeyed_loss = unkeyed_loss.map(|(seq, at)| (seq, to_local(at)));
                    if log.skip_to(first, to_local(at), unkeyed_loss) {
                        others.fired.insert(Trigger::ALL);
                    }
                    for (_, (at, event)) in (first..end).zip(events).filter(|(seq, _)| *seq >= next)
                    {
                        others.push(replica, event, to_local(at));
                    }
                }
            }
            Some(replica.log.next())
        })
    }

    /// Appends an event to a replica that `update` has taken out, and fires its triggers.
    fn push(&mut self, to: &mut Replica, event: EncodedEvent, at: Millis) {
        let key = event.key();
        if to.run.source.own_keys {
            self.fired.extend(owner(&key).map(Trigger::owner));
        } else {
            self.fired.extend([Trigger::ANY_KEY, Trigger::key(&key)]);
        }

        to.log.push(to.log.next(), at, event);
        self.supersede(&mut to.log, &SortedKey(key));
    }

    /// Compares the event that `log` retains for `key` with those of the other replicas. Of two
    /// different values, the older is no longer retained.
    fn supersede(&mut self, log: &mut EventStore, key: &SortedKey) {
        let Some(new) = log.get(key).cloned() else { return };

        for other in self.replicas.values_mut() {
            let Some(known) = other.log.get(key) else { continue };
            if known.event.body() == new.event.body() {
                continue;
            }
            // Publish times come from the publishers' clocks. If a departed publisher's clock was
            // ahead, its event would keep winning, so an archived event also loses to a later
            // arrival.
            if known.time() <= new.time() || (other.is_archived() && known.at < new.at) {
                other.log.invalidate(key);
            } else {
                log.invalidate(key);
            }
        }
    }

    /// Whether another publisher has replaced this event. Logs are read one after the other, so the
    /// reader could otherwise end with the older value.
    fn is_superseded(&self, run: u64, event: &EncodedEvent) -> bool {
        let Some(time) = event.time() else { return false };
        let key = SortedKey(event.key());
        self.replicas.values().filter(|other| other.run.id != run).any(|other| {
            other.log.get(&key).is_some_and(|newest| {
                newest.time() > time
                    && !(other.is_archived() && newest.event.body() == event.body())
            })
        })
    }

    /// Compacts old events, notes which publishers have departed, and evicts the oldest archived
    /// logs.
    pub(crate) fn expire(&mut self, now: Millis, is_alive: impl Fn(&NodeId) -> bool) {
        // A node that restarts with the same id begins another run. Only its run with the latest
        // event counts as alive.
        let mut latest = BTreeMap::new();
        for (run, log) in self.runs() {
            let at = latest.entry(run.publisher).or_insert(Millis::MIN);
            *at = log.last_event_at.max(*at);
        }

        let mut archived = BTreeSet::new();
        for (run, replica) in &mut self.replicas {
            let Replica { run: Run { publisher, .. }, log, .. } = replica;
            log.expire(before(now, MAX_AGE));
            let is_replaced = log.next() > 1 && latest.get(publisher) > Some(&log.last_event_at);
            let has_departed = is_replaced || !is_alive(publisher);
            if std::mem::replace(&mut replica.has_departed, has_departed) != has_departed {
                self.fired.insert(Trigger::ALL);
            }
            if replica.is_archived() {
                let EventStore { last_event_at, retained, losses, .. } = &replica.log;
                archived.insert((*last_event_at, *run, retained.bytes() + losses.bytes()));
            }
        }

        // The newest archived logs stay, within the limits.
        let mut total = 0;
        for (index, (at, run, bytes)) in archived.into_iter().rev().enumerate() {
            total += bytes;
            if index >= MAX_ARCHIVED || total > MAX_ARCHIVED_BYTES {
                self.replicas.remove(&run);
                self.evicted.push(run, (), 0);
                self.evicted.pop_excess(MAX_RUNS, usize::MAX);
                self.forgotten_at = self.forgotten_at.max(Some(at));
            }
        }
    }

    /// Advances the reader by about one batch. If the result is empty, it is at the head. The
    /// reader forgets the evicted runs, so that its positions do not grow with each deployment.
    pub(crate) fn read(&self, reader: &mut Reader, now: Millis) -> Vec<PagePart> {
        let is_evicted =
            |run: &u64| self.evicted.get(run).is_some() && !self.replicas.contains_key(run);
        for (run, _) in reader.positions.extract_if(.., |run, _| is_evicted(run)) {
            // The position zero tells the leaf to forget the run too.
            reader.unreported.advance(run, 0);
        }

        let mut parts = Vec::new();
        let mut bytes = 0;
        // Round robin over the runs, with at most one part from each.
        let first = reader.next_run;
        for (run, replica) in self.replicas.range(first..).chain(self.replicas.range(..first)) {
            while replica.has_unread(reader) {
                // A read stops after about a batch, except the first, which covers all runs.
                if reader.start.is_some() && bytes >= BATCH_BYTES {
                    reader.next_run = *run;
                    return parts;
                }
                let (mut part, next) = replica.log.read(&replica.run, reader);
                reader.advance(&[(*run, next)]);
                part.events.retain(|event| !self.is_superseded(*run, event));
                if bytes >= MAX_BYTES {
                    part.not_kept += std::mem::take(&mut part.events).len() as u64;
                }
                bytes += part.events.iter().map(EncodedEvent::len).sum::<usize>();
                if part.missed > 0 || part.not_kept > 0 || !part.events.is_empty() {
                    parts.push(part);
                    break;
                }
            }
        }

        reader.start.get_or_insert(now);
        parts
    }

    /// Until one of these triggers fires, nothing that is appended concerns the reader.
    pub(crate) fn triggers(&self, reader: &Reader) -> Vec<Trigger> {
        let mut current = self.replicas.values().filter(|replica| !replica.is_archived());
        let can_filter = current.all(|replica| reader.can_compare_keys(&replica.run.source));
        let keys = if can_filter { &reader.keys[..] } else { &[Trigger::ANY_KEY] };
        [&[Trigger::ALL, Trigger::owner(&reader.name)], keys].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::wire::leaf_protocol::{Source, Subscribe};

    #[test]
    fn reader_forgets_evicted_runs_but_not_those_that_may_still_arrive() {
        const UNKNOWN: u64 = u64::MAX;
        let resume = Some((Duration::ZERO, vec![(UNKNOWN, 5)].into()));
        let request = Subscribe {
            absence: None,
            slot: 0,
            id: 1,
            event: String::new(),
            key_type: None,
            only: None,
            resume,
        };
        let mut reader = Reader::new("till", request, 0);
        let mut log = EventLog::default();

        for id in 0..2 * MAX_ARCHIVED as u64 {
            let now = id as Millis * 1000;
            let source = Source { name: "web".into(), key_type: None, own_keys: false };
            let run = Run { id, publisher: NodeId::from_bytes([1; 32]), source };
            let tail = Tail { from: 1, first: 2, at: now, unkeyed_loss: None, events: Vec::new() };
            log.merge(run, Segment::Tail(tail), |at| at);
            log.expire(now, |_| false);
            log.read(&mut reader, now);

            let changes = std::mem::take(&mut reader.unreported).positions();
            let evicted = id.checked_sub(MAX_ARCHIVED as u64).map(|evicted| (evicted, 0));
            assert_eq!(changes, Vec::from_iter(evicted.into_iter().chain([(id, 2)])));
        }
        assert_eq!(reader.positions.len(), MAX_ARCHIVED + 1);
        assert_eq!(reader.positions.get(&UNKNOWN), Some(&5));
    }
}
