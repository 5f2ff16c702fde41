//! Rows for the work of the whole cluster: one per kind and name.
//!
//! *Work* is anything that nodes run and measure under a name, such as a method or a job, and a
//! *unit* is one call or attempt of it. A node's `WorkReport` has three sets of counts: `recent`
//! (the last 30 s), `baseline` (the time before) and `streak` (since the last success).
//! `ClusterWork` combines the reports of all nodes, and `WorkRow` is its summary for output.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nebula::extend::diagnostics::{FailureCause, WorkCondition, WorkCounts, WorkKind, WorkReport};
use serde::Serialize;

use super::{NamedReport, edges, micros, millis};

/// Client errors are routine, unless this many have been the only results for this long.
const MIN_CLIENT_ERRORS: u64 = 10;
const MIN_CLIENT_ERROR_TIME: Duration = Duration::from_secs(10);

/// The work with one name, on all nodes.
#[derive(Debug)]
pub(crate) struct ClusterWork<'r> {
    pub(crate) kind: WorkKind,
    pub(crate) name: String,
    /// Each node's name and report. A report is owned if the CLI has amended it.
    pub(crate) nodes: Vec<(&'r str, Cow<'r, WorkReport>)>,
}

/// Groups the work in all reports by name and kind.
pub(crate) fn cluster_work<'r>(reports: &[NamedReport<'r>]) -> Vec<ClusterWork<'r>> {
    // The timeouts that callers have seen, by provider and method.
    let mut timeouts = BTreeMap::<_, u64>::new();
    for edge in edges(reports).into_iter().filter(|edge| edge.calls.failed > 0) {
        if edge.failure().is_some_and(|failure| failure.cause == FailureCause::Timeout) {
            let count = timeouts.entry((edge.calls.node.as_deref(), edge.method())).or_default();
            *count = count.saturating_add(edge.calls.failed);
        }
    }

    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for &(node, report) in reports {
        for mut work in report.work.iter().map(Cow::Borrowed) {
            // To its provider, a stream that times out looks like one whose reader has left. So
            // the callers' timeouts are added to the provider's report.
            if work.kind == WorkKind::Stream
                && !work.recent.failures.contains_key("timeout")
                && let Some(count) = timeouts.get(&(Some(node), work.name.clone()))
            {
                let work = work.to_mut();
                work.recent.failures.insert("timeout".to_owned(), *count);
                work.since_failure = Some(Duration::ZERO);
            }
            by_name.entry((work.name.clone(), work.kind)).or_default().push((node, work));
        }
    }

    by_name.into_iter().map(|((name, kind), nodes)| ClusterWork { kind, name, nodes }).collect()
}

