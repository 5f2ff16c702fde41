//! Describes unhealthy work of any kind. The rules are those of [`WorkReport::conditions`].
//!
//! *Work* is anything that nodes run and measure under a name: a method, a job, a subscription, a
//! lock. A *unit* is one call, attempt or event of it. Each node reports three sets of counts:
//! `recent` (the last 30 s), `baseline` (the time before) and `streak` (since the last success).
//!
//! Each condition of some work becomes one finding. That is a notice, unless the work has stopped
//! succeeding, or stuck calls hold nearly all concurrency slots of their service.

use std::collections::BTreeSet;
use std::time::Duration;

use nebula::extend::diagnostics::{
    FailureCause, WorkCondition, WorkCounts, WorkKind, WorkReport, WorkSample,
};

use super::calls::live_edges;
use crate::doctor::finding::{Finding, notice, passed, problem};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::{Subject, Trouble};
use crate::output::{age, join_limited, latency, shell_word, truncate};
use crate::rows::{ClusterWork, cluster_work, micros, quorum_rows};
use crate::survey::ClusterSnapshot;

const MAX_ERROR_CHARS: usize = 300;

/// Reports each condition of each work, or that all work is healthy.
///
/// `explained` are the methods whose failures the checks of the callers have already reported.
/// `are_callers_served` is false if callers see failing calls. The check then does not pass, even
/// without a finding, because calls that reach no node are missing from the providers' reports.
pub(crate) fn check_work(
    snapshot: &ClusterSnapshot,
    explained: &BTreeSet<String>,
    are_callers_served: bool,
) -> Vec<Finding> {
    let all = cluster_work(&snapshot.reports());
    let jobs = all.iter().filter(|work| work.kind == WorkKind::Job);
    let job_conditions = BTreeSet::from_iter(
        jobs.flat_map(|job| job.conditions().into_iter().map(|condition| (&job.name, condition))),
    );

    let mut findings = Vec::new();
    let mut is_healthy = are_callers_served;
    for work in &all {
        let mut conditions = work.conditions();
        let mut has_stopped = is_outage(work);
        // The work can be failing as a whole although no single node has enough failures.
        if work.is_failing() && !conditions.contains(&WorkCondition::Stuck) {
            conditions.insert(WorkCondition::Failing);
        }
        is_healthy &= conditions.is_empty() && !work.is_rejecting();

        // Failing or stuck work is also slow and behind, which its finding mentions.
        let is_serious = |condition: &WorkCondition| {
            matches!(condition, WorkCondition::Failing | WorkCondition::Stuck)
        };
        if conditions.iter().any(is_serious) {
            conditions.retain(is_serious);
        }

        for condition in conditions {
            // Only the first condition, which is the most serious, reports the outage.
            let finding = describe(work, condition, std::mem::take(&mut has_stopped), snapshot);

            // A served method is not reported again if its callers, or a job of the same name,
            // already have a finding for this condition.
            let is_repeated = match condition {
                WorkCondition::Stuck => false,
                WorkCondition::Failing if explained.contains(&work.name) => true,
                _ => job_conditions.contains(&(&work.name, condition)),
            };
            if !(work.is_served() && is_repeated) {
                findings.push(finding);
            }
        }
    }

    if is_healthy {
        let text = "nothing is failing, stuck, falling behind or slower than before";
        findings.push(passed("work", text));
    }
    findings.sort_by_key(|finding| finding.check);
    findings
}

/// Whether the work has stopped succeeding, so that its finding is a problem.
fn is_outage(work: &ClusterWork<'_>) -> bool {
    let used_to_succeed = work.total(|report| report.baseline.succeeded) > 0;
    work.has_stopped() || used_to_succeed && work.has_only_client_errors()
}

