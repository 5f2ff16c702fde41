use std::time::{Duration, SystemTime};

use nebula::extend::diagnostics::{ClusterHistory, Departure};
use nebula_voter::VoterState;
use serde_json::{Value, json};

use super::*;
use crate::rows::{ClusterRole, ServiceRow, VoterRow};
use crate::survey::ReportResponse;
use crate::survey::samples::{departure, incident, response, seconds};

mod application;
pub(crate) mod caches;
mod frozen_runners;
mod on_call;
mod outages;
mod postmortems;
mod quorums;
mod routes;
mod shop;
mod traces;
mod verdicts;
mod workers;

/// A snapshot of nodes `a` on `h1` and `b` on `h2`. Node `a` serves `Users` and has `fields` in its
/// report.
fn snapshot(fields: Value, departures: Vec<Departure>) -> ClusterSnapshot {
    let mut history = ClusterHistory::default();
    (history.departures, history.witnesses) = (departures, 1);
    let mut nodes = vec![NodeRow::sample("a", 1), NodeRow::sample("b", 2)];
    nodes[0].id = response("a", json!({})).id.to_string();
    nodes.extend(history.departures.iter().map(NodeRow::departed));
    let served = vec![ServiceRow { service: "Users".into(), ..ServiceRow::default() }];
    ClusterSnapshot::new(nodes, served, vec![response("a", fields)], history, Vec::new())
}

fn diagnose(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    truncate_checks(run_checks(snapshot))
}

/// Formats the problems and notices, each with its severity marker and remedy.
fn found(snapshot: &ClusterSnapshot) -> Vec<String> {
    let show = |it: Finding| {
        let mark = if it.is_problem { '✗' } else { '!' };
        Some(format!("{mark} {}: {} → {}", it.check, it.text, it.remedy?))
    };
    diagnose(snapshot).into_iter().filter_map(show).collect()
}

#[track_caller]
fn assert_found(snapshot: &ClusterSnapshot, expected: &[&str]) {
    let found = found(snapshot);
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, parts) in found.iter().zip(expected) {
        assert!(parts.split('…').all(|part| found.contains(part)), "{found}\nlacks {parts}");
    }
}

#[test]
fn warning_is_a_problem_while_ongoing_and_then_expires() {
    for (kind, times, expected) in [
        ("refused", (100, 10), Some("✗ cookies: a rejected a node at X, 3 times: why (10 s ago)")),
        ("refused", (100, 60), Some("! cookies")),
        ("refused", (400, 301), None),
        ("not_admitted", (0, 0), Some("! refusals")),
        ("no_seed", (30, 1), Some("✗ seeds: no seed of a responds; X: why (started 30 s ago)")),
        ("no_seed", (3, 0), None),
        ("no_seed", (30, 3), Some("! seeds")),
        ("no_seed", (60, 10), None),
        ("provisional", (30, 1), Some("! seeds: the cluster of a is provisional…not be ready")),
        ("provisional", (60, 10), None),
        ("silent_seed", (30, 1), Some("! seeds")),
        ("no_relay", (30, 1), Some("✗ relays…start a relay")),
        ("no_relay", (30, 3), Some("! relays")),
        ("same_key", (5, 5), Some("✗ keys…unique key")),
        ("overloaded", (10, 1), Some("✗ overload…max_concurrent")),
        ("overloaded", (50, 1), Some("! overload")),
        ("overloaded", (1, 1), Some("! overload")),
        ("overloaded", (90, 60), Some("! overload…1 min ago")),
        ("held_thread", (60, 0), Some("! handlers")),
        ("proxy_failed", (60, 60), Some("! proxies: proxy X of a failed…`https_proxy`")),
        ("stalled", (60, 60), Some("! handlers: a was declared dead because `X`…`Io::Thread`")),
        ("loopback_address", (60, 0), Some("! addresses: a listens on all…`advertise`")),
        ("no_tcp_link", (60, 0), Some("! links: a has no TCP link to X…`tcp_links = false`")),
        ("unpublished_export", (60, 0), Some("! bridges: a exports the event `X`…`nebula events`")),
        (
            "dht_not_replicated",
            (60, 1),
            Some("✗ storage: …cannot replicate DHT records…`max_body`"),
        ),
        ("history_not_replicated", (60, 30), Some("! hubs: a cannot replicate events…`max_body`")),
        ("abandoned_writer_ids", (60, 10), Some("! storage: crashed nodes…`nebula reclaim`")),
        ("abandoned_writer_ids", (60, 20), None),
        ("sync_overdue", (60, 1), Some("! storage: …has not synced…`synced()` fails")),
        ("sync_overdue", (60, 20), None),
        ("events_lost", (200, 200), Some("! work: a lost events of X: why…not sent again")),
        ("no_lease", (20, 1), Some("✗ failures: a cannot get the lease `X`: why…arbiter")),
        ("resynchronized", (1, 1), None),
        ("readiness_overdue", (20, 1), Some("! failures: the readiness check of…`ready` hook")),
        ("storage", (1, 1), Some("✗ storage")),
        ("denied", (1, 1), Some("! policy: denied by a: X: why")),
        ("would_deny", (1, 1), Some("! policy: would be denied by a: X: why…add a rule")),
        ("service_failed", (1, 1), Some("✗ failures")),
        ("of_a_later_release", (1, 1), Some("! nodes")),
        ("moved", (1, 1), None),
    ] {
        let snapshot = snapshot(json!({ "incidents": [incident(kind, "X", times)] }), Vec::new());
        assert_found(&snapshot, expected.as_slice());
    }
}

