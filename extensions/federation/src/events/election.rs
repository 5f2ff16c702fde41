//! Elects the bridge that reads an event from a cluster.
//!
//! There are no messages: each bridge computes the winner from the directory of its cluster. For
//! each allowlist entry that it can read, such as `Sale@*`, a bridge announces a *marker*. That is
//! a service that is never called, and whose method names list the reachable clusters. The oldest
//! marker wins. Two winners, as during a partition, are safe, because subscribers deduplicate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use nebula::extend::bridging::Endpoint;
use nebula::extend::bridging::IMPORTS_PREFIX;
use nebula::extend::directory::{MAX_METHODS, View};
use nebula::nodes::NodeId;

use crate::offers::serving_records;
use crate::state::{BridgeState, list_marker};

/// The markers of this bridge, by service name.
#[derive(Default)]
pub(super) struct Markers(BTreeMap<String, Marker>);

struct Marker {
    clusters: Vec<String>,
    /// In milliseconds since the Unix epoch. It outlasts changes of the clusters.
    started: u64,
}

impl Markers {
    /// Announces the reachable clusters of each allowlist entry. A marker that does not fit into
    /// the node record is retried at the next call.
    pub(super) fn set(&mut self, bridge: &BridgeState, readable: &BTreeMap<&str, BTreeSet<&str>>) {
        // The entry and the clusters of each marker, by its name. A service has a limited number of
        // methods, so a long list continues in markers with the suffixes `/1`, `/2` and so on.
        let mut desired = BTreeMap::new();
        for (entry, clusters) in readable {
            let clusters = Vec::from_iter(clusters.iter().map(|name| (*name).to_owned()));
            for (index, chunk) in clusters.chunks(MAX_METHODS).enumerate() {
                let suffix = if index == 0 { String::new() } else { format!("/{index}") };
                desired
                    .insert(format!("{IMPORTS_PREFIX}{entry}{suffix}"), (*entry, chunk.to_vec()));
            }
        }

        let is_same = |(name, (_, clusters)): (&String, &(&str, Vec<String>))| {
            self.0.get(name).is_some_and(|marker| marker.clusters == *clusters)
        };
        if desired.len() == self.0.len() && desired.iter().all(is_same) {
            return;
        }

        let endpoint = Endpoint::new(&bridge.inner);
        let _batch_guard = endpoint.hold_services();
        let previous = std::mem::take(&mut self.0);
        for name in previous.keys() {
            endpoint.remove_service(name);
        }

        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        for (name, (entry, clusters)) in desired {
            let started = previous.get(&name).map_or(now.as_millis() as u64, |old| old.started);
            let mut marker = list_marker(&name, clusters.iter());
            marker.started = started;
            match endpoint.serve(marker) {
                Ok(()) => drop(self.0.insert(name, Marker { clusters, started })),
                Err(error) => bridge.report_missing(entry, &error.to_string()),
            }
        }
    }
}

/// A bridge that can read an import. The winner sorts first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Candidate {
    started: u64,
    pub(super) node: NodeId,
}

/// The best candidate by event and cluster.
pub(super) struct Winners<'v>(BTreeMap<(&'v str, &'v str), Candidate>);

impl<'v> Winners<'v> {
    pub(super) fn new(inner_view: &'v View) -> Self {
        let mut winners = BTreeMap::<_, Candidate>::new();
        for record in serving_records(inner_view) {
            for service in &record.services {
                let entry = service.name.strip_prefix(IMPORTS_PREFIX);
                let Some((event, _)) = entry.and_then(|s| s.split_once('@')) else {
                    continue;
                };

                let candidate = Candidate { started: service.started, node: record.node };
                for cluster in service.methods.iter().map(|method| method.name.as_str()) {
                    let best = winners.entry((event, cluster)).or_insert(candidate);
                    *best = candidate.min(*best);
                }
            }
        }
        Self(winners)
    }

    pub(super) fn get(&self, event: &str, cluster: &str) -> Option<Candidate> {
        self.0.get(&(event, cluster)).copied()
    }
}