/// Builds the finding for one condition. `all` is the work on all nodes. Here and in the functions
/// below, `work` is its part on the affected nodes, and `place` names those: "on a (not on b)".
fn describe(
    all: &ClusterWork<'_>,
    condition: WorkCondition,
    has_stopped: bool,
    snapshot: &ClusterSnapshot,
) -> Finding {
    let (nodes, others): (Vec<_>, Vec<_>) =
        all.nodes.iter().cloned().partition(|(_, report)| is_affected(report, all, condition));
    let work = ClusterWork { kind: all.kind, name: all.name.clone(), nodes };
    let affected = Vec::from_iter(work.nodes.iter().map(|(node, _)| *node));

    let mut place = format!("on {}", join_limited(&affected, 4));
    let succeeding = others.iter().filter(|(_, report)| report.recent.succeeded > 0);
    let healthy = Vec::from_iter(succeeding.map(|(node, _)| *node));
    // Naming the healthy nodes helps only if all nodes have the same role. In a queue group they do
    // not: the publishers hold the backlog and count the losses.
    let is_comparable = match work.kind {
        WorkKind::Event => condition == WorkCondition::Stuck,
        kind => kind != WorkKind::Lock,
    };
    if is_comparable && !has_stopped && !healthy.is_empty() {
        place += &format!(" (not on {})", join_limited(&healthy, 4));
    }

    let (id, mut text, advice) = match condition {
        WorkCondition::Failing => failing(&work, all, &place, has_stopped, snapshot),
        WorkCondition::Stuck => stuck(&work, all, &place),
        WorkCondition::Behind if work.kind == WorkKind::Lock => (
            FindingId::LockContended,
            format!("requests for {} wait {place}", subject(&work)),
            "if `nebula locks` keeps showing the same holder, find what it waits for",
        ),
        WorkCondition::Behind => (
            FindingId::WorkBehind,
            format!("{} is falling behind {place}", subject(&work)),
            "check that it has running workers; then add workers or raise their concurrency, unless \
             they wait for a saturated resource",
        ),
        _ => slower(&work, &place),
    };

    let waited = all.longest(|report| report.oldest_waiting).as_secs();
    if waited > 0 {
        let backlog = all.backlog();
        text += &format!("; the backlog is {backlog}, and has waited for up to {}", age(waited));
    }
    let has_no_slots = condition == WorkCondition::Stuck && has_no_slots(&work, snapshot);
    if has_no_slots {
        text += "; they hold nearly all slots of the service";
    }
    let example = example(&work, condition);
    text += &example.map(describe_example).unwrap_or_default();
    if work.kind == WorkKind::Multicast {
        text = without_reported_absences(text, &work.name, snapshot);
    }

    let mut remedy = format!("{advice}. {}", further_steps(&work.name, example));
    if work.kind == WorkKind::Multicast {
        remedy += &format!("; `nebula why {}` shows each node's state", shell_word(&work.name));
    }

    let finding = if has_no_slots {
        problem(id, text, remedy)
    } else if has_stopped {
        problem(FindingId::WorkStopped, text, remedy)
    } else {
        notice(id, text, remedy)
    };
    let trouble = match condition {
        WorkCondition::Failing => Trouble::Failing,
        WorkCondition::Stuck => Trouble::Stuck,
        _ => Trouble::Slow,
    };
    finding.about(Subject::work(work.kind, &work.name, trouble, &affected))
}

/// Whether the condition of `all` the work shows in the report of one node.
fn is_affected(report: &WorkReport, all: &ClusterWork<'_>, condition: WorkCondition) -> bool {
    let has_errors = report.recent.failed() > 0
        || report.recent.errors > 0
        || report.streak.failed() > 0
        || report.streak.client_errors > 0 && all.has_only_client_errors();
    report.conditions().contains(&condition) || condition == WorkCondition::Failing && has_errors
}

/// Removes the list of absent members from `text` if the method's quorum tolerates no failure,
/// because the finding about that quorum already has the list.
fn without_reported_absences(text: String, method: &str, snapshot: &ClusterSnapshot) -> String {
    let quorums = quorum_rows(&snapshot.reports());
    let quorum = method.rsplit_once('.').and_then(|(service, _)| quorums.get(service));
    match quorum.filter(|quorum| quorum.tolerance <= 0).and_then(|quorum| quorum.absences.as_ref())
    {
        Some(absences) => text.replace(&format!("; {absences}"), ""),
        None => text,
    }
}

