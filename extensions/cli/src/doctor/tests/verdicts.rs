//! The verdict and its screen, from given findings.

use macula::Tried;
use nebula::extend::diagnostics::{ClusterHistory, WorkKind};
use nebula_voter::VoterState;
use serde_json::json;

use super::snapshot;
use crate::doctor::causes::Dependencies;
use crate::doctor::cluster::seeds::check_cli_seeds;
use crate::doctor::finding::{Finding, notice, passed, problem};
use crate::doctor::ids::FindingId::{self, CallsFailing, NodeLost};
use crate::doctor::screen::{render, rows};
use crate::doctor::subject::{Subject, Trouble, UnhealthyWork};
use crate::doctor::tolerance::Tolerance;
use crate::doctor::verdict::Health;
use crate::doctor::{Verdict, run_checks};
use crate::rows::{VoterRow, incident_rows};
use crate::survey::reports;
use crate::survey::samples::{departure, incident, response};

/// `A` calls `B`, and `B` and `C` call each other. The nodes `b-…` serve `B`.
fn verdict(findings: Vec<Finding>) -> Verdict {
    let mut all = Dependencies::default();
    for (caller, callee) in [("A", "B"), ("B", "C"), ("C", "B")] {
        all.callees.insert(caller.into(), [callee.to_owned(), format!("{callee}.m")].into());
    }
    all.served.extend(["b-1", "b-2"].map(|node| (node.into(), ["B".to_owned()].into())));
    Verdict::from_parts(findings, &all, None)
}

fn work(name: &str, trouble: Trouble) -> Finding {
    problem(CallsFailing, name, "fix it").about(Subject::work(
        WorkKind::Call,
        name,
        trouble,
        &["n"],
    ))
}

fn lost(node: &str) -> Finding {
    problem(NodeLost, node, "restart it").about(Subject::Absent(vec![node.into()]))
}

fn no_quorum() -> Finding {
    let subject = Subject::Quorum { service: "B".into(), is_lost: true };
    problem(FindingId::NoQuorum, "quorum", "restore it").about(subject)
}

/// Each cause as `roots > consequences`.
fn causes(findings: Vec<Finding>) -> Vec<String> {
    let texts = |all: &[Finding]| Vec::from_iter(all.iter().map(|it| &*it.text)).join(" ");
    let causes = verdict(findings).causes.into_iter();
    causes.map(|it| format!("{} > {}", texts(&it.roots), texts(&it.consequences))).collect()
}

#[test]
fn lost_replicas_are_one_cause_of_the_lost_quorum_and_of_its_callers() {
    let findings =
        [work("A.m", Trouble::Failing), lost("x"), no_quorum(), lost("b-1"), lost("b-2")];
    assert_eq!(causes(findings.into()), ["b-1 b-2 > quorum A.m", "x > "]);
}

#[test]
fn mixed_signatures_explain_a_lost_quorum() {
    let mixed = notice(FindingId::MixedSignatures, "mixed", "finish the rollout");
    let findings = vec![no_quorum(), mixed.about(Subject::Signatures("B.m".into()))];
    assert_eq!(causes(findings), ["mixed > quorum"]);
}

#[test]
fn callee_explains_only_the_trouble_that_it_can_cause() {
    use Trouble::{Defect, Failing, Slow, Timeouts};
    for (callee, caller, is_nested) in [
        (Timeouts, Failing, true),
        (Timeouts, Trouble::Overloaded { culprit: None }, true),
        (Defect, Failing, true),
        (Slow, Timeouts, true),
        (Slow, Failing, false),
        (Defect, Timeouts, false),
        (Timeouts, Defect, false),
    ] {
        let expected = if is_nested { &["B.m > A.m"][..] } else { &["A.m > ", "B.m > "] };
        assert_eq!(causes(vec![work("A.m", caller), work("B.m", callee)]), expected);
    }
    assert_eq!(causes(vec![work("A.m", Failing), work("B.other", Defect)]).len(), 2);
}

#[test]
fn failure_that_retries_hide_does_not_explain_a_failing_caller() {
    let mut hidden = work("B.m", Trouble::Timeouts);
    if let Subject::Work(UnhealthyWork { is_masked, .. }) = &mut hidden.subject {
        *is_masked = true;
    }
    assert_eq!(causes(vec![work("A.m", Trouble::Failing), hidden]), ["A.m > ", "B.m > "]);
}

#[test]
fn findings_that_explain_each_other_appear_once() {
    let findings = ["A.m", "B.m", "C.m"].map(|name| work(name, Trouble::Timeouts));
    assert_eq!(causes(findings.into()), ["B.m > A.m C.m"]);
}

