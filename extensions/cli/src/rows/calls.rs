//! Rows for per-method call statistics and for failed calls.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use nebula::extend::diagnostics::{
    FailureCause, NodeReport, Symptom, WorkKind, WorkReport, is_internal_service,
};
use serde::Serialize;

use super::failing::cause_name;
use super::{Edge, FailingWork, NamedReport, edges, micros, millis};
use crate::output::truncate;

/// Maximum number of methods, and of failure causes, to show.
const MAX_ROWS: usize = 200;

/// Call statistics of a method over the last minute.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct MethodRow {
    pub(crate) service: String,
    pub(crate) method: String,
    pub(crate) per_second: f64,
    pub(crate) failed_per_second: f64,
    /// Includes rejected calls.
    pub(crate) failed: u64,
    pub(crate) refused: u64,
    pub(crate) p99_us: u64,
    /// Calls that returned `Err`.
    pub(crate) errors_per_second: f64,
    pub(crate) running: u32,
    /// Age of the oldest running call.
    pub(crate) oldest_ms: u64,
}

/// The running calls of a method on one node.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct RunningRow {
    pub(crate) service: String,
    pub(crate) method: String,
    pub(crate) node: String,
    pub(crate) running: u32,
    pub(crate) oldest_ms: u64,
}

/// The failed calls of a method that share one cause.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct FailureRow {
    /// Age of the latest failure.
    pub(crate) age_ms: u64,
    pub(crate) count: u64,
    pub(crate) service: String,
    /// Qualified with the service name.
    pub(crate) method: String,
    pub(crate) cause: String,
    /// All calling nodes. `node` is the first of them.
    pub(crate) nodes: Vec<String>,
    pub(crate) node: String,
    /// The full error message of the latest failure.
    pub(crate) error: String,
    /// Keeps different failures with one cause apart. Empty if whole calls have failed.
    #[serde(skip)]
    label: String,
}

