//! Finds the members or leaves that a call would go to, before it is made.

use std::collections::{BTreeMap, BTreeSet};

use nebula::Node;
use nebula::call::NodeRef;

use super::Request;
use crate::cli::CallCommand;

/// The number of leaves that a message names.
const MAX_LEAF_NAMES: usize = 20;

pub(super) struct Targets {
    pub(super) are_leaves: bool,
    pub(super) nodes: Vec<NodeRef>,
    pub(super) missing: BTreeSet<String>,
    /// The hubs that have not listed their leaves, each with the reason.
    pub(super) missing_hubs: BTreeMap<String, String>,
    /// The error if the call finds no node.
    pub(super) why: String,
}

impl Targets {
    pub(super) async fn members(node: &Node, request: &Request<'_>, command: &CallCommand) -> Self {
        let missing = if command.multicast.is_multicast() {
            missing_nodes(node, request, command).await
        } else {
            BTreeSet::new()
        };
        Self {
            are_leaves: false,
            nodes: request.available_nodes(),
            missing,
            missing_hubs: BTreeMap::new(),
            why: request.why().to_string(),
        }
    }

    pub(super) async fn leaves(request: &Request<'_>) -> Self {
        let found = request.leaf_targets().await;
        Self {
            are_leaves: true,
            nodes: found.nodes,
            missing: found.missing.into_iter().collect(),
            missing_hubs: found.missing_hubs,
            why: found.why.map_or_else(|| "no matching leaf is online".into(), |it| it.to_string()),
        }
    }

    /// The number of targets that a message names.
    pub(super) fn max_names(&self) -> usize {
        if self.are_leaves { MAX_LEAF_NAMES } else { usize::MAX }
    }
}

/// The nodes that should get the call, but are not eligible.
async fn missing_nodes(
    node: &Node,
    request: &Request<'_>,
    command: &CallCommand,
) -> BTreeSet<String> {
    // This node has just joined, so only other nodes remember the providers that were lost.
    let departures = node.cluster().history().await.departures;
    let lost = departures.into_iter().filter(|departure| {
        let tags = departure.tags.iter().cloned().collect();
        departure.is_missed()
            && command.among().is_empty()
            && departure.services.contains(&command.method.service)
            && command.on.as_ref().is_none_or(|selector| selector.matches(&departure.name, &tags))
    });
    request.missing_nodes().await.into_iter().chain(lost.map(|departure| departure.name)).collect()
}
