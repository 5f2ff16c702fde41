//! Finds deadlocks: a handler waits, through other services, for a slot of its own service.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use nebula::extend::diagnostics::FailureCause;

use super::calls::live_edges;
use crate::doctor::finding::{Finding, notice};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::Subject;
use crate::rows::Edge;
use crate::survey::ClusterSnapshot;

const MIN_FAILURES: u64 = 3;
const MAX_AGE: Duration = Duration::from_secs(15);

const REMEDY: &str = "more nodes or a longer queue will not help. Pass the data along instead \
    of calling back, or cast; unless it is an actor's, the inner method can also get its own \
    `max_concurrent`";

pub(crate) fn check_cycles(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let findings = cycles(snapshot).into_iter().map(|(service, path)| {
        let calls = Vec::from_iter(path.iter().map(|edge| format!("`{}`", edge.method())));
        let text = format!(
            "deadlock through the call cycle {service} → {}: these calls wait for {service}, \
             whose slots or actors their own callers hold",
            calls.join(" → ")
        );
        let services = path.iter().map(|edge| edge.calls.service.clone()).collect();
        notice(FindingId::CallCycle, text, REMEDY).about(Subject::Cycle(services))
    });
    findings.collect()
}

/// The remedy for any failure of a method whose service is in a deadlock.
pub(crate) fn remedy(snapshot: &ClusterSnapshot, method: &str) -> Option<String> {
    let (service, _) = method.rsplit_once('.')?;
    let remedy = || format!("this follows from the call cycle of {service}: {REMEDY}");
    cycles(snapshot).contains_key(service).then(remedy)
}

/// The saturated services whose calls from their own callees fail, each with the shortest cycle.
fn cycles(snapshot: &ClusterSnapshot) -> BTreeMap<&str, Vec<Edge<'_>>> {
    let edges = live_edges(snapshot);
    let reports = snapshot.reports();
    let mut cycles = BTreeMap::new();
    for last in &edges {
        let (calls, service) = (last.calls, &*last.calls.service);
        let Some((caller, failure)) = calls.caller.as_deref().zip(calls.last_failure.as_ref())
        else {
            continue;
        };
        let instances = reports.iter().flat_map(|(_, report)| &report.services);
        let mut instances = instances.filter(|instance| instance.name == service);
        let is_blocked = match failure.cause {
            FailureCause::Overloaded => true,
            FailureCause::Timeout | FailureCause::Cancelled => instances.any(|instance| {
                instance.queued > 0 || instance.objects.is_some() && instance.running > 1
            }),
            _ => false,
        };
        if is_blocked
            && failure.age <= MAX_AGE
            && calls.failed.saturating_add(calls.unanswered) >= MIN_FAILURES
            && !cycles.contains_key(service)
            && let Some(mut path) = shortest_path(&edges, service, caller)
        {
            path.push(*last);
            cycles.insert(service, path);
        }
    }
    cycles
}

/// Follows only calls that have not all succeeded, as those on the way to a deadlock cannot.
fn shortest_path<'r>(edges: &[Edge<'r>], from: &'r str, to: &str) -> Option<Vec<Edge<'r>>> {
    let mut paths = BTreeMap::from([(from, Vec::new())]);
    let mut queue = VecDeque::from([from]);
    while let Some(service) = queue.pop_front() {
        for edge in edges.iter().filter(|edge| edge.calls.caller.as_deref() == Some(service)) {
            let (calls, callee) = (edge.calls, &*edge.calls.service);
            if calls.failed.max(calls.errors).max(calls.unanswered) > 0
                && !paths.contains_key(callee)
            {
                paths.insert(callee, [&paths[service][..], &[*edge]].concat());
                queue.push_back(callee);
            }
        }
    }
    paths.remove(to)
}
