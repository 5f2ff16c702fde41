//! Finds the members or leaves that a call would go to, before it is made.

use std::collections::{BTreeMap, BTreeSet};

use nebula::call::NodeRef;
use nebula::extend::inspect::{self, ServiceRoster};
use nebula::{Node, Selector};

use super::Request;
use crate::cli::CallCommand;

/// The number of leaves that a message names.
const MAX_LEAF_NAMES: usize = 20;

pub(super) struct Targets {
    pub(super) are_leaves: bool,
    pub(super) nodes: Vec<NodeRef>,
    pub(super) missing: BTreeSet<String>,
    /// Empty unless the call goes to the members of a roster.
    pub(super) roster: ServiceRoster,
    /// The hubs that have not listed their leaves, each with the reason.
    pub(super) missing_hubs: BTreeMap<String, String>,
    /// The error if the call finds no node.
    pub(super) why: String,
}

impl Targets {
    pub(super) async fn members(node: &Node, request: &Request<'_>, command: &CallCommand) -> Self {
        let (mut missing, mut roster) = (BTreeSet::new(), ServiceRoster::default());
        if command.multicast.is_multicast() {
            missing.extend(request.missing_nodes().await);
            if command.among().is_empty() {
                let selector = inspect::selector(request).cloned().unwrap_or_else(Selector::any);
                roster = inspect::roster(node, &command.method.service, &selector).await;
            }
        }
        Self {
            are_leaves: false,
            nodes: request.available_nodes(),
            missing,
            roster,
            missing_hubs: BTreeMap::new(),
            why: request.why().to_string(),
        }
    }

    pub(super) async fn leaves(request: &Request<'_>) -> Self {
        let found = inspect::leaf_targets(request).await;
        let why = found.why.map(|why| why.to_string());
        Self {
            are_leaves: true,
            nodes: found.nodes,
            missing: found.missing.into_iter().collect(),
            roster: ServiceRoster::default(),
            missing_hubs: found.missing_hubs,
            why: why.unwrap_or_else(|| "no matching leaf is online".into()),
        }
    }

    /// The number of targets that a message names.
    pub(super) fn max_names(&self) -> usize {
        if self.are_leaves { MAX_LEAF_NAMES } else { usize::MAX }
    }
}
