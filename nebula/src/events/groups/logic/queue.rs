//! The publisher's queue for one event type and one queue group.
//!
//! An event that a worker cannot decode goes to another worker. If all other workers are busy, the
//! event waits, and later events overtake it.
//!
//! Limits: the same as for the queue of a subscribing node. On overflow, the oldest events are
//! dropped. Events that a worker could not decode count towards [`MAX_IN_FLIGHT`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use tokio::time::Instant;

use super::balancer::{WorkerBalancer, WorkerId};
use crate::events::contract::HandleReply;
use crate::events::outcomes::logic::ledger::{Loss, Outcome, settle};
use crate::events::outcomes::logic::receipt::ReceiptSender;
use crate::events::wire::batch::{MAX_BYTES, MAX_EVENTS};
use crate::events::wire::event_set::EventSet;
use crate::events::wire::frames::EncodedEvent;

/// The maximum number of workers that may be lost while handling the same event.
const MAX_LOST_WORKERS: u32 = 3;

/// An event to be dispatched to one worker.
#[derive(Debug, Default)]
pub(crate) struct GroupJob {
    /// The order in which the jobs were appended to their queue.
    seq: u64,
    pub(crate) event: EncodedEvent,
    receipt: Option<ReceiptSender>,
    /// How many workers were lost while they may have handled the event.
    lost_workers: u32,
    /// The workers that could not decode the event.
    incompatible_workers: BTreeSet<WorkerId>,
    /// The most recent decoding error.
    error: String,
    /// Set by [`JobQueue::stamp`].
    pub(crate) queued_at: Option<Instant>,
    /// The run and the sequence number of an imported event at its original publisher.
    pub(crate) origin: Option<(u64, u64)>,
}

/// Why a worker did not reply to an event or a probe.
#[derive(Debug)]
pub(crate) enum DispatchFailure {
    /// The handler may have run. After a timeout, it may still be running.
    MayHaveRun { timed_out: bool, error: String },
    /// The worker never received the event.
    NotRun,
    /// The worker's policy, which may be older than that of other nodes, denies this node.
    Denied(String),
}

pub(crate) type WorkerReply = Result<HandleReply, DispatchFailure>;

impl GroupJob {
    pub(crate) fn new(event: EncodedEvent, receipt: Option<ReceiptSender>) -> Self {
        Self { event, receipt, ..Self::default() }
    }

    pub(crate) fn imported(event: EncodedEvent, origin: (u64, u64)) -> Self {
        Self { origin: Some(origin), ..Self::new(event, None) }
    }

    fn is_withdrawn(&self) -> bool {
        self.receipt.as_ref().is_some_and(ReceiptSender::is_withdrawn)
    }

