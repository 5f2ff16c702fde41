//! View models for the commands and the dashboard: one row per node, service, method, failure
//! cause, incident and voter.

mod actors;
mod calls;
pub(crate) mod edges;
mod events;
mod failing;
mod incidents;
mod nodes;
pub(crate) mod quorums;
mod samples;
mod services;
mod work;

use nebula::Node;
use nebula_voter::{VoterState, Voters};
use serde::{Serialize, Serializer};

pub(crate) use self::actors::{ActorRow, actor_rows, sort_actors};
pub(crate) use self::calls::{failure_rows, method_rows, running_rows};
pub(crate) use self::edges::{Edge, edges, graph_rows};
pub(crate) use self::events::event_rows;
pub(crate) use self::failing::{FailingWork, failing_providers};
pub(crate) use self::incidents::{IncidentRow, incident_rows};
#[cfg(test)]
pub(crate) use self::nodes::{ClusterRole, NodeMetrics};
pub(crate) use self::nodes::{MemberState, NodeRow, node_rows, remote_nodes, wait_for_metrics};
pub(crate) use self::quorums::{QuorumRow, quorum_rows, quorums};
pub(crate) use self::samples::{SampleRow, SpanRow, example_rows, waterfall};
pub(crate) use self::services::{
    ServiceCause, ServiceHealth, ServiceRow, instance_rows, served_rows, service_rows,
};
pub(crate) use self::work::{ClusterWork, WorkRow, cluster_work, work_rows};

/// A node's name and report.
pub(crate) type NamedReport<'r> = (&'r str, &'r nebula::diagnostics::NodeReport);

fn millis(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn micros(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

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
        let name = name.to_owned();
        let state = VoterState::Missing;
        Self {
            name,
            state,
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
        (0..2).find_map(|half| Self::no_majority_in(voters, half))
    }

    fn no_majority_in(voters: &[Self], half: usize) -> Option<String> {
        let members = voters.iter().filter(|it| it.state.has_vote() && !it.is_outside[half]);
        let count = members.clone().count();
        let voting = members.clone().filter(|it| it.state.votes()).count();
        let needed = count / 2 + 1;
        let absent = members.filter(|voter| !voter.state.votes()).map(Self::message);
        (count > 0 && voting < needed).then(|| {
            let absent = Vec::from_iter(absent).join("; ");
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
