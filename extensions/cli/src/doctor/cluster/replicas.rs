//! Checks that the majorities of a service intersect, and that its quorums can lose a member.
//!
//! There are two sources. A *roster* lists the members of a service as the CLI counts them, from a
//! topology, a declared replica count or the known providers. A *quorum row* is what a node has
//! reported about a quorum that it counts as a caller.

use std::collections::BTreeMap;

use nebula::extend::diagnostics::MemberState;
use nebula::extend::inspect::ServiceRoster;

use crate::doctor::finding::{Finding, notice, problem};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::Subject;
use crate::output::{join_limited, shell_word};
use crate::rows::{NodeRow, QuorumRow, quorum_rows};
use crate::survey::{ClusterSnapshot, ColocatedMajority, may_be_quorum};

/// A rollout may run one replica more than is declared (a surge). The extra replica is attributed
/// to a rollout while some replica has been up for less than this.
const MAX_SURGE_SECONDS: u64 = 300;

pub(crate) fn check_replicas(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let reports = snapshot.reports();
    let mut quorums_to_check = quorum_rows(&reports);
    let mut findings = Vec::new();

    for roster in snapshot.rosters.iter().filter(|roster| may_be_quorum(roster, &reports)) {
        // Both sources may show the same lost majority, which is reported once. The roster's
        // finding is used, unless it is only a notice and the callers' quorum gives a problem.
        let fails_calls =
            quorums_to_check.get(&*roster.service).is_some_and(QuorumRow::fails_calls);
        let leavers = latest_to_leave(snapshot, &roster.service);
        if let Some(lost) = no_majority(roster, &leavers)
            && (lost.is_problem || !fails_calls)
        {
            // Keeps the loop below from reporting the service again.
            quorums_to_check.remove(&*roster.service);
            findings.push(lost);
        }

        let may_surge = has_recent_start(roster, snapshot);
        findings.extend(check_counts(roster, may_surge));
    }

    for (service, quorum) in &quorums_to_check {
        findings.extend(low_tolerance(service, quorum, &latest_to_leave(snapshot, service)));
    }
    findings.extend(snapshot.colocated.iter().map(colocated_majority));
    findings
}

/// Whether a member has started recently. One whose uptime is unknown counts as recent.
fn has_recent_start(roster: &ServiceRoster, snapshot: &ClusterSnapshot) -> bool {
    let is_member = |row: &&NodeRow| running(roster).any(|(name, _)| name == row.name);
    let mut members = snapshot.nodes.iter().filter(is_member);
    members.any(|row| {
        row.metrics.as_ref().is_none_or(|metrics| metrics.uptime_seconds < MAX_SURGE_SECONDS)
    })
}

fn colocated_majority(found: &ColocatedMajority) -> Finding {
    let ColocatedMajority { service, machine, is_problem } = found;
    let text = format!("machine {machine} holds a majority of {service}");
    let remedy =
        "move a replica to another machine, and keep them apart with an anti-affinity rule";
    notice(FindingId::ColocatedMajority, text, remedy).problem_if(*is_problem)
}

/// The service, and the replica group if it has one.
fn subject(roster: &ServiceRoster) -> String {
    match &roster.groups[..] {
        [group] => format!("{} in group {group}", roster.service),
        _ => roster.service.clone(),
    }
}

/// A suffix for a message, in parentheses, that names the providers which left most recently.
///
/// A roster knows how many replicas are missing (its vacancies), but not their names. So this lists
/// up to one departed provider per vacancy, and is empty if there is none.
fn latest_to_leave(snapshot: &ClusterSnapshot, service: &str) -> String {
    let roster = snapshot.rosters.iter().find(|roster| roster.service == service);
    let vacancies = roster.map_or(0, |roster| roster.vacancies);

    let mut left = Vec::from_iter(&snapshot.departures);
    left.retain(|departure| {
        departure.has_left && departure.services.iter().any(|name| name == service)
    });
    left.sort_by_key(|departure| departure.ago);

    let rows = left.into_iter().take(vacancies).map(NodeRow::departed);
    let left = Vec::from_iter(rows.map(|row| format!("{} {}", row.name, row.state_text())));
    if left.is_empty() { String::new() } else { format!(" ({})", join_limited(&left, 4)) }
}

/// Compares the declared replica counts with each other and with the running replicas.
fn check_counts(roster: &ServiceRoster, may_surge: bool) -> Vec<Finding> {
    if !roster.has_count() || roster.has_topology {
        return Vec::new();
    }
    too_many_replicas(roster, may_surge).into_iter().chain(differing_counts(roster)).collect()
}

/// Reports a quorum that is lost, or would be if one more member failed.
fn low_tolerance(service: &str, quorum: &QuorumRow, leavers: &str) -> Option<Finding> {
    let QuorumRow { members, live, required, method, node, absences, .. } = quorum;
    let counts = format!("needs {required} of its {members} members, and {node} sees {live} live");
    let absences = absences.as_ref().map(|text| format!("; {text}")).unwrap_or_default();
    let why = format!(
        "nebula why {} --from {}",
        shell_word(&format!("{service}.{method}")),
        shell_word(node)
    );

    // A quorum of all its members never tolerates a failure, even if none is absent.
    let subject = if quorum.tolerance < 0 || live < members {
        Subject::Quorum { service: service.to_owned(), is_lost: quorum.tolerance < 0 }
    } else {
        Subject::Other
    };

    match quorum.tolerance {
        1.. => None,
        0 => {
            let text = format!(
                "{service} cannot lose another member: its quorum {counts}{absences}{leavers}"
            );
            let remedy = "restore or add members before you stop or drain another";
            Some(notice(FindingId::NoTolerance, text, remedy).about(subject))
        }
        ..0 => {
            let text =
                format!("`{service}.{method}` has no quorum: it {counts}{absences}{leavers}");
            let remedy = format!("restore the absent members; see `{why}`");
            let finding = notice(FindingId::NoQuorum, text, remedy).about(subject);
            Some(finding.problem_if(quorum.fails_calls()))
        }
    }
}

