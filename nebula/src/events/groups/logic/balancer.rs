//! Least-outstanding-events load balancing across the workers of a group, on a publisher.
//!
//! A busy worker replies `Busy` immediately, and is skipped until it finishes an event from this
//! node or reports that it is free. The next event goes to the free worker with the fewest
//! in-flight events from this node relative to its concurrency. A worker may have up to
//! [`MAX_QUEUED`] events beyond its concurrency, so that fast handlers do not wait for the
//! network.
//!
//! A worker is *ejected* if outlier detection (`groups/health.rs`) has found it failing. An event
//! waits for a busy worker rather than go to an ejected one, which would fail the whole backlog. A
//! worker is *unresponsive* if its connection has stalled. It gets no events, because they would be
//! lost if it has crashed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use macula::identity::NodeId;
use tokio::time::Instant;

/// How many events from this node a worker may have beyond its concurrency.
const MAX_QUEUED: usize = 64;

/// Identifies one run of a worker. The id changes when the worker's node is upgraded.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct WorkerId {
    pub(crate) node: NodeId,
    /// The worker's start time, by its node's clock.
    pub(crate) started: SystemTime,
}

/// The workers of a group, one on each node.
#[derive(Debug, Default)]
pub(crate) struct WorkerBalancer {
    workers: BTreeMap<WorkerId, WorkerLoad>,
    /// The number of events dispatched so far.
    dispatched: u64,
    /// The nodes whose workers get an event only if no healthy worker can decode it.
    pub(crate) ejected: Vec<NodeId>,
    /// The nodes whose workers get no events.
    pub(crate) unresponsive: Vec<NodeId>,
}

#[derive(Debug)]
struct WorkerLoad {
    /// The worker's concurrency.
    max_concurrent: usize,
    state: WorkerState,
    /// The worker's in-flight events from this node.
    in_flight: usize,
    /// How many events the worker may have beyond its concurrency. Adjusted by AIMD: halved when
    /// the worker is busy, and incremented for each finished event.
    max_queued: usize,
    /// The number of the last event dispatched to the worker. Breaks ties in round-robin order.
    last_dispatch: u64,
    /// Set while the worker's access policy denies this node's events.
    denials: Option<Denials>,
}

/// The times of a worker's denials since it last permitted this node.
#[derive(Clone, Copy, Debug)]
struct Denials {
    first: Instant,
    last: Instant,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum WorkerState {
    /// The worker may have capacity.
    Free,
    /// The worker was last known to have no capacity.
    Busy,
    /// A probe is in flight, which the worker answers when it has capacity.
    Probing,
}

impl WorkerBalancer {
    /// Sets the current workers and their concurrency.
    pub(crate) fn set(&mut self, current: &BTreeMap<WorkerId, usize>) {
        self.workers.retain(|id, worker| current.get(id) == Some(&worker.max_concurrent));
        for (id, &max_concurrent) in current {
            self.workers.entry(*id).or_insert(WorkerLoad {
                max_concurrent,
                state: WorkerState::Free,
                in_flight: 0,
                max_queued: MAX_QUEUED,
                last_dispatch: 0,
                denials: None,
            });
        }
    }

    /// Picks the worker for the next event, and counts the event as in flight there. Returns `None`
    /// if no worker can take it now.
    pub(crate) fn next(&mut self) -> Option<WorkerId> {
        self.next_except(&BTreeSet::new())
    }

    /// Like `next`, but skips the workers that cannot decode the event.
    pub(crate) fn next_except(
        &mut self,
        incompatible_workers: &BTreeSet<WorkerId>,
    ) -> Option<WorkerId> {
        let can_decode = |id: &WorkerId| !incompatible_workers.contains(id);
        let is_healthy = |id: &WorkerId| !self.ejected.contains(&id.node);
        // An unresponsive worker still counts as healthy here. Otherwise a stall of its connection
        // would send the backlog to an ejected worker.
        let has_healthy = self.workers.keys().any(|id| can_decode(id) && is_healthy(id));
        let is_eligible = |id: &WorkerId| can_decode(id) && !self.unresponsive.contains(&id.node);
        let free = (self.workers.iter_mut()).filter(|(id, worker)| {
            worker.has_capacity() && is_eligible(id) && (is_healthy(id) || !has_healthy)
        });

        let load = |worker: &WorkerLoad| worker.in_flight / worker.max_concurrent.max(1);
        let (id, worker) = free.min_by_key(|(_, worker)| (load(worker), worker.last_dispatch))?;

        self.dispatched += 1;
        worker.in_flight += 1;
        worker.last_dispatch = self.dispatched;
        Some(*id)
    }

