//! Checks the warnings that nodes report about themselves.
//!
//! A warning is an incident whose kind has a rule in `warning_rules`. The rule gives the default
//! severity and remedy, and `classify` adjusts both to what else the snapshot shows. It also sets
//! the finding's `Subject`, by which `causes` relates the finding to others.
//!
//! The `first_ms` and `last_ms` of an incident are ages: the time since its first and its last
//! occurrence.

use std::net::SocketAddr;

use nebula::extend::diagnostics::{IncidentCause, IncidentKind, WorkKind};

use super::seeds::seed_matches;
use super::warning_rules::{DUPLICATE_KEY_SECONDS, ONGOING_SECONDS, rule};
use crate::doctor::finding::{Finding, notice, passed};
use crate::doctor::subject::{Subject, Trouble};
use crate::doctor::traffic::calls::busy_actor_remedy;
use crate::doctor::traffic::cycles;
use crate::doctor::traffic::slots::slot_holders;
use crate::doctor::trust::ca_expiry_remedy;
use crate::output::age;
use crate::rows::{Edge, IncidentRow, MemberState, NodeRow, edges};
use crate::survey::ClusterSnapshot;

const UNREACHABLE_RELAY_REMEDY: &str = "a relay is running: check that those nodes can reach its \
    address, and that its port is open";
const REVOKED_REMEDY: &str = "the revocation is in force: stop that node, or give it a new \
    certificate to readmit it";
/// Nodes retry their relays every 15 s, so they may not yet have found a relay of this age.
const RELAY_STARTUP_SECONDS: u64 = 20;
/// For this long, an incident can be the cause of other findings. It equals the window of the
/// nodes' recent statistics, in which rejected calls still count.
const RECENT_SECONDS: u64 = 30;
/// A busy CPU does not delay one poll of a handler for this long.
const MIN_BLOCKED_MS: u64 = 1000;
/// How an I/O error ends on Unix if the process has too many open files.
const EMFILE: &str = "(os error 24)";

pub(crate) fn check_warnings(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let mut findings: Vec<_> =
        snapshot.incidents.iter().filter_map(|incident| classify(incident, snapshot)).collect();
    if findings.iter().all(|finding| finding.check != "cookies") {
        findings.push(passed("cookies", "no node was rejected recently"));
    }
    findings.sort_by_key(|finding| finding.check);
    findings
}

/// Whether a node of this name runs, but another node with the same key has taken its place.
pub(crate) fn is_displaced(incidents: &[IncidentRow], name: &str) -> bool {
    let mut incidents = incidents.iter().filter(|incident| incident.kind == IncidentKind::SameKey);
    incidents
        .any(|incident| incident.detail == name && incident.last_ms / 1000 <= DUPLICATE_KEY_SECONDS)
}

/// Whether the node itself warns that it listens on all interfaces but advertises loopback.
pub(crate) fn warns_of_loopback(incidents: &[IncidentRow], name: &str) -> bool {
    incidents.iter().any(|incident| {
        incident.kind == IncidentKind::LoopbackAddress
            && incident.last_ms / 1000 <= ONGOING_SECONDS
            && incident.nodes.iter().any(|node| node == name)
    })
}

/// The name of the service, if the incident is the overload of a method of actors.
fn overloaded_keyed_service<'i>(
    incident: &'i IncidentRow,
    snapshot: &ClusterSnapshot,
) -> Option<&'i str> {
    let (name, _) =
        incident.subject.rsplit_once('.').filter(|_| incident.kind == IncidentKind::Overloaded)?;
    let mut services = snapshot.reports().into_iter().flat_map(|(_, report)| &report.services);
    services.any(|service| service.name == name && service.objects.is_some()).then_some(name)
}

