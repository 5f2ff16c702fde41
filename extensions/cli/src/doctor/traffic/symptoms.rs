//! Checks for conditions that make calls fail sooner or later: crash loops, partial partitions,
//! mixed signatures and hidden overload. Each is a problem only while calls really fail.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nebula::extend::diagnostics::{FailureCause, MethodReport, WorkKind};

use super::calls::{live_edges, served_methods};
use crate::doctor::finding::{Finding, notice};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::{Subject, Trouble};
use crate::output::{age, join_limited, latency};
use crate::rows::{Edge, edges, micros};
use crate::survey::ClusterSnapshot;

/// A handler seems to time out by itself if at least this many calls run, each for this long.
const MIN_WAITING_CALLS: u32 = 10;
const MIN_HANDLER_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) fn check_crash_loops(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let all_edges = edges(&snapshot.reports());
    let findings = snapshot.incidents.iter().filter(|incident| incident.is_crash_loop).map(|incident| {
        let name = &incident.subject;
        let served = snapshot.nodes.iter().filter(|node| node.name == *name);
        let served: BTreeSet<_> = served.flat_map(|node| &node.services).collect();
        let is_affected = |edge: &&Edge<'_>| match &edge.calls.node {
            Some(node) => node == name,
            None => served.contains(&edge.calls.service),
        };
        let has_failed = |edge: &&Edge<'_>| {
            let last = edge.calls.last_failure.as_ref();
            edge.calls.failed > 0 && last.is_some_and(|last| last.age.as_secs() <= 15)
        };
        let failing = all_edges.iter().filter(is_affected).filter(has_failed);
        let failing = BTreeSet::from_iter(failing.map(|edge| format!("`{}`", edge.method())));
        let mut text = format!(
            "{name} keeps restarting or losing contact: it was lost {} times in {}, last {} ago",
            incident.count,
            age(incident.first_ms / 1000),
            age(incident.last_ms / 1000),
        );
        if !failing.is_empty() {
            text += &format!("; calls of {} fail", join_limited(&failing, 4));
        }

        let remedy = format!(
            "look for a panic, an OOM kill or a failing liveness probe in the logs of {name} and \
             of its supervisor"
        );
        let finding = notice(FindingId::CrashLoop, text, remedy).problem_if(!failing.is_empty());
        finding.about(Subject::Restarting(name.clone()))
    });
    findings.collect()
}

/// Reports live nodes that some nodes cannot reach.
pub(crate) fn check_links(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let reports = snapshot.reports();
    let all_edges = live_edges(snapshot);
    let mut findings = Vec::new();
    for target in snapshot.responses.iter().filter(|response| response.report.is_ok()) {
        let (partitioned, connected): (Vec<_>, Vec<_>) = reports
            .iter()
            .filter(|(name, _)| *name != target.name)
            .partition(|(_, report)| report.unreachable.contains(&target.id));
        let partitioned = Vec::from_iter(partitioned.into_iter().map(|&(name, _)| name));
        if partitioned.is_empty() {
            continue;
        }

        let mut text = format!("{} cannot reach {}", join_limited(&partitioned, 4), target.name);
        if !connected.is_empty() {
            let connected = Vec::from_iter(connected.into_iter().map(|&(name, _)| name));
            text += &format!(", but {} can", join_limited(&connected, 4));
        }

        let is_lost_call = |edge: &Edge<'_>| {
            let is_on_link =
                partitioned.contains(&edge.from) && edge.calls.node_id == Some(target.id);
            let is_network =
                |cause| matches!(cause, FailureCause::Unreachable | FailureCause::Timeout);
            is_on_link
                && edge.calls.failed > 0
                && edge.failure().is_some_and(|last| is_network(last.cause))
        };

        let id = target.id.to_string();
        let row = snapshot.nodes.iter().find(|node| node.id == id && !node.is_relayed());
        let advertise_hint = row.and_then(|node| node.address).map(|addr| {
            format!(". If others cannot dial {addr} at all, set `advertise` on {}", target.name)
        });
        let remedy = format!(
            "check the firewalls and routes between these machines: UDP must pass in both \
             directions. A node that has just started or stalled can also cause this briefly{}",
            advertise_hint.unwrap_or_default()
        );
        let calls = |from: &str, to: &str| {
            let callee = snapshot.responses.iter().find(|response| response.name == to);
            let to = callee.map(|callee| callee.id);
            all_edges.iter().any(|edge| edge.from == from && edge.calls.node_id == to)
        };
        let is_reverse =
            partitioned.iter().all(|node| calls(&target.name, node) && !calls(node, &target.name));
        let subject = if is_reverse {
            Subject::ReverseLink(partitioned.iter().map(|node| (*node).to_owned()).collect())
        } else {
            Subject::Absent(vec![target.name.clone()])
        };
        let finding = notice(FindingId::PartialPartition, text, remedy).about(subject);
        findings.push(finding.problem_if(all_edges.iter().any(is_lost_call)));
    }
    findings
}

/// Reports methods that are served with several signatures.
pub(crate) fn check_signatures(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let mut methods = BTreeMap::<_, BTreeMap<_, Vec<&str>>>::new();
    for row in &snapshot.services {
        for (method, key, node) in &row.signatures {
            methods.entry((&row.service, method)).or_default().entry(key).or_default().push(node);
        }
    }

    let mixed = methods.into_iter().filter(|(_, signatures)| signatures.len() > 1);
    let findings = mixed.map(|((service, method), signatures)| {
        let groups =
            Vec::from_iter(signatures.values().take(4).map(|nodes| join_limited(nodes, 4)));
        let text = format!(
            "`{service}.{method}` is served with {} signatures: one on {}",
            signatures.len(),
            groups.join(", another on ")
        );
        let remedy = "callers use only the nodes with a compatible signature: finish or roll back \
            the deployment, and update the callers before the last old node stops";
        notice(FindingId::MixedSignatures, text, remedy)
            .about(Subject::Signatures(format!("{service}.{method}")))
    });
    findings.collect()
}

/// Reports methods that seem to be overloaded behind a timeout in the handler. The adaptive limit
/// misses these, because an `Err` is a reply like any other.
pub(crate) fn check_slow_errors(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let times_out = |method: &MethodReport| {
        method.errors > method.calls / 2
            && method.running >= MIN_WAITING_CALLS
            && method.p50 >= MIN_HANDLER_TIMEOUT.max(method.p99 / 2)
    };
    let findings = served_methods(snapshot).into_iter().filter_map(|(name, mut nodes)| {
        nodes.retain(|(_, method)| times_out(method));
        let p50 = micros(nodes.first()?.1.p50);
        let names = Vec::from_iter(nodes.iter().map(|(node, _)| node));
        let text = format!(
            "most calls of `{name}` on {} return an error after about {}",
            join_limited(&names, 4),
            latency(p50),
        );
        let remedy = "if the handler times out on a saturated resource, set a fixed \
            `max_concurrent`, because the adaptive limit cannot see that timeout";
        let subject = Subject::work(WorkKind::Call, &name, Trouble::Timeouts, &names);
        Some(notice(FindingId::SlowErrors, text, remedy).about(subject))
    });
    findings.collect()
}