/// A finding's id, message and advice.
type Description = (FindingId, String, &'static str);

fn failing(
    work: &ClusterWork<'_>,
    all: &ClusterWork<'_>,
    place: &str,
    has_stopped: bool,
    snapshot: &ClusterSnapshot,
) -> Description {
    // The streak is counted instead of the recent units if the work has stopped, or is so rare that
    // it has no recent units.
    let counts = |report: &WorkReport, count: fn(&WorkCounts) -> u64| {
        let is_recent = report.recent.finished() > 0 && !has_stopped;
        count(if is_recent { &report.recent } else { &report.streak })
    };
    let unsuccessful = work.total(|report| {
        counts(report, |counts| {
            counts.finished().saturating_sub(counts.succeeded).saturating_sub(counts.not_found)
        })
    });
    // Publishers count the losses of events that other nodes handle.
    let counted = if work.kind == WorkKind::Event { all } else { work };
    let finished = counted.total(|report| counts(report, WorkCounts::finished));

    let verb = if has_stopped { "has stopped succeeding" } else { "is failing" };
    let mut text = format!(
        "{} {verb} {place}: {unsuccessful} of the last {finished} {} failed",
        subject(work),
        units(work.kind)
    );
    if let Some(key) = work.reports().find_map(WorkReport::failing_key) {
        text += &format!(", mostly for the key `{}`", truncate(key, 100));
    }
    if example(work, WorkCondition::Failing).is_none() && !work.causes().is_empty() {
        text += &format!(" ({})", join_limited(work.causes().into_keys(), 4));
    }

    let id = if work.is_served() { FindingId::CallsFailing } else { FindingId::WorkFailing };
    let advice = match work.kind {
        WorkKind::Multicast if work.causes().into_keys().eq(["error"]) => {
            "the nodes reply, so find those whose replies are errors, or differ"
        }
        WorkKind::Multicast if has_failing_member(&work.name, snapshot) => {
            "fix what makes the method fail on its nodes"
        }
        WorkKind::Multicast => "restore the nodes that are absent or do not reply",
        WorkKind::Lock => "check that these nodes reach the voters, and that nothing stalls them",
        _ => "fix the cause of the error, or roll back",
    };
    (id, text, advice)
}

/// Whether a node is present and replies, but without a result.
fn has_failing_member(method: &str, snapshot: &ClusterSnapshot) -> bool {
    use FailureCause::{Cancelled, NoProvider, Timeout, Unreachable};
    let edges = live_edges(snapshot).into_iter().filter(|edge| edge.method() == method);
    let mut failures = edges.filter_map(|edge| edge.failure());
    failures.any(|last| !matches!(last.cause, Cancelled | NoProvider | Timeout | Unreachable))
}

fn stuck(work: &ClusterWork<'_>, all: &ClusterWork<'_>, place: &str) -> Description {
    let count = work.total(|report| report.long_running.into());
    let units = units(work.kind);
    let (units, verb) =
        if count == 1 { (units.trim_end_matches('s'), "does") } else { (units, "do") };
    let mut text = format!(
        "{count} {units} of {} {place} {verb} not finish; the oldest has run for {}",
        subject(work),
        age(work.longest(|report| report.oldest_running).as_secs()),
    );
    match all.longest(|report| report.baseline.p99.max(report.recent.p99)) {
        Duration::ZERO => text += ", and the usual time is unknown",
        usual => text += &format!(", while others take {}", latency(micros(usual).max(1))),
    }
    if work.is_served() {
        let advice = "unless these are long polls, find what the handler waits for, and give the \
            method a shorter `timeout`. If the service sets `max_concurrent`, a lower one for this \
            method protects the others";
        (FindingId::CallsNotFinishing, text, advice)
    } else if work.kind == WorkKind::Lock {
        let advice = "find what the holder waits for; a task that requests its own lock deadlocks";
        (FindingId::LockContended, text, advice)
    } else {
        (FindingId::WorkStuck, text, "find what the handler waits for, and give that a timeout")
    }
}

fn slower(work: &ClusterWork<'_>, place: &str) -> Description {
    let mut text = format!(
        "{} is much slower than before {place}: its p90 is {} instead of {}",
        subject(work),
        latency(micros(work.longest(|report| report.recent.p90))),
        latency(micros(work.longest(|report| report.baseline.p90)).max(1)),
    );
    let is_queued = example(work, WorkCondition::Slower)
        .is_some_and(|sample| sample.queued / 2 > sample.duration);
    let advice = if is_queued && work.kind == WorkKind::Actor {
        text += ", mostly spent waiting for the actor";
        "look for a hot key with `nebula keys`, for a slow loader, or for another slow method"
    } else {
        "check what the handler waits for. If several kinds of work are slower, start with the innermost"
    };
    (FindingId::WorkSlower, text, advice)
}

/// Whether the calls hold nine tenths of their service's slots on a node, while others are queued.
fn has_no_slots(work: &ClusterWork<'_>, snapshot: &ClusterSnapshot) -> bool {
    let is_method = matches!(work.kind, WorkKind::Call | WorkKind::Actor);
    let service_name = work.name.rsplit_once('.').filter(|_| is_method).map(|(service, _)| service);

    snapshot.reports().into_iter().any(|(node, report)| {
        let on_node = work.nodes.iter().find(|(name, _)| *name == node);
        let running = on_node.map(|(_, calls)| calls.running);
        let service = report.services.iter().find(|service| Some(&*service.name) == service_name);
        service.zip(running).is_some_and(|(service, running)| {
            service.queued > 0 && running >= service.max_concurrent - service.max_concurrent / 10
        })
    })
}

fn subject(work: &ClusterWork<'_>) -> String {
    let name = &work.name;
    match (work.kind, name.split_once('@')) {
        (WorkKind::Job, _) => format!("job `{name}`"),
        (WorkKind::Multicast, _) => format!("multicast `{name}`"),
        (WorkKind::Lock, _) => format!("lock `{name}`"),
        (WorkKind::Periodic, _) => format!("periodic job `{name}`"),
        (WorkKind::Event, Some((event, group))) => format!("queue group `{group}` of `{event}`"),
        (WorkKind::Event, None) => format!("a subscription to `{name}`"),
        _ => format!("`{name}`"),
    }
}

fn units(kind: WorkKind) -> &'static str {
    match kind {
        WorkKind::Stream => "streams",
        WorkKind::Job => "attempts",
        WorkKind::Periodic => "runs",
        WorkKind::Event => "events",
        WorkKind::Http => "requests",
        WorkKind::Lock => "holds",
        _ => "calls",
    }
}

