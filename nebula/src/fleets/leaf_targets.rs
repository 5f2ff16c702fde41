//! Tells the CLI where a multicast call to leaves would go.

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_codec::wire::Wire;

use crate::call::client::raw::RawCall;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::multicast::targets::{Search, Targets};
use crate::call::plan::Delivery;
use crate::call::plan::calling_node::in_runtime;
use crate::call::plan::spec::CallSpec;
use crate::call::quorum::fanout::FanoutKind;
use crate::call::reply::NodeRef;

/// The targets of a multicast call to leaves.
#[derive(Debug, Default)]
pub struct LeafTargets {
    /// The eligible leaves, in call order.
    pub nodes: Vec<NodeRef>,
    /// See `Call::missing_nodes`.
    pub missing: Vec<String>,
    /// The hubs that have not listed their leaves, unless all named leaves were found.
    pub missing_hubs: std::collections::BTreeMap<String, String>,
    /// Why there is no eligible leaf.
    pub why: Option<CandidateReport>,
}

impl<V: Wire> RawCall<'_, V> {
    /// For the CLI: asks the hubs where a multicast call to [leaves](Self::leaves) would go now.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub(crate) fn leaf_targets(&self) -> BoxFuture<'static, LeafTargets> {
        self.inspect(leaf_targets)
    }
}

fn leaf_targets(spec: &CallSpec<'_>) -> BoxFuture<'static, LeafTargets> {
    let call = spec.unsent_call(Delivery::Multicast);
    let find = async move {
        let Some(mut call) = call else { return LeafTargets::default() };
        let targets = Targets::find(&mut call, FanoutKind::All, None, Search::Wait).await;
        let route = targets.route(0);
        let is_listed =
            |node: &&NodeRef| route.is_some_and(|route| route.provider(&node.id).is_some());
        let nodes = targets.nodes.iter().filter(is_listed);
        let missing = targets.coverage.missing.to_vec();
        let route = route.iter().filter(|_| !missing.is_empty());
        LeafTargets {
            nodes: nodes.cloned().collect(),
            missing_hubs: route.flat_map(|route| route.gaps().into_values()).collect(),
            missing,
            why: targets.why,
        }
    };
    in_runtime(spec.node(), find).boxed()
}
