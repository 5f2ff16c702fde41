//! Rows for per-method call statistics and for failed calls.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nebula::diagnostics::{
    FailedCall, FailureCause, NodeReport, OutgoingCalls, WorkKind, WorkReport, is_internal_service,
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
#[derive(Clone, Debug, Serialize)]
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
}

/// The busiest methods, aggregated over `reports`, optionally for one service only.
pub(crate) fn method_rows(
    reports: &[NamedReport<'_>],
    service_filter: Option<&str>,
) -> Vec<MethodRow> {
    let mut rows = BTreeMap::<(&str, &str), MethodRow>::new();
    for (_, report) in reports {
        let seconds = report.window.as_secs_f64().max(1.0);
        let is_shown = |service| {
            service_filter
                .map_or(!is_internal_service(service), |service_filter| service_filter == service)
        };
        for method in report.methods.iter().filter(|method| is_shown(&method.service)) {
            let row = rows.entry((&method.service, &method.method)).or_insert_with(|| MethodRow {
                service: method.service.clone(),
                method: method.method.clone(),
                ..MethodRow::default()
            });
            row.per_second += method.calls as f64 / seconds;
            row.failed_per_second += method.failed as f64 / seconds;
            row.failed = row.failed.saturating_add(method.failed);
            row.refused = row.refused.saturating_add(method.refused);
            row.p99_us = row.p99_us.max(micros(method.p99));
            row.errors_per_second += method.errors as f64 / seconds;
            row.running = row.running.saturating_add(method.running);
            row.oldest_ms = row.oldest_ms.max(millis(method.oldest));
        }
    }
    let mut rows: Vec<_> = rows.into_values().collect();
    rows.sort_by(|a, b| b.per_second.total_cmp(&a.per_second));
    rows.truncate(MAX_ROWS);
    rows
}

/// The methods with running calls, oldest first, optionally for one service only.
pub(crate) fn running_rows(
    reports: &[NamedReport<'_>],
    service_filter: Option<&str>,
) -> Vec<RunningRow> {
    let mut rows = Vec::new();
    for (node, report) in reports {
        let methods = report
            .methods
            .iter()
            .filter(|it| service_filter.is_none_or(|service_filter| service_filter == it.service));
        rows.extend(methods.filter(|method| method.running > 0).map(|method| RunningRow {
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

/// Calls of one node that failed for one cause.
struct Failures<'r> {
    service: &'r str,
    method: &'r str,
    cause: String,
    /// Keeps different failures with one cause apart.
    discriminator: String,
    count: u64,
    age: Duration,
    error: Cow<'r, str>,
}

fn unicast_failures(report: &NodeReport) -> impl Iterator<Item = Failures<'_>> {
    report.failed_calls.iter().map(|FailedCall { age, service, method, error, cause, .. }| {
        let cause = cause.replace('_', " ");
        let discriminator = String::new();
        Failures { service, method, cause, discriminator, count: 1, age: *age, error: error.into() }
    })
}

fn multicasts(report: &NodeReport) -> impl Iterator<Item = &WorkReport> {
    report.work.iter().filter(|it| it.kind == WorkKind::Multicast)
}

fn multicast_failures(work: &WorkReport) -> impl Iterator<Item = Failures<'_>> {
    let (service, method) = work.name.rsplit_once('.').unwrap_or_default();
    work.recent.failures.iter().map(move |(cause, count)| {
        let example = work.examples.iter().find(|it| it.outcome == *cause);
        let cause = cause.replace('_', " ");
        let details = example.map(|it| format!(": {}", it.error)).unwrap_or_default();
        let error = format!("multicast call, {cause}{details}").into();
        let (count, age) = (*count, work.since_failure.unwrap_or_default());
        Failures { service, method, cause, discriminator: String::new(), count, age, error }
    })
}

/// The failed attempts of multicast calls, and the method errors that are not routine. A failed
/// attempt of a unicast call is retried, or else fails the call.
fn edge_failures<'r>(
    edge: Edge<'r>,
    is_multicast: bool,
    failing: &FailingWork<'r>,
) -> impl Iterator<Item = Failures<'r>> + use<'r> {
    let OutgoingCalls { service, method, node, errors, unanswered, last_failure, .. } = edge.calls;
    let attempt = last_failure.as_ref();
    let attempt = attempt.filter(|it| is_multicast && it.cause != FailureCause::Cancelled);
    let attempts = attempt.map(|last| (last, *unanswered, "multicast attempt".to_owned()));
    let place = node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
    let errors = failing.error(&edge).map(|last| (last, *errors, format!("method error{place}")));
    attempts.into_iter().chain(errors).filter(|it| it.1 > 0).map(move |(last, count, label)| {
        let (cause, age) = (cause_name(last.cause).to_owned(), last.age);
        let error = format!("{label}: {}", last.message).into();
        Failures { service, method, cause, discriminator: label, count, age, error }
    })
}

/// The latest failed outgoing calls in `reports`, newest first, optionally for one service only.
pub(crate) fn failure_rows(
    reports: &[NamedReport<'_>],
    service_filter: Option<&str>,
) -> Vec<FailureRow> {
    let failing = FailingWork::new(reports);
    let is_shown =
        |service| service_filter.map_or(!is_internal_service(service), |it| it == service);
    let mut rows = BTreeMap::<_, FailureRow>::new();
    for &(node, report) in reports {
        let mut all = Vec::from_iter(unicast_failures(report));
        all.extend(multicasts(report).flat_map(multicast_failures));
        let multicast_names = BTreeSet::from_iter(multicasts(report).map(|work| &work.name));
        for edge in edges(&[(node, report)]) {
            all.extend(edge_failures(edge, multicast_names.contains(&edge.method()), &failing));
        }
        for failures in all.into_iter().filter(|it| is_shown(it.service)) {
            let Failures { service, cause, discriminator, count, age, error, .. } = failures;
            let method = format!("{service}.{}", failures.method);
            // Strip the method name from the error, since it has its own column.
            let error = error.trim_prefix(&format!("`{method}`: "));
            let key = (method.clone(), cause.clone(), discriminator);
            let row = rows.entry(key).or_insert_with(|| FailureRow {
                age_ms: u64::MAX,
                count: 0,
                service: service.to_owned(),
                method,
                cause,
                nodes: Vec::new(),
                node: node.to_owned(),
                error: String::new(),
            });
            row.count = row.count.saturating_add(count);
            if row.nodes.last().is_none_or(|last| last != node) {
                row.nodes.push(node.to_owned());
            }
            if millis(age) <= row.age_ms {
                row.age_ms = millis(age);
                row.error = truncate(error, 1000);
            }
        }
    }
    let mut rows: Vec<_> = rows.into_values().collect();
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
