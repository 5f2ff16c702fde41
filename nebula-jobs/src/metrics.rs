//! Job metrics, recorded through the `metrics` facade. Without the `metrics` feature, nothing is
//! recorded.

#![cfg_attr(not(feature = "metrics"), allow(unused_variables))]

use nebula::call::StoredCall;

use crate::jobs::{Jobs, Queue};

#[cfg(feature = "metrics")]
fn labels(queue: &Queue, call: Option<&StoredCall>) -> Vec<(&'static str, String)> {
    let mut labels = vec![("node", queue.node.name().to_owned()), ("queue", queue.name.clone())];
    if let Some(call) = call {
        labels.extend([("service", call.service().into()), ("method", call.method().into())]);
    }
    labels
}

pub(crate) fn added(queue: &Queue, call: &StoredCall) {
    #[cfg(feature = "metrics")]
    metrics::counter!("nebula_jobs_added_total", &labels(queue, Some(call))).increment(1);
}

/// Records that a runner claimed a job `late` seconds after it was due.
pub(crate) fn taken(queue: &Queue, late: f64) {
    #[cfg(feature = "metrics")]
    metrics::histogram!("nebula_jobs_delay_seconds", &labels(queue, None)).record(late);
}

pub(crate) fn ended(queue: &Queue, call: &StoredCall, outcome: &'static str) {
    #[cfg(feature = "metrics")]
    {
        let mut labels = labels(queue, Some(call));
        labels.push(("outcome", outcome.to_owned()));
        metrics::counter!("nebula_jobs_attempts_total", &labels).increment(1);
    }
}

pub(crate) fn stale_results(queue: &Queue, ends: usize) {
    #[cfg(feature = "metrics")]
    metrics::counter!("nebula_jobs_late_ends_total", &labels(queue, None)).increment(ends as u64);
}

pub(crate) fn database_error(node: &str) {
    #[cfg(feature = "metrics")]
    metrics::counter!("nebula_jobs_database_errors_total", "node" => node.to_owned()).increment(1);
}

/// Periodically counts the jobs in the table. Never returns.
pub(crate) async fn report_counts(jobs: &Jobs) {
    #[cfg(feature = "metrics")]
    loop {
        use crate::admin::JobState;

        if let Ok(counts) = jobs.counts().await {
            let of = |state| counts.iter().filter(move |count| count.state == state);
            for state in JobState::ALL {
                let mut labels = labels(&jobs.0, None);
                labels.push(("state", state.to_string()));
                let stored: u64 = of(*state).map(|count| count.jobs).sum();
                metrics::gauge!("nebula_jobs_stored", &labels).set(stored as f64);
            }
            let late_ms = of(JobState::Due).map(|count| count.late_ms).max().unwrap_or(0);
            metrics::gauge!("nebula_jobs_oldest_due_seconds", &labels(&jobs.0, None))
                .set(late_ms as f64 / 1000.0);
        }
        tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    }
    #[cfg(not(feature = "metrics"))]
    std::future::pending().await
}
