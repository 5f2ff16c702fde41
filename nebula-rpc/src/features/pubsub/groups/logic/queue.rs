//! The publisher's queue for one event type and one queue group.
//!
//! An event that a worker cannot decode goes to another worker. If all other workers are busy, the
//! event waits, and later events overtake it.
//!
//! Limits: the same as for a [peer queue](crate::features::pubsub::publishing::logic::peer_queue). On overflow, the oldest events are
//! dropped. Events that a worker could not decode count towards [`MAX_IN_FLIGHT`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tokio::time::Instant;

use super::balancer::{WorkerBalancer, WorkerId};
use crate::features::pubsub::contract::HandleReply;
use crate::features::pubsub::outcomes::logic::receipt::{
    DeliveryOutcome, ReceiptSender, report_outcome,
};
use crate::features::pubsub::wire::batch::{MAX_BYTES, MAX_EVENTS};
use crate::features::pubsub::wire::event_set::EventSet;
use crate::features::pubsub::wire::frames::EncodedEvent;

/// The maximum number of workers that may be lost while handling the same event.
pub(crate) const MAX_FAILURES: u32 = 3;

/// An event to be dispatched to one worker.
#[derive(Debug)]
pub(crate) struct GroupJob {
    /// The order in which the jobs were appended to their queue.
    seq: u64,
    pub(crate) event: EncodedEvent,
    pub(crate) receipt: Option<ReceiptSender>,
    /// How many workers were lost while handling the event.
    pub(crate) failures: u32,
    /// The workers that could not decode the event.
    incompatible_workers: BTreeSet<WorkerId>,
    /// The most recent decoding error.
    pub(crate) error: String,
    /// Whether a worker may have handled the event.
    may_have_run: bool,
    /// Set by [`JobQueue::stamp`].
    pub(crate) queued_at: Option<Instant>,
    /// The run and the sequence number of an imported event at its original publisher.
    pub(crate) origin: Option<(u64, u64)>,
}

/// Why a worker did not report the outcome of an event.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DispatchFailure {
    /// The worker may have handled the event. If `timed_out` is set, the call timed out and the
    /// handler is still running.
    MayHaveRun { timed_out: bool },
    /// The worker never received the event.
    NotRun,
}

impl GroupJob {
    pub(crate) fn new(event: EncodedEvent, receipt: Option<ReceiptSender>) -> Self {
        Self {
            seq: 0,
            event,
            receipt,
            failures: 0,
            incompatible_workers: BTreeSet::new(),
            error: String::new(),
            may_have_run: false,
            queued_at: None,
            origin: None,
        }
    }

    pub(crate) fn imported(event: EncodedEvent, origin: (u64, u64)) -> Self {
        Self { origin: Some(origin), ..Self::new(event, None) }
    }

    /// Records that a worker could not decode the event.
    fn record_decode_failure(&mut self, worker: WorkerId, error: String) {
        self.incompatible_workers.insert(worker);
        self.error = error;
    }

    /// Reports the worker's outcome to the publisher. Returns the job if it must be redelivered.
    pub(crate) fn on_reply(
        mut self,
        worker: WorkerId,
        answer: Result<HandleReply, DispatchFailure>,
        is_idempotent: bool,
    ) -> Option<Self> {
        let delivery = match answer {
            Ok(HandleReply::Done) => Some(DeliveryOutcome::Done),
            Ok(HandleReply::Failed(error)) => Some(DeliveryOutcome::Failed(error)),
            Ok(HandleReply::Unreadable(error)) => {
                self.record_decode_failure(worker, error);
                None
            }
            Ok(HandleReply::Busy) | Err(DispatchFailure::NotRun) => None,
            Err(DispatchFailure::MayHaveRun { timed_out }) => {
                self.may_have_run = true;
                self.failures += 1;
                let is_final = timed_out || !is_idempotent || self.failures >= MAX_FAILURES;
                is_final.then_some(DeliveryOutcome::Unknown)
            }
        };
        if let Some(delivery) = delivery {
            report_outcome(self.receipt, delivery);
            return None;
        }
        if let Some(receipt) = self.receipt.as_ref().filter(|_| !self.may_have_run) {
            receipt.mark_queued();
        }
        Some(self)
    }

    /// Reports to the publisher that the event will not be dispatched any more.
    pub(crate) fn abandon(self) {
        self.report_failure(DeliveryOutcome::NotDelivered);
    }

