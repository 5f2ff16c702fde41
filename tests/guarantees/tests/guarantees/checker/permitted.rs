//! The ways in which a run may be worse than its simpler twin. The README prints this table.

use super::Rule::{self, GracefulIsInvisible, OptionGivesMore, PathIsTransparent};
use super::timeline::{end, overcome};
use super::twins::Difference::{
    self, Diversion, Failure, Loss, Reordering, Repetition, VaguerError,
};
use super::twins::{Case, is_harmed};
use crate::history::{
    Completion, DETECTION_TIME, Fault, FaultKind, History, PROPAGATION_TIME, PROVIDERS, Request,
    Targets, Time,
};

/// A request that has left an intermediary reaches its handler within this time.
const TRANSIT_TIME: Time = Time::from_millis(100);

pub(super) struct Row {
    /// `None` if the row applies to every comparison.
    rule: Option<Rule>,
    differences: &'static [Difference],
    /// For the README. It must say what `applies` checks.
    condition: &'static str,
    applies: fn(&Case<'_>) -> bool,
}

impl Row {
    pub(super) fn permits(&self, rule: Rule, difference: Difference, case: &Case<'_>) -> bool {
        self.rule.is_none_or(|it| it == rule)
            && self.differences.contains(&difference)
            && (self.applies)(case)
    }
}

pub(super) const PERMITTED: &[Row] = &[
    Row {
        rule: None,
        differences: &[Failure, Loss, Reordering],
        condition: "a fault touched the request, and without the change harms one that starts \
                    within two seconds of it",
        applies: |case| {
            let started = case.simpler.requests[case.request.id].started;
            let is_close = |it: &&Request| it.started.abs_diff(started) <= PROPAGATION_TIME;
            touching(case).any(|it| !is_graceful(it))
                && case
                    .simpler
                    .requests
                    .iter()
                    .filter(is_close)
                    .any(|it| is_harmed(case.simpler, it))
        },
    },
    Row {
        rule: None,
        differences: &[VaguerError],
        condition: "a fault of the network touched the request",
        applies: |case| touching(case).any(|it| it.kind.disconnects()),
    },
    Row {
        rule: None,
        differences: &[Repetition],
        condition: "the method is `idempotent`",
        applies: |case| case.history.contract.is_idempotent,
    },
    Row {
        rule: None,
        differences: &[Diversion],
        condition: "it overlaps a fault or a graceful operation",
        applies: |case| {
            case.history.faults.iter().any(|it| overlaps(case.history, it, case.request))
        },
    },
    Row {
        rule: Some(PathIsTransparent),
        differences: &[Failure, Loss],
        condition: "it is a call that needs a faulty hub because its caller or its target is a leaf \
                    of that hub; or it is not `idempotent`, and may have entered a faulty bridge or \
                    hub in the first ten seconds of the fault",
        applies: |case| {
            case.history.contract.completion == Completion::Replied
                && touching(case)
                    .any(|it| it.kind == FaultKind::Intermediary && is_tied_to_hop(case, it))
        },
    },
    Row {
        rule: Some(PathIsTransparent),
        differences: &[Failure, Loss],
        condition: "it is a leaf's call or cast that is not `idempotent`, starts in the first ten \
                    seconds, plus `acceptable_pause`, of a partition of some providers, and runs on \
                    no other",
        applies: |case| {
            let History { setting, contract, .. } = case.history;
            let is_undetected = |it: &Fault| {
                it.kind == FaultKind::Partition
                    && (1..PROVIDERS).contains(&it.providers.len())
                    && case
                        .request
                        .executions
                        .iter()
                        .all(|run| it.providers.contains(&run.provider))
                    && case.request.started < it.at + DETECTION_TIME + setting.acceptable_pause
            };
            setting.is_caller_leaf
                && matches!(contract.targets, Targets::Any | Targets::Owner)
                && !contract.is_idempotent
                && touching(case).any(is_undetected)
        },
    },
    Row {
        rule: Some(PathIsTransparent),
        differences: &[Loss],
        condition: "it is a leaf's event for a queue group, and its hub is lost for more than two \
                    seconds",
        applies: |case| {
            let is_long = |it: &Fault| it.ended.is_none_or(|at| at > it.at + PROPAGATION_TIME);
            case.history.setting.is_caller_leaf
                && case.history.contract.targets == Targets::Listed
                && touching(case).any(|it| it.kind == FaultKind::Intermediary && is_long(it))
        },
    },
    Row {
        rule: Some(GracefulIsInvisible),
        differences: &[Loss],
        condition: "an event or a call to all nodes misses only the node that is stopped or drained",
        applies: |case| {
            let is_away =
                |id| touching(case).any(|it| is_graceful(it) && it.providers.contains(&id));
            let omitted = case.omitted();
            !omitted.is_empty() && omitted.into_iter().all(|it| it.is_some_and(is_away))
        },
    },
];

/// Whether the call used the faulty intermediary, and could not be retried through another.
fn is_tied_to_hop(case: &Case<'_>, fault: &Fault) -> bool {
    let &Case { history, request, .. } = case;
    if history.setting.is_caller_leaf {
        return fault.leaves.contains(&None);
    }
    if history.contract.targets == Targets::All {
        return case.omitted().iter().all(|target| fault.leaves.contains(target));
    }
    let is_behind_hop = |id| fault.leaves.contains(&Some(id));
    if request.holder.map_or_else(|| (0..PROVIDERS).all(is_behind_hop), is_behind_hop) {
        return true;
    }

    // A handler that starts during the fault got its request through another intermediary.
    let blocked = fault.at + TRANSIT_TIME..fault.ended.unwrap_or(Time::MAX);
    let has_bypassed_hop = request.executions.iter().any(|it| blocked.contains(&it.started));
    let error = request.returned.as_ref().and_then(|(_, outcome)| outcome.error.as_ref());
    let may_have_run = error.is_some_and(|error| error.executed != Some(false));
    !history.contract.is_idempotent
        && may_have_run
        && !has_bypassed_hop
        && request.started < fault.at + DETECTION_TIME
}

fn is_graceful(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::Shutdown | FaultKind::Withdrawal | FaultKind::Maintenance)
}

