//! The voters that the directory of the cluster lists.

use std::collections::BTreeMap;

use nebula::Node;
use nebula::nodes::ServiceInstance;

use crate::exchange::SERVICE;

/// The metadata of a voter's service with its id, in hexadecimal digits.
const ID_METADATA: &str = "voter";

/// The metadata of a voter that knows the commands which `88b674cd` does not.
const COMMANDS_METADATA: &str = "commands";

/// The metadata that announces a voter.
pub(crate) fn metadata(id: u64) -> [(&'static str, String); 2] {
    [(ID_METADATA, format!("{id:x}")), (COMMANDS_METADATA, "2".to_owned())]
}

/// Whether a voter knows the commands that `88b674cd` does not.
pub(crate) fn knows_new_commands(voter: &ServiceInstance) -> bool {
    voter.metadata.contains_key(COMMANDS_METADATA)
}

/// The voters that are listed, by their ids. If a voter has just been restarted, its old node may be listed too. The
/// newer one counts.
pub(crate) fn listed_voters(node: &Node) -> BTreeMap<u64, ServiceInstance> {
    let mut voters = BTreeMap::<_, ServiceInstance>::new();
    for one in node.cluster().instances(SERVICE) {
        let id = one.metadata.get(ID_METADATA).and_then(|id| u64::from_str_radix(id, 16).ok());
        let Some(id) = id else { continue };
        if voters.get(&id).is_none_or(|other| other.started < one.started) {
            voters.insert(id, one);
        }
    }
    voters
}

/// The voter on the node of this name, with its id: the newest one, if several nodes have the name.
pub(crate) fn voter_on(node: &Node, name: &str) -> Option<u64> {
    let voters = listed_voters(node).into_iter().filter(|(_, one)| *one.node_name == *name);
    voters.max_by_key(|(_, one)| one.started).map(|(id, _)| id)
}