#[test]
fn health_follows_the_worst_finding_that_is_not_ignored() {
    let impaired = || Finding { is_problem: false, ..lost("b-1") };
    let mut ignored = lost("b-1");
    ignored.apply_ignore_list(&["lost".to_owned()]);
    let advice = || notice(FindingId::SingleHub, "one hub", "add one");
    for (findings, expected) in [
        (vec![passed("lost", "none"), ignored], "healthy"),
        (vec![advice()], "healthy, with 1 notice"),
        (vec![advice(), impaired()], "degraded: 1 notice, 1 cause"),
        (vec![advice(), impaired(), no_quorum(), lost("x")], "unhealthy: 2 problems, 2 causes"),
    ] {
        assert_eq!(verdict(findings).headline(), expected);
    }
}

#[test]
fn screen_nests_consequences_and_folds_the_passed_checks() {
    let cluster = passed("cluster", "realm `shop` has 2 nodes");
    let verdict = verdict(vec![cluster, passed("UDP", "works"), no_quorum(), lost("b-1")]);
    let start = [
        "unhealthy: 2 problems, 1 cause",
        "✗ lost: b-1 [node-lost]",
        "    → restart it",
        "  ↳ ✗ replicas: quorum [no-quorum]",
    ];
    let folded = ["✓ 2 checks passed (see `--verbose`); realm `shop` has 2 nodes"];
    assert_eq!(render(&verdict, 80, false), [&start[..], &folded].concat());
    let all = ["        → restore it", "✓ cluster: realm `shop` has 2 nodes", "✓ UDP: works"];
    assert_eq!(render(&verdict, 80, true), [&start[..], &all].concat());

    let (summary, findings) = verdict.to_json();
    assert_eq!(summary, json!({ "health": "unhealthy", "headline": start[0] }));
    assert_eq!(Vec::from_iter(findings.iter().map(|it| &it["is_consequence"])), [false, true]);
}

#[test]
fn large_outage_fits_on_a_screen_and_counts_what_it_omits() {
    let long = |finding| Finding { text: "word ".repeat(60), ..finding };
    let mut findings = vec![lost("b-1"), no_quorum()];
    findings.extend((0..30).map(|at| work(&format!("A.m{at}"), Trouble::Failing)));
    findings.extend(vec![notice(FindingId::SingleHub, "", "add one"); 20]);
    let verdict = verdict(findings.into_iter().map(long).collect());
    for width in [60, 80, 200, usize::MAX] {
        let lines = render(&verdict, width, false);
        assert!(rows(&lines, width) < 24, "{lines:#?}");
        assert!(lines.contains(&"  ↳ … and 27 more [calls-failing]".to_owned()), "{lines:#?}");
    }
    let verbose = render(&verdict, 80, true);
    assert_eq!(verbose.iter().filter(|line| line.contains("word")).count(), 52);
}

#[test]
fn tolerance_is_that_of_the_weakest_service_or_of_the_voters() {
    use VoterState::{Follows, Leads, Missing};
    for (providers, states, expected) in [
        (3, [Leads, Follows, Follows], "1 node (voters)"),
        (2, [Leads, Follows, Follows], "1 node (Users, voters)"),
        (1, [Leads, Follows, Follows], "0 nodes (Users)"),
        (3, [Leads, Missing, Missing], "exceeded (voters)"),
    ] {
        let mut snapshot = snapshot(json!({}), Vec::new());
        snapshot.services[0].nodes = (0..providers).map(|at| format!("db-{at}")).collect();
        snapshot.voters = states.map(|state| VoterRow { state, ..VoterRow::missing("v") }).into();
        let tolerance = Tolerance::new(&snapshot).unwrap();
        assert_eq!(tolerance.to_string(), format!("failure tolerance: {expected}"));
    }
}

#[test]
fn tolerance_during_a_membership_change_is_that_of_the_weaker_half() {
    use VoterState::{Follows, Leads, Missing};
    let mut snapshot = snapshot(json!({}), Vec::new());
    snapshot.services.clear();
    let voter =
        |state, is_new| VoterRow { state, is_outside: [is_new, false], ..VoterRow::missing("v") };
    snapshot.voters = [Leads, Follows, Missing].map(|state| voter(state, false)).into();
    snapshot.voters.extend([voter(Follows, true), voter(Follows, true)]);
    assert_eq!(Tolerance::new(&snapshot).unwrap().nodes, 0);
}

#[test]
fn incident_of_several_nodes_is_in_the_plural() {
    let stalled = json!({ "incidents": [incident("stalled", "", (60, 60))] });
    let responses = ["db-2", "db-3"].map(|name| response(name, stalled.clone()));
    let rows = incident_rows(&reports(&responses), &ClusterHistory::default());
    assert_eq!(rows.len(), 1);
    assert!(rows[0].text.starts_with("db-2, db-3 were declared dead because they"), "{rows:?}");
}

