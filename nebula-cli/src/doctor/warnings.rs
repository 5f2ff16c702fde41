//! Checks the warnings that nodes report about themselves.

use std::collections::BTreeSet;

use nebula::diagnostics::IncidentKind;

use super::finding::{Finding, fine, notice};
use crate::output::{age, some_of};
use crate::rows::IncidentRow;
use crate::survey::{Survey, reports};

pub(super) const START_A_RELAY: &str = "start a relay that all nodes reach: nodes behind NATs cannot connect to each other without one";
const SAME_SECRET: &str = "give the node there the realm and cookie of this cluster, or stop it";

/// Seconds without an occurrence after which an ongoing incident counts as over.
const LASTS: u64 = 5;
/// Seconds for which a warning is still shown after it is over.
const SHOWN: u64 = 300;

/// How warnings of one kind are classified.
struct WarningRule {
    check: &'static str,
    /// Seconds after the last occurrence for which the warning is a problem, if ever, and for which
    /// it is shown.
    problem_for: Option<u64>,
    shown_for: u64,
    remedy: &'static str,
}

/// `None` for incidents that are not warnings or have their own check.
fn rule(kind: IncidentKind) -> Option<WarningRule> {
    let correct_seed = "correct or remove the seed, start the node there, or open its UDP port. Until then, a node \
                        that is restarted may not find the cluster, or may form one of its own";
    let (check, problem_for, shown_for, remedy) = match kind {
        // A rejected node retries within 18 s.
        IncidentKind::Refused => ("cookies", Some(40), SHOWN, SAME_SECRET),
        IncidentKind::NotAdmitted => (
            "refusals",
            None,
            SHOWN,
            "if that goes on, look at what connects from there, and at the load of both machines",
        ),
        IncidentKind::NoSeed => ("seeds", Some(LASTS), LASTS, correct_seed),
        IncidentKind::SilentSeed => ("seeds", None, LASTS, correct_seed),
        IncidentKind::NoRelay => ("relays", Some(LASTS), LASTS, START_A_RELAY),
        // Through a relay, a duplicate node key is detected once a minute.
        IncidentKind::SameKey => (
            "keys",
            Some(70),
            SHOWN,
            "only one of them gets calls: stop one, delete its key file or give it a key of its own, and start it",
        ),
        IncidentKind::Overloaded => (
            "overload",
            Some(LASTS),
            SHOWN,
            "serve it on more nodes, raise its `max_concurrent` or `queue`, or call it less: `nebula top` shows who \
             fails",
        ),
        // On a busy machine, any handler may appear to block its thread.
        IncidentKind::HeldThread => (
            "handlers",
            None,
            SHOWN,
            "unless the machine is too busy, mark the method `#[api(spawn)]` or move what blocks into \
             `spawn_blocking`",
        ),
        IncidentKind::Storage => {
            ("storage", Some(LASTS), SHOWN, "make room on that disk, or mend it")
        }
        IncidentKind::ServiceFailed => (
            "failures",
            Some(LASTS),
            SHOWN,
            "mend what it needs: the node starts it again by itself, and its log has more",
        ),
        IncidentKind::MissingImport => (
            "bridges",
            Some(LASTS),
            SHOWN,
            "check the name, and that a node serves it. For an import, check that a bridge of that cluster runs \
             and exports it, and that both bridges have the same outer realm and cookie",
        ),
        IncidentKind::Other => ("nodes", None, SHOWN, "a later release of this tool says more"),
        _ => return None,
    };
    Some(WarningRule { check, problem_for, shown_for, remedy })
}

pub(super) fn check_warnings(survey: &Survey) -> Vec<Finding> {
    let mut findings: Vec<_> = survey.incidents.iter().filter_map(|it| judge(it, survey)).collect();
    findings.extend(refusals_without_time(survey));
    if findings.iter().all(|finding| finding.check != "cookies") {
        findings.push(fine("cookies", "no node was refused lately"));
    }
    findings.sort_by_key(|finding| finding.check);
    findings
}

fn judge(incident: &IncidentRow, survey: &Survey) -> Option<Finding> {
    let (first, last) = (incident.first_ms / 1000, incident.last_ms / 1000);
    let rule = rule(incident.kind).filter(|rule| last <= rule.shown_for)?;
    let is_excused = match incident.kind {
        // Shedding load during a burst is expected.
        IncidentKind::Overloaded => {
            let lasted = first.saturating_sub(last);
            lasted < 2 || incident.count < lasted / 4
        }
        // The seed's node is already listed as lost or left.
        IncidentKind::NoSeed => survey.departures.iter().any(|gone| {
            !gone.is_forgotten && gone.addr.is_some_and(|addr| addr.to_string() == incident.subject)
        }),
        _ => false,
    };
    let when = match last <= LASTS && first > last {
        true => format!("since {} ago", age(first)),
        false => format!("{} ago", age(last)),
    };
    let finding = notice(rule.check, format!("{} ({when})", incident.text), rule.remedy);
    let is_problem = !is_excused && rule.problem_for.is_some_and(|seconds| last <= seconds);
    Some(Finding { is_problem, ..finding })
}

/// Nodes of 0.1.0-beta do not report when they rejected a peer.
fn refusals_without_time(survey: &Survey) -> Option<Finding> {
    let reports = reports(&survey.answers);
    let old = reports.iter().filter(|(_, report)| report.incidents.is_none());
    let refusals = old.flat_map(|(_, report)| &report.refused_peers).map(|refused| {
        let host = refused.addr.rsplit_once(':').map_or(&*refused.addr, |(host, _)| host);
        format!("{host} ({})", refused.reason)
    });
    let refusals = Vec::from_iter(BTreeSet::from_iter(refusals));
    let text =
        format!("nodes of an older release have at some time refused {}", some_of(&refusals, 3));
    (!refusals.is_empty()).then(|| notice("cookies", text, SAME_SECRET))
}