#[test]
fn peer_with_an_unsupported_wire_version_is_to_be_upgraded() {
    for (kind, times, expected) in [
        ("refused", (100, 10), "✗ cookies: a rejected a node at X…upgrade the older side"),
        ("not_admitted", (0, 0), "! refusals…upgrade the older side"),
        ("no_seed", (30, 1), "✗ seeds…upgrade the older side"),
    ] {
        let mut incident = incident(kind, "X", times);
        incident["cause"] = json!("incompatible_version");
        assert_found(&snapshot(json!({ "incidents": [incident] }), Vec::new()), &[expected]);
    }
}

#[test]
fn duplicate_address_is_named_unless_it_belongs_to_relays() {
    let mut snapshot = snapshot(json!({}), Vec::new());
    snapshot.nodes[1].address = snapshot.nodes[0].address;
    assert_found(
        &snapshot,
        &["! addresses: a…b advertise the same address, 10.0.0.1:9443…`advertise`"],
    );
    snapshot.nodes[1].roles.push(ClusterRole::Relay);
    assert_found(&snapshot, &[]);
}

#[test]
fn versions_are_named_with_their_nodes() {
    let versions = |reported: [&str; 2]| {
        let mut snapshot = snapshot(json!({}), Vec::new());
        for (node, version) in snapshot.nodes.iter_mut().zip(reported) {
            node.metrics.get_or_insert_default().version = version.into();
        }
        diagnose(&snapshot).into_iter().find(|it| it.check == "versions").unwrap().text
    };
    assert_eq!(versions(["0.2.1", "0.2.1"]), "all nodes run nebula 0.2.1");
    assert_eq!(
        versions(["0.2.1", "0.2.0"]),
        "the nodes run several versions: 0.2.0 on b; 0.2.1 on a"
    );
}

#[test]
fn nodes_with_another_policy_are_named() {
    let trust = |mode: Option<&str>| {
        let policy = mode.map(|mode| json!({ "mode": mode, "fingerprint": "f1" }));
        let status = json!({
            "authorities": [], "revocations": 0, "revocations_hash": 0,
            "has_stored_revocations": true, "hidden_peers": [], "policy": policy,
        });
        Some(serde_json::from_value(status).unwrap())
    };
    let differs = "✗ policy…no policy on b; the policy f1 (deny) on a";
    for (statuses, expected) in [
        ([trust(Some("deny")), trust(Some("deny"))], None),
        ([trust(Some("audit")), trust(Some("audit"))], Some("! policy…f1 (audit)")),
        ([trust(Some("deny")), trust(None)], Some(differs)),
        ([trust(None), trust(None)], None),
    ] {
        let mut snapshot = snapshot(json!({}), Vec::new());
        snapshot.responses.push(response("b", json!({})));
        for (response, status) in snapshot.responses.iter_mut().zip(statuses) {
            response.report.as_mut().unwrap().trust = status;
        }
        assert_found(&snapshot, expected.as_slice());
    }
}

#[test]
fn cluster_is_unhealthy_when_no_node_responds() {
    let nothing = ClusterSnapshot::new(vec![], vec![], vec![], ClusterHistory::default(), vec![]);
    assert_found(&nothing, &["✗ reach: no node responds", "! lost: no node has reported"]);
}

