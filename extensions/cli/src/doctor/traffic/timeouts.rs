//! Explains a caller's timeouts by what the called nodes report.

use std::time::Duration;

use nebula::extend::diagnostics::MethodReport;

use crate::output::{age, shell_word};
use crate::rows::Edge;
use crate::survey::ClusterSnapshot;

const MAX_PROMPT_DURATION: Duration = Duration::from_millis(100);

/// The remedy if the handlers on all nodes of these edges finish promptly.
pub(crate) fn network_remedy(snapshot: &ClusterSnapshot, edges: &[Edge<'_>]) -> Option<String> {
    let is_prompt = |edge: &Edge<'_>| {
        let mut methods = served(snapshot, edge);
        let Some(method) = methods.find(|method| method.method == edge.calls.method) else {
            return false;
        };

        // A few slow or failed handlers cannot explain why most calls time out.
        let timeouts = edge.calls.failed.saturating_add(edge.calls.unanswered);
        let replies = edge.calls.calls.saturating_sub(edge.calls.failed);
        let do_most_time_out = timeouts > replies.max(method.calls / 2);
        let duration = if do_most_time_out { method.p50 } else { method.p99 };
        method.calls > 0
            && method.failed <= timeouts / 10
            && duration.max(method.oldest) < MAX_PROMPT_DURATION
    };

    let edge = edges.first().filter(|_| edges.iter().all(is_prompt))?;
    Some(format!(
        "the handler finishes promptly there, so check the network between these nodes, and \
         whether one of them stalls; `nebula why {} --from {}` shows the round-trip times",
        shell_word(&edge.method()),
        shell_word(edge.from),
    ))
}

/// Describes the service's last long call that began before the timeouts, and may hold a lock.
pub(crate) fn preceding_call(snapshot: &ClusterSnapshot, edge: &Edge<'_>) -> Option<String> {
    let failure = edge.failure()?;
    let others = served(snapshot, edge).filter(|method| method.method != edge.calls.method);
    let earlier = others.filter(|method| method.long_running > 0 && method.oldest >= failure.span);
    let MethodReport { service, method, oldest, .. } =
        earlier.min_by_key(|method| method.oldest)?;
    Some(format!(
        "; a call of `{service}.{method}` has run on {} for {}, since before the timeouts",
        edge.calls.node.as_ref()?,
        age(oldest.as_secs()),
    ))
}

/// The methods of the called service on the called node.
fn served<'s>(
    snapshot: &'s ClusterSnapshot,
    edge: &'s Edge<'_>,
) -> impl Iterator<Item = &'s MethodReport> {
    let responses =
        snapshot.responses.iter().filter(|response| Some(response.id) == edge.calls.node_id);
    let methods =
        responses.flat_map(|response| &response.report).flat_map(|report| &report.methods);
    methods.filter(|method| method.service == edge.calls.service)
}
