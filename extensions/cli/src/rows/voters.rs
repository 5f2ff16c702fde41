//! Rows for the Raft voters.

use nebula::Node;
use nebula_voter::{VoterState, Voters};
use serde::{Serialize, Serializer};

/// A Raft voter, or a prospective one.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct VoterRow {
    pub(crate) name: String,
    #[serde(serialize_with = "serialize_display")]
    pub(crate) state: VoterState,
    /// Replication lag, in log entries.
    pub(crate) behind: Option<u64>,
    pub(crate) file_bytes: Option<u64>,
    pub(crate) free_bytes: Option<u64>,
    pub(crate) problem: Option<String>,
    /// Whether the voter is missing from the old, and from the new set of an unfinished change.
    #[serde(skip)]
    pub(crate) is_outside: [bool; 2],
}

fn serialize_display<S: Serializer>(state: &VoterState, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(state)
}

/// Queries the status of the voters. Empty if no voter is running.
pub(crate) async fn voter_rows(node: &Node) -> Vec<VoterRow> {
    let voters = Voters::of(node).status().await.into_iter();
    let rows = voters.map(|voter| VoterRow {
        name: voter.name,
        state: voter.state,
        behind: voter.behind,
        file_bytes: voter.file_bytes,
        free_bytes: voter.free_bytes,
        problem: voter.problem,
        is_outside: [voter.is_joining, voter.is_leaving],
    });
    rows.collect()
}

impl VoterRow {
    pub(crate) fn missing(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            state: VoterState::Missing,
            behind: None,
            file_bytes: None,
            free_bytes: None,
            problem: None,
            is_outside: [false; 2],
        }
    }

    /// Explains why the voters have no majority, if too few are voting. An unfinished membership
    /// change needs a majority of both the old and the new voters.
    pub(crate) fn no_majority_reason(voters: &[Self]) -> Option<String> {
        Self::groups(voters).find_map(|members| Self::no_majority_in(&members))
    }

    /// The old and the new voters, which are the same unless a membership change is unfinished.
    pub(crate) fn groups(voters: &[Self]) -> impl Iterator<Item = Vec<&Self>> {
        let members = voters.iter().filter(|voter| voter.state.has_vote());
        let group =
            move |half: usize| members.clone().filter(|voter| !voter.is_outside[half]).collect();
        (0..2).map(group).filter(|group: &Vec<_>| !group.is_empty())
    }

    fn no_majority_in(members: &[&Self]) -> Option<String> {
        let absent = members.iter().filter(|voter| !voter.state.votes());
        let absent = Vec::from_iter(absent.map(|voter| voter.message()));
        let count = members.len();
        let (voting, needed) = (count - absent.len(), count / 2 + 1);
        (voting < needed).then(|| {
            let absent = absent.join("; ");
            format!("{needed} of {count} voters are needed, and {voting} can vote: {absent}")
        })
    }

    /// Describes the voter's state, or why it is not voting.
    pub(crate) fn message(&self) -> String {
        let name = &self.name;
        match (self.state, &self.problem) {
            (VoterState::Missing, _) => format!("{name} is missing"),
            (VoterState::Silent, _) => format!("{name} is unresponsive"),
            (VoterState::LostDirectory, _) => format!("{name} has lost its data directory"),
            (VoterState::Stopped, Some(problem)) => format!("{name} has stopped voting: {problem}"),
            (VoterState::NoVote, None) => {
                format!("{name} runs a voter that is not a member of the Raft group")
            }
            (_, Some(problem)) => format!("{name} grants no locks: {problem}"),
            (state, None) => format!("{name}: {state}"),
        }
    }
}