    pub(crate) fn contains(&self, worker: &WorkerId) -> bool {
        self.workers.contains_key(worker)
    }

    /// Whether there are workers, and all of them are in `incompatible_workers`.
    pub(crate) fn are_all_incompatible(&self, incompatible_workers: &BTreeSet<WorkerId>) -> bool {
        !self.workers.is_empty() && self.workers.keys().all(|id| incompatible_workers.contains(id))
    }

    /// Records that an event is no longer in flight at a worker. `has_capacity` is whether the
    /// worker may take another.
    pub(crate) fn finished(&mut self, id: WorkerId, has_capacity: bool) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        worker.in_flight = worker.in_flight.saturating_sub(1);
        worker.max_queued = if has_capacity {
            MAX_QUEUED.min(worker.max_queued + 1)
        } else {
            worker.max_queued / 2
        };
        match (has_capacity, worker.state) {
            (true, _) => worker.state = WorkerState::Free,
            (false, WorkerState::Free) => worker.state = WorkerState::Busy,
            (false, _) => {}
        }
    }

    /// Records that a worker has denied this node at `denied_at`, or has permitted it if that is
    /// `None`. Returns `true` if the worker was not already denying this node.
    pub(crate) fn set_denial(&mut self, id: WorkerId, denied_at: Option<Instant>) -> bool {
        let Some(worker) = self.workers.get_mut(&id) else { return false };
        let first = worker.denials.map(|denials| denials.first);
        worker.denials = denied_at.map(|at| Denials { first: first.unwrap_or(at), last: at });
        first.is_none()
    }

    /// Since when all workers deny this node. `None` if any worker permits it, or there is none.
    pub(crate) fn denying_since(&self) -> Option<Instant> {
        let times =
            || self.workers.values().map(|worker| worker.denials.map(|denials| denials.first));
        // `None` sorts first, so the minimum is `Some` only if every worker has a denial.
        times().min()?.and(times().max()?)
    }

    /// Returns the busy workers that have no probe in flight, each with the time of its last
    /// denial, and marks them as probed.
    pub(crate) fn probe_busy(&mut self) -> impl Iterator<Item = (WorkerId, Option<Instant>)> {
        let busy = self.workers.iter_mut().filter(|(_, worker)| worker.state == WorkerState::Busy);
        busy.map(|(id, worker)| {
            worker.state = WorkerState::Probing;
            (*id, worker.denials.map(|denials| denials.last))
        })
    }

    /// Clears all in-flight probes.
    pub(crate) fn clear_probes(&mut self) {
        let probing =
            self.workers.values_mut().filter(|worker| worker.state == WorkerState::Probing);
        probing.for_each(|worker| worker.state = WorkerState::Busy);
    }

    /// Records a probe reply: the worker has capacity, or must be probed again.
    pub(crate) fn on_reply(&mut self, id: WorkerId, has_capacity: bool) {
        if let Some(worker) = self.workers.get_mut(&id)
            && worker.state == WorkerState::Probing
        {
            worker.state = if has_capacity { WorkerState::Free } else { WorkerState::Busy };
        }
    }
}

