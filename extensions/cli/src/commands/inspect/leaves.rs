//! Lists the leaves of a fleet, and finds out which services they provide.

use std::collections::{BTreeMap, BTreeSet};

use macula::HUB;
use nebula::diagnostics::Departure;
use nebula::extend::bridging::any_cluster;
use nebula::nodes::{LeafInfo, Leaves, ServiceDescription};
use nebula::{CallError, Node, Selector};
use serde::Serialize;
use serde_json::{Value, json};

use crate::error::{CommandError, CommandResult};
use crate::output::{self, Output, age, join_limited, latency, natural_order};
use crate::rows::{micros, remote_nodes};
use crate::survey::{query, reports};

/// The rows of a table without `--all`.
const MAX_TABLE_ROWS: usize = 100;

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
        for hub in departures.iter().filter(|it| it.is_missed() && has_hub_tag(&it.tags)) {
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
    Err(format!("the list of leaves is incomplete: {}", join_limited(&Vec::from_iter(hubs), 8)))
}

/// The command `nodes --leaves`.
pub(crate) async fn list(
    node: &Node,
    selector: Selector,
    all: bool,
    output: Output,
) -> CommandResult {
    let (list, history) = tokio::join!(LeafList::fetch(node, selector), node.cluster().history());
    let list = list.map_err(|error| {
        let lost = LeafList::default().with_lost_hubs(&history.departures).missing_hubs;
        let lost = check_complete(&lost).err().filter(|_| !has_hubs(node));
        CommandError::NotRun(lost.unwrap_or_else(|| format!("cannot list the leaves: {error}")))
    })?;
    let LeafList { rows, missing_hubs, .. } = list.with_lost_hubs(&history.departures);
    let printed = match output {
        Output::Json => output::json(&json!(rows), output),
        Output::Table => print_table(rows, if all { usize::MAX } else { MAX_TABLE_ROWS }),
    };
    // Also after a broken pipe, whose status is 0.
    check_complete(&missing_hubs).map_err(CommandError::Partial).and(printed)
}

fn print_table(mut rows: Vec<LeafRow>, limit: usize) -> CommandResult {
    if rows.is_empty() {
        return output::line("no matching leaf is listed");
    }
    rows.sort_by_key(|leaf| leaf.round_trip_us.is_some());
    let cells = |leaf: &LeafRow| {
        let services = leaf
            .services
            .iter()
            .map(|(name, version)| format!("{name} {version}").trim_end().to_owned());
        vec![
            leaf.name.clone(),
            leaf.state.to_owned(),
            leaf.hub.clone(),
            age(leaf.attached_seconds),
            latency(leaf.round_trip_us.unwrap_or_default()),
            join_limited(&Vec::from_iter(&leaf.tags), 8),
            join_limited(&Vec::from_iter(services), 8),
        ]
    };
    let headings = ["LEAF", "STATE", "HUB", "ATTACHED", "RTT", "TAGS", "SERVICES"];
    output::table(&headings, &["RTT", "ATTACHED", "TAGS"], rows.iter().take(limit).map(cells))?;
    if let more @ 1.. = rows.len().saturating_sub(limit) {
        output::line(&format!("and {more} more (`--all` lists them, and `--on` filters)"))?;
    }
    let mut per_hub = BTreeMap::<&str, usize>::new();
    rows.iter().for_each(|leaf| *per_hub.entry(&leaf.hub).or_default() += 1);
    let per_hub = Vec::from_iter(per_hub.iter().map(|(hub, count)| format!("{count} on {hub}")));
    let silent = rows.iter().filter(|leaf| leaf.round_trip_us.is_none()).count();
    output::text(&format!(
        "{}, {silent} silent: {}",
        count_leaves(rows.len()),
        join_limited(&per_hub, 12)
    ))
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
    let current = reports.iter().flat_map(|(_, report)| &report.services).map(|it| &it.name);
    let former = history.departures.iter().flat_map(|departure| &departure.services);
    let is_bridged = |name: &str| name.split_once('@').is_some_and(|(name, _)| name == service);
    if history.witnesses == 0
        || current.chain(former).any(|name| name == service || is_bridged(name))
    {
        return None;
    }
    reports.iter().find_map(|(_, report)| report.hub.as_ref()?.services.get(service).cloned())
}

/// Asks any leaf. The request is addressed to a method, and the policy may grant only some.
pub(crate) async fn describe(
    node: &Node,
    service: &str,
    methods: &[String],
) -> Result<ServiceDescription, CallError> {
    let is_denied = |method: &&String| {
        let needed = node.mesh().permission_to_call(service, method);
        needed.is_some_and(|it| !node.mesh().is_granted(node.id(), it))
    };
    let method = methods.iter().min_by_key(is_denied).map_or("", String::as_str);
    nebula::extend::inspect::describe(node.call_raw(service, method, Value::Null).leaves()).await
}