impl ClusterWork<'_> {
    pub(crate) fn reports(&self) -> impl Iterator<Item = &WorkReport> {
        self.nodes.iter().map(|(_, report)| &**report)
    }

    pub(crate) fn has_stopped(&self) -> bool {
        WorkReport::has_stopped(&Vec::from_iter(self.reports()))
    }

    /// Whether the units are the calls that the nodes have served.
    pub(crate) fn is_served(&self) -> bool {
        matches!(self.kind, WorkKind::Call | WorkKind::Actor | WorkKind::Stream)
    }

    /// Whether client errors have replaced all successes, on all nodes. They are routine for work
    /// that has never succeeded, or that usually has them.
    pub(crate) fn has_only_client_errors(&self) -> bool {
        let errors = self.total(|work| work.streak.client_errors);
        let are_dominant =
            errors >= MIN_CLIENT_ERRORS.max(self.total(|work| work.streak.finished()) / 2);
        let are_unusual = self.reports().any(|work| work.since_success.is_some())
            && self.total(|work| work.baseline.client_errors)
                <= self.total(|work| work.baseline.succeeded);
        let have_lasted = self.longest(|work| work.streak.window) >= MIN_CLIENT_ERROR_TIME
            && self
                .reports()
                .all(|work| work.since_success.is_none_or(|since| since >= MIN_CLIENT_ERROR_TIME));
        are_dominant && are_unusual && have_lasted
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.has_stopped()
            || self.has_only_client_errors()
            || self.conditions().contains(&WorkCondition::Failing)
    }

    /// Whether the recent rejections number at least three, and 5 % of the finished units. That is
    /// not a failure by itself, because a rejected call may have succeeded on another node.
    pub(crate) fn is_rejecting(&self) -> bool {
        self.total(|work| work.recent.rejected)
            >= (self.total(|work| work.recent.finished()) / 20).max(3)
    }

    /// The conditions on any node or in the cluster, most serious first.
    pub(crate) fn conditions(&self) -> BTreeSet<WorkCondition> {
        self.reports().chain([&self.summed_outcomes()]).flat_map(WorkReport::conditions).collect()
    }

    /// A report with the summed outcomes of all nodes, for `WorkReport::conditions`. It reveals
    /// failures that are too few to judge on each node. Durations and causes are left out.
    fn summed_outcomes(&self) -> WorkReport {
        let sum = |counts: fn(&WorkReport) -> &WorkCounts| {
            let mut sum = WorkCounts::default();
            // Without a baseline, nothing says that the errors of a node are unusual.
            sum.errors = self
                .total(|work| if work.baseline.finished() > 0 { counts(work).errors } else { 0 });
            sum.failures.insert(String::new(), self.total(|work| counts(work).failed()));
            // All other finished units count as successes.
            sum.succeeded =
                self.total(|work| counts(work).finished()).saturating_sub(sum.finished());
            sum
        };

        let mut report = WorkReport::default();
        report.recent = sum(|work| &work.recent);
        report.baseline = sum(|work| &work.baseline);
        report.since_failure = self.reports().filter_map(|work| work.since_failure).min();
        report
    }

    /// The median of the nodes' medians, weighted by their units.
    fn median(&self, counts: fn(&WorkReport) -> &WorkCounts) -> Duration {
        let mut nodes = Vec::from_iter(self.reports().map(counts));
        nodes.sort_by_key(|node| node.p50);

        let mut remaining = self.total(|work| counts(work).finished()).div_ceil(2);
        let middle = nodes.iter().find(|node| {
            remaining = remaining.saturating_sub(node.finished());
            remaining == 0
        });
        middle.map_or(Duration::ZERO, |node| node.p50)
    }

    pub(crate) fn total(&self, count: impl Fn(&WorkReport) -> u64) -> u64 {
        self.reports().map(count).fold(0, u64::saturating_add)
    }

    pub(crate) fn longest(&self, time: impl Fn(&WorkReport) -> Duration) -> Duration {
        self.reports().map(time).max().unwrap_or_default()
    }

    pub(crate) fn backlog(&self) -> u64 {
        match self.kind {
            // Each runner counts the whole table.
            WorkKind::Job => self.reports().map(|work| work.backlog).max().unwrap_or(0),
            _ => self.total(|work| work.backlog),
        }
    }

    /// The recent units that did not succeed, by outcome or cause.
    pub(crate) fn causes(&self) -> BTreeMap<String, u64> {
        let mut causes = BTreeMap::<_, u64>::new();
        for WorkCounts { failures, not_found, client_errors, errors, rejected, .. } in
            self.reports().map(|work| &work.recent)
        {
            let others = [
                ("not_found", not_found),
                ("client_error", client_errors),
                ("error", errors),
                ("rejected", rejected),
            ];
            let all = failures.iter().map(|(cause, count)| (cause.as_str(), count)).chain(others);
            for (cause, count) in all.filter(|(_, count)| **count > 0) {
                let sum = causes.entry(cause.to_owned()).or_default();
                *sum = sum.saturating_add(*count);
            }
        }
        causes
    }

    pub(crate) fn row(&self) -> WorkRow {
        let conditions = self.conditions();
        let has_stopped = self.has_stopped();
        let (is_failing, has_only_client_errors) =
            (self.is_failing(), self.has_only_client_errors());

        // Rates are per second. The offered load includes the rejected calls.
        let rate =
            |counts: &WorkCounts, count: u64| count as f64 / counts.window.as_secs_f64().max(1.0);
        let offered =
            |counts: &WorkCounts| rate(counts, counts.finished()) + rate(counts, counts.rejected);
        let unsuccessful = |report: &WorkReport| {
            let recent = &report.recent;
            let errors = if is_failing { recent.errors } else { 0 };
            let client_errors = if has_only_client_errors { recent.client_errors } else { 0 };
            let counts = [recent.rejected, errors, client_errors];
            rate(recent, counts.into_iter().fold(recent.failed(), u64::saturating_add))
        };

        let per_second: f64 = self.reports().map(|work| offered(&work.recent)).sum();
        let failed_per_second: f64 = self.reports().map(unsuccessful).sum();
        WorkRow {
            kind: self.kind,
            name: self.name.clone(),
            state: match conditions.first() {
                _ if has_stopped => "stopped",
                Some(condition) => condition.as_str(),
                None if self.is_rejecting() || has_only_client_errors => "rejecting",
                None if WorkReport::has_gone_quiet(&Vec::from_iter(self.reports())) => "quiet",
                None => "ok",
            },
            conditions: conditions.iter().map(|condition| condition.as_str()).collect(),
            nodes: self.nodes.iter().map(|(node, _)| (*node).to_owned()).collect(),
            has_surged: WorkReport::has_surged(&Vec::from_iter(self.reports())),
            per_second,
            failed_per_second,
            success_rate: (per_second > 0.0)
                .then(|| (1.0 - failed_per_second / per_second).max(0.0)),
            causes: self.causes(),
            p50_us: micros(self.median(|work| &work.recent)),
            p99_us: micros(self.longest(|work| work.recent.p99)),
            baseline_per_second: self.reports().map(|work| offered(&work.baseline)).sum(),
            baseline_p50_us: micros(self.median(|work| &work.baseline)),
            baseline_p99_us: micros(self.longest(|work| work.baseline.p99)),
            running: self.total(|work| work.running.into()),
            backlog: self.backlog(),
            oldest_ms: millis(self.longest(|work| work.oldest_running.max(work.oldest_waiting))),
        }
    }

    /// A row for each node.
    pub(crate) fn node_rows(&self) -> Vec<WorkRow> {
        let single = |node| Self { kind: self.kind, name: self.name.clone(), nodes: vec![node] };
        self.nodes
            .iter()
            .map(|node| single(node.clone()).row())
            .filter(WorkRow::has_units)
            .collect()
    }
}

