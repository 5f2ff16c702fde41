//! The dashboard's JSON about *work*: the calls, HTTP requests, jobs and events that nodes report.
//!
//! This covers the totals for the success rate, the part of the graph with jobs and events, and the
//! pages of one kind of work and of one trace.
//!
//! A call is *nested* if a handler has made it, and *outer* if code outside any handler has. The
//! *sources* of a job, event or multicast call are the services that started it, where `None`
//! stands for code outside any handler.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use nebula::Node;
use nebula::call::TraceContext;
use nebula::extend::diagnostics::{FailureCause, WorkKind};
use serde::Serialize;
use serde_json::{Value, json};

use crate::rows::{
    ClusterWork, NamedReport, WorkRow, cluster_work, edges, example_rows, waterfall,
};
use crate::survey::ClusterSamples;

const MAX_EDGES: usize = 100;

/// The sums over one group of work, such as all calls.
#[derive(Default, Serialize)]
pub(crate) struct Totals {
    per_second: f64,
    failed_per_second: f64,
    /// The number of rows in the group whose state is not `ok`.
    unhealthy: usize,
}

/// The calls per second to one method, as their callers report them.
#[derive(Default)]
struct CallRates {
    outer: f64,
    nested: f64,
}

/// The totals of calls, requests, jobs and events. Nested calls are left out, because many of them
/// succeed for each call that fails.
pub(crate) fn totals(
    rows: &[WorkRow],
    reports: &[NamedReport<'_>],
) -> BTreeMap<&'static str, Totals> {
    let mut groups = BTreeMap::<_, Totals>::new();
    let edges = edges(reports);

    let mut rates_by_method = BTreeMap::<_, CallRates>::new();
    for edge in &edges {
        let rates = rates_by_method.entry(edge.method()).or_default();
        let rate = if edge.calls.caller.is_some() { &mut rates.nested } else { &mut rates.outer };
        *rate += edge.rate(edge.calls.calls);
    }

    // For each method that is multicast, whether any of those calls is an outer one.
    let all_work = cluster_work(reports);
    let multicasts = all_work.iter().filter(|work| work.kind == WorkKind::Multicast);
    let has_outer_source =
        |work: &ClusterWork<'_>| work.reports().any(|report| report.sources.contains(&None));
    let is_outer_multicast =
        BTreeMap::from_iter(multicasts.map(|work| (&work.name, has_outer_source(work))));

    // The fraction of a row's calls that count, from 0 to 1.
    let outer_share = |row: &WorkRow| {
        match (is_outer_multicast.get(&row.name), rates_by_method.get(&row.name)) {
            (Some(is_outer), _) if row.kind == WorkKind::Multicast => f64::from(*is_outer),
            // This row has the single requests of multicast calls that the arm above counts.
            (Some(true), _) => 0.0,
            // Hidden nodes, such as the CLI, do not report their calls. So the callers' ratio is
            // used only if their reports account for at least half of the served calls.
            (_, Some(CallRates { outer, nested }))
                if *nested > 0.0 && 2.0 * (outer + nested) >= row.per_second =>
            {
                outer / (outer + nested)
            }
            _ => 1.0,
        }
    };

    for row in rows {
        let group = match row.kind {
            WorkKind::Http => "requests",
            WorkKind::Job | WorkKind::Periodic => "jobs",
            WorkKind::Event => "events",
            // A lock is held as part of other work, which is counted already.
            WorkKind::Lock => continue,
            _ => "calls",
        };
        let totals = groups.entry(group).or_default();
        let share = if group == "calls" { outer_share(row) } else { 1.0 };
        totals.per_second += share * row.per_second;
        totals.failed_per_second += share * row.failed_per_second;
        totals.unhealthy += usize::from(row.state != "ok");
    }

    // The rows lack the calls that have reached no node, so add those from the callers' reports.
    for edge in edges.iter().filter(|edge| edge.calls.caller.is_none()) {
        let cause = edge.calls.last_failure.as_ref().map(|failure| failure.cause);
        if matches!(cause, Some(FailureCause::NoProvider | FailureCause::Unreachable)) {
            let totals = groups.entry("calls").or_default();
            totals.per_second += edge.rate(edge.calls.failed);
            totals.failed_per_second += edge.rate(edge.calls.failed);
        }
    }
    groups
}

#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct Vertex<'a> {
    kind: &'static str,
    name: &'a str,
}

/// Edges from publishers to their subscriptions and queue groups, and from a job's sources through
/// the job to its service. Each has the statistics of that work as a whole.
pub(super) fn graph(rows: &[WorkRow], reports: &[NamedReport<'_>]) -> Vec<Value> {
    let all = cluster_work(reports);
    let by_name = BTreeMap::from_iter(all.iter().map(|work| ((work.kind, &*work.name), work)));
    let mut graph = Vec::new();
    for row in rows.iter().filter(|row| matches!(row.kind, WorkKind::Job | WorkKind::Event)) {
        let edge = |from: Vertex<'_>, to: Vertex<'_>| {
            json!({
                "from": from.name, "from_kind": from.kind, "to": to.name, "to_kind": to.kind,
                "per_second": row.per_second, "failed_per_second": row.failed_per_second,
                "errors_per_second": 0, "p99_us": row.p99_us, "methods": [], "state": row.state,
                "is_failing": matches!(row.state, "stopped" | "failing" | "stuck"),
            })
        };
        let vertex = Vertex { kind: row.kind.as_str(), name: &row.name };

        // A queue group is named `event@group`, but publishers report the sources under `event`.
        let origin_name = match row.name.split_once('@') {
            Some((event, _group)) if row.kind == WorkKind::Event => event,
            _ => &*row.name,
        };
        let origin = by_name.get(&(row.kind, origin_name));
        graph.extend(
            origin.into_iter().flat_map(|work| sources(work)).map(|source| edge(source, vertex)),
        );

        // A job is named after its method, `Service.method`.
        if let (WorkKind::Job, Some((service, _))) = (row.kind, row.name.rsplit_once('.')) {
            graph.push(edge(vertex, Vertex { kind: "service", name: service }));
        }
    }
    graph.truncate(MAX_EDGES);
    graph
}

/// The vertices that start this work: a service, or a node for code outside any handler.
fn sources<'w>(work: &'w ClusterWork<'_>) -> BTreeSet<Vertex<'w>> {
    let sources = work.nodes.iter().flat_map(|(node, report)| {
        let services = report.sources.iter().map(Option::as_deref);
        services.map(|service| match service {
            Some(name) => Vertex { kind: "service", name },
            None => Vertex { kind: "node", name: node },
        })
    });
    sources.collect()
}

/// The page of the work with this name: its statistics by node, and samples from the nodes.
pub(super) async fn work_json(node: &Node, name: &str, reports: &[NamedReport<'_>]) -> Value {
    let found = ClusterSamples::fetch(node, Some(name), None).await;
    let all = cluster_work(reports);
    json!({
        "work": Vec::from_iter(all.iter().filter(|work| work.name == name).flat_map(ClusterWork::node_rows)),
        "samples": example_rows(&found.replies, SystemTime::now()),
        "missing": found.describe_missing(),
    })
}

/// The page of one trace, as a waterfall.
pub(super) async fn trace_json(node: &Node, trace: TraceContext) -> Value {
    let id = trace.trace_hex().to_string();
    let found = ClusterSamples::fetch(node, None, Some(&id)).await;
    json!({
        "units": waterfall(&found.replies, SystemTime::now()),
        "is_recorded": trace.is_recorded(),
        "is_truncated": found.is_truncated(),
        "missing": found.describe_missing(),
    })
}