#[test]
fn lost_node_is_a_problem_unless_transient_replaced_or_forgotten() {
    let lost = "✗ lost: c on h2 (10.0.0.2) was lost 1 min ago…the process…`nebula forget c`";
    for (fields, expected) in [
        (json!({}), &[lost][..]),
        (json!({ "services": ["Users"], "uptime": seconds(1) }), &[lost]),
        (
            json!({ "services": ["Orders"] }),
            &[lost, "✗ services: `Orders` has no node: c was lost"],
        ),
        (
            json!({ "machine": "h3", "was_relay": true }),
            &["✗ lost…with a relay…down or partitioned"],
        ),
        (json!({ "machine": "" }), &["✗ lost: c on 10.0.0.2…check the process…shutdown()"]),
        (json!({ "uptime": seconds(1) }), &["! lost: c stopped responding…may still run"]),
        (json!({ "replaced_by": "b" }), &["! lost: c (replaced by b)"]),
        (json!({ "services": ["Orders"], "is_forgotten": true }), &[]),
        (json!({ "services": ["Orders"], "has_left": true }), &[]),
        (json!({ "was_voter": true }), &[lost, "✗ voters: locks are unavailable…c is missing"]),
    ] {
        assert_found(&snapshot(json!({}), vec![departure("c", fields)]), expected);
    }
}

#[test]
fn lost_node_that_a_roster_counts_is_not_called_replaced() {
    let mut snapshot = snapshot(json!({}), vec![departure("c", json!({ "replaced_by": "b" }))]);
    let mut roster = nebula::extend::inspect::ServiceRoster::default();
    roster.service = "Users".into();
    roster.members.push(("c".into(), nebula::extend::diagnostics::MemberState::Lost, 0));
    snapshot.rosters.push(roster);
    assert_found(&snapshot, &["! lost: c (still counts as a member of Users) stopped responding"]);
}

#[test]
fn service_without_a_node_is_a_problem_when_it_is_called_or_should_run() {
    let service = |state: &str, since| {
        json!({ "services": [{
            "name": "Billing", "takes_calls": state == "running", "state": state, "reason": "",
            "since": seconds(since), "running": 0, "queued": 0, "max_concurrent": 1, "queue": 1,
        }] })
    };
    let called = |age| {
        json!({ "failed_calls": [{
            "age": seconds(age), "service": "Billing", "method": "pay", "error": "", "cause": "no_provider",
        }] })
    };
    for (fields, expected) in [
        (
            service("stands by", 60),
            Some("✗ services: `Billing` has no node: on standby on a…voters"),
        ),
        (service("stands by", 2), Some("! services")),
        (service("paused", 60), Some("! services…paused on a")),
        (service("running", 0), None),
        (called(1), Some("✗ services…calls from a fail")),
        (called(600), None),
    ] {
        assert_found(&snapshot(fields, Vec::new()), expected.as_slice());
    }
}

#[test]
fn ignored_findings_neither_hide_others_nor_are_hidden() {
    let mut findings = vec![problem(FindingId::JobOverdue, "late", "wait"); 9];
    findings.push(problem(FindingId::JobsBlocked, "blocked", "retry"));
    for (ignored, problems) in [("", 7), ("job-overdue", 1), ("jobs-blocked", 6), ("jobs", 0)] {
        let mut shown = findings.clone();
        shown.iter_mut().for_each(|it| it.apply_ignore_list(&[ignored.to_owned()]));
        let shown = truncate_checks(shown);
        assert_eq!(shown.iter().filter(|it| it.is_problem).count(), problems, "{shown:#?}");
        assert_eq!(shown.iter().filter(|it| it.is_ignored).count(), 7 - problems, "{shown:#?}");
        assert!(shown.iter().any(|it| it.text == "blocked"), "{shown:#?}");
    }
}

#[test]
fn rows_have_typed_causes() {
    for (sent, shown, finding) in [
        (json!("unresolved_name"), json!("unresolved_name"), "✗ seeds"),
        (json!("of_a_later_release"), json!("other"), "! seeds"),
        (Value::Null, Value::Null, "! seeds"),
    ] {
        let mut no_seed = incident("no_seed", "h2", (30, 1));
        no_seed["cause"] = sent;
        let snapshot = snapshot(json!({ "incidents": [no_seed] }), Vec::new());
        assert_eq!(json!(snapshot.incidents)[0]["cause"], shown);
        assert_found(&snapshot, &[finding]);
    }
    let lost = snapshot(json!({}), vec![departure("c", json!({ "services": ["Orders"] }))]);
    assert_eq!(json!(lost.services)[0]["causes"], json!(["node_lost"]));
}

