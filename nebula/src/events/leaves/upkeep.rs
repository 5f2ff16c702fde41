//! The background task of a hub, and what it concludes from the cluster's membership.
//!
//! The task expires old events every second. When the view changes, it also:
//!
//! - starts `inquire`, which finds out since when the hub's logs are complete;
//! - updates [`Receivers`] and [`KnownGroups`], which remember who takes the events of leaves even
//!   after those nodes have left the view;
//! - keeps one task per other hub that replicates the logs to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, Stream, StreamExt as _};
use macula::directory::{NodeRecord, NodeStatus};
use macula::{HUB, is_hub};
use nebula_util::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::logs::HubLogs;
use super::replicate::{keep_in_sync, other_hubs};
use super::{BACKOFF, clock, session};
use crate::cluster::logic::departures::{Departure, RETENTION};
use crate::contract::wire_keys::FROM_LEAVES_METADATA;
use crate::events::publishing::logic::subscribing_nodes::{group_service, split_group_service};
use crate::events::topic::registry::Topics;
use crate::events::wire::leaf_protocol::before;
use crate::node::Node;
use crate::node::support::spawn;

const TICK: Duration = Duration::from_secs(1);
const MAX_RECEIVERS: usize = 4096;

pub(crate) fn start(node: &Node) {
    session::start_keeper(node);
    let closed = Topics::for_node(node).closed.clone();
    spawn(node, closed.run_until_cancelled_owned(run(node.clone())));
}

async fn run(node: Node) {
    let logs = HubLogs::for_node(&node);
    let receivers = node.extensions().get_or_insert_with(Receivers::default);
    let mut views = node.mesh().watch_view();
    let mut sync_tasks = BTreeMap::new();
    // `Some` while this node serves as a hub, even after the task has finished.
    let mut inquiry = None;
    let mut was_drained = false;
    let mut has_view_changed = true;

    while !node.has_stopped() {
        logs.expire(&node);
        if has_view_changed {
            let serves_as_hub = node.mesh().record(&node.id()).is_some_and(|own| is_hub(&own));
            if !serves_as_hub {
                was_drained |= inquiry.take().is_some();
            } else if inquiry.is_none() {
                // Publishers sent nothing while this hub was drained, so its logs have a gap.
                if was_drained {
                    logs.restart_history(clock(&node));
                }
                inquiry = Some(AbortOnDropHandle::new(spawn(&node, inquire(node.clone()))));
            }

            receivers.update(&node);
            KnownGroups::for_node(&node).update(&node);

            let hubs = other_hubs(&node);
            sync_tasks.retain(|id, _| hubs.iter().any(|hub| hub.id == *id));
            for hub in hubs {
                let start =
                    || AbortOnDropHandle::new(spawn(&node, keep_in_sync(node.clone(), hub.node)));
                sync_tasks.entry(hub.id).or_insert_with(start);
            }
        }

        has_view_changed = match timeout(TICK, views.changed()).await {
            Ok(Err(_)) => return,
            changed => changed.is_ok(),
        };
    }
}

/// Extends the history of a new hub back to the last time that a member other than a hub stopped.
/// All publishers since then are still running, and send their own logs.
async fn inquire(node: Node) {
    // A member that starts may hide the departure of an earlier one with its name, so the history
    // reaches back no further than the latest start. `None` is the minimum, so the result is `None`
    // if any uptime is unknown, or if there is no such member.
    let least_uptime = || {
        let members = node.nodes().iter().filter(|peer| !peer.has_tag(HUB));
        members.map(|peer| Some(peer.runtime()?.uptime.saturating_add(peer.last_seen()?))).min()?
    };

    let mut backoff = BACKOFF;
    loop {
        sleep(TICK).await;
        if node.mesh().is_synced(&node.mesh().view()) && least_uptime().is_some() {
            let history = node.cluster().history().await;
            if let Some(uptime) = least_uptime().filter(|_| history.witnesses > 0) {
                let was_hub = |d: &Departure| d.tags.iter().any(|tag| tag == HUB);
                let departures = history.departures.iter().filter(|d| !was_hub(d));
                let stable_for = departures.map(|d| d.ago).fold(uptime.min(RETENTION), Ord::min);
                return HubLogs::for_node(&node).extend_history(before(clock(&node), stable_for));
            }
            tracing::debug!(target: "nebula::pubsub::transfer", "no member has sent its history; retrying");
            sleep(backoff.next_delay()).await;
        }
    }
}

/// The members that accept events of leaves, by name, with the time at which each was lost.
#[derive(Default)]
pub(crate) struct Receivers(Mutex<BTreeMap<String, Receiver>>);

/// The last record of a member, and when it left the view. `None` while it is in the view.
type Receiver = (Arc<NodeRecord>, Option<Instant>);

