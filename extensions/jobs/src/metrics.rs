//! Reports jobs to the node's meters, and with the feature `metrics`, to that facade.

#![cfg_attr(not(feature = "metrics"), allow(unused_variables))]

use std::sync::Arc;
use std::time::Duration;

use nebula::diagnostics::WorkKind;
use nebula::extend::work;
use nebula::extend::work::WorkMeter;

use crate::admin::JobState;
use crate::error::JobsError;
use crate::handle::Queue;

#[cfg(feature = "metrics")]
fn labels(queue: &Queue, method: Option<&str>) -> Vec<(&'static str, String)> {
    let mut labels = vec![("node", queue.node.name().to_owned()), ("queue", queue.name.clone())];
    if let Some((service, method)) = method.and_then(|method| method.rsplit_once('.')) {
        labels.extend([("service", service.into()), ("method", method.into())]);
    }
    labels
}

pub(crate) fn meter(queue: &Queue, method: &str) -> Arc<WorkMeter> {
    work::meter(&queue.node, WorkKind::Job, method)
}

pub(crate) fn added(queue: &Queue, method: &str) {
    meter(queue, method).note_source();
    #[cfg(feature = "metrics")]
    metrics::counter!("nebula_jobs_added_total", &labels(queue, Some(method))).increment(1);
}

/// Records that a runner claimed a job `overdue` seconds after it was due.
pub(crate) fn claimed(queue: &Queue, overdue: f64) {
    #[cfg(feature = "metrics")]
    metrics::histogram!("nebula_jobs_delay_seconds", &labels(queue, None)).record(overdue);
}

pub(crate) fn attempt_finished(queue: &Queue, method: &str, outcome: &'static str) {
    #[cfg(feature = "metrics")]
    {
        let mut labels = labels(queue, Some(method));
        labels.push(("outcome", outcome.to_owned()));
        metrics::counter!("nebula_jobs_attempts_total", &labels).increment(1);
    }
}

pub(crate) fn stale_results(queue: &Queue, results: usize) {
    #[cfg(feature = "metrics")]
    metrics::counter!("nebula_jobs_late_ends_total", &labels(queue, None))
        .increment(results as u64);
}

pub(crate) fn database_error(node: &str) {
    #[cfg(feature = "metrics")]
    metrics::counter!("nebula_jobs_database_errors_total", "node" => node.to_owned()).increment(1);
}

/// The number of a method's due jobs, and the age of the oldest.
type Backlog = Arc<(u64, Duration)>;

/// Counts the jobs in the table, and sets the gauges. The meters report the returned backlogs until
/// these are dropped.
pub(crate) async fn report_counts(queue: &Queue) -> Result<Vec<Backlog>, JobsError> {
    let counts = queue.store.counts().await?;
    #[cfg(feature = "metrics")]
    {
        let in_state = |state| counts.iter().filter(move |count| count.state == state);
        for state in JobState::ALL {
            let mut labels = labels(queue, None);
            labels.push(("state", state.to_string()));
            let stored: u64 = in_state(*state).map(|count| count.jobs).sum();
            metrics::gauge!("nebula_jobs_stored", &labels).set(stored as f64);
        }
        let waiting = in_state(JobState::Due).filter(|count| !count.is_paused);
        let late_ms = waiting.map(|count| count.late_ms).max().unwrap_or(0);
        metrics::gauge!("nebula_jobs_oldest_due_seconds", &labels(queue, None))
            .set(late_ms as f64 / 1000.0);
        let failing: u64 = counts.iter().map(|count| count.failing).sum();
        metrics::gauge!("nebula_jobs_recurring_failing", &labels(queue, None)).set(failing as f64);
    }
    let due = counts.iter().filter(|count| count.state == JobState::Due && !count.is_paused);
    let backlogs = due.map(|count| {
        let backlog = Arc::new((count.jobs, Duration::from_millis(count.late_ms)));
        let current = Arc::downgrade(&backlog);
        meter(queue, &count.method)
            .set_backlog(move |_| current.upgrade().map(|it| *it).unwrap_or_default());
        backlog
    });
    Ok(backlogs.collect())
}
