//! Interprets the callers' statistics: which calls are failing, and which service calls which.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nebula::extend::diagnostics::{FailureCause, OutgoingCalls, Symptom, WorkKind};
use serde::Serialize;

use super::{FailingWork, NamedReport, micros};

/// Fewer failures than this are noise.
const MIN_FAILURES: u64 = 3;
/// The share of failures from which calls count as failing, unless all of the latest have failed.
const MIN_FAILURE_PERCENT: u64 = 5;
/// Failures of calls that all started within this time are a burst.
const BURST_WINDOW: Duration = Duration::from_secs(3);
/// How long after the last failure calls still count as failing, and how long if none has
/// succeeded since.
const RECENT_WINDOW: Duration = Duration::from_secs(10);
const UNRESOLVED_WINDOW: Duration = Duration::from_secs(30);
/// Maximum number of edges in the graph.
const MAX_GRAPH_EDGES: usize = 200;

/// The calls of one node from one service to one method on one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edge<'r> {
    /// The name of the calling node.
    pub(crate) from: &'r str,
    pub(crate) calls: &'r OutgoingCalls,
    window_seconds: f64,
}

pub(crate) fn edges<'r>(reports: &[NamedReport<'r>]) -> Vec<Edge<'r>> {
    let node_edges = |&(from, report): &NamedReport<'r>| {
        let window_seconds = report.outgoing_window.as_secs_f64().max(1.0);
        report.outgoing.iter().map(move |calls| Edge { from, calls, window_seconds })
    };
    reports.iter().flat_map(node_edges).collect()
}

impl<'r> Edge<'r> {
    /// The qualified method name, such as `Users.find`.
    pub(crate) fn method(&self) -> String {
        format!("{}.{}", self.calls.service, self.calls.method)
    }

    pub(crate) fn rate(&self, count: u64) -> f64 {
        count as f64 / self.window_seconds
    }

    /// The latest failure, if calls or attempts keep failing.
    pub(crate) fn failure(&self) -> Option<&'r Symptom> {
        let OutgoingCalls { calls, failed, unanswered, is_ejected, .. } = *self.calls;
        let last = self.calls.last_failure.as_ref()?;
        // Long polls are cancelled all the time, so cancellations count only if no call finishes.
        if last.cause == FailureCause::Cancelled && calls > failed {
            return None;
        }
        let failures = failed.saturating_add(unanswered);
        let attempts = calls.saturating_add(unanswered);
        let is_frequent = failures >= MIN_FAILURES
            && failures.saturating_mul(100 / MIN_FAILURE_PERCENT) >= attempts;
        // Calls that find no node have no successes that would end their series.
        let is_unresolved = last.consecutive >= MIN_FAILURES && self.calls.node.is_some();
        let is_ongoing = (is_frequent && last.age <= RECENT_WINDOW)
            || (is_unresolved && (is_ejected || last.age <= UNRESOLVED_WINDOW));
        (is_ongoing && last.span >= BURST_WINDOW).then_some(last)
    }

    /// Whether the calls of the latest series of failures all started at about the same time.
    pub(crate) fn has_failed_in_a_burst(&self) -> bool {
        self.calls.last_failure.as_ref().is_some_and(|last| last.span < BURST_WINDOW)
    }

    /// The latest method error, if the caller has ejected the node for its rate of errors.
    pub(crate) fn ejecting_error(&self) -> Option<&'r Symptom> {
        let error = self.calls.last_error.as_ref().filter(|_| self.calls.is_ejected)?;
        let failure = self.calls.last_failure.as_ref();
        (error.span >= BURST_WINDOW && failure.is_none_or(|failure| failure.age > error.age))
            .then_some(error)
    }
}

/// The calls from one service, or from one node outside any handler, to another service.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct GraphRow {
    from: String,
    from_is_service: bool,
    to: String,
    per_second: f64,
    failed_per_second: f64,
    errors_per_second: f64,
    p99_us: u64,
    is_failing: bool,
    methods: BTreeSet<String>,
}

fn graph_row<'m, 'r>(
    rows: &'m mut BTreeMap<(&'r str, bool, &'r str), GraphRow>,
    node: &'r str,
    caller: Option<&'r str>,
    service: &'r str,
) -> &'m mut GraphRow {
    let (from, from_is_service) = (caller.unwrap_or(node), caller.is_some());
    rows.entry((from, from_is_service, service)).or_insert_with(|| GraphRow {
        from: from.to_owned(),
        from_is_service,
        to: service.to_owned(),
        ..GraphRow::default()
    })
}

/// The call graph: failing edges first, then the busiest.
pub(crate) fn graph_rows(reports: &[NamedReport<'_>]) -> Vec<GraphRow> {
    let mut rows = BTreeMap::<_, GraphRow>::new();
    let failing = FailingWork::new(reports);
    for edge in edges(reports) {
        let OutgoingCalls { caller, service, method, calls, failed, errors, p99, .. } = edge.calls;
        let row = graph_row(&mut rows, edge.from, caller.as_deref(), service);
        row.per_second += edge.rate(*calls);
        row.failed_per_second += edge.rate(*failed);
        row.errors_per_second += edge.rate(*errors);
        row.p99_us = row.p99_us.max(micros(*p99));
        row.is_failing |= edge.failure().or(edge.ejecting_error()).is_some()
            || (*errors > 0 || *failed > 0) && failing.contains(&edge.method());
        row.methods.insert(method.clone());
    }

    // A multicast call can fail although none of its requests does, or without sending any.
    for (node, report) in reports {
        let multicasts = report.work.iter().filter(|work| work.kind == WorkKind::Multicast);
        for work in multicasts.filter(|work| work.recent.failed() > 0) {
            let Some((service, method)) = work.name.rsplit_once('.') else { continue };
            let seconds = work.recent.window.as_secs_f64().max(1.0) * work.sources.len() as f64;
            for source in &work.sources {
                let row = graph_row(&mut rows, node, source.as_deref(), service);
                row.failed_per_second += work.recent.failed() as f64 / seconds;
                row.per_second = row.per_second.max(row.failed_per_second);
                row.is_failing |= failing.contains(&work.name);
                row.methods.insert(method.to_owned());
            }
        }
    }

    let mut rows: Vec<_> = rows.into_values().collect();
    rows.sort_by(|a, b| {
        b.is_failing.cmp(&a.is_failing).then(b.per_second.total_cmp(&a.per_second))
    });
    rows.truncate(MAX_GRAPH_EDGES);
    rows
}
