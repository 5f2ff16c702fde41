//! Turns the ledgers of real callers (`e2e ledger`) into a [`History`], and judges it. The program
//! `judge` runs this on a directory. `README.md` describes the lines.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::Deserialize;

use crate::checker::{Rule, check_only};
use crate::history::{
    Access, Contract, Failure, History, Member, Outcome, Receipt, Request, Targets,
};

/// A ledger has no record of handlers or faults, which the other rules need.
const RULES: &[Rule] = &[
    Rule::MajoritiesIntersect,
    Rule::MajoritiesShareANode,
    Rule::ReadsSeeWrites,
    Rule::WritesAreReadBack,
];
const MAX_WITNESSES: usize = 5;

#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum Line {
    Write(Call),
    Read(Call),
    Scan(Call),
    Greet(Call),
    Member(Stay),
    Window(Window),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operation {
    Write,
    Read,
    Scan,
    Greet,
}

#[derive(Deserialize)]
struct Call {
    caller: String,
    started_us: u64,
    ended_us: u64,
    key: Option<String>,
    error: Option<String>,
    versions: BTreeMap<String, u64>,
    nodes: Vec<String>,
    total: usize,
}

/// The time in which every caller must count a replica. It comes from the operator, because the
/// totals that callers report are what is being judged.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Stay {
    node: String,
    #[serde(default)]
    joined_us: u64,
    left_us: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Window {
    name: String,
    from_us: u64,
    to_us: u64,
    #[serde(default)]
    must_succeed: bool,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Problem {
    Violated(Rule),
    NoMembers,
    NoWrites,
    FailedInWindow,
    EmptyWindow,
}

#[derive(Default)]
pub(crate) struct Ledger {
    calls: Vec<(Operation, Call)>,
    stays: Vec<Stay>,
    windows: Vec<Window>,
    torn_lines: usize,
}

/// The numbers of a run, and why it has failed, if it has.
#[derive(Default)]
pub(crate) struct Report {
    numbers: Vec<String>,
    pub(crate) problems: Vec<(Problem, String)>,
}

impl Ledger {
    /// Adds the lines of one file. Only an unterminated last line may be invalid, as after a kill.
    pub(crate) fn add(&mut self, text: &str) -> Result<(), String> {
        for (index, line) in text.split_inclusive('\n').enumerate() {
            let (operation, call) = match serde_json::from_str(line) {
                Ok(Line::Write(call)) => (Operation::Write, call),
                Ok(Line::Read(call)) => (Operation::Read, call),
                Ok(Line::Scan(call)) => (Operation::Scan, call),
                Ok(Line::Greet(call)) => (Operation::Greet, call),
                Ok(Line::Member(stay)) => {
                    self.stays.push(stay);
                    continue;
                }
                Ok(Line::Window(window)) => {
                    self.windows.push(window);
                    continue;
                }
                Err(error) if error.is_eof() && !line.ends_with('\n') => {
                    self.torn_lines += 1;
                    continue;
                }
                Err(error) => return Err(format!("invalid line {}: {error}", index + 1)),
            };
            if matches!(operation, Operation::Write | Operation::Read) && call.key.is_none() {
                return Err(format!("invalid line {}: a read or write must have a key", index + 1));
            }
            self.calls.push((operation, call));
        }
        Ok(())
    }

    pub(crate) fn judge(mut self) -> Report {
        self.calls.sort_by_key(|(_, call)| call.started_us);
        let stored = Vec::from_iter(self.calls.iter().filter(|it| it.0 != Operation::Greet));
        let history = self.history(&stored);
        let mut report = Report { numbers: self.numbers(), ..Report::default() };
        let violations = check_only(RULES, &history);
        for rule in RULES {
            let violation = violations.iter().find(|(violated, _)| violated == rule);
            let count = violation.map_or(0, |(_, it)| it.witnesses.len());
            report.numbers.push(format!("{rule:?}: {count} violations"));
        }
        for (rule, violation) in violations {
            let witnesses = violation.witnesses.iter().map(|id| stored[*id]);
            report.problems.push((Problem::Violated(rule), describe(violation.summary, witnesses)));
        }
        if self.stays.is_empty() {
            report.problems.push((Problem::NoMembers, "no line declares a member".into()));
        }
        if !history.accesses.values().any(|it| matches!(it, Access::Write { .. })) {
            report.problems.push((Problem::NoWrites, "no write was acknowledged".into()));
        }
        self.windows.iter().for_each(|window| self.judge_window(window, &mut report));
        report
    }

    /// The id of a request is its index in `calls`.
    fn history(&self, calls: &[&(Operation, Call)]) -> History {
        let repliers = calls.iter().flat_map(|(_, call)| &call.nodes);
        let names = BTreeSet::from_iter(self.stays.iter().map(|it| &it.node).chain(repliers));
        let provider = |name: &String| names.iter().take_while(|it| **it != name).count();
        let member = |stay: &Stay| Member {
            provider: provider(&stay.node),
            joined: Duration::from_micros(stay.joined_us),
            left: stay.left_us.map(Duration::from_micros),
        };
        let mut history = History {
            contract: Contract { targets: Targets::Majority, ..Contract::CALL },
            members: self.stays.iter().map(member).collect(),
            ..History::default()
        };
        for (id, (operation, call)) in calls.iter().enumerate() {
            let receipt = |node| Receipt { request: Some(id), provider: provider(node) };
            let outcome = Outcome {
                error: call.error.clone().map(|message| Failure { executed: None, message }),
                receipts: call.nodes.iter().map(receipt).collect(),
                ..Outcome::default()
            };
            history.requests.push(Request {
                id,
                started: Duration::from_micros(call.started_us),
                returned: Some((Duration::from_micros(call.ended_us), outcome)),
                ..Request::default()
            });
            let key = call.key.clone().unwrap_or_default();
            let version = call.versions.get(&key).copied().unwrap_or(0);
            let access = match operation {
                _ if call.error.is_some() => continue,
                Operation::Write => Access::Write { key, version },
                Operation::Read => Access::Read { key, version },
                Operation::Scan => Access::Scan(call.versions.clone()),
                Operation::Greet => continue,
            };
            history.accesses.insert(id, access);
        }
        history
    }

    fn numbers(&self) -> Vec<String> {
        let callers = BTreeSet::from_iter(self.calls.iter().map(|(_, call)| &call.caller));
        let totals = BTreeSet::from_iter(self.calls.iter().map(|(_, call)| call.total));
        let mut numbers = vec![format!(
            "{} calls of {} callers, with the totals {:?}; {} torn lines",
            self.calls.len(),
            callers.len(),
            Vec::from_iter(totals.range(1..)),
            self.torn_lines
        )];
        for operation in [Operation::Write, Operation::Read, Operation::Scan, Operation::Greet] {
            let calls = || self.calls.iter().filter(|it| it.0 == operation);
            let failed = calls().filter(|(_, call)| call.error.is_some()).count();
            numbers.push(format!("{operation:?}: {} calls, {failed} failed", calls().count()));
        }
        numbers
    }

    fn judge_window(&self, window: &Window, report: &mut Report) {
        let period = window.from_us..window.to_us;
        let calls = || self.calls.iter().filter(|(_, call)| period.contains(&call.started_us));
        let failed = || calls().filter(|(_, call)| call.error.is_some());
        let summary = format!(
            "window {}: {} calls, {} failed",
            window.name,
            calls().count(),
            failed().count()
        );
        report.numbers.push(summary.clone());
        if window.must_succeed && calls().count() == 0 {
            report.problems.push((Problem::EmptyWindow, summary));
        } else if window.must_succeed && failed().count() > 0 {
            report.problems.push((Problem::FailedInWindow, describe(summary, failed())));
        }
    }
}

fn describe<'a>(summary: String, calls: impl Iterator<Item = &'a (Operation, Call)>) -> String {
    calls.take(MAX_WITNESSES).fold(summary, |text, (operation, call)| {
        let Call { caller, started_us, ended_us, nodes, total, .. } = call;
        let key = call.key.as_deref().unwrap_or("*");
        let result = call.error.clone().unwrap_or_else(|| {
            format!("version {:?} from {nodes:?} of {total}", call.versions.get(key))
        });
        format!("{text}\n  {started_us}..{ended_us} {caller}: {operation:?} {key}: {result}")
    })
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.numbers.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        self.problems.iter().try_for_each(|(problem, text)| writeln!(f, "{problem:?}: {text}"))?;
        write!(f, "{}", if self.problems.is_empty() { "passed" } else { "FAILED" })
    }
}
