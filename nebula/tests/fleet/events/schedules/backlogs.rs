//! Tracks which readings each hub may have queued for the group, which are all that it may lose.
//!
//! A hub reports only the length of its queue. So a reading counts as queued from when its leaf or a
//! stopping hub may have sent it there, until the worker has it or that queue is empty.

use std::collections::BTreeMap;

use macula::identity::NodeId;

use super::oracle::Backlog;
use super::*;

/// The most events that a hub sends to one worker concurrently.
const MAX_DISPATCHED: usize = 65;

/// The hubs to which a leaf was attached since the last sample.
pub(super) type Attachments = Arc<Mutex<BTreeSet<NodeId>>>;

pub(super) fn watch_attachments(leaf: Node) -> Attachments {
    let attachments = Attachments::default();
    let hubs = Arc::clone(&attachments);
    tokio::spawn(async move {
        loop {
            let (hub, detached) = leaf.mesh().attachment().await;
            hubs.lock().unwrap().insert(hub);
            detached.await;
        }
    });
    attachments
}

#[derive(Default)]
struct HubRun {
    backlog: Backlog,
    enqueue_calls: u64,
}

#[derive(Default)]
pub(super) struct Backlogs {
    running: BTreeMap<NodeId, HubRun>,
    /// Each id that the worker has had.
    pub(super) workers: BTreeSet<NodeId>,
    /// A subscription has received these readings, so their leaves do not upload them again.
    uploaded: BTreeSet<u64>,
    /// The readings of a hub that has shut down since the last sample.
    handed_over: BTreeSet<u64>,
    /// One for each hub that has crashed, or whose shutdown has failed.
    pub(super) dropped: Vec<Backlog>,
}

impl Backlogs {
    pub(super) fn add_hub(&mut self, hub: NodeId) {
        self.running.insert(hub, HubRun::default());
    }

    /// Call [`World::sample_backlogs`] just before the hub stops.
    pub(super) fn remove_hub(&mut self, hub: NodeId, is_graceful: bool, is_clean: bool) {
        let backlog = self.running.remove(&hub).unwrap().backlog;
        if is_graceful {
            self.handed_over.extend(&backlog.candidates);
        }
        if !is_clean {
            self.dropped.push(backlog);
        }
    }
}

/// An upper bound of the events that this hub has queued for the group, or in flight to a worker.
async fn queue_length(hub: &Node, workers: &BTreeSet<NodeId>) -> usize {
    let work = hub.cluster().report(hub.id()).await.unwrap().work;
    let queue = work.iter().find(|it| it.name == "Reading@database");
    let in_flight = workers.iter().map(|worker| match hub.mesh().peer(worker) {
        peer if peer.connected => peer.in_flight,
        // No counter has the calls that wait for a connection.
        _ if hub.nodes().get(*worker).is_some() => MAX_DISPATCHED,
        _ => 0,
    });
    queue.map_or(0, |it| it.backlog as usize) + in_flight.sum::<usize>()
}

impl World {
    pub(super) async fn sample_backlogs(&mut self) {
        let Backlogs { running, workers, uploaded, handed_over, .. } = &mut self.backlogs;
        for hub in &self.fleet.hubs {
            let Some(HubRun { backlog, enqueue_calls }) = running.get_mut(&hub.id()) else {
                continue;
            };
            backlog.length = queue_length(hub, workers).await;
            // This method takes the backlog of a hub, and the events that a leaf has held.
            let enqueues =
                hub.mesh().served_calls().into_iter().filter(|it| it.method == "enqueue");
            let calls = enqueues.map(|it| it.counts.ended).sum::<u64>();
            let has_enqueued = std::mem::replace(enqueue_calls, calls) < calls;
            for Publication { number, run, .. } in &self.readings {
                let attachments = self.terminals[*run as usize].attachments.lock().unwrap();
                let was_attached = attachments.contains(&hub.id());
                if was_attached && !uploaded.contains(number)
                    || has_enqueued && (was_attached || handed_over.contains(number))
                {
                    backlog.candidates.insert(*number);
                }
            }
            let handled = self.handled.lock().unwrap();
            backlog.candidates.retain(|number| backlog.length > 0 && !handled.contains(number));
        }
        handed_over.clear();
        for backend in &self.backends {
            let readings = backend.readings.lock().unwrap();
            uploaded.extend(readings.iter().filter_map(|(_, it)| it.as_ref().ok()));
        }
        for Terminal { node, attachments, .. } in &self.terminals {
            *attachments.lock().unwrap() = BTreeSet::from_iter(node.mesh().hub());
        }
    }
}