fn touching<'a>(case: &Case<'a>) -> impl Iterator<Item = &'a Fault> + use<'a> {
    let &Case { history, request, .. } = case;
    history.faults.iter().filter(move |fault| touches(history, fault, request))
}

/// Whether the request overlaps the fault, and was not served entirely by other providers.
fn touches(history: &History, fault: &Fault, request: &Request) -> bool {
    let has_one_target = matches!(history.contract.targets, Targets::Any | Targets::Listed);
    let is_elsewhere = has_one_target
        && (1..PROVIDERS).contains(&fault.providers.len())
        && !request.executions.is_empty()
        && request.executions.iter().all(|it| !fault.providers.contains(&it.provider));
    overlaps(history, fault, request) && !is_elsewhere
}

/// Whether the request was in flight during the fault, or before the nodes had to overcome it.
fn overlaps(history: &History, fault: &Fault, request: &Request) -> bool {
    fault.at <= end(history, request) && request.started < overcome(history, fault)
}

/// The table in the suite's README. `docs/guarantees.md` restates it for users.
fn markdown() -> String {
    let mut table = "| with | a request may | only if |\n|---|---|---|\n".to_owned();
    for Row { rule, differences, condition, .. } in PERMITTED {
        let change = match rule {
            None => "any change",
            Some(OptionGivesMore) => "an option",
            Some(PathIsTransparent) => "a path",
            Some(GracefulIsInvisible) => "a graceful operation",
            Some(rule) => panic!("name the change of {rule:?}"),
        };
        let effects = differences.iter().map(|it| match it {
            Failure => "fail",
            Loss => "be lost",
            Reordering => "be reordered",
            Repetition => "run twice",
            VaguerError => "get a vaguer error",
            Diversion => "go to another node of `among`",
        });
        table += &format!("| {change} | {} | {condition} |\n", Vec::from_iter(effects).join(", "));
    }
    table
}

#[test]
fn manual_has_this_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/README.md");
    let page = std::fs::read_to_string(path).unwrap().replace("\r\n", "\n");
    let table = markdown();
    let start = page.find(table.lines().next().unwrap()).expect("the page has the table's header");
    let end = start + page[start..].find("\n\n").unwrap() + 1;
    if std::env::var_os("WRITE_DOCS").is_some() {
        std::fs::write(path, [&page[..start], &table, &page[end..]].concat()).unwrap();
    } else {
        assert_eq!(page[start..end], table, "run this test with WRITE_DOCS=1");
    }
}