#[test]
fn checks_have_few_lines_when_many_machines_are_busy_or_lost() {
    let lost =
        (0..300).map(|at| departure(&format!("n-{at}"), json!({ "machine": format!("m{at}") })));
    let mut snapshot = snapshot(json!({}), lost.collect());
    snapshot.nodes.iter_mut().filter_map(|node| node.metrics.as_mut()).for_each(|metrics| {
        metrics.cpu_permille = 1000;
    });
    let mut expected = vec!["✗ lost"; MAX_FINDINGS_PER_CHECK - 1];
    expected.extend(["✗ lost: 295 more", "! load…h1 (10.0.0.1), h2 (10.0.0.2)"]);
    assert_found(&snapshot, &expected);
}

#[test]
fn findings_locate_unresponsive_skewed_and_duplicate_nodes() {
    let late =
        snapshot(json!({ "time": SystemTime::now() + Duration::from_secs(600) }), Vec::new());
    assert_found(&late, &["✗ clocks: the clock of a on h1 (10.0.0.1) is 10 min ahead"]);

    let mut snapshot = snapshot(json!({}), Vec::new());
    snapshot.nodes[1].name = "a".into();
    let silent = ReportResponse { report: Err("no answer".into()), ..response("a", json!({})) };
    snapshot.responses = vec![silent];
    let namesake = "✗ names: 2 nodes are named a: 10.0.0.1:9443 on h1, 10.0.0.2:9443 on h2";
    assert_found(&snapshot, &["✗ reach: no response from a on h1 (10.0.0.1)…frozen", namesake]);
}

#[test]
fn unavailable_voter_is_reported_with_a_remedy() {
    use VoterState::{Follows, Leads, LostDirectory, Missing, NoLeader, NoVote, Stopped};
    for (states, free_bytes, expected) in [
        ([Leads, Follows, Follows], 1 << 30, &[][..]),
        ([Leads, Follows, Follows], 9 << 20, &["! voters: the disk of v3 is nearly full"]),
        ([Leads, Follows, Follows], 0, &["✗ voters: the disk of v3 is full"]),
        ([Leads, Follows, LostDirectory], 1 << 30, &["✗…`nebula voters replace v3 v3`"]),
        ([Leads, Follows, Stopped], 0, &["✗ voters: v3 has stopped voting: disk full…restart v3"]),
        ([Leads, Follows, VoterState::Duplicate], 1 << 30, &["✗ voters: v3…never copy"]),
        ([NoVote; 3], 1 << 30, &["✗ voters: locks are unavailable…to bootstrap the group"]),
        ([NoLeader, Missing, Stopped], 0, &["v3", "✗…2 of 3 voters are needed…recover"]),
    ] {
        let mut snapshot = snapshot(json!({}), Vec::new());
        let voter = |(at, state)| VoterRow { state, ..VoterRow::missing(&format!("v{at}")) };
        snapshot.voters = (1..).zip(states).map(voter).collect();
        snapshot.voters[2].free_bytes = Some(free_bytes);
        snapshot.voters[2].problem = (states[2] == Stopped).then(|| "disk full".to_owned());
        assert_found(&snapshot, expected);
    }
}

#[test]
fn loopback_address_gets_one_remedy() {
    for (incidents, expected) in [
        (json!([]), "! addresses: other machines cannot reach…set `listen`"),
        (
            json!([incident("loopback_address", "127.0.0.1", (60, 0))]),
            "! addresses: a listens on all interfaces…set `advertise`",
        ),
    ] {
        let mut snapshot = snapshot(json!({ "incidents": incidents }), Vec::new());
        snapshot.nodes[0].address = Some(([127, 0, 0, 1], 9443).into());
        snapshot.nodes.push(NodeRow::sample("c", 3));
        assert_found(&snapshot, &[expected]);
    }
}

#[test]
fn seed_that_is_up_again_is_no_problem() {
    for (seed, expected) in [
        ("10.0.0.2:9443", "! seeds"),
        ("10.0.0.2", "! seeds"),
        ("h2:9443", "! seeds"),
        ("H2.example", "! seeds"),
        ("h2:9999", "✗ seeds"),
        ("h22:9443", "✗ seeds"),
    ] {
        let incidents = json!({ "incidents": [incident("no_seed", seed, (30, 1))] });
        assert_found(&snapshot(incidents, Vec::new()), &[expected]);
    }
}

