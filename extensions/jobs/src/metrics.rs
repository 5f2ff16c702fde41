//! Reports jobs to the node's meters, and with the feature `metrics`, to that facade.

#![cfg_attr(not(feature = "metrics"), allow(unused_variables, dead_code))]

use std::sync::Arc;
use std::time::Duration;

use nebula::Node;
use nebula::extend::diagnostics::WorkKind;
use nebula::extend::work::{self, WorkMeter};

use crate::admin::{JobCount, JobState};

/// The number of a method's due jobs, and the age of the oldest.
type Backlog = Arc<(u64, Duration)>;

/// The metrics of one queue.
pub(crate) struct Metrics {
    node: Node,
    queue: String,
}

impl Metrics {
    pub(crate) fn new(node: &Node, queue: &str) -> Self {
        Self { node: node.clone(), queue: queue.to_owned() }
    }

    fn labels(&self, method: Option<&str>) -> Vec<(&'static str, String)> {
        let mut labels = vec![("node", self.node.name().to_owned()), ("queue", self.queue.clone())];
        if let Some((service, method)) = method.and_then(|method| method.rsplit_once('.')) {
            labels.extend([("service", service.into()), ("method", method.into())]);
        }
        labels
    }

    pub(crate) fn meter(&self, method: &str) -> Arc<WorkMeter> {
        work::meter(&self.node, WorkKind::Job, method)
    }

    pub(crate) fn added(&self, method: &str) {
        self.meter(method).note_source();
        #[cfg(feature = "metrics")]
        metrics::counter!("nebula_jobs_added_total", &self.labels(Some(method))).increment(1);
    }

    pub(crate) fn claimed(&self, overdue: Duration) {
        #[cfg(feature = "metrics")]
        metrics::histogram!("nebula_jobs_delay_seconds", &self.labels(None)).record(overdue);
    }

    pub(crate) fn attempt_finished(&self, method: &str, outcome: &'static str) {
        #[cfg(feature = "metrics")]
        {
            let mut labels = self.labels(Some(method));
            labels.push(("outcome", outcome.to_owned()));
            metrics::counter!("nebula_jobs_attempts_total", &labels).increment(1);
        }
    }

    pub(crate) fn stale_results(&self, count: u64) {
        #[cfg(feature = "metrics")]
        metrics::counter!("nebula_jobs_late_ends_total", &self.labels(None)).increment(count);
    }

    /// Sets the gauges. The meters report the returned backlogs until these are dropped.
    pub(crate) fn report_counts(&self, counts: &[JobCount]) -> Vec<Backlog> {
        let in_state = |state| counts.iter().filter(move |count| count.state == state);
        let waiting = in_state(JobState::Due).filter(|count| !count.is_paused);

        #[cfg(feature = "metrics")]
        {
            for state in JobState::ALL {
                let mut labels = self.labels(None);
                labels.push(("state", state.to_string()));
                let stored: u64 = in_state(*state).map(|count| count.jobs).sum();
                metrics::gauge!("nebula_jobs_stored", &labels).set(stored as f64);
            }

            let labels = self.labels(None);
            let late_ms = waiting.clone().map(|count| count.late_ms).max().unwrap_or(0);
            metrics::gauge!("nebula_jobs_oldest_due_seconds", &labels).set(late_ms as f64 / 1000.0);
            let failing: u64 = counts.iter().map(|count| count.failing).sum();
            metrics::gauge!("nebula_jobs_recurring_failing", &labels).set(failing as f64);
        }

        let backlogs = waiting.map(|count| {
            let backlog = Arc::new((count.jobs, Duration::from_millis(count.late_ms)));
            let current = Arc::downgrade(&backlog);
            let read = move |_| current.upgrade().as_deref().copied().unwrap_or_default();
            self.meter(&count.method).set_backlog(read);
            backlog
        });
        backlogs.collect()
    }
}

pub(crate) fn database_error(node: &str) {
    #[cfg(feature = "metrics")]
    metrics::counter!("nebula_jobs_database_errors_total", "node" => node.to_owned()).increment(1);
}