/// The members that have accepted calls and are reachable, each with the replica count that it
/// declares, or 0 if it declares none.
fn running(roster: &ServiceRoster) -> impl Iterator<Item = (&str, u16)> {
    use MemberState::{Incompatible, Live, Withdrawn};
    let members = roster.members.iter();
    let running = members.filter(|(_, state, _)| matches!(state, Live | Incompatible | Withdrawn));
    running.map(|(name, _, count)| (&**name, *count))
}

fn too_many_replicas(roster: &ServiceRoster, may_surge: bool) -> Option<Finding> {
    let smallest = running(roster).map(|(_, count)| count).filter(|count| *count > 0).min()?;
    let (service, replicas) = (subject(roster), running(roster).count());

    let text = format!("{service} runs {replicas} replicas, but declares {smallest}");
    let remedy =
        "stop the surplus replicas or raise `replicas`, and surge by at most one in a rollout";
    match replicas.saturating_sub(smallest.into()) {
        0 => None,
        1 if may_surge => {
            Some(notice(FindingId::TooManyReplicas, format!("{text}, as in a rollout"), remedy))
        }
        _ => {
            let text = format!("{text}, so both sides of a partition may have a majority");
            Some(problem(FindingId::TooManyReplicas, text, remedy))
        }
    }
}

fn differing_counts(roster: &ServiceRoster) -> Option<Finding> {
    let mut by_count = BTreeMap::<_, Vec<_>>::new();
    running(roster).for_each(|(name, count)| by_count.entry(count).or_default().push(name));

    let counts = by_count.iter().map(|(count, names)| match count {
        0 => format!("none on {}", join_limited(names, 3)),
        _ => format!("{count} on {}", join_limited(names, 3)),
    });
    let counts = Vec::from_iter(counts).join("; ");
    let text = format!("the replicas of {} declare different counts: {counts}", subject(roster));
    let remedy = "finish the rollout; until then, only the smallest count holds in a partition";
    (by_count.len() > 1).then(|| notice(FindingId::ReplicaCountsDiffer, text, remedy))
}

/// Reports a service of which fewer than a majority of the members are live.
///
/// That is a problem if the service declares a replica count. Without a count, nothing says that it
/// is called by majority, so it gets at most a notice. A roster from a topology is not reported.
fn no_majority(roster: &ServiceRoster, leavers: &str) -> Option<Finding> {
    let (live, required) = (roster.voters.len(), roster.required());
    let absences = roster.absences.as_ref().filter(|_| live < required)?;
    let service = subject(roster);
    let text =
        format!("a majority of {service} needs {required} live members, and has {live}{leavers}");
    let subject = Subject::Quorum { service: roster.service.clone(), is_lost: true };

    let lost = roster.members.iter().filter(|(_, state, _)| *state == MemberState::Lost).count();
    if roster.has_count() && !roster.has_topology {
        Some(problem(FindingId::NoMajority, text, absences).about(subject))
    } else {
        // The service still runs, but has lost several members, and at least as many as are live.
        let has_lost_half = live > 0 && lost >= live.max(2);
        (has_lost_half && !roster.has_topology)
            .then(|| notice(FindingId::NoMajority, text, absences).about(subject))
    }
}

#[cfg(test)]
mod tests {
    use MemberState::{Live, Lost, Starting, Withdrawn};

    use super::*;

    fn findings(members: &[(MemberState, u16)]) -> Vec<(&'static str, bool)> {
        let mut roster = ServiceRoster::default();
        for (number, (state, count)) in members.iter().enumerate() {
            roster.members.push((format!("db-{number}"), *state, *count));
            roster.voters.extend((*state == Live).then(|| format!("db-{number}")));
            roster.total += usize::from(*state != Starting);
        }
        roster.absences = (roster.voters.len() < roster.total).then(String::new);
        no_majority(&roster, "")
            .into_iter()
            .chain(check_counts(&roster, true))
            .map(|finding| (finding.id, finding.is_problem))
            .collect()
    }

    #[test]
    fn one_surplus_replica_is_a_notice_and_two_are_a_problem() {
        assert_eq!(findings(&[(Live, 3), (Live, 3), (Live, 3), (Starting, 3), (Lost, 0)]), []);
        assert_eq!(findings(&[(Live, 3); 4]), [("too-many-replicas", false)]);
        assert_eq!(findings(&[(Live, 3); 5]), [("too-many-replicas", true)]);
        assert_eq!(findings(&[(Live, 0); 5]), []);
    }

    #[test]
    fn smallest_count_applies_while_the_counts_differ() {
        let differ = ("replica-counts-differ", false);
        assert_eq!(findings(&[(Live, 3), (Live, 3), (Live, 0)]), [differ]);
        let scaled_at_once = [(Live, 3), (Live, 3), (Live, 5), (Live, 5), (Live, 5)];
        assert_eq!(findings(&scaled_at_once), [("too-many-replicas", true), differ]);
    }

    #[test]
    fn lost_majority_is_a_problem_only_with_a_count() {
        assert_eq!(findings(&[(Live, 3), (Withdrawn, 3), (Lost, 0)]), [("no-majority", true)]);
        let replaced = [(Live, 0), (Live, 0), (Lost, 0), (Lost, 0)];
        assert_eq!(findings(&replaced), [("no-majority", false)]);
        assert_eq!(findings(&replaced[1..]), [("no-majority", false)]);
        assert_eq!(findings(&[(Live, 0), (Lost, 0)]), []);
    }
}
