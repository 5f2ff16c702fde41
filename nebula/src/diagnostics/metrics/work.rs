//! Reports the work of a node through the crate `metrics`.

use std::collections::BTreeMap;

use metrics::{Label, Unit, counter, describe_counter, describe_gauge, gauge};
use tokio::time::Instant;

use super::Level;
use crate::observe::WorkLog;
use crate::observe::report::{WorkKind, WorkReport};
use crate::observe::rules::WorkCondition;

/// A gauge's name, its further label, and its value.
type Reading = (&'static str, (&'static str, &'static str), f64);

pub(crate) struct WorkMetrics {
    node: String,
    /// The gauges of each name, in the order of `readings`.
    gauges: BTreeMap<(WorkKind, String), Vec<Level>>,
}

impl WorkMetrics {
    pub(crate) fn new(node: &str) -> Self {
        describe_counter!("nebula_work_total", "finished units of work");
        describe_gauge!("nebula_work_units", "running and waiting units of work");
        describe_gauge!(
            "nebula_work_oldest_seconds",
            Unit::Seconds,
            "age of the oldest unit of work"
        );
        describe_gauge!(
            "nebula_work_duration_seconds",
            Unit::Seconds,
            "recent duration of units of work"
        );
        describe_gauge!("nebula_work_condition", "1 while the work is in this condition");
        Self { node: node.to_owned(), gauges: BTreeMap::new() }
    }

    /// Call once after each window.
    pub(crate) fn refresh(&mut self, log: &WorkLog, now: Instant) {
        // The gauges of work that is no longer reported stay in `previous`, and drop with it.
        let mut previous = std::mem::take(&mut self.gauges);

        // Locks are left out: a name may contain a user's data, and a long hold needs no alert.
        for meter in log.meters().into_iter().filter(|meter| meter.kind() != WorkKind::Lock) {
            let Some(report) = meter.report(now) else { continue };
            let labels = |further: (&'static str, &'static str)| {
                let common =
                    [("node", &*self.node), ("kind", report.kind.as_str()), ("name", &report.name)];
                Vec::from_iter(
                    common
                        .into_iter()
                        .chain([further])
                        .map(|(key, value)| Label::new(key, value.to_owned())),
                )
            };

            for (outcome, units) in meter.last_outcomes() {
                counter!("nebula_work_total", labels(("outcome", outcome.as_str())))
                    .increment(units);
            }

            let readings = readings(&report);
            let key = (report.kind, report.name.clone());
            let register = || {
                readings
                    .iter()
                    .map(|(name, label, _)| Level(gauge!(*name, labels(*label))))
                    .collect()
            };
            let gauges = previous.remove(&key).unwrap_or_else(register);
            gauges.iter().zip(readings).for_each(|(gauge, (.., value))| gauge.0.set(value));
            self.gauges.insert(key, gauges);
        }
    }
}

/// Returns the same gauges in the same order for every report.
fn readings(report: &WorkReport) -> Vec<Reading> {
    let running = ("state", "running");
    let waiting = ("state", "waiting");
    let mut readings = vec![
        ("nebula_work_units", running, report.running.into()),
        ("nebula_work_units", waiting, report.backlog as f64),
        ("nebula_work_oldest_seconds", running, report.oldest_running.as_secs_f64()),
        ("nebula_work_oldest_seconds", waiting, report.oldest_waiting.as_secs_f64()),
        ("nebula_work_duration_seconds", ("percentile", "50"), report.recent.p50.as_secs_f64()),
        ("nebula_work_duration_seconds", ("percentile", "99"), report.recent.p99.as_secs_f64()),
    ];
    let conditions = report.conditions();
    readings.extend(WorkCondition::ALL.map(|condition| {
        let label = ("condition", condition.as_str());
        ("nebula_work_condition", label, f64::from(conditions.contains(&condition)))
    }));
    readings
}
