//! Checks the Raft voters, which grant the locks, for `nebula doctor` and `nebula voters`.
//!
//! Each unhealthy voter gets a finding, and a final one says whether locks are available. A voter
//! is *displaced* if it still runs, but a node with a copy of its node key has taken its place in
//! the cluster.

use nebula::extend::diagnostics::IncidentKind;
use nebula_voter::VoterState;

use super::warnings::is_displaced;
use crate::doctor::finding::{Finding, notice, passed, problem};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::Subject;
use crate::output::{join_limited, size};
use crate::rows::{IncidentRow, MemberState, VoterRow};
use crate::survey::ClusterSnapshot;

/// A voter needs free space of twice the size of its file, which can reach a megabyte.
const MIN_FREE_BYTES: u64 = 2 << 20;
const LOW_FREE_BYTES: u64 = 64 << 20;
/// How long a voter may be absent after a graceful shutdown.
const MAX_RESTART_MS: u64 = 60_000;

/// Like [`check_voters`], but tolerates a restart while a majority remains. `nebula voters` does
/// not, because it gates the next step of a rollout.
pub(crate) fn check_voters_in_rollout(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let mut findings = check_voters(&snapshot.voters, &snapshot.locks, &snapshot.incidents);
    if VoterRow::no_majority_reason(&snapshot.voters).is_some() {
        return findings;
    }

    for voter in snapshot.voters.iter().filter(|voter| is_restarting(voter, snapshot)) {
        let subject = Subject::Voter(voter.name.clone());
        for finding in findings.iter_mut().filter(|finding| finding.subject == subject) {
            finding.text += ", after a graceful shutdown";
            finding.remedy = Some("stop no other voter until `nebula voters` succeeds".to_owned());
            finding.is_problem = false;
        }
    }
    findings
}

fn is_absent(voter: &VoterRow) -> bool {
    matches!(voter.state, VoterState::Missing | VoterState::Silent)
}

/// Whether the voter is absent because its node shuts down, or has just done so.
fn is_restarting(voter: &VoterRow, snapshot: &ClusterSnapshot) -> bool {
    let mut nodes = snapshot.nodes.iter();
    let is_draining =
        nodes.any(|node| node.name == voter.name && node.state == MemberState::Draining);

    // The incidents are sorted newest first, and outlast the node's return.
    let mut incidents = snapshot.incidents.iter().filter(|row| row.subject == voter.name);
    let departure =
        incidents.find(|row| matches!(row.kind, IncidentKind::Left | IncidentKind::Lost));
    let has_just_left =
        departure.is_some_and(|row| row.kind == IncidentKind::Left && row.last_ms < MAX_RESTART_MS);

    is_absent(voter)
        && (is_draining || has_just_left)
        && !is_displaced(&snapshot.incidents, &voter.name)
}

/// Returns the findings about single voters, followed by one about the availability of locks.
///
/// `locks` is the voters' response to a request to list the locks. `incidents` reveal the voters
/// that a node with the same key has displaced.
pub(crate) fn check_voters<T>(
    voters: &[VoterRow],
    locks: &Result<T, String>,
    incidents: &[IncidentRow],
) -> Vec<Finding> {
    if voters.is_empty() {
        return Vec::new();
    }

    if !voters.iter().any(|voter| voter.state.has_vote()) {
        let reason = voters.iter().find_map(|voter| voter.problem.as_deref());
        let reason = reason.unwrap_or("the Raft group has not been bootstrapped");
        let remedy = "to bootstrap the group, start all voters with the same list of voter names";
        return vec![no_locks(reason, remedy)];
    }

    // Without a majority, no voter can be replaced or added, so the final finding covers all such
    // voters.
    let no_majority_reason = VoterRow::no_majority_reason(voters);
    let needs_separate_finding = |voter: &&VoterRow| {
        use VoterState::{LostDirectory, Missing, NoVote};
        let has_returned =
            || voters.iter().any(|row| row.name == voter.name && row.state == NoVote);
        match voter.state {
            // The node is back with a voter that is not a member, whose row gets the finding.
            Missing if has_returned() => false,
            Missing | LostDirectory | NoVote => no_majority_reason.is_none(),
            _ => true,
        }
    };

    let absent = voters.iter().filter(|voter| is_absent(voter)).map(|voter| voter.name.as_str());
    let displaced = Vec::from_iter(absent.filter(|name| is_displaced(incidents, name)));
    let separate = voters.iter().filter(needs_separate_finding);
    let mut findings =
        Vec::from_iter(separate.filter_map(|voter| check_voter(voter, voters, &displaced)));

    let available_count = voters.iter().filter(|voter| voter.state.votes()).count();
    findings.push(match (&no_majority_reason, locks) {
        (Some(reason), _) if !displaced.is_empty() => {
            let remedy = displaced_remedy(&displaced);
            no_locks(reason, &format!("{remedy}. Then check whether a voter is still missing"))
        }
        (Some(reason), _) if available_count == 0 => no_locks(
            reason,
            "restart the voters with their data directories. If all directories are lost, \
             bootstrap a new group",
        ),
        (Some(reason), _) => no_locks(
            reason,
            "restart the missing voters with their data directories. Only if they are \
             permanently lost, run `nebula voters recover`",
        ),
        (None, Err(reason)) => no_locks(
            reason,
            "check that the voters can reach each other, and that their disks and machines \
             are not overloaded",
        ),
        (None, Ok(_)) => {
            let count = voters.iter().filter(|voter| voter.state.has_vote()).count();
            let mut text = format!("{available_count} of {count} voters are available");
            if let Some(leader) = voters.iter().find(|voter| voter.state == VoterState::Leads) {
                text += &format!(", and {} is the leader", leader.name);
            }
            passed("voters", text)
        }
    });
    findings
}

