//! Conditions that are often intended, but may explain unhealthy work: changed rates and
//! changed answers. Each check compares recent work with its *baseline*, the time before.

use nebula::extend::diagnostics::{WorkCondition, WorkCounts, WorkReport};

use super::work::{describe_example, example, further_steps};
use crate::doctor::finding::{Finding, notice};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::{Subject, Trouble};
use crate::output::join_limited;
use crate::rows::{ClusterWork, WorkRow, cluster_work, work_rows};
use crate::survey::ClusterSnapshot;

pub(crate) fn check_changes(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let rows = work_rows(&snapshot.reports());
    let mut findings = Vec::from_iter(quiet(&rows));
    findings.extend(surges(&rows));
    findings.extend(cluster_work(&snapshot.reports()).into_iter().filter_map(routine_errors));
    findings
}

/// Lists the matching rows with their current and usual rates, or returns `None` if none matches. A
/// job and its method have the same name, and are listed once.
fn list(rows: &[WorkRow], is_listed: fn(&WorkRow) -> bool) -> Option<String> {
    let mut rows = Vec::from_iter(rows.iter().filter(|row| is_listed(row)));
    rows.sort_by_key(|row| &row.name);
    rows.dedup_by_key(|row| &row.name);
    let describe = |row: &&WorkRow| {
        format!(
            "`{}` ({:.1}/s, usually {:.1}/s)",
            row.name, row.per_second, row.baseline_per_second
        )
    };
    (!rows.is_empty()).then(|| join_limited(rows.iter().map(describe), 5))
}

fn quiet(rows: &[WorkRow]) -> Option<Finding> {
    let text = format!(
        "steady work no longer arrives, or far less often: {}",
        list(rows, |row| row.state == "quiet")?
    );
    let remedy = "unless that is intended or follows from another finding, check its callers or \
        publishers. `nebula events` and `nebula jobs` show what is published and enqueued";
    let names = rows.iter().filter(|row| row.state == "quiet").map(|row| row.name.clone());
    Some(notice(FindingId::WorkQuiet, text, remedy).about(Subject::Quiet(names.collect())))
}

fn surges(rows: &[WorkRow]) -> Option<Finding> {
    let text =
        format!("some work runs far more often than before: {}", list(rows, |row| row.has_surged)?);
    let remedy = "look for retries, a loop of calls or a heavy client; `nebula nodes NAME` shows who makes the calls";
    Some(notice(FindingId::WorkSurge, text, remedy))
}

/// Reports work whose share of "not found" and client errors has risen sharply, unless the work
/// also counts as failing.
fn routine_errors(mut work: ClusterWork<'_>) -> Option<Finding> {
    work.nodes.retain(|(_, report)| report.has_more_routine_errors());
    if work.nodes.is_empty() || work.conditions().contains(&WorkCondition::Failing) {
        return None;
    }

    let errors = |counts: &WorkCounts| counts.not_found.saturating_add(counts.client_errors);
    let percent = |counts: fn(&WorkReport) -> &WorkCounts| {
        let finished = work.total(|report| counts(report).finished());
        work.total(|report| errors(counts(report))).saturating_mul(100) / finished.max(1)
    };
    let example = example(&work, WorkCondition::Failing);
    let text = format!(
        "`{}` returns \"not found\" or client errors far more often on {}: {} % instead of {} %{}",
        work.name,
        join_limited(work.nodes.iter().map(|(node, _)| *node), 4),
        percent(|report| &report.recent),
        percent(|report| &report.baseline),
        example.map(describe_example).unwrap_or_default(),
    );
    let remedy = format!(
        "unless that is intended, look for missing data or a changed client. {}",
        further_steps(&work.name, example)
    );

    let no_nodes: &[&str] = &[];
    let subject = Subject::work(work.kind, &work.name, Trouble::Failing, no_nodes);
    Some(notice(FindingId::ErrorSurge, text, remedy).about(subject))
}
