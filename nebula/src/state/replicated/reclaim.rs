//! Makes the [writer ids](super::logic::writer_ids) of crashed nodes reusable.
//!
//! A crashed node looks like a partitioned one, which still uses its id or has changes
//! that no other node has seen. So only an operator starts this, and it fails while any node is
//! unaccounted for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use macula::directory::NodeStatus;
use macula::identity::NodeId;
use tokio::time::sleep;

use super::custody::nodes_by_age;
use super::fetch::fetch;
use super::service::{ReplicaContractClient, ReplicatedHub, SERVICE};
use crate::node::Node;
use crate::node::support::DIRECTORY_TIMEOUT;
use crate::state::SharedError;

/// The time between two surveys. It exceeds the timeout of the calls that transfer ids, so that an
/// id which was in flight during the first survey has arrived in the second.
const COLLECTION_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of lost nodes that an error names.
const MAX_NAMES: usize = 20;

/// Asks the custodian to reclaim the abandoned ids.
pub(crate) async fn request_reclaim(node: &Node) -> Result<usize, SharedError> {
    node.cluster().refresh(DIRECTORY_TIMEOUT).await;
    let reclaimed = match nodes_by_age(node).first() {
        None => Err("no node uses shared state".to_owned()),
        Some(&custodian) => {
            let reply = ReplicaContractClient::new(node).reclaim_ids().to(custodian).await;
            reply.map_err(|error| error.split().unwrap_or_else(|error| error.to_string()))
        }
    };
    reclaimed.map(|count| count as usize).map_err(|reason| SharedError::NotReclaimed(reason.into()))
}

/// Runs on the custodian. Returns the number of reclaimed ids, or why nothing was changed.
pub(super) async fn reclaim(hub: &ReplicatedHub, node: &Node) -> Result<u64, String> {
    let _guard = hub.reclaim_lock.try_lock().map_err(|_| "another reclaim is in progress")?;
    let owners = collect_owned_ids(hub, node).await?;
    let seen_at_first_survey = hub.with(|state| state.replica.seen().clone());
    sleep(COLLECTION_INTERVAL).await;
    if collect_owned_ids(hub, node).await? != owners
        || nodes_by_age(node).first() != Some(&node.id())
    {
        return Err("a node has started or stopped meanwhile; try again".into());
    }
    let owned: BTreeSet<_> = owners.into_values().flatten().collect();
    Ok(hub.with(|state| state.reclaim_ids(&seen_at_first_survey, &owned)) as u64)
}

/// Returns the ids that each node owns, and fetches the changes that each node has seen.
async fn collect_owned_ids(
    hub: &ReplicatedHub,
    node: &Node,
) -> Result<BTreeMap<NodeId, Vec<u64>>, String> {
    check_members(node).await?;
    let client = ReplicaContractClient::new(node);
    let mut owners = BTreeMap::new();
    for instance in node.cluster().instances(SERVICE) {
        let name = &instance.node_name;
        let ids = client.owned_ids().to(instance.node).no_wait().await;
        let ids = ids.map_err(|error| error.to_string())?;
        let ids = ids.ok_or_else(|| format!("{name} is starting or stopping; try again"))?;
        if !instance.local {
            let fetched = fetch(hub, &client, instance.node).await;
            fetched.map_err(|error| format!("cannot fetch the changes of {name}: {error}"))?;
        }
        owners.insert(instance.node, ids);
    }
    Ok(owners)
}

/// Fails if a node is unresponsive, stopping or lost.
async fn check_members(node: &Node) -> Result<(), String> {
    if let Some(unresponsive) = node.cluster().refresh(DIRECTORY_TIMEOUT).await.first() {
        return Err(format!(
            "{unresponsive} is unresponsive; try again when it responds or is lost"
        ));
    }
    let view = node.mesh().view();
    let mut records = view.nodes().iter().filter_map(|other| other.record.as_deref());
    if let Some(stopping) = records.find(|record| record.status == NodeStatus::Draining) {
        return Err(format!("{} is stopping; try again", stopping.name));
    }
    let departures = node.cluster().history().await.departures;
    let lost =
        departures.into_iter().filter(|departure| !departure.has_left && !departure.is_forgotten);
    let names: Vec<_> = lost.take(MAX_NAMES).map(|departure| departure.name).collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(format!(
        "lost nodes may only be partitioned; bring them back, or run `nebula forget {}` if neither \
         they nor their on-disk copies will return",
        names.join(" ")
    ))
}