fn no_locks(reason: &str, remedy: &str) -> Finding {
    let text =
        format!("locks are unavailable, so singletons and periodic jobs do not run: {reason}");
    problem(FindingId::LocksUnavailable, text, remedy).about(Subject::Locks)
}

/// A displaced voter is still running, so a restart would not help.
fn displaced_remedy(names: &[&str]) -> String {
    format!("stop each node that has a copy of the node key of {}", join_limited(names, 8))
}

/// Reports what is wrong with one voter, or returns `None` if it is healthy. Two rows of `voters`
/// can have the same name: a member of the Raft group, and a running voter that is not a member.
fn check_voter(voter: &VoterRow, voters: &[VoterRow], displaced: &[&str]) -> Option<Finding> {
    let name = &voter.name;
    let text = voter.message();
    let namesakes = || voters.iter().filter(|other| other.name == *name);

    let remedy = match voter.state {
        VoterState::Missing | VoterState::Silent if displaced.contains(&name.as_str()) => {
            displaced_remedy(&[name.as_str()])
        }
        VoterState::Missing => format!(
            "restart it with its data directory. If that is lost or corrupt, start an empty voter \
             under any name NEW and run `nebula voters replace {name} NEW`"
        ),
        VoterState::Silent => "check its process and its machine".to_owned(),
        VoterState::Stopped => format!("free disk space or repair the disk, then restart {name}"),
        VoterState::LostDirectory => format!("run `nebula voters replace {name} {name}`"),
        VoterState::Duplicate => "never copy or restore a voter's data directory".to_owned(),
        // A voter of the same name is voting. The next arm's advice would send the operator to the
        // directory of that healthy voter.
        VoterState::NoVote if namesakes().any(|other| other.state.votes()) => {
            format!("two nodes are named {name}; stop the one whose voter is not a member")
        }
        VoterState::NoVote if namesakes().any(|other| other.state.has_vote()) => {
            format!(
                "its data directory is not the member's: restart the node with the right \
                 directory or, if that is lost, with an empty one and run \
                 `nebula voters replace {name} {name}`"
            )
        }
        VoterState::NoVote => {
            let remedy = match voter.problem {
                Some(_) => {
                    "follow the advice in the message, or start the node without a voter".to_owned()
                }
                None => {
                    format!("run `nebula voters add {name}`, or start the node without a voter")
                }
            };
            return Some(notice(FindingId::VoterNotMember, text, remedy));
        }
        _ if voter.problem.is_some() => "follow the advice in the message".to_owned(),
        _ => {
            let free = voter.free_bytes.filter(|free| *free < LOW_FREE_BYTES)?;
            let state = if free < MIN_FREE_BYTES { "is full" } else { "is nearly full" };
            let text = format!("the disk of {name} {state}: {} free", size(free));
            let remedy = "free disk space: a voter stops when it cannot write";
            return Some(
                notice(FindingId::VoterDiskLow, text, remedy).problem_if(free < MIN_FREE_BYTES),
            );
        }
    };
    Some(problem(FindingId::VoterUnhealthy, text, remedy).about(Subject::Voter(name.clone())))
}
