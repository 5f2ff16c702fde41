//! Whether a leaf of a test cluster has settled.

use macula::Mesh;
use macula::directory::NodeRecord;

use crate::node::Node;

/// Whether none of the members is the leaf's hub, although one could be.
pub(super) fn is_detached(leaf: &Node, members: &[&Node]) -> bool {
    let is_its_hub = |hub: &Mesh| {
        leaf.mesh().hub() == Some(hub.id())
            && hub.leaf(&leaf.id()).is_some_and(|attached| lists_services(attached.record(), leaf))
    };
    let has_capacity = |hub: &Mesh| {
        let (attached, max) = hub.leaf_count();
        hub.accepts_leaves() && attached < max
    };

    let meshes = || members.iter().map(|member| member.mesh());
    !meshes().any(is_its_hub) && meshes().any(has_capacity)
}

fn lists_services(record: &NodeRecord, leaf: &Node) -> bool {
    let is_listed = |name: &str| record.services.iter().any(|service| service.name == name);
    leaf.served_services()
        .iter()
        .filter(|served| served.info().is_served_by_leaves() && !served.is_closed())
        .all(|served| is_listed(served.info().service_name()))
}
