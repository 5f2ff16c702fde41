//! `why --from`, which shows how one calling node routes a method.

use nebula::extend::diagnostics::RouteCandidate;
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
        node.cluster().route_view(caller.id(), &method.service, &method.method, on),
        node.cluster().report(caller.id()),
        query_within(node, REPORTS_TIMEOUT),
    );
    let view = view.map_err(|error| {
        let error = message_without_advice(&error);
        not_run(format!("cannot get the view of {from}: {error}"))
    })?;
    let mut reports = reports(&responses);

    // The caller's report may take longer than the others are awaited.
    reports.retain(|(name, _)| *name != from);
    reports.extend(report.iter().map(|report| (from, report)));
    let failing = failing_providers(&reports, &name, Some(from));

    let mut recent = report.as_ref().map(|report| report.outgoing.clone()).unwrap_or_default();
    recent.retain(|calls| calls.service == method.service && calls.method == method.method);

    // The recent calls to a node, and how many of them returned an error or got no reply.
    let counts = |candidate: &RouteCandidate| {
        let calls_to_node = recent.iter().filter(|calls| calls.node_id == Some(candidate.id));
        calls_to_node.fold([0_u64; 3], |[calls, errors, failed], edge| {
            let calls = calls.saturating_add(edge.calls).saturating_add(edge.unanswered);
            let failed = failed.saturating_add(edge.failed).saturating_add(edge.unanswered);
            [calls, errors.saturating_add(edge.errors), failed]
        })
    };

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