/// Turns an incident into a finding. Returns `None` if it has no rule, or is too old to be shown.
fn classify(incident: &IncidentRow, snapshot: &ClusterSnapshot) -> Option<Finding> {
    let seconds_since_first = incident.first_ms / 1000;
    let seconds_since_last = incident.last_ms / 1000;
    let rule = rule(incident.kind).filter(|rule| seconds_since_last <= rule.retention_seconds)?;

    let is_ongoing =
        seconds_since_last <= ONGOING_SECONDS && seconds_since_first > seconds_since_last;
    let when = if is_ongoing {
        format!("started {} ago", age(seconds_since_first))
    } else {
        format!("{} ago", age(seconds_since_last))
    };
    let remedy = match incident.kind {
        _ if incident.cause == Some(IncidentCause::IncompatibleVersion) => {
            "upgrade the older side as the changelog describes, or stop it: the two releases have no \
             wire version in common"
        }
        IncidentKind::NoRelay if relays(snapshot).next().is_some() => UNREACHABLE_RELAY_REMEDY,
        IncidentKind::NotAdmitted if incident.cause == Some(IncidentCause::CertificateRevoked) => {
            REVOKED_REMEDY
        }
        IncidentKind::CertificateExpiring => {
            ca_expiry_remedy(&incident.subject).unwrap_or(rule.remedy)
        }
        IncidentKind::MissingImport if incident.cause == Some(IncidentCause::RejectedByPeer) => {
            "replace the certificate of the bridge's outer node, which is in `--outer-certs`"
        }
        _ => rule.remedy,
    };
    let finding = notice(rule.id, format!("{} ({when})", incident.text), remedy);

    let finding = match incident.kind {
        IncidentKind::Overloaded => explain_overload(finding, incident, snapshot),
        IncidentKind::NoSeed | IncidentKind::SilentSeed => {
            let mut departures = snapshot.departures.iter();
            let gone =
                departures.find(|node| seed_matches(&incident.subject, node.addr, &node.machine));
            finding.about(gone.map_or(Subject::Other, |node| Subject::Seed(node.name.clone())))
        }
        IncidentKind::Refused | IncidentKind::CertificateRejected
            if seconds_since_last <= RECENT_SECONDS =>
        {
            finding.about(Subject::Rejected(rejected_members(incident, snapshot)))
        }
        IncidentKind::Denied => finding.about(Subject::Denial(incident.subject.clone())),
        IncidentKind::EventsLost => finding.about(Subject::Unfinished),
        _ if incident.detail.contains(EMFILE) && seconds_since_last <= RECENT_SECONDS => {
            blame_descriptors(finding, incident)
        }
        IncidentKind::HeldThread if is_long_block(incident) => {
            finding.about(Subject::Blocked(incident.nodes.clone()))
        }
        IncidentKind::HeldThread | IncidentKind::Stalled => {
            finding.about(Subject::Stalled(incident.nodes.clone()))
        }
        _ => finding,
    };

    let is_recent = rule.problem_seconds.is_some_and(|seconds| seconds_since_last <= seconds);
    Some(finding.problem_if(is_recent && !is_expected(incident, snapshot)))
}

fn up_nodes(snapshot: &ClusterSnapshot) -> impl Iterator<Item = &NodeRow> {
    snapshot.nodes.iter().filter(|node| node.state == MemberState::Up)
}

fn relays(snapshot: &ClusterSnapshot) -> impl Iterator<Item = &NodeRow> {
    up_nodes(snapshot).filter(|node| node.is_relay())
}

/// An expected warning is never a problem.
fn is_expected(incident: &IncidentRow, snapshot: &ClusterSnapshot) -> bool {
    match incident.kind {
        IncidentKind::Overloaded => is_burst(incident, snapshot),
        IncidentKind::NoSeed => {
            let seed = &incident.subject;
            // After an outage, a node retries its seeds only when its backoff has passed. A name
            // that does not resolve is a problem even while the seed's node is up.
            let is_up = incident.cause != Some(IncidentCause::UnresolvedName)
                && up_nodes(snapshot).any(|node| {
                    seed_matches(seed, node.address, node.machine.as_deref().unwrap_or_default())
                });
            // The seed's node is already listed as lost or left.
            let has_departed = snapshot.departures.iter().any(|departure| {
                !departure.is_forgotten && seed_matches(seed, departure.addr, &departure.machine)
            });
            is_up || has_departed
        }
        IncidentKind::NoRelay => relays(snapshot)
            .filter_map(|relay| relay.metrics.as_ref())
            .any(|metrics| metrics.uptime_seconds <= RELAY_STARTUP_SECONDS),
        _ => false,
    }
}