    /// Returns `false` if the publisher has withdrawn the event, which it cannot do afterwards.
    fn try_mark_sent(&self) -> bool {
        self.receipt.as_ref().is_none_or(ReceiptSender::try_mark_sent)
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
    /// The number of lost events and their last error, until the dispatcher has counted them.
    pub(crate) losses: BTreeMap<Loss, (u64, String)>,
    /// The imported events that are queued or in flight.
    pub(crate) unsettled: EventSet,
    /// How many of them are in flight at each worker, which may have left the directory since.
    pub(crate) imports_in_flight: BTreeMap<WorkerId, usize>,
}

/// The maximum number of events that a node has in flight to the workers of a group.
const MAX_IN_FLIGHT: usize = 1024;
/// The maximum total size of in-flight events, in bytes. A single event may exceed it.
const MAX_IN_FLIGHT_BYTES: usize = 64 << 20;

/// Which waiting events [`JobQueue::take_backlog`] removes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Waiting {
    /// Those whose receipt is not awaited.
    Unawaited,
    /// All, which makes the outcome of the awaited ones unknown.
    All,
}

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

    /// The number of jobs that no worker has, and that were not withdrawn.
    pub(crate) fn backlog(&self) -> usize {
        self.jobs.iter().chain(self.undecodable.values()).filter(|job| !job.is_withdrawn()).count()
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
        self.undecodable.values().chain(&self.jobs).find(|job| !job.is_withdrawn())?.queued_at
    }

    /// Appends a job. Returns how many older ones were dropped to make room.
    pub(crate) fn push(&mut self, job: GroupJob) -> u64 {
        let mut dropped = 0;
        // Jobs that were admitted beyond the limits stay, unless this one needs their room.
        let (max_jobs, max_bytes) = (MAX_EVENTS.max(self.jobs.len()), MAX_BYTES.max(self.bytes));
        while self.jobs.len() >= max_jobs || self.bytes + job.event.len() > max_bytes {
            let Some(oldest) = self.jobs.pop_front() else { break };
            self.bytes -= oldest.event.len();
            dropped += self.settle(oldest, Outcome::Lost(Loss::Overflow, None));
        }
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

    /// The only way in which a job ends on this node. Returns 1 if it counts as lost.
    fn settle(&mut self, job: GroupJob, outcome: Outcome<'_>) -> u64 {
        if let Some((run, seq)) = job.origin {
            self.unsettled.remove(run, seq..seq.saturating_add(1));
        }
        let Some(loss) = settle(job.receipt, outcome) else { return 0 };
        let error = if let Outcome::Lost(_, Some(error)) = outcome { error } else { "" };
        self.record_loss(loss, 1, error);
        1
    }

    pub(crate) fn record_loss(&mut self, loss: Loss, count: u64, error: &str) {
        let (total, last_error) = self.losses.entry(loss).or_default();
        // Capped, because a count may come from another cluster.
        *total = total.saturating_add(count).min(u32::MAX.into());
        error.clone_into(last_error);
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

    /// Removes the events that no worker has.
    pub(crate) fn take_backlog(&mut self, which: Waiting) -> VecDeque<EncodedEvent> {
        let all = which == Waiting::All;
        let stays =
            |job: &GroupJob| !all && job.receipt.as_ref().is_some_and(ReceiptSender::is_awaited);
        let mut taken: VecDeque<_>;
        (self.jobs, taken) = std::mem::take(&mut self.jobs).into_iter().partition(stays);
        self.bytes = self.jobs.iter().map(|job| job.event.len()).sum();
        while all && let Some((_, job)) = self.undecodable.pop_last() {
            self.end_flight(&job);
            taken.push_front(job);
        }
        taken.retain(GroupJob::try_mark_sent);
        taken.into_iter().map(|job| job.event).collect()
    }

    /// Whether a job would be dispatched if a worker were free.
    pub(crate) fn needs_worker(&self) -> bool {
        self.can_take() || !self.undecodable.is_empty()
    }

    fn can_take(&self) -> bool {
        !self.jobs.is_empty()
            && self.in_flight < MAX_IN_FLIGHT
            && self.in_flight_bytes < MAX_IN_FLIGHT_BYTES
    }

    /// Dequeues the next job for which a worker is free. Pass its reply to [`Self::on_reply`].
    pub(crate) fn next(&mut self, workers: &mut WorkerBalancer) -> Option<(GroupJob, WorkerId)> {
        loop {
            let (mut job, worker) =
                self.take_undecodable(workers).or_else(|| self.take(workers))?;
            match worker {
                Some(worker) if job.try_mark_sent() => {
                    if job.origin.is_some() {
                        *self.imports_in_flight.entry(worker).or_default() += 1;
                    }
                    return Some((job, worker));
                }
                Some(worker) => workers.finished(worker, true),
                None => {}
            }

            // No worker can decode the event, unless it was withdrawn, which is no loss.
            let error = std::mem::take(&mut job.error);
            self.end_flight(&job);
            self.settle(job, Outcome::Lost(Loss::Unreadable, Some(&error)));
        }
    }

    /// Dequeues the oldest job, with a free worker, or with `None` if the job was withdrawn.
    fn take(&mut self, workers: &mut WorkerBalancer) -> Option<(GroupJob, Option<WorkerId>)> {
        let is_withdrawn = self.jobs.front()?.is_withdrawn();
        let worker =
            if is_withdrawn { None } else { Some(self.can_take().then(|| workers.next())??) };

        let job = self.jobs.pop_front()?;
        self.bytes -= job.event.len();
        self.in_flight += 1;
        self.in_flight_bytes += job.event.len();
        Some((job, worker))
    }

    /// Dequeues the first job that can be redelivered now after a decode failure, and returns it
    /// with its new worker. The worker is `None` if no other is left, or the job was withdrawn.
    fn take_undecodable(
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
        Some((job, worker))
    }

    /// Settles a job in flight by its worker's reply, or requeues it.
    pub(crate) fn on_reply(
        &mut self,
        mut job: GroupJob,
        worker: WorkerId,
        reply: &WorkerReply,
        is_idempotent: bool,
    ) {
        match self.imports_in_flight.get_mut(&worker).filter(|_| job.origin.is_some()) {
            Some(1) => drop(self.imports_in_flight.remove(&worker)),
            Some(count) => *count -= 1,
            None => {}
        }

        let outcome = match reply {
            Ok(HandleReply::Done) => Outcome::Acknowledged,
            Ok(HandleReply::Failed(error)) => Outcome::Failed(error),
            Ok(HandleReply::Unreadable(error)) => {
                job.incompatible_workers.insert(worker);
                job.error.clone_from(error);
                return self.requeue(job);
            }
            Ok(HandleReply::Busy) | Err(DispatchFailure::NotRun | DispatchFailure::Denied(_)) => {
                return self.requeue(job);
            }
            Err(DispatchFailure::MayHaveRun { timed_out, error }) => {
                job.lost_workers += 1;
                if *timed_out || !is_idempotent {
                    Outcome::Lost(Loss::WithWorker, Some(error))
                } else if job.lost_workers >= MAX_LOST_WORKERS {
                    Outcome::Lost(Loss::GivenUp, Some(error))
                } else {
                    return self.requeue(job);
                }
            }
        };

        self.end_flight(&job);
        self.settle(job, outcome);
    }

    /// Requeues a job at its original position, or in `undecodable` if a worker could not decode it.
    fn requeue(&mut self, job: GroupJob) {
        // The publisher can withdraw only an event that has certainly not run.
        if let Some(receipt) = job.receipt.as_ref().filter(|_| job.lost_workers == 0) {
            receipt.mark_queued();
        }

        if job.incompatible_workers.is_empty() {
            self.end_flight(&job);
            self.bytes += job.event.len();
            self.jobs.insert(self.jobs.partition_point(|other| other.seq < job.seq), job);
        } else {
            self.undecodable.insert(job.seq, job);
        }
    }

    fn end_flight(&mut self, job: &GroupJob) {
        self.in_flight -= 1;
        self.in_flight_bytes -= job.event.len();
    }

    /// Tells the waiting publishers that all workers deny their events.
    pub(crate) fn note_denial(&self, reason: &Arc<str>) {
        let receipts = self.jobs.iter().filter_map(|job| job.receipt.as_ref());
        receipts.for_each(|receipt| receipt.note_denial(reason));
    }

    /// Drops the jobs that no worker has: all, or those that were queued `until` then.
    pub(crate) fn discard(&mut self, outcome: Outcome<'_>, until: Option<Instant>) {
        let is_due =
            |job: &GroupJob| until.is_none() || job.queued_at.is_some_and(|at| Some(at) <= until);
        while let Some(job) = self.jobs.pop_front_if(|job| is_due(job)) {
            self.bytes -= job.event.len();
            self.settle(job, outcome);
        }
        while let Some(entry) = self.undecodable.first_entry().filter(|entry| is_due(entry.get())) {
            let job = entry.remove();
            self.end_flight(&job);
            self.settle(job, outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use macula::identity::NodeId;
    use nebula_codec::Format;
    use tokio::time::Instant;

    use super::*;
    use crate::events::outcomes::logic::receipt::{DeliveryOutcome, Receipt, receipt};

    /// A worker with a start time of `started` seconds.
    fn worker(node: u8, started: u64) -> WorkerId {
        let started = SystemTime::UNIX_EPOCH + Duration::from_secs(started);
        WorkerId { node: NodeId::from_bytes([node; 32]), started }
    }

    fn set(workers: &mut WorkerBalancer, now: &[WorkerId]) {
        workers.set(&now.iter().map(|id| (*id, 1)).collect());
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

    const UNREADABLE: &str = "unknown variant";

    /// Dispatches the next job, whose worker cannot decode it. Returns that worker.
    fn fail_to_decode_next(queue: &mut JobQueue, workers: &mut WorkerBalancer) -> WorkerId {
        let (job, worker) = queue.next(workers).unwrap();
        workers.finished(worker, true);
        queue.on_reply(job, worker, &Ok(HandleReply::Unreadable(UNREADABLE.into())), false);
        worker
    }

    /// The sequence number and the worker of the next job.
    fn next(queue: &mut JobQueue, workers: &mut WorkerBalancer) -> Option<(u64, WorkerId)> {
        queue.next(workers).map(|(job, worker)| (job.seq, worker))
    }

    fn losses(queue: &JobQueue) -> Vec<(Loss, u64)> {
        queue.losses.iter().map(|(loss, (count, _))| (*loss, *count)).collect()
    }

    #[test]
    fn unreadable_event_waits_for_a_busy_worker_and_later_ones_go_first() {
        let (old, new) = (worker(0, 0), worker(1, 0));
        let (mut queue, mut workers) = (queue(3), WorkerBalancer::default());
        set(&mut workers, &[old, new]);
        workers.finished(new, false);
        for _ in 0..2 {
            assert_eq!(fail_to_decode_next(&mut queue, &mut workers), old);
        }
        assert_eq!(next(&mut queue, &mut workers), Some((2, old)));
        assert!(queue.next(&mut workers).is_none() && queue.needs_worker());

        workers.finished(new, true);
        assert_eq!(next(&mut queue, &mut workers), Some((0, new)));
        assert_eq!(next(&mut queue, &mut workers), Some((1, new)));
        assert!(!queue.needs_worker() && !queue.is_idle());
    }

    #[test]
    fn event_fails_when_no_remaining_worker_can_decode_it() {
        let (mut queue, mut workers) = (queue(1), WorkerBalancer::default());
        set(&mut workers, &[worker(0, 0), worker(1, 0)]);
        fail_to_decode_next(&mut queue, &mut workers);

        // The job waits while there is no worker, and is offered to the same node after an upgrade.
        set(&mut workers, &[]);
        assert_eq!(next(&mut queue, &mut workers), None);
        set(&mut workers, &[worker(0, 9)]);
        assert_eq!(fail_to_decode_next(&mut queue, &mut workers), worker(0, 9));
        assert!(!queue.is_idle());

        assert_eq!(next(&mut queue, &mut workers), None);
        assert!(queue.is_idle());
        assert_eq!(losses(&queue), [(Loss::Unreadable, 1)]);
    }

    #[test]
    fn event_waits_for_a_busy_worker_however_many_cannot_read_it() {
        for old in [3, 4, 40] {
            let (mut queue, mut workers) = (queue(1), WorkerBalancer::default());
            set(&mut workers, &(0..=old).map(|node| worker(node, 0)).collect::<Vec<_>>());
            workers.finished(worker(old, 0), false);
            for node in 0..old {
                assert_eq!(fail_to_decode_next(&mut queue, &mut workers), worker(node, 0));
            }
            assert_eq!(next(&mut queue, &mut workers), None);
            workers.finished(worker(old, 0), true);
            assert_eq!(next(&mut queue, &mut workers), Some((0, worker(old, 0))));
        }
    }

    #[test]
    fn only_current_workers_are_tracked() {
        let (mut queue, mut workers) = (queue(1), WorkerBalancer::default());
        for start in 0..100 {
            set(&mut workers, &[worker(0, start), worker(1, 0)]);
            workers.finished(worker(1, 0), false);
            assert_eq!(fail_to_decode_next(&mut queue, &mut workers), worker(0, start));
        }
        assert!(queue.undecodable[&0].incompatible_workers.len() <= 2);
    }

    /// The ways in which a queued job is lost, each with the publisher's outcome if it has not run.
    type End = (Loss, DeliveryOutcome, fn(&mut JobQueue, &mut WorkerBalancer));
    fn ends() -> [End; 4] {
        const CLOSED: Outcome<'_> = Outcome::Lost(Loss::NoReceiver, None);
        [
            (Loss::NoReceiver, DeliveryOutcome::NotDelivered, |queue, _| {
                queue.discard(CLOSED, None)
            }),
            (Loss::NoReceiver, DeliveryOutcome::NotDelivered, |queue, workers| {
                if queue.backlog() > 0 {
                    fail_to_decode_next(queue, workers);
                }
                queue.discard(CLOSED, None);
            }),
            (Loss::Overflow, DeliveryOutcome::NotDelivered, |queue, _| {
                for _ in 0..MAX_EVENTS {
                    queue.push(GroupJob::new(event(), None));
                }
            }),
            (Loss::Unreadable, DeliveryOutcome::Failed(UNREADABLE.into()), |queue, workers| {
                if queue.backlog() > 0 {
                    fail_to_decode_next(queue, workers);
                }
                assert!(queue.next(workers).is_none());
            }),
        ]
    }

    fn queue_with_receipt() -> (JobQueue, WorkerBalancer, Receipt) {
        let (sender, receipt) = receipt();
        let (mut queue, mut workers) = (JobQueue::default(), WorkerBalancer::default());
        queue.push(GroupJob::new(event(), Some(sender)));
        set(&mut workers, &[worker(0, 0)]);
        (queue, workers, receipt)
    }

    fn lose_worker(queue: &mut JobQueue, workers: &mut WorkerBalancer, is_idempotent: bool) {
        let lost = DispatchFailure::MayHaveRun { timed_out: false, error: String::new() };
        let (job, worker) = queue.next(workers).unwrap();
        queue.on_reply(job, worker, &Err(lost), is_idempotent);
    }

    #[tokio::test]
    #[allow(clippy::disallowed_methods)]
    async fn lost_event_is_counted_and_its_publisher_learns_whether_it_may_have_run() {
        for may_have_run in [false, true] {
            for (loss, outcome, end) in ends() {
                let (mut queue, mut workers, receipt) = queue_with_receipt();
                if may_have_run {
                    lose_worker(&mut queue, &mut workers, true);
                }
                end(&mut queue, &mut workers);

                let expected = if may_have_run { DeliveryOutcome::Unknown } else { outcome };
                assert_eq!(receipt.wait(Instant::now()).await, expected);
                assert_eq!(losses(&queue), [(loss, 1)]);
            }
        }
    }

    #[tokio::test]
    #[allow(clippy::disallowed_methods)]
    async fn withdrawn_event_is_no_loss() {
        for (_, _, end) in ends() {
            let (mut queue, mut workers, receipt) = queue_with_receipt();
            assert_eq!(receipt.wait(Instant::now()).await, DeliveryOutcome::NotDelivered);
            assert_eq!(queue.backlog(), 0);

            end(&mut queue, &mut workers);
            assert_eq!(losses(&queue), []);
        }
    }

    #[test]
    fn event_is_lost_with_its_first_worker_or_if_idempotent_with_its_third() {
        for (is_idempotent, attempts, loss) in
            [(false, 1, Loss::WithWorker), (true, 3, Loss::GivenUp)]
        {
            let (mut queue, mut workers, _) = queue_with_receipt();
            for _ in 0..attempts {
                lose_worker(&mut queue, &mut workers, is_idempotent);
            }
            assert!(queue.is_idle());
            assert_eq!(losses(&queue), [(loss, 1)]);
        }
    }
}