#[test]
fn unresolvable_seed_is_a_problem_unless_its_node_has_departed() {
    let mut unresolved = incident("no_seed", "h2:9443", (30, 1));
    unresolved["cause"] = json!("unresolved_name");
    let fields = json!({ "incidents": [unresolved] });
    assert_found(&snapshot(fields.clone(), Vec::new()), &["✗ seeds"]);
    let left = departure("c", json!({ "has_left": true }));
    assert_found(&snapshot(fields, vec![left]), &["! seeds"]);
}

#[test]
fn unreachable_relay_is_a_problem_unless_it_has_just_started() {
    for (uptime, expected) in [(5, "! relays"), (600, "✗ relays…a relay is running")] {
        let incidents = json!({ "incidents": [incident("no_relay", "", (30, 1))] });
        let mut snapshot = snapshot(incidents, Vec::new());
        snapshot.nodes[1].roles.push(ClusterRole::Relay);
        snapshot.nodes[1].metrics.get_or_insert_default().uptime_seconds = uptime;
        assert_found(&snapshot, &[expected]);
    }
}

#[test]
fn unfinished_change_needs_a_majority_of_the_new_voters() {
    use VoterState::{Missing, NoLeader};
    let voter = |name, state, is_leaving| VoterRow {
        state,
        is_outside: [false, is_leaving],
        ..VoterRow::missing(name)
    };
    let mut snapshot = snapshot(json!({}), Vec::new());
    snapshot.voters = vec![
        voter("v1", NoLeader, false),
        voter("v2", NoLeader, true),
        voter("v3", Missing, false),
    ];
    assert_found(&snapshot, &["✗…2 of 2 voters are needed…v3 is missing…recover"]);
}

#[test]
fn displaced_voter_is_not_told_to_restart() {
    use VoterState::{Follows, Leads, Missing, NoLeader};
    // With and without a majority.
    for states in [[Leads, Follows, Missing], [NoLeader, Missing, Missing]] {
        let mut same_key = incident("same_key", "X", (5, 5));
        same_key["detail"] = json!("v3");
        let mut snapshot = snapshot(json!({ "incidents": [same_key] }), Vec::new());
        let voter = |(at, state)| VoterRow { state, ..VoterRow::missing(&format!("v{at}")) };
        snapshot.voters = (1..).zip(states).map(voter).collect();
        assert_found(&snapshot, &["✗ keys", "✗ voters…v3 is missing…a copy of the node key of v3"]);
        let advice = found(&snapshot).remove(1);
        assert!(!advice.contains("restart") && !advice.contains("recover"), "{advice}");
    }
}

#[test]
fn node_displaced_by_a_copy_of_its_key_is_not_reported_as_lost() {
    let incidents = json!({ "incidents": [incident("same_key", "X", (5, 5))] });
    // The sample incident names the other node "why".
    assert_found(&snapshot(incidents, vec![departure("why", json!({}))]), &["✗ keys…X (why)"]);
}

/// 100 calls from `caller` to `method` on `a`, of which `failed` have failed over `span` seconds.
fn outgoing(caller: Option<&str>, method: &str, cause: &str, failed: u64, span: u64) -> Value {
    let (service, method) = method.split_once('.').unwrap();
    let last = json!({
        "age": seconds(1), "span": seconds(span), "consecutive": 0, "cause": cause, "message": "why",
    });
    json!({
        "caller": caller, "service": service, "method": method, "node": "a",
        "calls": 100, "failed": failed, "last_failure": last,
    })
}

#[test]
fn failing_calls_are_a_problem_unless_they_are_rare_a_burst_or_denied() {
    for (cause, failed, span, expected) in [
        (
            "timeout",
            50,
            10,
            Some("✗ calls: `Users.find` times out on a; 50 of 100…1 s ago: why…max_concurrent"),
        ),
        ("timeout", 4, 10, None),
        ("timeout", 100, 1, None),
        ("denied", 50, 10, Some("! calls: `Users.find` denies calls")),
        ("no_provider", 50, 10, Some("✗ calls…`nebula why Users.find --from a`")),
        ("cancelled", 50, 10, None),
        ("of_a_later_release", 50, 10, Some("✗ calls: `Users.find` fails")),
    ] {
        let calls = json!({ "outgoing": [outgoing(None, "Users.find", cause, failed, span)] });
        assert_found(&snapshot(calls, Vec::new()), expected.as_slice());
    }
}

