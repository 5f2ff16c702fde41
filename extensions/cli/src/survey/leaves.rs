//! Asks the hubs for their leaves, and for the services that these provide.

use std::collections::{BTreeMap, BTreeSet};

use nebula::extend::bridging::any_cluster;
use nebula::extend::diagnostics::Departure;
use nebula::extend::directory::HUB;
use nebula::nodes::{LeafInfo, Leaves};
use nebula::{Node, Selector};
use serde::Serialize;

use super::{query, reports};
use crate::output::{age, join_limited, natural_order};
use crate::rows::{micros, remote_nodes};

/// The leaves that the hubs have listed.
#[derive(Debug, Default)]
pub(crate) struct LeafList {
    /// Sorted by name.
    pub(crate) rows: Vec<LeafRow>,
    /// The hubs whose leaves may be online without being listed, each with the reason.
    pub(crate) missing_hubs: BTreeMap<String, String>,
    /// Those of them whose reason lacks the time of their loss.
    pub(crate) long_lost_hubs: BTreeSet<String>,
    /// The leaves whose key a second device uses.
    pub(crate) clones: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct LeafRow {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) state: &'static str,
    pub(crate) tags: BTreeSet<String>,
    /// The version of each service.
    pub(crate) services: BTreeMap<String, String>,
    pub(crate) hub: String,
    pub(crate) attached_seconds: u64,
    pub(crate) round_trip_us: Option<u64>,
}

impl From<LeafInfo> for LeafRow {
    fn from(leaf: LeafInfo) -> Self {
        Self {
            name: leaf.name,
            id: leaf.id.to_string(),
            state: if leaf.round_trip.is_some() { "up" } else { "silent" },
            tags: leaf.tags,
            services: leaf.services,
            hub: leaf.hub.name.to_string(),
            attached_seconds: leaf.attached_for.as_secs(),
            round_trip_us: leaf.round_trip.map(micros),
        }
    }
}

impl LeafList {
    pub(crate) async fn fetch(node: &Node, selector: Selector) -> nebula::Result<Self> {
        let Leaves { attached, missing_hubs, long_lost_hubs, clones, .. } =
            node.cluster().leaves(selector).await?;
        let mut rows = Vec::from_iter(attached.into_iter().map(LeafRow::from));
        rows.sort_by(|a, b| natural_order(&a.name, &b.name));
        Ok(Self { rows, missing_hubs, long_lost_hubs, clones })
    }

    /// However long ago a hub was lost, it may be partitioned and still have leaves.
    pub(crate) fn with_lost_hubs(mut self, departures: &[Departure]) -> Self {
        for hub in departures.iter().filter(|gone| gone.is_missed() && has_hub_tag(&gone.tags)) {
            let reason = format!("was lost {} ago", age(hub.ago.as_secs()));
            if self.long_lost_hubs.remove(&hub.name) || !self.missing_hubs.contains_key(&hub.name) {
                self.missing_hubs.insert(hub.name.clone(), reason);
            }
        }
        self
    }
}

pub(crate) fn has_hub_tag(tags: &[String]) -> bool {
    tags.iter().any(|tag| tag == HUB)
}

pub(crate) fn has_hubs(node: &Node) -> bool {
    remote_nodes(node).iter().any(|member| member.tags().contains(HUB))
}

pub(crate) fn count_leaves(count: usize) -> String {
    format!("{count} {}", if count == 1 { "leaf" } else { "leaves" })
}

/// Fails if a hub is missing.
pub(crate) fn check_complete(missing_hubs: &BTreeMap<String, String>) -> Result<(), String> {
    if missing_hubs.is_empty() {
        return Ok(());
    }
    let hubs = missing_hubs.iter().map(|(hub, reason)| format!("the hub {hub} {reason}"));
    Err(format!("the list of leaves is incomplete: {}", join_limited(hubs, 8)))
}

/// Returns some methods of the service if only leaves are known to provide it.
///
/// A device can offer any name. So a service of members is never taken for one of leaves, even
/// while those members are drained or lost.
pub(crate) async fn leaf_methods(node: &Node, service: &str) -> Option<Vec<String>> {
    let is_served = |name: &str| !node.cluster().instances(name).is_empty();
    if !has_hubs(node)
        || service.contains('@')
        || is_served(service)
        || is_served(&any_cluster(service))
    {
        return None;
    }

    let mut members = remote_nodes(node);
    if members.iter().any(|member| member.services().any(|name| name == service)) {
        return None;
    }

    members.retain(|member| member.connected());
    let (responses, history) = tokio::join!(query(node, members), node.cluster().history());
    let reports = reports(&responses);
    let current =
        reports.iter().flat_map(|(_, report)| &report.services).map(|service| &service.name);
    let former = history.departures.iter().flat_map(|departure| &departure.services);
    let is_bridged = |name: &str| name.split_once('@').is_some_and(|(name, _)| name == service);
    if history.witnesses == 0
        || current.chain(former).any(|name| name == service || is_bridged(name))
    {
        return None;
    }
    reports.iter().find_map(|(_, report)| report.hub.as_ref()?.services.get(service).cloned())
}
