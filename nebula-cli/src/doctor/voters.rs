//! Checks the Raft voters.

use nebula_voter::VoterState;

use super::finding::{Finding, fine, notice, problem};
use crate::output::size;
use crate::rows::VoterRow;

/// A voter needs free space of twice the size of its file, which can reach a megabyte.
const NO_ROOM: u64 = 2 << 20;
const LITTLE_ROOM: u64 = 64 << 20;

/// `locks` is the voters' response to a request to list the locks.
pub(crate) fn check_voters<T>(voters: &[VoterRow], locks: &Result<T, String>) -> Vec<Finding> {
    if voters.is_empty() {
        return Vec::new();
    }
    let none = "no lock can be taken, and singletons and jobs do not run";
    if !voters.iter().any(|voter| voter.state.has_vote()) {
        let reason = voters.iter().find_map(|voter| voter.problem.as_deref());
        let text = format!("{none}: {}", reason.unwrap_or("the voters have not begun"));
        let remedy =
            "at their first start, all voters must run, and be given the same names of voters";
        return vec![problem("voters", text, remedy)];
    }
    // Without a majority, no voter can be replaced or added, and the last finding lists them all.
    let lacking_majority = VoterRow::lacking_majority(voters);
    let has_own_remedy = |voter: &&VoterRow| {
        use VoterState::{LostDirectory, Missing, NoVote};
        let has_returned = || voters.iter().any(|it| it.name == voter.name && it.state == NoVote);
        match voter.state {
            Missing if has_returned() => false,
            Missing | LostDirectory | NoVote => lacking_majority.is_none(),
            _ => true,
        }
    };
    let mut findings: Vec<_> =
        voters.iter().filter(has_own_remedy).filter_map(|it| check_voter(it, voters)).collect();
    let voting = voters.iter().filter(|voter| voter.state.votes()).count();
    let leader = voters.iter().find(|voter| voter.state == VoterState::Leads);
    findings.push(match (lacking_majority, locks) {
        (Some(reason), _) if voting == 0 => problem(
            "voters",
            format!("{none}: {reason}"),
            "bring the voters back with their directories. If all of these are lost, start the voters as for the \
             first time",
        ),
        (Some(reason), _) => problem(
            "voters",
            format!("{none}: {reason}"),
            "bring them back with their directories. Only if these are lost for good: `nebula voters recover`",
        ),
        (None, Err(reason)) => problem(
            "voters",
            format!("{none}: {reason}"),
            "see that the voters reach each other, and that their disks and machines are not too busy",
        ),
        (None, Ok(_)) => {
            let leads = leader.map(|voter| format!(", and {} leads", voter.name)).unwrap_or_default();
            let count = voters.iter().filter(|voter| voter.state.has_vote()).count();
            fine("voters", format!("{voting} of {count} vote{leads}"))
        }
    });
    findings
}

fn check_voter(voter: &VoterRow, all: &[VoterRow]) -> Option<Finding> {
    let (name, text) = (&voter.name, voter.sentence());
    let remedy = match voter.state {
        VoterState::Missing => format!(
            "start it again with its directory. If that is lost: start an empty voter on some node NEW, and run \
             `nebula voters replace {name} NEW`"
        ),
        VoterState::Silent => "look at its process and its machine".to_owned(),
        VoterState::Stopped => format!("make room on its disk or mend it, and then restart {name}"),
        VoterState::LostDirectory => format!("run `nebula voters replace {name} {name}`"),
        VoterState::NoVote if all.iter().any(|it| it.name == *name && it.state.has_vote()) => {
            format!(
                "it has an old directory: stop it, delete that, start it, and run `nebula voters replace {name} {name}`"
            )
        }
        VoterState::NoVote => {
            let remedy = match voter.problem {
                Some(_) => "do what it says, or start the node without a voter".to_owned(),
                None => {
                    format!("run `nebula voters add {name}`, or start the node without a voter")
                }
            };
            return Some(notice("voters", text, remedy));
        }
        _ if voter.problem.is_some() => "do what it says".to_owned(),
        _ => {
            let free = voter.free_bytes.filter(|free| *free < LITTLE_ROOM)?;
            let state = if free < NO_ROOM { "is full" } else { "is nearly full" };
            let text = format!("the disk of {name} {state}: {} are left", size(free));
            let finding = notice("voters", text, "make room: a voter stops when it cannot write");
            return Some(Finding { is_problem: free < NO_ROOM, ..finding });
        }
    };
    Some(problem("voters", text, remedy))
}
