//! The closures with which an application picks nodes.

use macula::identity::NodeId;

use crate::cluster::{NodeInfo, Nodes};

/// A closure that picks nodes. It runs again as long as it picks none and the call waits.
pub(crate) enum NodePicker<'a> {
    Many(Box<dyn FnMut(Nodes) -> Vec<NodeInfo> + Send + 'a>),
    One(Box<RepeatedPick>),
}

/// A closure that picks one node, and picks again on failover.
pub(crate) struct RepeatedPick {
    pub(crate) choose: Box<dyn FnMut(Nodes) -> Option<NodeInfo> + Send>,
    /// The nodes that the closure has picked in this round.
    pub(crate) tried: Vec<NodeId>,
    /// Those of them that have got no attempt, because they did not answer a ping.
    pub(crate) unused: Vec<NodeId>,
    /// Whether untried candidates remain after the last pick.
    pub(crate) has_untried: bool,
    /// Whether a member was no candidate at the last pick. Set only for `failover_if`.
    pub(crate) has_missing: bool,
}

impl NodePicker<'_> {
    pub(crate) fn one(choose: impl FnMut(Nodes) -> Option<NodeInfo> + Send + 'static) -> Self {
        Self::One(Box::new(RepeatedPick {
            choose: Box::new(choose),
            tried: Vec::new(),
            unused: Vec::new(),
            has_untried: false,
            has_missing: false,
        }))
    }

    pub(crate) fn choose(&mut self, nodes: Nodes) -> Vec<NodeInfo> {
        match self {
            Self::Many(choose) => choose(nodes),
            Self::One(pick) => Vec::from_iter((pick.choose)(nodes)),
        }
    }

    /// The closure, if it also runs on failover.
    pub(crate) fn into_repeated(self) -> Option<Box<RepeatedPick>> {
        if let Self::One(pick) = self { Some(pick) } else { None }
    }
}
