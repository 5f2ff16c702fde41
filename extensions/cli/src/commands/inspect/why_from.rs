//! `why --from`, which shows how one calling node routes a method.

use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::{OutgoingCalls, RouteCandidate};
use nebula::{Node, Selector};
use serde_json::json;

use crate::error::{CommandResult, message_without_advice, not_run};
use crate::output::{self, Output, join_limited, latency};
use crate::rows::{failing_providers, remote_nodes};
use crate::survey::{REPORTS_TIMEOUT, query_within, reports};
use crate::values::MethodName;

pub(crate) async fn why_from(
    node: &Node,
    method: &MethodName,
    on: Option<&Selector>,
    from: &str,
    output: Output,
) -> CommandResult {
    let name = format!("{}.{}", method.service, method.method);
    let nodes = remote_nodes(node);
    let Some(caller) = nodes.iter().find(|other| other.name() == from) else {
        let known = join_limited(nodes.iter().map(|other| other.name()), 12);
        return Err(not_run(format!("no live node is named {from}; nodes: {known}")));
    };

    let (view, report, responses) = tokio::join!(
        node.diagnostics().route_view(caller.id(), &method.service, &method.method, on),
        node.cluster().report(caller.id()),
        query_within(node, REPORTS_TIMEOUT),
    );
    let view = view.map_err(|error| {
        let error = message_without_advice(&error);
        not_run(format!("cannot get the view of {from}: {error}"))
    })?;

    // The caller's report may take longer than the others are awaited.
    let mut reports = reports(&responses);
    reports.retain(|(name, _)| *name != from);
    reports.extend(report.iter().map(|report| (from, report)));
    let failing = failing_providers(&reports, &name, Some(from));

    let outgoing = report.as_ref().map_or(&[][..], |report| &report.outgoing);
    let counts = |candidate: &RouteCandidate| recent_counts(outgoing, method, candidate);
    let round_trip_us =
        |candidate: &RouteCandidate| u64::try_from(candidate.round_trip?.as_micros()).ok();

    if output == Output::Json {
        let order = view.candidates.iter().map(|candidate| {
            let [calls, errors, failed] = counts(candidate);
            json!({
                "node": candidate.name, "load": candidate.load, "in_flight": candidate.in_flight,
                "round_trip_us": round_trip_us(candidate), "is_unreachable": candidate.is_unreachable,
                "is_ejected": candidate.is_ejected, "is_shedding": candidate.is_shedding,
                "calls": calls, "errors": errors, "failed": failed,
                "failing": failing.get(&*candidate.name),
            })
        });
        let excluded =
            view.excluded.iter().map(|(node, reason)| json!({ "node": node, "reason": reason }));
        let order = Vec::from_iter(order);
        let excluded = Vec::from_iter(excluded);
        let value = json!({ "method": name, "from": from, "order": order, "others": excluded });
        return output::json(&value);
    }

    let eligible = view.candidates.len();
    output::text(&format!("{from} has {eligible} eligible nodes for {name}, tried in this order"))?;
    let unknown = || "-".to_owned();
    let candidates = view.candidates.iter().map(|candidate| {
        let load = candidate.load.map_or_else(unknown, |load| load.to_string());
        let mut row = vec![candidate.name.clone(), load, candidate.in_flight.to_string()];
        row.push(round_trip_us(candidate).map_or_else(unknown, latency));
        row.extend(counts(candidate).map(|count| count.to_string()));
        row.push(state(candidate, counts(candidate), failing.get(&*candidate.name).copied()));
        row
    });

    let excluded = view.excluded.iter().map(|(node, reason)| {
        [vec![node.clone()], vec![unknown(); 6], vec![reason.clone()]].concat()
    });
    let headings = ["NODE", "LOAD", "IN FLIGHT", "RTT", "CALLS", "ERRORS", "FAILED", "STATE"];
    output::table(&headings, &["RTT", "IN FLIGHT", "LOAD"], candidates.chain(excluded))
}

/// The recent calls to a node, and how many of them returned an error or got no reply.
fn recent_counts(
    outgoing: &[OutgoingCalls],
    method: &MethodName,
    candidate: &RouteCandidate,
) -> [u64; 3] {
    let edges = outgoing.iter().filter(|edge| edge.node_id == Some(candidate.id));
    let edges = edges.filter(|edge| edge.service == method.service && edge.method == method.method);
    edges.fold([0; 3], |[calls, errors, failed], edge| {
        let calls = edge.calls.saturating_add(edge.unanswered).saturating_add(calls);
        let failed = edge.failed.saturating_add(edge.unanswered).saturating_add(failed);
        [calls, edge.errors.saturating_add(errors), failed]
    })
}

/// `cause` is set if the method is failing on the node.
fn state(candidate: &RouteCandidate, [calls, _, failed]: [u64; 3], cause: Option<&str>) -> String {
    let failing = format!("failing: {}", cause.unwrap_or_default());
    let states = [
        (candidate.is_unreachable, "unreachable"),
        (candidate.is_ejected, "ejected as an outlier"),
        (candidate.is_shedding, "shedding load"),
        (cause.is_some(), &failing),
    ];
    let states =
        Vec::from_iter(states.iter().filter(|(applies, _)| *applies).map(|(_, text)| *text));
    match calls {
        _ if !states.is_empty() => states.join(", "),
        0 => "no recent calls".to_owned(),
        // These failures are too few, too old or too brief to count as failing.
        _ if failed > calls / 2 => "most recent calls failed".to_owned(),
        _ => "healthy".to_owned(),
    }
}