/// The services of a node's subscriptions and workers for the events of leaves.
fn receiving_services(record: &NodeRecord) -> impl Iterator<Item = &str> {
    let services = record.services.iter().filter(|_| record.status == NodeStatus::Serving);
    services.filter(|own| own.metadata.get(FROM_LEAVES_METADATA).is_some()).map(|own| &*own.name)
}

/// Whether the node has `service` for the events of leaves. The service of an event type, such as
/// `event:Sold`, also matches those of its groups, such as `event:Sold@billing`.
fn receives(record: &NodeRecord, service: &str) -> bool {
    receiving_services(record).any(|own| own == service || own.split('@').next() == Some(service))
}

impl Receivers {
    fn update(&self, node: &Node) {
        let mut known = self.0.lock();
        let has_capacity = known.len() < MAX_RECEIVERS;
        // Marks all members as lost, or forgets them if the table is full. The loop then restores
        // those that are in the view.
        known.retain(|_, (_, lost_at)| {
            has_capacity && lost_at.get_or_insert_with(Instant::now).elapsed() < RETENTION
        });
        for record in node.mesh().view().nodes().iter().filter_map(|node| node.record.as_ref()) {
            if receiving_services(record).next().is_some() {
                known.insert(record.name.clone(), (Arc::clone(record), None));
            } else {
                known.remove(&record.name);
            }
        }
    }

    /// Pings the members in the view that have this service, and yields whether each has answered.
    #[cfg(feature = "fleets")]
    pub(crate) fn ping(node: &Node, service: &str, timeout: Duration) -> impl Stream<Item = bool> {
        let deadline = Instant::now() + timeout;
        let view = node.mesh().view();
        let records = view.nodes().iter().filter_map(|peer| peer.record.as_deref());
        let listed = records.filter(|record| receives(record, service));
        let pings = listed.map(|record| node.mesh().read_clock(record.node, deadline));
        FuturesUnordered::from_iter(pings).map(|reply| reply.is_ok())
    }

    /// Whether a service that the view lacks may be running behind a partition.
    pub(crate) fn may_exist(node: &Node, service: &str) -> bool {
        let Some(known) = node.extensions().get::<Self>() else { return false };
        let view = node.mesh().view();
        let known = known.0.lock();
        let departures = node.live().departures.lock();
        let may_run = |(record, lost_at): &Receiver| {
            receives(record, service)
                && lost_at.is_none_or(|at| at.elapsed() < RETENTION)
                && departures.get(&record.name).is_none_or(Departure::may_still_run)
        };
        !view.is_complete() || known.values().any(may_run)
    }
}

/// The queue groups for the events of leaves, by service. A hub cannot tell a redeployment from a
/// retirement, so a group outlives its last worker by a day, unless that node is forgotten.
#[derive(Default)]
pub(crate) struct KnownGroups(Mutex<BTreeMap<String, LastWorker>>);

struct LastWorker {
    /// The name of its node. Empty if the group was inherited from another hub.
    name: String,
    /// `None` while the group has a worker.
    left_at: Option<Instant>,
}

impl KnownGroups {
    pub(crate) fn for_node(node: &Node) -> Arc<Self> {
        node.extensions().get_or_insert_with(Self::default)
    }

    fn update(&self, node: &Node) {
        let mut known = self.0.lock();
        // Marks all workers as gone. The loop then restores the groups that still have one.
        known.retain(|_, last| last.left_at.get_or_insert_with(Instant::now).elapsed() < RETENTION);
        for record in node.mesh().view().nodes().iter().filter_map(|node| node.record.as_ref()) {
            for service in receiving_services(record).filter(|s| split_group_service(s).is_some()) {
                if known.len() < MAX_RECEIVERS || known.contains_key(service) {
                    let worker = LastWorker { name: record.name.clone(), left_at: None };
                    known.insert(service.to_owned(), worker);
                }
            }
        }
    }

    /// Adds a group that another hub knows. Returns `false` if there are too many.
    pub(crate) fn inherit(&self, service: String) -> bool {
        let mut known = self.0.lock();
        let has_capacity = known.len() < MAX_RECEIVERS;
        if has_capacity {
            let worker = LastWorker { name: String::new(), left_at: Some(Instant::now()) };
            known.entry(service).or_insert(worker);
        }
        has_capacity
    }

    /// The names of the groups of one event type.
    pub(crate) fn names(&self, node: &Node, event_service: &str) -> Vec<String> {
        let is_expected = |LastWorker { name, left_at }: &LastWorker| {
            left_at.is_none_or(|at| {
                let departures = node.live().departures.lock();
                at.elapsed() < RETENTION && departures.get(name).is_none_or(|d| !d.is_forgotten)
            })
        };
        let prefix = group_service(event_service, "");
        let known = self.0.lock();
        let groups = known
            .range(prefix.clone()..)
            .map_while(|(service, worker)| Some((service.strip_prefix(&prefix)?, worker)));
        groups.filter(|(_, worker)| is_expected(worker)).map(|(name, _)| name.to_owned()).collect()
    }
}
