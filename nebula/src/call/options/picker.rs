//! The closures with which an application picks nodes.

// The closure of `pick` is `FnOnce`, so it cannot be called again on failover, nor be asked about
// the healthy nodes first. `pick_with_failover` takes an `FnMut` for that. `pick` does not hide
// ejected nodes, because the closure may need that very node.

use macula::identity::NodeId;

use crate::cluster::{NodeInfo, Nodes, Selector};

/// A closure that picks nodes.
pub(crate) enum NodePicker<'a> {
    Once(Box<dyn FnOnce(Nodes) -> Vec<NodeInfo> + Send + 'a>),
    Repeated(Box<RepeatedPick>),
}

/// A closure that picks one node, and picks again on failover.
pub(crate) struct RepeatedPick {
    pub(crate) choose: Box<dyn FnMut(Nodes) -> Option<NodeInfo> + Send>,
    /// The selector of the first pick, which applies to the later ones too.
    pub(crate) selector: Option<Selector>,
    /// The nodes that the closure has picked in this round.
    pub(crate) tried: Vec<NodeId>,
    /// Those of them that have got no attempt, because they did not answer a ping.
    pub(crate) unused: Vec<NodeId>,
    /// Whether untried candidates remain after the last pick.
    pub(crate) has_untried: bool,
    /// Whether a member was no candidate at the last pick. Set only for `failover_if`.
    pub(crate) has_missing: bool,
}

impl RepeatedPick {
    pub(crate) fn new(choose: impl FnMut(Nodes) -> Option<NodeInfo> + Send + 'static) -> Box<Self> {
        Box::new(Self {
            choose: Box::new(choose),
            selector: None,
            tried: Vec::new(),
            unused: Vec::new(),
            has_untried: false,
            has_missing: false,
        })
    }
}
