//! Statistics and samples of a node's work.
//!
//! A *unit* of work is one call, stream, actor call, job, event, HTTP request or hold of a lock.
//! Units are grouped by kind and *name*, such as `Users.find`, and counted in *windows* of 5 s.
//!
//! Each name has a [`WorkMeter`] with its running units and its statistics (`logic/series.rs`).
//! Slow and failed units are sampled into one store per node (`logic/samples.rs`). `rules.rs`
//! judges the resulting [`WorkReport`]s. `calls/` counts the node's calls by method, caller and target.
//!
//! Limits: 2,048 names and 2,048 samples per node. A report lists 512 names.

// Control flow: calls report through `serve/execution/activity.rs`, and all other work through a
// `WorkGuard`. A unary call that succeeds costs nothing here, because the mesh and the client count
// it anyway: `diagnostics/monitor.rs` supplies their totals when it closes a window.

pub(crate) mod calls;
pub(crate) mod guard;
pub(crate) mod logic;
pub(crate) mod meter;
pub(crate) mod report;
pub(crate) mod rules;
pub(crate) mod running;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use nebula_util::sync::Mutex;
use tokio::time::Instant;

use self::calls::CallTable;
use self::logic::outcome::WorkOutcome;
use self::logic::samples::SampleStore;
use self::meter::WorkMeter;
use self::report::{WorkKind, WorkReport, WorkSamples};
use crate::contract::context::trace::TraceContext;
use crate::contract::info::is_internal_service;

const MAX_METERS: usize = 2048;
const MAX_REPORTED: usize = 512;
/// The number of entries in a report that may have examples.
const MAX_WITH_EXAMPLES: usize = 32;
const MAX_NAME_BYTES: usize = 256;
const MAX_SAMPLES_PER_REPLY: usize = 512;

type WorkName = (WorkKind, Arc<str>);

/// The recorder of one node.
#[derive(Debug, Default)]
pub(crate) struct WorkLog {
    pub(crate) calls: CallTable,
    meters: Mutex<BTreeMap<WorkName, Arc<WorkMeter>>>,
    samples: Arc<Mutex<SampleStore>>,
}

impl WorkLog {
    /// Returns the meter of this name. Internal work, and names beyond the limit, are not reported.
    pub(crate) fn meter(&self, kind: WorkKind, name: &str) -> Arc<WorkMeter> {
        let name = (kind, Arc::from(truncated(name, MAX_NAME_BYTES)));
        let mut meters = self.meters.lock();
        let is_over_limit = || meters.len() >= MAX_METERS && !meters.contains_key(&name);
        if is_internal_service(&name.1) || is_over_limit() {
            return WorkMeter::new(name, None);
        }

        let new = |name: &WorkName| WorkMeter::new(name.clone(), Some(Arc::clone(&self.samples)));
        Arc::clone(meters.entry(name).or_insert_with_key(new))
    }

    pub(crate) fn meters(&self) -> Vec<Arc<WorkMeter>> {
        self.meters.lock().values().cloned().collect()
    }

    /// Closes the current window of each meter, and evicts the unused meters. Returns the number of
    /// units that failed in that window.
    pub(crate) fn close_window(&self, now: Instant) -> u64 {
        let mut failed = 0;
        for meter in self.meters() {
            meter.close_window(now);
            let outcomes = meter.last_outcomes().into_iter();
            failed += outcomes
                .filter(|(outcome, _)| matches!(outcome, WorkOutcome::Failed(_)))
                .map(|(_, units)| units)
                .sum::<u64>();
        }

        // A meter that is still referenced elsewhere may record more work, so it is kept.
        self.meters
            .lock()
            .retain(|_, meter| Arc::strong_count(meter) > 1 || !meter.is_expired(now));
        failed
    }

    /// Keeps a recorded trace connected across a span that is no unit of work.
    pub(crate) fn link(&self, span: TraceContext, parent: Option<TraceContext>) {
        if let Some(parent) = parent.filter(|parent| parent.is_recorded() && *parent != span) {
            self.samples.lock().link(span, parent);
        }
    }

    /// Returns the unhealthy work first, and then the busiest; and how many names are omitted.
    pub(crate) fn report(&self, now: Instant) -> (Vec<WorkReport>, usize) {
        let mut reports =
            Vec::from_iter(self.meters().iter().filter_map(|meter| meter.report(now)));
        reports.sort_by_cached_key(|report| {
            let is_healthy = report.conditions().is_empty();
            (is_healthy, Reverse(report.recent.finished()))
        });
        let omitted = reports.len().saturating_sub(MAX_REPORTED);
        reports.truncate(MAX_REPORTED);

        // Only the first reports keep their examples, and only if there is something to explain.
        let is_unremarkable = |report: &WorkReport| {
            report.conditions().is_empty()
                && report.streak.finished() == 0
                && !report.has_more_routine_errors()
        };
        for (index, report) in reports.iter_mut().enumerate() {
            if index >= MAX_WITH_EXAMPLES || is_unremarkable(report) {
                report.examples.clear();
            }
        }
        (reports, omitted)
    }

    /// Returns the samples and the running units with this name, or in this trace, newest first.
    pub(crate) fn samples(&self, name: Option<&str>, trace_id: Option<&str>) -> WorkSamples {
        let mut found = self.samples.lock().find(name, trace_id);
        for meter in
            self.meters().iter().filter(|meter| name.is_none_or(|name| name == meter.name()))
        {
            found.samples.extend(meter.running_samples(trace_id, Instant::now()));
        }
        found.samples.sort_by_key(|sample| Reverse((sample.is_running(), sample.start)));
        found.is_truncated = found.samples.len() > MAX_SAMPLES_PER_REPLY;
        found.samples.truncate(MAX_SAMPLES_PER_REPLY);
        found
    }
}

fn truncated(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

#[cfg(test)]
mod tests {
    use super::guard::WorkStart;
    use super::logic::outcome::WorkOutcome;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn report_keeps_failing_work_and_counts_the_omitted_names() {
        let log = WorkLog::default();
        let run = |name: &str, count, outcome| {
            for _ in 0..count {
                log.meter(WorkKind::Job, name).begin(WorkStart::default()).finish(outcome, &"");
            }
        };
        for number in 0..MAX_REPORTED + 2 {
            run(&format!("Busy.job{number}"), 10, WorkOutcome::Succeeded);
        }
        run("Rare.job", 5, WorkOutcome::Failed("error"));
        tokio::time::sleep(logic::series::WINDOW).await;
        log.close_window(Instant::now());
        let (reports, omitted) = log.report(Instant::now());
        assert_eq!((reports.len(), omitted), (MAX_REPORTED, 3));
        assert_eq!(reports[0].name, "Rare.job");
    }
}