    /// Reports to the publisher that no worker can decode the event.
    pub(crate) fn fail_as_undecodable(mut self) {
        let error = std::mem::take(&mut self.error);
        self.report_failure(DeliveryOutcome::Failed(error));
    }

    fn report_failure(self, delivery: DeliveryOutcome) {
        report_outcome(
            self.receipt,
            if self.may_have_run { DeliveryOutcome::Unknown } else { delivery },
        );
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.receipt.as_ref().is_some_and(ReceiptSender::is_withdrawn)
    }
}

/// The events waiting to be dispatched to a group's workers.
#[derive(Debug, Default)]
pub(crate) struct JobQueue {
    /// Sorted by number.
    jobs: VecDeque<GroupJob>,
    next_seq: u64,
    bytes: usize,
    /// Jobs that some workers could not decode, by number. They count as in flight.
    undecodable: BTreeMap<u64, GroupJob>,
    /// The number of dequeued jobs that have not finished.
    in_flight: usize,
    in_flight_bytes: usize,
    /// Jobs that were dropped on overflow, until the dispatcher has recorded them.
    pub(crate) dropped: u64,
    /// Events that were lost before they reached this bridge, until the dispatcher has recorded them.
    pub(crate) missed: u64,
    /// The imported events that are queued or in flight.
    pub(crate) unsettled: EventSet,
    /// How many of them are in flight at each worker, which may have left the directory since.
    pub(crate) imports_in_flight: BTreeMap<WorkerId, usize>,
}

/// The maximum number of events that a node has in flight to the workers of a group.
const MAX_IN_FLIGHT: usize = 1024;
/// The maximum total size of in-flight events, in bytes. A single event may exceed it.
const MAX_IN_FLIGHT_BYTES: usize = 64 << 20;

impl JobQueue {
    /// Whether an event of this length fits without dropping others.
    pub(crate) fn has_capacity(&self, length: usize) -> bool {
        self.jobs.is_empty() || (self.jobs.len() < MAX_EVENTS && self.bytes + length <= MAX_BYTES)
    }

    /// Whether the queue exceeds its limits by less than half, which small batches of leaves may use.
    pub(crate) fn has_reserve(&self) -> bool {
        self.jobs.len() < MAX_EVENTS * 3 / 2 && self.bytes < MAX_BYTES * 3 / 2
    }

    /// Whether publishers that wait for capacity should resume.
    pub(crate) fn is_half_empty(&self) -> bool {
        self.jobs.len() <= MAX_EVENTS / 2 && self.bytes <= MAX_BYTES / 2
    }

