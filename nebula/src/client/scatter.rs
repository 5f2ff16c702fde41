//! Scatter-gather: calls one method on many nodes, with different arguments for each.

use std::collections::BTreeSet;

use futures_util::FutureExt;

use crate::client::call::Call;
use crate::client::call_spec::CallTarget;
use crate::client::error::candidate_report::CandidateReport;
use crate::client::fanout::multicast::Multicast;
use crate::client::fanout::targets::PreparedCall;
use crate::client::reply::NodeRef;
use crate::client::strategy::threshold::AnyTarget;
use crate::payload::method::{Error, Method, Value};
use crate::payload::streams::SentToMany;
use crate::payload::values::CallValues;

/// Calls each of `nodes` with its own arguments, and gathers the replies like any multicast call.
///
/// `call` runs once per node, immediately and in order, and the call that it returns is sent to
/// exactly that node, with its own options. A listed node that is gone, or does not serve the
/// method, gets an entry with an error.
///
/// **A node that is listed twice is called once**, and its other items are dropped without an
/// error, so group the work by node.
///
/// List the nodes that should exist. [`Node::nodes`](crate::Node::nodes) omits lost nodes, so with
/// that list their work is skipped silently, and `majority()` counts only the survivors.
///
/// ```
/// use nebula::prelude::*;
/// use nebula::call::{NodeRef, scatter};
///
/// #[service(global)]
/// trait Index {
///     #[api(idempotent)]
///     async fn search(&self, shard: usize, query: &str) -> Vec<String>;
/// }
///
/// // Each node holds one shard.
/// async fn search(nodes: Vec<NodeRef>, index: &IndexClient) -> nebula::Result<Vec<String>> {
///     let mut shards = 0..;
///     let replies = scatter(nodes, |_| index.search(shards.next().unwrap(), "tea")).all().await?;
///     for (node, error) in replies.failures() {
///         eprintln!("no results from {node}: {error}");
///     }
///     Ok(replies.ok().flatten().cloned().collect())
/// }
/// ```
pub fn scatter<'a, N, M>(
    nodes: impl IntoIterator<Item = N>,
    mut call: impl FnMut(&N) -> Call<'a, M, AnyTarget>,
) -> Multicast<'a, Value<M>, Error<M>>
where
    N: Clone + Into<NodeRef>,
    M: Method,
    M::Input: SentToMany,
    M::Shape: SentToMany,
{
    let mut listed = BTreeSet::new();
    let calls = nodes.into_iter().filter_map(|node| {
        let target: NodeRef = node.clone().into();
        let Call { mut spec, args, input, .. } = listed.insert(target.id).then(|| call(&node))?;
        // One missing node must not hold up the others.
        (spec.target, spec.options) = (CallTarget::Node(target.id), spec.options.no_wait());
        Some((target, spec, Box::new(CallValues::<M>::new(args, input))))
    });
    let calls = Vec::from_iter(calls);
    let own_node = calls.first().and_then(|(_, spec, _)| spec.node());
    Multicast::new(own_node, crate::client::fanout::decode_typed::<M>, move |kind| {
        let prepare = async move {
            let mut parts = Vec::with_capacity(calls.len());
            for (target, spec, payload) in calls {
                let part = PreparedCall::new(spec, payload, || CallValues::<M>::boxed(), kind);
                parts.push((target, part.await));
            }
            let report = CandidateReport::new(M::INFO.service_name(), M::INFO.method_name());
            PreparedCall::merge(parts, report)
        };
        prepare.boxed()
    })
}
