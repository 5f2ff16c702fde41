//! The voters in the service directory: their metadata, and how to find and query them.

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::Node;
use nebula::nodes::ServiceInstance;
use tokio::task::JoinSet;

use crate::peers::exchange::{SERVICE, VoterExchangeClient, VoterInfo};
use crate::wire_keys::ID_METADATA;

/// The id in a voter's metadata. A voter on a copy of another's data directory announces none.
pub(crate) fn announced_id(voter: &ServiceInstance) -> Option<u64> {
    u64::from_str_radix(voter.metadata.get(ID_METADATA)?, 16).ok()
}

/// Queries the listed voters that match `filter`, concurrently. `None` stands for an unresponsive
/// voter.
pub(crate) async fn describe_voters(
    node: &Node,
    timeout: Duration,
    filter: impl Fn(&ServiceInstance) -> bool,
) -> Vec<(ServiceInstance, Option<VoterInfo>)> {
    let client = VoterExchangeClient::new(node);
    let mut responses = JoinSet::new();
    for voter in node.cluster().instances(SERVICE).into_iter().filter(filter) {
        let client = client.clone();
        let query = async move {
            let info = client.describe().to(voter.node).no_wait().timeout(timeout).await;
            (voter, info.ok())
        };
        responses.spawn_on(query, node.runtime());
    }

    responses.join_all().await
}

/// Returns the voters in the service directory, by id. Just after a restart, a voter's old node may
/// still be listed; the newer node wins.
pub(crate) fn discovered_voters(node: &Node) -> BTreeMap<u64, ServiceInstance> {
    let mut voters = BTreeMap::<_, ServiceInstance>::new();
    for instance in node.cluster().instances(SERVICE) {
        let Some(id) = announced_id(&instance) else { continue };
        if voters.get(&id).is_none_or(|other| other.started < instance.started) {
            voters.insert(id, instance);
        }
    }
    voters
}

/// Returns the id of the voter on the node called `name`. If several nodes have that name, the
/// newest wins.
pub(crate) fn voter_id_on_node(node: &Node, name: &str) -> Option<u64> {
    let voters =
        discovered_voters(node).into_iter().filter(|(_, instance)| *instance.node_name == *name);
    voters.max_by_key(|(_, instance)| instance.started).map(|(id, _)| id)
}