#[test]
fn burst_is_no_problem_however_long_its_calls_are_queued_or_retried() {
    let overload = |rejected: u64, calls: &[Value]| {
        let mut overload = incident("overloaded", "Users.find", (6, 1));
        overload["count"] = json!(rejected);
        snapshot(json!({ "incidents": [overload], "outgoing": calls }), Vec::new())
    };
    let calls = |caller, span| outgoing(caller, "Users.find", "overloaded", 90, span);
    assert_found(&overload(90, &[calls(None, 0)]), &["! overload"]);
    assert_found(&overload(90, &[calls(None, 5)]), &["✗ overload"]);
    assert_found(&overload(180, &[calls(None, 0), calls(Some("Web"), 5)]), &["✗ overload"]);
    // Most rejections hit callers without statistics.
    assert_found(&overload(900, &[calls(None, 0)]), &["✗ overload"]);

    // 1.1 s, but two whole seconds apart.
    let mut short = overload(90, &[]);
    (short.incidents[0].first_ms, short.incidents[0].last_ms) = (3050, 1950);
    assert_found(&short, &["! overload"]);
}

#[test]
fn only_the_deepest_method_of_a_chain_is_reported_and_a_cycle_is_not_lost() {
    let chain = |first: Option<&str>| {
        let links = [(first, "A.a"), (Some("A"), "B.b"), (Some("B"), "C.c")];
        let links = links.map(|(caller, method)| outgoing(caller, method, "timeout", 50, 10));
        snapshot(json!({ "outgoing": links }), Vec::new())
    };
    assert_found(&chain(None), &["✗ calls: `C.c` times out…makes `A.a`, `B.b` time out"]);
    assert_found(&chain(Some("C")), &["`A.a` times out", "`B.b` times out", "`C.c` times out"]);
}

#[test]
fn errors_are_a_finding_only_if_they_stand_out_from_the_peers() {
    let errors_on = |a: u64, b: u64| {
        let report = |name, errors| {
            let method = json!({
                "service": "Users", "method": "find", "calls": 100, "failed": 0, "errors": errors,
                "p50": seconds(0), "p99": seconds(0),
            });
            response(name, json!({ "methods": [method] }))
        };
        ClusterSnapshot {
            responses: vec![report("a", a), report("b", b)],
            ..snapshot(json!({}), Vec::new())
        }
    };
    assert_found(&errors_on(90, 2), &["! calls: `Users.find` returns far more errors on a"]);
    for (a, b) in [(30, 30), (100, 100), (45, 20), (8, 0)] {
        assert_found(&errors_on(a, b), &[]);
    }
}

#[test]
fn errors_after_a_constant_wait_get_the_advice_of_a_fixed_limit() {
    let advice = Some("! overload: most calls of `Users.find` on a…`max_concurrent`");
    for (errors, p50, expected) in [(90, 2, advice), (20, 2, None), (90, 0, None)] {
        let method = json!({
            "service": "Users", "method": "find", "calls": 100, "failed": 0, "errors": errors,
            "p50": seconds(p50), "p99": seconds(2), "running": 50,
        });
        assert_found(&snapshot(json!({ "methods": [method] }), Vec::new()), expected.as_slice());
    }
}

#[test]
fn failures_that_are_few_on_each_node_add_up() {
    let recent = json!({ "succeeded": 18, "failures": { "timeout": 2 } });
    let work = json!({ "work": [{ "kind": "job", "name": "Mail.send", "recent": recent, "since_failure": seconds(1) }] });
    let mut snapshot = snapshot(work.clone(), Vec::new());
    assert_found(&snapshot, &[]);
    snapshot.responses.push(response("b", work));
    assert_found(
        &snapshot,
        &["! work: job `Mail.send` is failing on a, b: 4 of the last 40…(timeout)"],
    );
}

#[test]
fn long_calls_are_stuck_only_if_the_others_finish_far_sooner() {
    for (p99, expected) in [(0, Some("! stuck calls: 5 calls of `Users.export` on a")), (30, None)]
    {
        let recent = json!({ "window": seconds(30), "succeeded": 9, "p99": seconds(p99) });
        let work = json!({
            "kind": "call", "name": "Users.export", "recent": recent, "since_success": seconds(0),
            "running": 5, "long_running": 5, "oldest_running": seconds(25),
        });
        assert_found(&snapshot(json!({ "work": [work] }), Vec::new()), expected.as_slice());
    }
}
