//! Rows for per-method call statistics and for failed calls.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nebula::diagnostics::is_internal_service;
use serde::Serialize;

use super::{NamedReport, micros, millis};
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

/// The latest failed outgoing calls in `reports`, newest first, optionally for one service only.
pub(crate) fn failure_rows(
    reports: &[NamedReport<'_>],
    service_filter: Option<&str>,
) -> Vec<FailureRow> {
    let mut rows = BTreeMap::<_, FailureRow>::new();
    for (node, report) in reports {
        let is_shown = |service| {
            service_filter
                .map_or(!is_internal_service(service), |service_filter| service_filter == service)
        };
        for failed in report.failed_calls.iter().filter(|failed| is_shown(&failed.service)) {
            let method = format!("{}.{}", failed.service, failed.method);
            // Strip the method name from the error, since it has its own column.
            let error =
                failed.error.strip_prefix(&format!("`{method}`: ")).unwrap_or(&failed.error);
            // Older releases do not report the cause.
            let (cause, error_pattern) = match &*failed.cause {
                "" => ("failed".to_owned(), error.replace(char::is_numeric, "")),
                cause => (cause.replace('_', " "), String::new()),
            };
            let row =
                rows.entry((method.clone(), cause.clone(), error_pattern)).or_insert_with(|| {
                    FailureRow {
                        age_ms: u64::MAX,
                        count: 0,
                        service: failed.service.clone(),
                        method,
                        cause,
                        nodes: Vec::new(),
                        node: (*node).to_owned(),
                        error: String::new(),
                    }
                });
            row.count += 1;
            if row.nodes.last().is_none_or(|last| last != node) {
                row.nodes.push((*node).to_owned());
            }
            if millis(failed.age) <= row.age_ms {
                row.age_ms = millis(failed.age);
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
        let new = report(json!({ "failed_calls": [
            failed(2, "overloaded", "`Slow.work`: db-1 is overloaded; try again in 1.01s"),
            failed(3, "overloaded", "`Slow.work`: db-2 is overloaded; try again in 980ms"),
            failed(9, "no_provider", "no node serves it"),
        ] }));
        let old = report(
            json!({ "failed_calls": [failed(5, "", "in 1.01s"), failed(6, "", "in 2.5s")] }),
        );
        let rows = failure_rows(&[("a", &new), ("b", &new), ("c", &old)], None);
        let shown = rows.iter().map(|row| format!("{} {} {:?}", row.count, row.cause, row.nodes));
        let expected =
            [r#"4 overloaded ["a", "b"]"#, r#"2 failed ["c"]"#, r#"2 no provider ["a", "b"]"#];
        assert_eq!(Vec::from_iter(shown), expected);
        assert_eq!(rows[0].error, "db-1 is overloaded; try again in 1.01s");
    }
}
