//! The method `nebula.hub/changes`, in postcard: how a hub's leaves differ from an earlier version.
//!
//! The hub keeps no state for a watcher.

use std::collections::BTreeSet;

use macula::HUB;
use macula::Mesh;
use macula::identity::NodeId;
use macula_selector::Selector;
use nebula_util::fnv::method_id;
use serde::{Deserialize, Serialize};

use crate::fleets::hubs::listing::describe;
use crate::fleets::hubs::protocol::{Listed, Listing};
use crate::fleets::hubs::roster::HubRoster;

pub(crate) const CHANGES: u64 = method_id(HUB, "changes");

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct ChangesRequest {
    pub(crate) selector: Selector,
    /// The version in this hub's last reply.
    pub(crate) since: Option<u64>,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Changes {
    pub(crate) version: u64,
    /// The leaves that have changed, or `None` if any may have.
    pub(crate) changed: Option<BTreeSet<NodeId>>,
    /// Those of them that are attached and match, each with the serial number of its attachment.
    pub(crate) attached: Vec<(u64, Listed)>,
    /// What this hub knows about the hubs, without nodes.
    pub(crate) summary: Listing,
}

pub(crate) fn list_changes(mesh: &Mesh, roster: &HubRoster, request: &ChangesRequest) -> Changes {
    // The version is read first, so a concurrent change is repeated instead of lost.
    let (version, changed) = mesh.leaf_changes(request.since);
    let mut leaves = match &changed {
        Some(ids) => ids.iter().filter_map(|id| mesh.leaf(id)).collect(),
        None => mesh.leaves(),
    };
    leaves.retain(|leaf| request.selector.matches(&leaf.record().name, &leaf.record().tags));
    let attached = leaves.iter().map(|leaf| (leaf.serial, describe(mesh, leaf, None))).collect();
    Changes { version, changed, attached, summary: roster.report(mesh) }
}