/// The sample that shows the condition best. For failing work, it prefers failures to other errors,
/// then the key that fails most, then the latest. For stuck work, it is the longest running unit,
/// and otherwise the latest one that finished without an error.
pub(crate) fn example<'w>(
    work: &'w ClusterWork<'_>,
    condition: WorkCondition,
) -> Option<&'w WorkSample> {
    let examples = work.reports().flat_map(|report| &report.examples);
    match condition {
        WorkCondition::Failing => {
            let key = work.reports().find_map(WorkReport::failing_key);
            let unsuccessful =
                examples.filter(|sample| sample.has_failed || !sample.error.is_empty());
            unsuccessful.max_by_key(|sample| {
                (sample.has_failed, key.is_some() && sample.key.as_deref() == key, sample.start)
            })
        }
        WorkCondition::Stuck => {
            examples.filter(|sample| sample.is_running()).max_by_key(|sample| sample.duration)
        }
        _ => examples
            .filter(|sample| !sample.is_running() && sample.error.is_empty())
            .max_by_key(|sample| sample.start),
    }
}

pub(crate) fn describe_example(example: &WorkSample) -> String {
    let label = if example.kind == WorkKind::Job { "job" } else { "key" };
    let key = example.key.as_ref().map(|key| format!("{label} `{}`", truncate(key, 100)));
    let error = truncate(&example.error, MAX_ERROR_CHARS);
    match (key, error.is_empty()) {
        (Some(key), true) => format!(". Example: {key}"),
        (Some(key), false) => format!(". Last error, for {key}: {error}"),
        (None, false) => format!(". Last error: {error}"),
        (None, true) => String::new(),
    }
}

pub(crate) fn further_steps(name: &str, example: Option<&WorkSample>) -> String {
    let trace =
        example.map(|sample| format!(" and `nebula trace {}`", shell_word(&sample.trace_id)));
    format!("See `nebula work {}`{}", shell_word(name), trace.unwrap_or_default())
}
