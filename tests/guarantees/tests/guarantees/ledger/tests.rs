//! Each test changes a valid ledger so that it has one problem.

use serde_json::{Value, json};

use super::Problem::{self, Violated};
use super::{Ledger, Rule};

const SECOND: u64 = 1_000_000;

/// A call that takes 0.1 s. The last letter of each node is in `nodes`.
fn call(event: &str, second: u64, key: Option<&str>, versions: Value, nodes: &str) -> Value {
    let nodes = Vec::from_iter(nodes.chars().map(|it| format!("store-{it}")));
    json!({
        "event": event, "caller": "ledger-0", "key": key, "error": null,
        "started_us": second * SECOND, "ended_us": second * SECOND + SECOND / 10,
        "versions": versions, "nodes": nodes, "total": 3,
    })
}

fn failed_write(second: u64) -> Value {
    let mut write = call("write", second, Some("rice"), json!({}), "");
    write["error"] = json!("no majority");
    write
}

fn valid() -> Vec<Value> {
    let mut lines = vec![
        call("write", 10, Some("tea"), json!({"tea": 1}), "ab"),
        call("write", 11, Some("tea"), json!({"tea": 2}), "bc"),
        call("read", 12, Some("tea"), json!({"tea": 2}), "ac"),
        call("write", 13, Some("milk"), json!({"milk": 1}), "ab"),
        call("scan", 14, None, json!({"tea": 2, "milk": 1}), "bc"),
        call("scan", 40, None, json!({"tea": 2, "milk": 1}), "ac"),
        failed_write(20),
        call("greet", 21, None, json!({}), "x"),
    ];
    lines
        .extend(["store-a", "store-b", "store-c"].map(|it| json!({"event": "member", "node": it})));
    lines
}

fn problems(change: impl FnOnce(&mut Vec<Value>)) -> Vec<Problem> {
    let mut lines = valid();
    change(&mut lines);
    let mut ledger = Ledger::default();
    ledger.add(&String::from_iter(lines.iter().map(|line| format!("{line}\n")))).unwrap();
    ledger.judge().problems.into_iter().map(|(problem, _)| problem).collect()
}

#[test]
fn failed_write_may_or_may_not_be_read() {
    assert_eq!(problems(|_| {}), []);
    assert_eq!(problems(|it| it[5]["versions"]["rice"] = json!(1)), []);
}

#[test]
fn lost_write_is_rejected() {
    let lost = [Violated(Rule::WritesAreReadBack)];
    assert_eq!(problems(|it| it[5]["versions"] = json!({"tea": 2})), lost);
    assert_eq!(problems(|it| it[5]["versions"]["tea"] = json!(1)), lost);
}

#[test]
fn write_without_a_later_scan_is_rejected() {
    let unchecked = [Violated(Rule::WritesAreReadBack)];
    assert_eq!(problems(|it| it.retain(|line| line["event"] != "scan")), unchecked);
    assert_eq!(problems(|it| it[3]["ended_us"] = json!(41 * SECOND)), unchecked);
}

#[test]
fn stale_read_is_rejected() {
    let stale = [Violated(Rule::ReadsSeeWrites)];
    assert_eq!(problems(|it| it[2]["versions"]["tea"] = json!(1)), stale);
    assert_eq!(problems(|it| it[2]["versions"] = json!({})), stale);
    assert_eq!(problems(|it| it[4]["versions"] = json!({"tea": 2})), stale);
    assert_eq!(problems(|it| it[1]["versions"]["tea"] = json!(1)), stale);
}

#[test]
fn read_may_miss_a_concurrent_write() {
    assert_eq!(problems(|it| it[2] = call("read", 11, Some("tea"), json!({"tea": 1}), "ac")), []);
}

#[test]
fn minority_is_rejected_whatever_total_its_caller_reports() {
    let alone = |lines: &mut Vec<Value>| {
        lines[5]["nodes"] = json!(["store-a"]);
        lines[5]["total"] = json!(1);
    };
    assert_eq!(problems(alone), [Violated(Rule::MajoritiesIntersect)]);
}

#[test]
fn majority_follows_the_declared_members() {
    let fourth = |left: u64| {
        json!({
            "event": "member", "node": "store-d",
            "joined_us": 30 * SECOND, "left_us": left * SECOND,
        })
    };
    assert_eq!(problems(|it| it.push(fourth(35))), []);
    assert_eq!(problems(|it| it.push(fourth(45))), [Violated(Rule::MajoritiesIntersect)]);
}

#[test]
fn disjoint_majorities_are_rejected_only_if_concurrent() {
    let read = |second| call("read", second, Some("tea"), json!({"tea": 2}), "de");
    assert_eq!(problems(|it| it.push(read(15))), [Violated(Rule::MajoritiesShareANode)]);
    assert_eq!(problems(|it| it.push(read(30))), []);
}

#[test]
fn ledger_without_writes_or_members_is_rejected() {
    assert_eq!(problems(Vec::clear), [Problem::NoMembers, Problem::NoWrites]);
    assert_eq!(problems(|it| drop(it.drain(..6))), [Problem::NoWrites]);
    assert_eq!(problems(|it| it.truncate(8)), [Problem::NoMembers]);
}

#[test]
fn window_that_must_succeed_has_calls_and_no_failure() {
    let window = |from: u64, to: u64, must_succeed: bool| {
        problems(|lines| {
            lines.push(json!({
                "event": "window", "name": "rollout", "must_succeed": must_succeed,
                "from_us": from * SECOND, "to_us": to * SECOND,
            }));
        })
    };
    assert_eq!(window(10, 15, true), []);
    assert_eq!(window(10, 25, false), []);
    assert_eq!(window(10, 25, true), [Problem::FailedInWindow]);
    assert_eq!(window(25, 30, true), [Problem::EmptyWindow]);
}

#[test]
fn only_the_last_line_may_be_torn() {
    let torn = r#"{"event":"write","caller":"led"#;
    assert_eq!(Ledger::default().add(torn), Ok(()));
    let error = Ledger::default().add(&format!("{torn}\n")).unwrap_err();
    assert!(error.starts_with("invalid line 1"), "{error}");
}

#[test]
fn misspelled_field_of_a_window_is_rejected() {
    let window = r#"{"event":"window","name":"drain","from_us":1,"to_us":2,"must_suceed":true}"#;
    let error = Ledger::default().add(window).unwrap_err();
    assert!(error.contains("must_suceed"), "{error}");
}