/// The last 30 s of some work. A p99 is that of its slowest node.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct WorkRow {
    pub(crate) kind: WorkKind,
    pub(crate) name: String,
    /// `stopped`, the first condition, `rejecting`, `quiet` or `ok`.
    pub(crate) state: &'static str,
    pub(crate) conditions: Vec<&'static str>,
    pub(crate) nodes: Vec<String>,
    pub(crate) has_surged: bool,
    pub(crate) per_second: f64,
    /// Failures and rejections, errors without a status while the work is failing, and client
    /// errors while nothing succeeds.
    pub(crate) failed_per_second: f64,
    /// From 0 to 1. `None` if nothing has finished.
    pub(crate) success_rate: Option<f64>,
    pub(crate) causes: BTreeMap<String, u64>,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
    pub(crate) baseline_per_second: f64,
    pub(crate) baseline_p50_us: u64,
    pub(crate) baseline_p99_us: u64,
    pub(crate) running: u64,
    pub(crate) backlog: u64,
    /// The age of the oldest running or waiting unit.
    pub(crate) oldest_ms: u64,
}

impl WorkRow {
    /// Whether the row is worth showing. Publishers list an event type even if they have no
    /// subscription to it, which gives a row without any units.
    fn has_units(&self) -> bool {
        self.kind != WorkKind::Event
            || self.per_second + self.baseline_per_second > 0.0
            || self.running.max(self.backlog) > 0
    }
}

/// Stopped work first, then unhealthy work, then the busiest.
pub(crate) fn work_rows(reports: &[NamedReport<'_>]) -> Vec<WorkRow> {
    let mut rows = Vec::from_iter(cluster_work(reports).iter().map(ClusterWork::row));
    rows.retain(WorkRow::has_units);
    // Only the magnitude of a rate counts, so that the rows of a live view stay in place.
    let magnitude = |row: &WorkRow| row.per_second.max(0.01).log10().floor() as i32;
    rows.sort_by_key(|row| {
        (row.state != "stopped", row.conditions.is_empty(), row.state == "ok", -magnitude(row))
    });
    rows
}