#[test]
fn failure_tolerance_counts_a_loss_that_is_newer_than_the_reports() {
    let mut snapshot = snapshot(json!({}), Vec::new());
    snapshot.services[0].nodes = ["db-1", "db-2"].map(String::from).into();
    snapshot.services[0].quorum = Some(crate::rows::QuorumRow {
        members: 3,
        live: 3,
        required: 2,
        tolerance: 1,
        absences: None,
        method: "write".into(),
        node: "a".into(),
        since_call: None,
    });
    assert_eq!(Tolerance::new(&snapshot).unwrap().nodes, 0);
}

#[test]
fn passed_check_does_not_vouch_for_a_node_without_a_report() {
    let mut snapshot = snapshot(json!({}), Vec::new());
    snapshot.responses.push(response("b", json!({})));
    let work = |snapshot: &_| run_checks(snapshot).into_iter().find(|it| it.id == "work");
    snapshot.responses[1].report = Err("no answer".into());
    assert!(work(&snapshot).unwrap().text.ends_with("(unknown for b)"));
    snapshot.responses[0].report = Err("no answer".into());
    assert_eq!(work(&snapshot), None);
}

#[test]
fn replaced_node_has_its_own_id() {
    let snapshot = snapshot(json!({}), vec![departure("c", json!({ "replaced_by": "b" }))]);
    let finding = run_checks(&snapshot).into_iter().find(|it| it.check == "lost").unwrap();
    assert!(
        finding.id == "node-replaced" && finding.text.ends_with("may still run"),
        "{finding:?}"
    );
}

#[test]
fn saturated_cpu_explains_a_stalled_thread() {
    let fields = json!({ "incidents": [incident("held_thread", "Users.find", (60, 0))] });
    let mut snapshot = snapshot(fields, Vec::new());
    snapshot.nodes[0].metrics.get_or_insert_default().cpu_permille = 1000;
    let verdict = Verdict::new(run_checks(&snapshot), &snapshot);
    let ids = Vec::from_iter(verdict.causes[0].findings().map(|it| it.id));
    assert_eq!(
        (verdict.health(), &*ids),
        (Health::Healthy, &["cpu-saturated", "thread-blocked"][..])
    );
}

#[test]
fn rejection_explains_only_the_loss_of_the_rejected_member() {
    // `b` still runs at 10.0.0.2, but no node at 10.0.0.3.
    for (kind, source, address, reason, age, is_explained) in [
        ("certificate_rejected", "10.0.0.2", "10.0.0.2:1", "`db-1` expired", 1, true),
        ("certificate_rejected", "10.0.0.2", "10.0.0.2:1", "`db-` expired", 1, true),
        ("certificate_rejected", "10.0.0.2", "10.0.0.2:1", "`db` expired", 1, false),
        ("refused", "10.0.0.2", "10.0.0.2:1", "wrong secret", 1, false),
        ("refused", "10.0.0.3", "10.0.0.3:1", "wrong secret", 1, true),
        ("refused", "10.0.0.3", "10.0.0.3:1", "wrong secret", 100, false),
        ("refused", "10.0.0.4", "10.0.0.3:1", "wrong secret", 1, false),
    ] {
        let mut rejection = incident(kind, source, (120, age));
        rejection["detail"] = reason.into();
        let lost =
            departure("db-1", json!({ "addr": address, "services": ["Users"], "was_voter": true }));
        let snapshot = snapshot(json!({ "incidents": [rejection] }), vec![lost]);

        let verdict = Verdict::new(run_checks(&snapshot), &snapshot);
        let mut consequences = verdict.causes.iter().flat_map(|cause| &cause.consequences);
        let is_nested = consequences.any(|finding| finding.id == "node-lost");
        assert_eq!(is_nested, is_explained, "{source}, {reason}, {age} s ago: {verdict:#?}");
    }
}

#[test]
fn firewall_is_not_blamed_for_the_seed_of_an_absent_node() {
    let lost = departure("db-1", json!({ "addr": "10.0.0.3:9443", "was_voter": true }));
    let snapshot = snapshot(json!({}), vec![lost]);
    // Only `a` at 10.0.0.1 has responded.
    for (seed, remedy, is_nested) in [
        ("10.0.0.1:9443", "firewall", false),
        ("10.0.0.2:9443", "restore that node", false),
        ("10.0.0.3:9443", "this seed is db-1", true),
        ("10.0.0.4:9443", "firewall", false),
    ] {
        let tried = [Tried { target: seed.to_owned(), outcome: "no answer yet".to_owned() }];
        let findings = check_cli_seeds(&tried, &snapshot);
        assert!(findings[0].remedy.as_ref().unwrap().contains(remedy), "{findings:#?}");

        let verdict = Verdict::new([run_checks(&snapshot), findings.clone()].concat(), &snapshot);
        assert_eq!(verdict.causes[0].consequences.contains(&findings[0]), is_nested, "{seed}");
    }
}
