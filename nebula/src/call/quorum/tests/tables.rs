//! Table-driven tests: the text files in this directory list results and expected outcomes. Cases
//! named `QUO-` and `MUL-` come from the conformance list, and `row-` cases from the feature list.
//!
//! The test fails for a line that cannot be read, and for a missing line.

use std::collections::BTreeSet;

use crate::call::quorum::fanout::FanoutDecision;
use crate::call::quorum::tests::harness::{End, FinalResult, Kind, ReplyKind, Strategy};
use crate::call::quorum::threshold::sealed::Required;
use crate::call::quorum::threshold::{at_least, available_majority, majority};
use crate::call::reply::fanout_error::{FirstError, QuorumError};

/// Parses each line of a table into case id, input and expected outcome (after `=>`). Skips
/// comments and empty lines.
fn lines(table: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    let lines = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| {
        let (case, rest) =
            line.split_once("  ").unwrap_or_else(|| panic!("missing case id: {line}"));
        let (given, end) = rest.split_once("=>").unwrap_or_else(|| panic!("missing `=>`: {line}"));
        (case, given.trim(), end.trim())
    })
}

/// Parses the number after `name=`.
fn number(name: &str, word: &str) -> usize {
    let number = word.strip_prefix(name).and_then(|rest| rest.strip_prefix('='));
    number
        .and_then(|number| number.parse().ok())
        .unwrap_or_else(|| panic!("invalid {name}: {word}"))
}

fn index(letter: char) -> usize {
    assert!(letter.is_ascii_lowercase(), "invalid node: {letter}");
    usize::from(letter as u8 - b'a')
}

fn letter(index: usize) -> char {
    char::from(b'a' + index as u8)
}

fn reply_kind(sign: char) -> ReplyKind {
    match sign {
        '+' => ReplyKind::Success,
        '-' => ReplyKind::Transport,
        '!' => ReplyKind::App,
        '~' => ReplyKind::TurnedDown,
        '?' => ReplyKind::Late,
        other => panic!("invalid reply kind: {other}"),
    }
}

fn sign(word: ReplyKind) -> char {
    match word {
        ReplyKind::Success => '+',
        ReplyKind::Transport => '-',
        ReplyKind::App => '!',
        ReplyKind::TurnedDown => '~',
        ReplyKind::Late => '?',
    }
}

/// Runs the events, and returns the outcome in table notation.
fn run(mut machine: Strategy, events: &str) -> String {
    let mut end: Option<String> = None;
    for (event, step) in events.split_whitespace().zip(1..) {
        let decision = match (event, &event.chars().collect::<Vec<_>>()[..]) {
            (".", _) => {
                machine.deadline();
                end.get_or_insert_with(|| " at the deadline".to_owned());
                continue;
            }
            (_, [sign, node]) => machine.on_result(index(*node), reply_kind(*sign), step),
            _ => panic!("invalid event: {event}"),
        };
        if decision.is_some() {
            assert_eq!(end, None, "decided twice, the second time by {event}");
            end = Some(format!(" after {event}"));
            let told = describe(machine.clone().end(), end.as_deref().unwrap_or_default());
            let reached = ["reached", "first", "all"].iter().any(|word| told.starts_with(word));
            let expected =
                if reached { FanoutDecision::Reached } else { FanoutDecision::CannotReach };
            assert_eq!(decision, Some(expected), "{told}");
        }
    }
    describe(machine.end(), &end.expect("the events must reach a decision or the deadline"))
}

fn describe(end: End, when: &str) -> String {
    let names = |said: Vec<(usize, u32)>| {
        if said.is_empty() {
            "none".to_owned()
        } else {
            said.iter().map(|(index, _)| letter(*index).to_string()).collect::<Vec<_>>().join(" ")
        }
    };
    match end {
        End::Votes { successes, failures } => {
            format!("reached{when}: successes {}, failures {}", names(successes), names(failures))
        }
        End::First(index, _) => format!("first{when}: {}", letter(index)),
        End::Listed(kind, shown) => {
            let kind = match kind {
                Kind::All => format!("all{when}"),
                Kind::NoSuccess => format!("no success{when}"),
                Kind::NotReached => format!("not reached{when}"),
                // Avoids the redundant "deadline at the deadline".
                Kind::Deadline if when == " at the deadline" => "deadline".to_owned(),
                Kind::Deadline => format!("deadline{when}"),
            };
            let shown = shown.into_iter().enumerate().map(|(index, shown)| {
                let sign = match shown {
                    // `all` ignores the predicate.
                    FinalResult::Received(ReplyKind::TurnedDown, _) if kind.starts_with("all") => {
                        '+'
                    }
                    FinalResult::Received(word, _) => sign(word),
                    FinalResult::Silent => '.',
                    FinalResult::Cancelled => '/',
                };
                format!("{}{sign}", letter(index))
            });
            format!("{kind}: {}", shown.collect::<Vec<_>>().join(" "))
        }
    }
}