    /// Whether all jobs are finished.
    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.in_flight == 0
    }

    /// The number of jobs that no worker has.
    pub(crate) fn backlog(&self) -> usize {
        self.jobs.len() + self.undecodable.len()
    }

    /// The number of jobs that were sent to a worker, which has not replied.
    pub(crate) fn dispatched(&self) -> usize {
        self.in_flight - self.undecodable.len()
    }

    /// Sets the time of the new jobs, so that publishing reads no clock.
    pub(crate) fn stamp(&mut self, now: Instant) {
        let new = self.jobs.iter_mut().rev().take_while(|job| job.queued_at.is_none());
        new.for_each(|job| job.queued_at = Some(now));
    }

    /// When the oldest job of the backlog was queued.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.undecodable.values().next().or(self.jobs.front())?.queued_at
    }

    /// Appends a job. Returns how many older ones were dropped to make room.
    pub(crate) fn push(&mut self, job: GroupJob) -> u64 {
        let mut dropped = 0;
        // Jobs that were admitted beyond the limits stay, unless this one needs their room.
        let (max_jobs, max_bytes) = (MAX_EVENTS.max(self.jobs.len()), MAX_BYTES.max(self.bytes));
        while self.jobs.len() >= max_jobs || self.bytes + job.event.len() > max_bytes {
            let Some(oldest) = self.jobs.pop_front() else { break };
            self.bytes -= oldest.event.len();
            self.settle(oldest.origin);
            oldest.abandon();
            dropped += 1;
        }
        self.dropped += dropped;
        self.append(job);
        dropped
    }

    /// Whether a batch of a hub that stops fits. In a rolling restart, one hub may get the full
    /// queues of several others.
    pub(crate) fn has_capacity_for_handover(&self) -> bool {
        self.jobs.len() < 6 * MAX_EVENTS && self.bytes < 6 * MAX_BYTES
    }

    /// Appends a job for which the caller has checked the capacity.
    pub(crate) fn append(&mut self, mut job: GroupJob) {
        job.seq = self.next_seq;
        self.next_seq += 1;
        if let Some((run, seq)) = job.origin {
            self.unsettled.insert(run, seq..seq.saturating_add(1));
        }
        self.bytes += job.event.len();
        self.jobs.push_back(job);
    }

    /// Records that a worker has replied to an imported event.
    pub(crate) fn on_import_reply(&mut self, worker: WorkerId) {
        match self.imports_in_flight.get_mut(&worker) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.imports_in_flight.remove(&worker)),
        }
    }

    /// Records that the job with this origin will not be dispatched again.
    pub(crate) fn settle(&mut self, origin: Option<(u64, u64)>) {
        if let Some((run, seq)) = origin {
            self.unsettled.remove(run, seq..seq.saturating_add(1));
        }
    }

    /// Removes the imported events of these runs that no worker has, for another bridge to replay.
    pub(crate) fn withdraw(&mut self, runs: &BTreeSet<u64>) -> EventSet {
        let mut withdrawn = EventSet::default();
        self.jobs.retain(|job| {
            let Some((run, seq)) = job.origin.filter(|(run, _)| runs.contains(run)) else {
                return true;
            };
            self.bytes -= job.event.len();
            self.unsettled.remove(run, seq..seq.saturating_add(1));
            withdrawn.insert(run, seq..seq.saturating_add(1));
            false
        });
        withdrawn
    }

    /// Removes the events that no worker has. Those whose receipts are awaited stay unless `all`
    /// is set, which makes their outcome unknown.
    pub(crate) fn take_backlog(&mut self, all: bool) -> VecDeque<EncodedEvent> {
        let stays =
            |job: &GroupJob| !all && job.receipt.as_ref().is_some_and(ReceiptSender::is_awaited);
        let mut taken: VecDeque<_>;
        (self.jobs, taken) = std::mem::take(&mut self.jobs).into_iter().partition(stays);
        self.bytes = self.jobs.iter().map(|job| job.event.len()).sum();
        while all && let Some((_, job)) = self.undecodable.pop_last() {
            self.finish(job.event.len());
            taken.push_front(job);
        }
        taken.retain(|job| job.receipt.as_ref().is_none_or(ReceiptSender::try_mark_sent));
        taken.into_iter().map(|job| job.event).collect()
    }

    /// Whether a job can be taken. Drops jobs at the front of the queue that their publishers have
    /// withdrawn.
    pub(crate) fn has_next(&mut self) -> bool {
        while let Some(job) = self.jobs.front() {
            if !job.is_withdrawn() {
                return self.in_flight < MAX_IN_FLIGHT
                    && self.in_flight_bytes < MAX_IN_FLIGHT_BYTES;
            }
            self.bytes -= job.event.len();
            self.jobs.pop_front();
        }
        false
    }

    /// Dequeues the next job.
    pub(crate) fn take(&mut self) -> Option<GroupJob> {
        let job = self.jobs.pop_front()?;
        self.bytes -= job.event.len();
        self.in_flight += 1;
        self.in_flight_bytes += job.event.len();
        Some(job)
    }

    /// Whether any job that some workers could not decode is waiting for another worker.
    pub(crate) fn has_undecodable(&self) -> bool {
        !self.undecodable.is_empty()
    }

    /// Dequeues the first job that can be redelivered now after a decode failure, and returns it
    /// with its new worker. The worker is `None` if the job is finished, because no other worker is
    /// left or the job was withdrawn.
    pub(crate) fn take_undecodable(
        &mut self,
        workers: &mut WorkerBalancer,
    ) -> Option<(GroupJob, Option<WorkerId>)> {
        let (seq, worker) = self.undecodable.iter().find_map(|(seq, job)| {
            let is_finished =
                workers.are_all_incompatible(&job.incompatible_workers) || job.is_withdrawn();
            let worker =
                if is_finished { None } else { workers.next_except(&job.incompatible_workers) };
            (is_finished || worker.is_some()).then_some((*seq, worker))
        })?;
        let mut job = self.undecodable.remove(&seq)?;
        // Keeps the set from growing much larger than the number of workers.
        job.incompatible_workers.retain(|worker| workers.contains(worker));
        if worker.is_none() {
            self.finish(job.event.len());
            self.settle(job.origin);
        }
        Some((job, worker))
    }

    /// Requeues an unfinished job at its original position, or in `undecodable` if a worker has
    /// failed to decode it.
    pub(crate) fn requeue(&mut self, job: GroupJob) {
        if !job.incompatible_workers.is_empty() {
            self.undecodable.insert(job.seq, job);
            return;
        }
        self.finish(job.event.len());
        self.bytes += job.event.len();
        self.jobs.insert(self.jobs.partition_point(|it| it.seq < job.seq), job);
    }

    /// Marks an in-flight job of this length as finished.
    pub(crate) fn finish(&mut self, length: usize) {
        self.in_flight -= 1;
        self.in_flight_bytes -= length;
    }

    /// Closes the queue because the group has no workers left. Returns how many jobs remained.
    pub(crate) fn close(&mut self) -> usize {
        let remaining = self.backlog();
        let undecodable = std::mem::take(&mut self.undecodable).into_values();
        let jobs = std::mem::take(&mut self.jobs).into_iter().chain(undecodable);
        jobs.for_each(GroupJob::abandon);
        self.bytes = 0;
        remaining
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use macula::identity::NodeId;
    use nebula_codec::Format;
    use tokio::time::Instant;

    use super::*;
    use crate::features::pubsub::outcomes::logic::receipt::receipt;

    /// A worker with a start time of `started` seconds.
    fn worker(node: u8, started: u64) -> WorkerId {
        let started = SystemTime::UNIX_EPOCH + Duration::from_secs(started);
        WorkerId { node: NodeId::from_bytes([node; 32]), started }
    }

    fn set(workers: &mut WorkerBalancer, now: &[WorkerId]) {
        workers.set(&now.iter().map(|id| (*id, Some(1))).collect());
    }

    fn event() -> EncodedEvent {
        let nothing = |_: &mut Vec<u8>| Ok::<(), ()>(());
        EncodedEvent::encode(Format::Cbor, None, 0, nothing, nothing).unwrap()
    }

    fn queue(events: u64) -> JobQueue {
        let mut queue = JobQueue::default();
        for _ in 0..events {
            queue.push(GroupJob::new(event(), None));
        }
        queue
    }

    #[test]
    fn job_evicts_only_one_from_a_queue_that_exceeds_its_limit() {
        let mut queue = JobQueue::default();
        (0..2 * MAX_EVENTS).for_each(|_| queue.append(GroupJob::new(event(), None)));
        assert_eq!(queue.push(GroupJob::new(event(), None)), 1);
    }

    /// Dispatches the next job to a worker that cannot decode it.
    fn fail_to_decode_next(queue: &mut JobQueue, worker: WorkerId) {
        let mut job = queue.take().unwrap();
        job.record_decode_failure(worker, "unknown variant".to_owned());
        queue.requeue(job);
    }

    /// Takes a job for redelivery after a decode failure. Returns its sequence number and its
    /// worker.
    fn take_again(
        queue: &mut JobQueue,
        workers: &mut WorkerBalancer,
    ) -> Option<(u64, Option<WorkerId>)> {
        queue.take_undecodable(workers).map(|(job, worker)| (job.seq, worker))
    }

    #[test]
    fn unreadable_event_waits_for_a_busy_worker_and_later_ones_go_first() {
        let (old, new) = (worker(0, 0), worker(1, 0));
        let (mut queue, mut workers) = (queue(3), WorkerBalancer::default());
        set(&mut workers, &[old, new]);
        workers.finished(new, false);
        for _ in 0..2 {
            assert_eq!(workers.next(), Some(old));
            fail_to_decode_next(&mut queue, old);
            workers.finished(old, true);
            assert_eq!(take_again(&mut queue, &mut workers), None);
        }
        assert!(queue.has_next() && queue.has_undecodable());
        assert_eq!((workers.next(), queue.take().unwrap().seq), (Some(old), 2));
        workers.finished(new, true);
        assert_eq!(take_again(&mut queue, &mut workers), Some((0, Some(new))));
        assert_eq!(take_again(&mut queue, &mut workers), Some((1, Some(new))));
        assert!(!queue.has_undecodable() && !queue.is_idle());
    }

    #[test]
    fn event_fails_when_no_remaining_worker_can_decode_it() {
        let (mut queue, mut workers) = (queue(1), WorkerBalancer::default());
        set(&mut workers, &[worker(0, 0), worker(1, 0)]);
        fail_to_decode_next(&mut queue, worker(0, 0));
        // The job waits while there is no worker, and is offered to the same node after an upgrade.
        set(&mut workers, &[]);
        assert_eq!(take_again(&mut queue, &mut workers), None);
        set(&mut workers, &[worker(0, 9)]);
        let (mut job, next) = queue.take_undecodable(&mut workers).unwrap();
        assert_eq!(next, Some(worker(0, 9)));
        job.record_decode_failure(worker(0, 9), "unknown variant".to_owned());
        queue.requeue(job);
        assert!(!queue.is_idle());
        assert_eq!(take_again(&mut queue, &mut workers), Some((0, None)));
        assert!(queue.is_idle());
    }

    #[test]
    fn event_waits_for_a_busy_worker_however_many_cannot_read_it() {
        for old in [3, 4, 40] {
            let (mut queue, mut workers) = (queue(1), WorkerBalancer::default());
            set(&mut workers, &(0..=old).map(|node| worker(node, 0)).collect::<Vec<_>>());
            workers.finished(worker(old, 0), false);
            assert_eq!(workers.next(), Some(worker(0, 0)));
            fail_to_decode_next(&mut queue, worker(0, 0));
            for node in 1..old {
                let (mut job, next) = queue.take_undecodable(&mut workers).unwrap();
                assert_eq!(next, Some(worker(node, 0)));
                job.record_decode_failure(worker(node, 0), "unknown variant".to_owned());
                queue.requeue(job);
            }
            assert_eq!(take_again(&mut queue, &mut workers), None);
            workers.finished(worker(old, 0), true);
            assert_eq!(take_again(&mut queue, &mut workers), Some((0, Some(worker(old, 0)))));
        }
    }

    #[test]
    fn only_current_workers_are_tracked() {
        let (mut queue, mut workers) = (queue(1), WorkerBalancer::default());
        set(&mut workers, &[worker(0, 0), worker(1, 0)]);
        workers.finished(worker(1, 0), false);
        fail_to_decode_next(&mut queue, worker(0, 0));
        for start in 1..100 {
            set(&mut workers, &[worker(0, start), worker(1, 0)]);
            let (mut job, next) = queue.take_undecodable(&mut workers).unwrap();
            assert_eq!(next, Some(worker(0, start)));
            job.record_decode_failure(worker(0, start), "unknown variant".to_owned());
            queue.requeue(job);
        }
        assert!(queue.undecodable[&0].incompatible_workers.len() <= 2);
    }

    /// The outcome reported to the publisher after `end` has finished the job.
    #[allow(clippy::disallowed_methods)]
    async fn reported_outcome(
        may_have_run: bool,
        end: impl FnOnce(JobQueue, GroupJob),
    ) -> DeliveryOutcome {
        let (sender, receipt) = receipt();
        let mut queue = queue(1);
        let mut job = queue.take().unwrap();
        (job.receipt, job.may_have_run) = (Some(sender), may_have_run);
        end(queue, job);
        receipt.wait(Instant::now()).await
    }

    #[tokio::test]
    async fn publisher_learns_that_a_worker_may_have_handled_the_event() {
        for (may_have_run, expected) in
            [(false, DeliveryOutcome::NotDelivered), (true, DeliveryOutcome::Unknown)]
        {
            let is_left = |mut queue: JobQueue, job| {
                queue.requeue(job);
                queue.close();
            };
            assert_eq!(reported_outcome(may_have_run, is_left).await, expected);
            let is_left_and_unreadable = |mut queue: JobQueue, mut job: GroupJob| {
                job.record_decode_failure(worker(0, 0), "unknown variant".to_owned());
                queue.requeue(job);
                queue.close();
            };
            assert_eq!(reported_outcome(may_have_run, is_left_and_unreadable).await, expected);
            let is_dropped = |mut queue: JobQueue, job| {
                queue.requeue(job);
                let later = || GroupJob::new(event(), None);
                assert_eq!((0..MAX_EVENTS).map(|_| queue.push(later())).sum::<u64>(), 1);
            };
            assert_eq!(reported_outcome(may_have_run, is_dropped).await, expected);
        }
        let is_unreadable = |_, mut job: GroupJob| {
            job.record_decode_failure(worker(0, 0), "unknown variant".to_owned());
            job.fail_as_undecodable();
        };
        let expected = DeliveryOutcome::Failed("unknown variant".to_owned());
        assert_eq!(reported_outcome(false, is_unreadable).await, expected);
        assert_eq!(reported_outcome(true, is_unreadable).await, DeliveryOutcome::Unknown);
    }

    #[test]
    fn unreadable_events_are_among_those_that_are_left() {
        let mut queue = queue(3);
        fail_to_decode_next(&mut queue, worker(0, 0));
        assert_eq!((queue.close(), queue.has_undecodable()), (3, false));
    }
}
