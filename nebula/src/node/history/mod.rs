//! A node's past metrics and drain state, and the
//! cluster's membership history, merged from several nodes.

pub(crate) mod figures;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use macula::{Incident, Mesh};
use nebula_util::sync::Mutex;
use serde::{Deserialize, Serialize};

use super::history::figures::MetricsLog;
use crate::cluster::Nodes;
use crate::cluster::live::LiveCluster;
use crate::cluster::logic::departures::{Departure, DepartureTable, RETENTION};

/// Maximum number of incidents taken from one node.
const MAX_INCIDENTS: usize = 512;
/// Two nodes' reports of the same join or leave are merged if they are at most this far apart.
const DEDUP_WINDOW: Duration = Duration::from_secs(15);

/// Membership changes in the last day: see
/// [`ClusterHandle::history`](crate::nodes::ClusterHandle::history).
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ClusterHistory {
    /// The nodes that have left or were lost, sorted by name.
    pub departures: Vec<Departure>,
    /// The [membership](macula::IncidentKind::is_about_members) incidents, unordered. The detail of
    /// each is the node's address.
    pub incidents: Vec<Incident>,
    /// Number of other nodes that replied. If it is 0, a hidden node has no history at all.
    #[serde(skip)]
    pub witnesses: usize,
}

/// The past metrics of one node, and whether it is drained or excluded.
#[derive(Debug, Default)]
pub(crate) struct NodeHistory {
    pub(crate) metrics: Mutex<MetricsLog>,
    pub(crate) is_drained: AtomicBool,
    /// The services that reject calls because of the drain.
    pub(crate) drained: Mutex<Vec<DrainedService>>,
    /// The node's certificate was expired or revoked, and the node has not been readmitted yet.
    pub(crate) is_excluded: AtomicBool,
}

/// A service that rejects calls because its node is drained.
#[derive(Clone, Debug)]
pub(crate) struct DrainedService {
    pub(crate) name: String,
    pub(crate) is_singleton: bool,
}

impl NodeHistory {
    pub(crate) fn is_drained(&self) -> bool {
        self.is_drained.load(Ordering::Relaxed)
    }

    pub(crate) fn is_excluded(&self) -> bool {
        self.is_excluded.load(Ordering::Relaxed)
    }
}

impl ClusterHistory {
    /// The membership changes that this node has recorded, before merging with other nodes.
    pub(crate) fn local(live: &LiveCluster, mesh: &Mesh) -> Self {
        let mut incidents = mesh.incidents();
        incidents.retain(|incident| incident.kind.is_about_members());
        // A hidden node also drops live nodes that only it cannot reach, which is no history.
        let departures =
            (!mesh.is_hidden()).then(|| live.departures.lock().read(live.table_time()));
        Self { departures: departures.unwrap_or_default(), incidents, witnesses: 0 }
    }
}

/// Merges the histories of this node and others. Departures of current `members` are dropped.
pub(crate) fn merge(histories: Vec<ClusterHistory>, members: &Nodes) -> ClusterHistory {
    // A table's clock starts at `RETENTION` (see `table_time`), so that is "now" for a new table.
    let now = RETENTION;
    let mut table = DepartureTable::default();
    let mut incidents = Vec::<Incident>::new();
    let witnesses = histories.len().saturating_sub(1);

    for history in histories {
        table.merge(history.departures, now);

        // An incident that several nodes report is listed once, with its highest count. It is
        // compared only with those of earlier histories, since one node's incidents are distinct.
        let merged_count = incidents.len();
        for new in history.incidents.into_iter().take(MAX_INCIDENTS) {
            let is_same = |existing: &&mut Incident| {
                let is_same_time = existing.last.abs_diff(new.last) <= DEDUP_WINDOW;
                is_same_time && existing.kind == new.kind && existing.subject == new.subject
            };
            match incidents.iter_mut().take(merged_count).find(is_same) {
                Some(existing) if existing.count < new.count => *existing = new,
                Some(_) => {}
                None => incidents.push(new),
            }
        }
    }

    let members: Vec<_> = members.iter().collect();
    table.prune(members.iter().map(|node| node.name()), now);
    ClusterHistory { departures: table.read(now), incidents, witnesses }
}