impl WorkerLoad {
    fn has_capacity(&self) -> bool {
        let limit = self.max_concurrent.saturating_add(self.max_queued);
        self.state == WorkerState::Free && self.in_flight < limit
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use macula::identity::NodeId;

    use super::*;

    fn id(number: u8) -> WorkerId {
        WorkerId { node: NodeId::from_bytes([number; 32]), started: SystemTime::UNIX_EPOCH }
    }

    fn workers(max_concurrent: &[usize]) -> WorkerBalancer {
        let mut workers = WorkerBalancer::default();
        workers.set(&(0..).map(id).zip(max_concurrent.iter().copied()).collect());
        workers
    }

    #[test]
    fn events_go_to_the_least_loaded_worker_then_round_robin() {
        let mut workers = workers(&[1; 3]);
        let first: Vec<_> = (0..7).filter_map(|_| workers.next()).collect();
        assert_eq!(first, [0, 1, 2, 0, 1, 2, 0].map(id));
        workers.finished(id(1), true);
        workers.finished(id(1), true);
        assert_eq!(
            [workers.next(), workers.next(), workers.next()],
            [1, 1, 2].map(|n| Some(id(n)))
        );
    }

    #[test]
    fn worker_gets_events_for_its_concurrency_and_a_limited_number_more() {
        let mut workers = workers(&[1, 3]);
        let first: Vec<_> = (0..8).filter_map(|_| workers.next()).collect();
        assert_eq!(first.iter().filter(|worker| **worker == id(1)).count(), 6);
        assert_eq!(std::iter::from_fn(|| workers.next()).count(), 4 + 2 * MAX_QUEUED - 8);
        workers.finished(id(0), true);
        assert_eq!((workers.next(), workers.next()), (Some(id(0)), None));
    }

    #[test]
    fn busy_worker_gets_nothing_until_it_has_capacity() {
        let mut workers = workers(&[1; 2]);
        assert_eq!(workers.next(), Some(id(0)));
        assert_eq!(workers.next(), Some(id(1)));
        workers.finished(id(0), false);
        assert_eq!((workers.next(), workers.next()), (Some(id(1)), Some(id(1))));
        workers.finished(id(1), false);
        assert_eq!(workers.next(), None);
        assert_eq!(workers.probe_busy().map(|(id, _)| id).collect::<Vec<_>>(), [id(0), id(1)]);
        assert_eq!(workers.probe_busy().count(), 0);
        workers.on_reply(id(0), false);
        assert_eq!(
            (workers.next(), workers.probe_busy().map(|(id, _)| id).collect::<Vec<_>>()),
            (None, vec![id(0)])
        );
        workers.clear_probes();
        assert_eq!(workers.probe_busy().count(), 2);
        workers.on_reply(id(0), true);
        assert_eq!(workers.next(), Some(id(0)));
        // The worker has finished an earlier event meanwhile.
        workers.finished(id(1), true);
        workers.on_reply(id(1), false);
        assert_eq!((workers.next(), workers.next()), (Some(id(1)), Some(id(0))));
    }

    #[test]
    fn event_goes_to_a_worker_that_can_read_it() {
        let mut workers = workers(&[1; 3]);
        assert_eq!(workers.next_except(&[id(0)].into()), Some(id(1)));
        assert_eq!(workers.next_except(&[id(0), id(1)].into()), Some(id(2)));
        workers.finished(id(2), false);
        // The only remaining worker is busy.
        assert_eq!(workers.next_except(&[id(1), id(0)].into()), None);
        assert!(!workers.are_all_incompatible(&[id(1), id(0)].into()));
        assert!(workers.are_all_incompatible(&[id(2), id(1), id(0)].into()));
        assert_eq!(workers.next(), Some(id(0)));
        workers.set(&BTreeMap::new());
        assert!(!workers.are_all_incompatible(&[id(0)].into()));
    }

    #[test]
    fn ejected_worker_gets_only_events_that_no_other_can_read() {
        let mut workers = workers(&[1; 2]);
        workers.ejected = vec![id(0).node];
        assert_eq!(workers.next(), Some(id(1)));
        workers.finished(id(1), false);
        assert_eq!(workers.next(), None);
        assert_eq!(workers.next_except(&[id(1)].into()), Some(id(0)));
    }

    #[test]
    fn event_waits_for_an_unresponsive_worker_if_the_other_is_ejected() {
        let mut workers = workers(&[64; 2]);
        (workers.unresponsive, workers.ejected) = (vec![id(0).node], vec![id(1).node]);
        assert_eq!(workers.next(), None);

        workers.ejected.clear();
        assert_eq!((workers.next(), workers.next()), (Some(id(1)), Some(id(1))));
    }

    #[test]
    fn worker_that_is_updated_or_has_left_is_forgotten() {
        let mut workers = workers(&[1, 1]);
        workers.set(&BTreeMap::from([(id(0), 4)]));
        assert_eq!((workers.next(), workers.next()), (Some(id(0)), Some(id(0))));
        workers.set(&BTreeMap::new());
        workers.finished(id(0), true);
        assert_eq!(workers.next(), None);
    }
}