/// Returns the outcome for one line of a strategy table.
fn end(given: &str) -> String {
    let (strategy, events) =
        given.split_once(':').unwrap_or_else(|| panic!("missing `:`: {given}"));
    match strategy.split_whitespace().collect::<Vec<_>>()[..] {
        ["quorum", n, need] => {
            let machine = Strategy::quorum(number("n", n), number("need", need));
            match machine {
                Ok(machine) => run(machine, events),
                Err(QuorumError::NoTarget(why)) => {
                    assert_eq!(events.trim(), "", "a rejected quorum calls no node");
                    format!("unreachable: {why}")
                }
                Err(other) => panic!("{other:?}"),
            }
        }
        ["first", n] => {
            let machine = Strategy::first(number("n", n));
            match machine {
                Ok(machine) => run(machine, events),
                Err(FirstError::NoTarget(_)) => "no target".to_owned(),
                Err(other) => panic!("{other:?}"),
            }
        }
        ["all", n] => {
            let machine = Strategy::all(number("n", n));
            machine.map_or_else(|_| "no target".to_owned(), |machine| run(machine, events))
        }
        _ => panic!("invalid strategy: {strategy}"),
    }
}

/// Returns the result for one line of a threshold table.
fn needed(given: &str) -> String {
    let [name, configured, live] = given.split_whitespace().collect::<Vec<_>>()[..] else {
        panic!("invalid threshold: {given}");
    };
    let threshold = match name {
        "majority" => majority().rule(),
        "available_majority" => available_majority().rule(),
        other => {
            let number = other.strip_prefix("at_least(").and_then(|rest| rest.strip_suffix(')'));
            let number = number.and_then(|number| number.parse().ok());
            at_least(number.unwrap_or_else(|| panic!("invalid threshold: {other}"))).rule()
        }
    };
    let (configured, live) = (number("configured", configured), number("live", live));
    let required = threshold.required(configured, live);
    let reach = match Strategy::quorum(live, required) {
        Ok(_) => "reachable",
        Err(_) => "unreachable",
    };
    format!("{required} {reach}")
}

/// Checks that a table has `count` lines, contains `cases`, and that each line has its expected
/// outcome.
fn check(table: &str, count: usize, cases: &[&str], end: impl Fn(&str) -> String) {
    let mut seen = BTreeSet::new();
    for (case, given, expected) in lines(table) {
        assert_eq!(end(given), expected, "{case}  {given}");
        seen.insert(case);
    }
    assert_eq!(lines(table).count(), count);
    for case in cases {
        assert!(seen.contains(case), "{case} is not in the table");
    }
}

#[test]
fn thresholds_match_the_table() {
    let cases = ["QUO-01", "QUO-02", "QUO-06", "QUO-07", "QUO-08", "QUO-10", "QUO-11", "QUO-13"];
    check(include_str!("tables/majorities.txt"), 33, &cases, needed);
    let table = lines(include_str!("tables/majorities.txt"));
    let of_configured = table.filter(|(case, given, _)| *case == "QUO-18" && !given.contains("av"));
    let required: String = of_configured.map(|(_, _, end)| &end[..1]).collect();
    assert_eq!(required, "1223344");
}

#[test]
fn quorum_matches_the_table_of_expected_results() {
    let cases = ["QUO-01", "QUO-10", "QUO-11", "QUO-13", "QUO-17", "MUL-09", "MUL-11", "MUL-13"];
    check(include_str!("tables/quorum.txt"), 40, &cases, end);
}

#[test]
fn first_matches_the_table_of_expected_results() {
    let cases = ["MUL-05", "MUL-06", "MUL-07", "MUL-09", "MUL-11", "MUL-13"];
    check(include_str!("tables/first.txt"), 17, &cases, end);
}

#[test]
fn all_matches_the_table_of_expected_results() {
    check(include_str!("tables/all.txt"), 11, &["MUL-02", "MUL-03", "MUL-04"], end);
}

/// The check detects each kind of typo.
#[test]
fn table_check_fails_when_a_line_is_malformed_or_wrong() {
    let table =
        "QUO-17  quorum n=3 need=2: +a +b => reached after +b: successes a b, failures none";
    check(table, 1, &["QUO-17"], end);
    for (right, wrong) in [
        ("quorum", "quorums"),
        ("n=3", "n=x"),
        ("+a", "*a"),
        ("+a", "+ a"),
        ("+a", "+A"),
        ("+a", "-a"),
        ("need", "needs"),
        ("=>", "->"),
        ("  ", " "),
        ("after +b", "after +a"),
        ("a b,", "b a,"),
        ("+b =>", "=>"),
        ("n=3", "n=1"),
    ] {
        let slip = table.replacen(right, wrong, 1);
        assert_ne!(slip, table);
        let read = std::panic::catch_unwind(|| check(&slip, 1, &[], end));
        assert!(read.is_err(), "{slip}");
    }
}