/// The departed members that a rejection keeps out.
///
/// A rejected peer is known only by its IP address. If a live node has that address too, a member
/// counts only if the rejection quotes its name in backticks, or a prefix of it such as `db-`.
fn rejected_members(rejection: &IncidentRow, snapshot: &ClusterSnapshot) -> Vec<String> {
    let is_source = |address: Option<SocketAddr>| {
        address.is_some_and(|address| address.ip().to_string() == rejection.subject)
    };
    let is_shared = snapshot.nodes.iter().any(|node| node.is_live() && is_source(node.address));
    let is_quoted = |name: &str| {
        let mut quotes = rejection.detail.split('`').skip(1).step_by(2);
        quotes.any(|quote| quote == name || quote.ends_with(['-', '@']) && name.starts_with(quote))
    };

    let departures = snapshot.departures.iter().filter(|departure| is_source(departure.addr));
    let names = departures.map(|departure| departure.name.clone());
    names.filter(|name| !is_shared || is_quoted(name)).collect()
}

/// Whether a handler has recently blocked its thread for longer than a busy CPU can explain.
fn is_long_block(incident: &IncidentRow) -> bool {
    let millis = incident.detail.strip_suffix(" ms").and_then(|number| number.parse::<u64>().ok());
    incident.last_ms / 1000 <= RECENT_SECONDS
        && millis.is_some_and(|millis| millis >= MIN_BLOCKED_MS)
}

/// Rewrites a finding whose cause is that the process is out of file descriptors. The text after
/// the OS error is dropped, because it gives advice about a file that is not at fault.
fn blame_descriptors(finding: Finding, incident: &IncidentRow) -> Finding {
    let symptom = incident.text.split_inclusive(EMFILE).next().unwrap_or_default();
    let remedy = "find the leak with `lsof -p PID` and restart the process, or raise its limit of \
        open files";
    Finding {
        text: format!("out of file descriptors: {symptom}"),
        remedy: Some(remedy.to_owned()),
        ..finding.about(Subject::Exhausted(incident.nodes.clone()))
    }
}

/// Adds to an overload which calls hold the method's concurrency slots, and chooses the remedy. In
/// order of precedence, that is the one for a call cycle, a busy actor, or the slots' holders.
fn explain_overload(
    mut finding: Finding,
    overload: &IncidentRow,
    snapshot: &ClusterSnapshot,
) -> Finding {
    let IncidentRow { subject: method, nodes, .. } = overload;
    let mut remedy = overloaded_keyed_service(overload, snapshot).map(busy_actor_remedy);
    let seconds_since_last = overload.last_ms / 1000;
    if seconds_since_last <= RECENT_SECONDS {
        let mut culprit = None;
        if let Some(holders) = slot_holders(snapshot, method, nodes).filter(|_| remedy.is_none()) {
            culprit = holders.culprit;
            // Other calls may hold the slots by now.
            if seconds_since_last <= ONGOING_SECONDS {
                finding.text += &holders.text;
                remedy = holders.remedy;
            }
        }
        finding.subject =
            Subject::work(WorkKind::Call, method, Trouble::Overloaded { culprit }, nodes);
    }

    let remedy = cycles::remedy(snapshot, method).or(remedy).or(finding.remedy);
    Finding { remedy, ..finding }
}

/// Whether the rejections belong to a burst, during which shedding load is expected.
fn is_burst(overload: &IncidentRow, snapshot: &ClusterSnapshot) -> bool {
    let duration_seconds = overload.first_ms.saturating_sub(overload.last_ms) / 1000;
    // The rejections lasted under two seconds, or were fewer than one in four seconds.
    if duration_seconds < 2 || overload.count < duration_seconds / 4 {
        return true;
    }

    // A server rejects the queued and retried calls of one burst until their timeout, so only the
    // callers know that they started together. Hidden nodes report nothing, so the callers that do
    // report must account for at least half of the rejections.
    let mut edges = edges(&snapshot.reports());
    edges.retain(|edge| edge.calls.last_failure.is_some() && edge.method() == overload.subject);
    let counts = edges.iter().flat_map(|edge| [edge.calls.failed, edge.calls.unanswered]);
    edges.iter().all(Edge::has_failed_in_a_burst)
        && counts.fold(0, u64::saturating_add) >= overload.count.div_ceil(2)
}
