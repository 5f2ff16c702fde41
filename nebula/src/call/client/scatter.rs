//! Scatter-gather: calls one method many times, with different arguments for each work item or
//! node.

use std::collections::BTreeSet;

use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, StreamExt};

use crate::call::builder::Call;
use crate::call::error::CallError;
use crate::call::method::CalledMethod;
use crate::call::multicast::builder::Multicast;
use crate::call::multicast::prepared::PreparedCall;
use crate::call::plan::spec::{CallSpec, CallTarget};
use crate::call::plan::start::{CallStart, DeadlineMargin};
use crate::call::quorum::fanout::FanoutKind;
use crate::call::quorum::threshold::AnyTarget;
use crate::call::reply::NodeRef;
use crate::call::unicast::future::Unicast;
use crate::contract::payload::method::{Error, Method, Value};
use crate::contract::payload::streams::SentToMany;
use crate::contract::payload::values::CallValues;

type ItemResult<I, M> = (I, Result<Value<M>, CallError<Error<M>>>);

/// Makes one unicast call per work item, and yields each item with its result as that arrives.
///
/// At most `max_in_flight` calls (at least 1) run concurrently. Each has its own options and
/// [replica set](Call::among), fails over alone, and may be [hedged](Call::hedge). Its timeout
/// starts with its turn. In a handler, all calls [end early](Call::all), and the items whose turn
/// has not come by then fail without running.
///
/// Handlers and timeouts keep running while you process a result, but calls start and fail over
/// only while the stream is polled. A local handler that has to wait moves to a task for that, and
/// so loses the caller's task-locals.
///
/// ```
/// use futures_util::StreamExt;
/// use nebula::call::scatter_each;
/// # #[nebula::service(global)]
/// # trait Index { #[api(idempotent)] async fn count(&self, shard: usize) -> u64; }
///
/// async fn count(index: &IndexClient, replicas: &[Vec<String>]) -> nebula::Result<u64> {
///     let shards = 0..replicas.len();
///     let mut counts = scatter_each(shards, 16, |&at| index.count(at).among(&replicas[at]));
///     let mut sum = 0;
///     while let Some((_shard, count)) = counts.next().await {
///         sum += count?;
///     }
///     Ok(sum)
/// }
/// ```
///
/// # Cancel safety
///
/// A dropped `next()` loses no result. Dropping the stream
/// [cancels](crate::guide::calls#cancellation) the calls in flight, and starts no others.
pub fn scatter_each<'a, 'c: 'a, I, M, C>(
    items: impl IntoIterator<Item = I, IntoIter: Send + 'a>,
    max_in_flight: usize,
    mut call: impl FnMut(&I) -> C + Send + 'a,
) -> BoxStream<'a, ItemResult<I, M>>
where
    I: Send + 'a,
    M: Method,
    C: IntoFuture<IntoFuture = Unicast<'c, M>>,
{
    let mut margin = None;
    let calls = stream::iter(items).map(move |item| {
        let mut call = call(&item).into_future();
        if let Some(spec) = call.spec() {
            spec.spawns_local = max_in_flight > 1;
            if let Some(margin) = margin.get_or_insert_with(|| DeadlineMargin::new(spec)) {
                apply_deadline_margin(spec, margin);
            }
        }
        call.map(|result| (item, result))
    });
    calls.buffer_unordered(max_in_flight.max(1)).boxed()
}

fn apply_deadline_margin(spec: &mut CallSpec<'_>, margin: &DeadlineMargin) {
    let CallStart { started, time_budget, .. } = CallStart::now(spec).0;
    let deadline = margin.apply(time_budget).deadline();
    if deadline < time_budget.deadline() {
        spec.options.timeout = Some(deadline.saturating_duration_since(started));
        spec.options.max_extensions = Some(0);
    }
}

/// Calls each of `nodes` with its own arguments, and gathers the replies like any multicast call.
///
/// `call` runs once per item, immediately and in order, and the call that it returns is sent to
/// exactly that node, with its own options. A listed node that is gone, or does not serve the
/// method, gets an entry with an error.
///
/// A node that is listed twice is called twice, and has two entries. A quorum rejects such a list,
/// because a node has only one vote. For calls that fail over, use [`scatter_each`].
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
    let calls = Vec::from_iter(nodes.into_iter().map(|node| {
        let target: NodeRef = node.clone().into();
        let Call { mut spec, args, input, .. } = call(&node);
        // One missing node must not hold up the others.
        spec.target = CallTarget::Node(target.id);
        spec.options = spec.options.no_wait();
        (target, spec, Box::new(CallValues::<M>::new(args, input)))
    }));
    let has_duplicates =
        BTreeSet::from_iter(calls.iter().map(|call| call.0.id)).len() < calls.len();
    let local_node = calls.first().and_then(|(_, spec, _)| spec.node());
    Multicast::new(local_node, crate::call::multicast::decode_typed::<M>, move |kind| {
        let prepare = async move {
            let mut parts = Vec::with_capacity(calls.len());
            for (target, mut spec, payload) in calls {
                let part = PreparedCall::new(&mut spec, payload, || CallValues::<M>::boxed(), kind);
                parts.push((target, part.await));
            }
            let merged = PreparedCall::merge(parts, CalledMethod::typed::<M>(None));
            if has_duplicates && matches!(kind, FanoutKind::Quorum(_)) {
                return merged.without_targets("a quorum must list each node only once");
            }
            merged
        };
        prepare.boxed()
    })
}
