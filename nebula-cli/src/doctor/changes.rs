//! Conditions that are often intended, but may explain unhealthy work: changed rates and lock queues.

use nebula::diagnostics::WorkKind;

use super::finding::{Finding, notice};
use super::ids::FindingId;
use crate::output::{join_limited, pluralize};
use crate::rows::{WorkRow, work_rows};
use crate::survey::{ClusterSnapshot, reports};

pub(super) fn check_changes(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let rows = work_rows(&reports(&snapshot.responses));
    let mut findings = Vec::from_iter(quiet(&rows));
    findings.extend(surges(&rows));
    if rows.iter().any(|row| !row.conditions.is_empty() || row.state == "rejecting") {
        findings.extend(lock_queues(&rows, snapshot));
    }
    findings
}

/// A job and its method have the same name, and are listed once.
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
    (!rows.is_empty()).then(|| join_limited(&Vec::from_iter(rows.iter().map(describe)), 5))
}

fn quiet(rows: &[WorkRow]) -> Option<Finding> {
    let text =
        format!("steady work no longer arrives: {}", list(rows, |row| row.state == "quiet")?);
    let remedy = "unless that is intended or follows from another finding, check its callers or \
        publishers. `nebula events` and `nebula jobs` show what is published and enqueued";
    Some(notice(FindingId::WorkQuiet, text, remedy))
}

fn surges(rows: &[WorkRow]) -> Option<Finding> {
    let text =
        format!("some work runs far more often than before: {}", list(rows, |row| row.has_surged)?);
    let remedy = "look for retries, a loop of calls or a heavy client; `nebula nodes NAME` shows who makes the calls";
    Some(notice(FindingId::WorkSurge, text, remedy))
}

fn lock_queues(rows: &[WorkRow], snapshot: &ClusterSnapshot) -> Option<Finding> {
    // The standbys of singletons and periodic jobs always wait.
    let has_standbys = |name: &str| {
        snapshot.services.iter().any(|it| it.service == name)
            || rows.iter().any(|row| row.kind == WorkKind::Periodic && row.name == name)
    };
    let is_affected = |node: &String| {
        rows.iter().any(|row| row.state != "ok" && row.running > 0 && row.nodes.contains(node))
    };
    let locks = snapshot.locks.iter().flatten();
    let contended =
        locks.filter(|it| !has_standbys(&it.name) && it.waiting_nodes.iter().any(is_affected));
    let lock = contended.max_by_key(|lock| lock.waiting)?;
    let waiters = pluralize(usize::try_from(lock.waiting).unwrap_or(usize::MAX), "waiter");
    let text = format!(
        "unhealthy work may wait for the lock `{}`, which {} holds with {waiters}",
        lock.name, lock.leader.node
    );
    Some(notice(
        FindingId::LockContended,
        text,
        "if `nebula locks` keeps showing the same holder, find what it waits for",
    ))
}