/// The busiest methods, aggregated over `reports`, optionally for one service only.
pub(crate) fn method_rows(reports: &[NamedReport<'_>], filter: Option<&str>) -> Vec<MethodRow> {
    let mut rows = BTreeMap::<_, MethodRow>::new();
    for (_, report) in reports {
        let seconds = report.window.as_secs_f64().max(1.0);
        for method in report.methods.iter().filter(|method| is_shown(&method.service, filter)) {
            let row = rows.entry((&method.service, &method.method)).or_insert_with(|| MethodRow {
                service: method.service.clone(),
                method: method.method.clone(),
                ..MethodRow::default()
            });

            row.per_second += method.calls as f64 / seconds;
            row.failed_per_second += method.failed as f64 / seconds;
            row.errors_per_second += method.errors as f64 / seconds;
            row.failed = row.failed.saturating_add(method.failed);
            row.refused = row.refused.saturating_add(method.refused);
            row.running = row.running.saturating_add(method.running);

            // Percentiles cannot be merged, so the slowest node stands for all.
            row.p99_us = row.p99_us.max(micros(method.p99));
            row.oldest_ms = row.oldest_ms.max(millis(method.oldest));
        }
    }

    let mut rows: Vec<_> = rows.into_values().collect();
    rows.sort_by(|a, b| b.per_second.total_cmp(&a.per_second));
    rows.truncate(MAX_ROWS);
    rows
}

/// Internal services are shown only if the filter names them.
fn is_shown(service: &str, filter: Option<&str>) -> bool {
    filter.map_or(!is_internal_service(service), |wanted| wanted == service)
}

/// The methods with running calls, oldest first, optionally for one service only.
pub(crate) fn running_rows(reports: &[NamedReport<'_>], filter: Option<&str>) -> Vec<RunningRow> {
    let is_wanted = |service: &str| filter.is_none_or(|wanted| wanted == service);
    let mut rows = Vec::new();
    for (node, report) in reports {
        let running = report.methods.iter().filter(|method| method.running > 0);
        rows.extend(running.filter(|method| is_wanted(&method.service)).map(|method| RunningRow {
            service: method.service.clone(),
            method: method.method.clone(),
            node: (*node).to_owned(),
            running: method.running,
            oldest_ms: millis(method.oldest),
        }));
    }

    rows.sort_by_key(|row| Reverse((row.oldest_ms, row.running)));
    rows.truncate(MAX_ROWS);
    rows
}

impl FailureRow {
    /// A row for the calls of one node.
    fn new(node: &str, service: &str, method: &str, cause: &str) -> Self {
        Self {
            service: service.to_owned(),
            method: format!("{service}.{method}"),
            cause: cause.replace('_', " "),
            nodes: vec![node.to_owned()],
            node: node.to_owned(),
            ..Self::default()
        }
    }

    /// Sets the number of failures, and the age and the message of the latest.
    fn with_failures(self, count: u64, age: Duration, error: &str) -> Self {
        // The method has its own column.
        let error = truncate(error.trim_prefix(&format!("`{}`: ", self.method)), 1000);
        Self { count, age_ms: millis(age), error, ..self }
    }

    /// Adds the row of one node. The rows of a node must be added consecutively.
    fn merge(&mut self, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        if self.nodes.last() != Some(&other.node) {
            self.nodes.push(other.node.clone());
        }
        if other.age_ms <= self.age_ms {
            self.age_ms = other.age_ms;
            self.error.clone_from(&other.error);
        }
    }
}

/// The unicast and multicast calls that have failed as a whole.
fn call_failures(node: &str, report: &NodeReport) -> Vec<FailureRow> {
    let mut rows = Vec::new();
    for call in &report.failed_calls {
        let row = FailureRow::new(node, &call.service, &call.method, &call.cause);
        rows.push(row.with_failures(1, call.age, &call.error));
    }

    for work in report.work.iter().filter(|work| work.kind == WorkKind::Multicast) {
        let (service, method) = work.name.rsplit_once('.').unwrap_or_default();
        for (cause, count) in &work.recent.failures {
            let row = FailureRow::new(node, service, method, cause);
            let example = work.examples.iter().find(|example| example.outcome == *cause);
            let details = example.map(|example| format!(": {}", example.error));
            let error = format!("multicast call, {}{}", row.cause, details.unwrap_or_default());
            rows.push(row.with_failures(*count, work.since_failure.unwrap_or_default(), &error));
        }
    }
    rows
}

/// The failed attempts of multicast calls, and the method errors that are not routine.
fn edge_failures<'r>(
    edge: Edge<'r>,
    report: &NodeReport,
    failing: &FailingWork<'r>,
) -> Vec<FailureRow> {
    let calls = edge.calls;
    let row = |label: String, count: u64, last: &Symptom| {
        let row = FailureRow::new(edge.from, &calls.service, &calls.method, cause_name(last.cause));
        let error = format!("{label}: {}", last.message);
        FailureRow { label, ..row.with_failures(count, last.age, &error) }
    };
    let mut rows = Vec::new();

    // A failed attempt of a unicast call is retried, or else fails the call.
    let is_multicast =
        |work: &WorkReport| work.kind == WorkKind::Multicast && work.name == edge.method();
    if let Some(last) = &calls.last_failure
        && last.cause != FailureCause::Cancelled
        && calls.unanswered > 0
        && report.work.iter().any(is_multicast)
    {
        rows.push(row("multicast attempt".to_owned(), calls.unanswered, last));
    }

    if let Some(last) = failing.error(&edge).filter(|_| calls.errors > 0) {
        let place = calls.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        rows.push(row(format!("method error{place}"), calls.errors, last));
    }
    rows
}

/// The latest failed outgoing calls in `reports`, newest first, optionally for one service only.
pub(crate) fn failure_rows(reports: &[NamedReport<'_>], filter: Option<&str>) -> Vec<FailureRow> {
    let failing = FailingWork::new(reports);
    let mut merged = BTreeMap::<_, FailureRow>::new();
    for &(node, report) in reports {
        let mut rows = call_failures(node, report);
        for edge in edges(&[(node, report)]) {
            rows.extend(edge_failures(edge, report, &failing));
        }

        for row in rows.into_iter().filter(|row| is_shown(&row.service, filter)) {
            let key = (row.method.clone(), row.cause.clone(), row.label.clone());
            merged.entry(key).and_modify(|known| known.merge(&row)).or_insert(row);
        }
    }

    let mut rows: Vec<_> = merged.into_values().collect();
    rows.sort_by_key(|row| row.age_ms);
    rows.truncate(MAX_ROWS);
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::survey::samples::{report, seconds};

    #[test]
    fn calls_have_one_row_when_they_fail_for_one_cause() {
        let failed = |age, cause: &str, error: &str| json!({ "age": seconds(age), "service": "Slow", "method": "work", "error": error, "cause": cause });
        let first = report(json!({ "failed_calls": [
            failed(2, "overloaded", "`Slow.work`: db-1 is overloaded; try again in 1.01s"),
            failed(3, "overloaded", "`Slow.work`: db-2 is overloaded; try again in 980ms"),
            failed(9, "no_provider", "no node serves it"),
        ] }));
        let timeouts = [failed(5, "timeout", "after 1.01s"), failed(6, "timeout", "after 2.5s")];
        let second = report(json!({ "failed_calls": timeouts }));
        let rows = failure_rows(&[("a", &first), ("b", &first), ("c", &second)], None);
        let shown = rows.iter().map(|row| format!("{} {} {:?}", row.count, row.cause, row.nodes));
        let expected =
            [r#"4 overloaded ["a", "b"]"#, r#"2 timeout ["c"]"#, r#"2 no provider ["a", "b"]"#];
        assert_eq!(Vec::from_iter(shown), expected);
        assert_eq!(rows[0].error, "db-1 is overloaded; try again in 1.01s");
    }
}
