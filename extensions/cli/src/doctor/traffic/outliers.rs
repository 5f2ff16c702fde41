//! Finds the nodes whose errors stand out from those of their peers.

use std::collections::{BTreeMap, BTreeSet};

use nebula::extend::diagnostics::{MethodReport, WorkKind};

use super::calls::{last_error, served_methods};
use crate::doctor::finding::{Finding, notice};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::{Subject, Trouble};
use crate::rows::{ClusterWork, Edge};
use crate::survey::ClusterSnapshot;

/// A server's own count is evidence from this many calls.
const MIN_SERVED_CALLS: u64 = 10;
/// A node's errors stand out if they are this many percent of its calls, and this many times the
/// rate of its peers.
const MIN_ERROR_PERCENT: u64 = 25;
const OUTLIER_ERROR_RATIO: u64 = 5;

/// Reports the nodes on which a method returns `Err` far more often than on other nodes.
pub(super) fn error_outliers(
    snapshot: &ClusterSnapshot,
    all_edges: &[Edge<'_>],
    work: &[ClusterWork<'_>],
    explained: &mut BTreeSet<String>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut by_target = BTreeMap::<_, Vec<&Edge<'_>>>::new();
    for edge in all_edges {
        by_target.entry((edge.method(), edge.calls.node.as_deref())).or_default().push(edge);
    }

    for (name, nodes) in served_methods(snapshot) {
        let all_calls = nodes.iter().map(|(_, method)| method.calls).fold(0, u64::saturating_add);
        let all_errors = nodes.iter().map(|(_, method)| method.errors).fold(0, u64::saturating_add);
        for (node, MethodReport { calls, errors, .. }) in &nodes {
            let percent = |errors: u64, calls: u64| errors.saturating_mul(100) / calls.max(1);
            let peer_calls = all_calls - calls;
            let node_percent = percent(*errors, *calls);
            let peer_percent = percent(all_errors - errors, peer_calls);

            let edges = by_target.get(&(name.clone(), Some(*node))).map_or(&[][..], Vec::as_slice);
            // Callers send few calls to an ejected node, so its earlier successes hide its errors.
            let ejection_errors = edges.iter().filter_map(|edge| edge.ejecting_error());
            let is_ejected = ejection_errors.count() > 0;
            let last = edges.iter().filter_map(|edge| edge.calls.last_error.as_ref());
            let last = last.min_by_key(|error| error.age);
            let is_outlier = *errors >= MIN_SERVED_CALLS
                && peer_calls >= MIN_SERVED_CALLS
                && node_percent >= MIN_ERROR_PERCENT.max(OUTLIER_ERROR_RATIO * peer_percent)
                && last.is_none_or(|last| last.consecutive > 0 || last.age.as_secs() <= 10);
            if !is_ejected && !is_outlier {
                continue;
            }

            let mut text = format!(
                "`{name}` returns far more errors on {node} than on other nodes: {errors} of \
                 {calls} recent calls, against {peer_percent} %"
            );
            text += if is_ejected { "; callers have ejected it" } else { "" };
            text += &last.map(|last| last_error(&name, last)).unwrap_or_default();

            let mut remedy = format!(
                "check the configuration and the dependencies of {node}, such as its database \
                 connection"
            );

            // A drained node still counts in a quorum.
            if !work.iter().any(|work| work.name == name && work.kind == WorkKind::Multicast) {
                remedy += &format!(". Meanwhile, run `nebula drain {node}`");
            }
            explained.insert(name.clone());

            // Without an ejection, the errors may belong to the keys that this node gets.
            let subject = Subject::work(WorkKind::Call, &name, Trouble::Outlier, &[node]);
            let finding = notice(FindingId::ErrorOutlier, text, remedy).about(subject);
            findings.push(finding.problem_if(is_ejected));
        }
    }
    findings
}
