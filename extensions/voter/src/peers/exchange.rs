//! The [`VoterExchange`] service, which voters call on each other. It carries the messages of
//! `openraft`, and the protocols around Raft, such as pre-vote, membership changes and recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use nebula::{api, service};
use serde::{Deserialize, Serialize};

use crate::raft::types::LogId;

/// The service name under which each voter is listed in the service directory.
pub(crate) const SERVICE: &str = "nebula.votes";
/// A rejection within this time guarantees that the voter has not started the membership change.
pub(crate) const EARLY_REJECTION_WINDOW: Duration = Duration::from_millis(500);

/// Raft RPCs between voters. Served by each voter.
#[service(global, name = "nebula.votes")]
pub(crate) trait VoterExchange {
    /// Returns this voter's description of itself.
    #[api(idempotent, timeout = "2s")]
    async fn describe(&self) -> VoterInfo;

    /// Pre-vote: whether this voter hears from no leader, and would vote for a candidate whose log
    /// ends with `last_entry`.
    #[api(idempotent, timeout = "500ms")]
    async fn would_elect(&self, last_entry: Option<LogId>) -> bool;

    /// Delivers an `openraft` message to the voter with id `to`. A voter with another id rejects
    /// the message; a voter that has lost its file has a new id.
    #[api(idempotent, timeout = "10s")]
    async fn send(&self, to: u64, message: Bytes) -> Option<Bytes>;

    /// Changes the Raft membership. Only the leader accepts this call.
    #[api(timeout = "60s")]
    async fn change(&self, change: VoterChange) -> Result<(), ChangeRefused>;

    /// Makes `kept` the only voters: see [`recovery`](crate::membership::recovery).
    #[api(timeout = "30s")]
    async fn recover(&self, kept: BTreeSet<u64>) -> Result<(), ChangeRefused>;
}

/// A voter's self-reported state.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct VoterInfo {
    pub(crate) id: u64,
    /// The bootstrap voter list that this voter was started with.
    pub(crate) among: Vec<String>,
    /// Voter names by id. Empty if this voter has never been a member.
    pub(crate) voters: BTreeMap<u64, String>,
    /// The base value of this Raft group's fencing tokens, or 0 if not known yet.
    pub(crate) began: u64,
    /// Index of the log entry that established this membership, or 0 if it is not committed yet.
    pub(crate) changed: u64,
    /// The ids of the voters expelled in a [recovery](crate::membership::recovery).
    pub(crate) expelled: Vec<u64>,
    pub(crate) health: VoterHealth,
    /// The old and the new voters during joint consensus, and otherwise empty.
    pub(crate) joint: Vec<BTreeSet<u64>>,
    /// The value of `began` in the log at the voter's start, which is known before any election.
    pub(crate) logged_began: u64,
    /// Whether the voter has yet to check that no other node uses its id.
    pub(crate) is_starting: bool,
    /// Whether the voter has stopped because another node uses its id.
    pub(crate) is_duplicate: bool,
    /// Whether the voter's node is shutting down.
    pub(crate) is_stopping: bool,
}

impl VoterInfo {
    /// Whether the two voters are known to have the logs of different Raft groups.
    pub(crate) fn is_foreign_to(&self, other: &Self) -> bool {
        // The base value of the fencing tokens identifies a group. It is 0 while it is unknown.
        let [own_base, other_base] = [self, other]
            .map(|voter| if voter.began == 0 { voter.logged_began } else { voter.began });

        // Each recovery lowers the base by one, so a small difference is still the same group.
        let max_recoveries = self.expelled.len().max(other.expelled.len()) as u64;
        own_base != 0 && other_base != 0 && own_base.abs_diff(other_base) > max_recoveries
    }

    /// Whether `other` reports that a recovery has expelled this voter. If the two have expelled each
    /// other, only one of them yields, so that a group remains.
    pub(crate) fn is_expelled_by(&self, other: &Self) -> bool {
        // The order of the lists is only a tie-break on which both voters agree.
        let prevails = self.expelled.contains(&other.id) && self.expelled < other.expelled;
        other.expelled.contains(&self.id) && !prevails
    }

    /// Whether `infos` include a majority of the voters that this voter knows.
    pub(crate) fn has_majority_in<'i>(&self, infos: impl Iterator<Item = &'i Self>) -> bool {
        let ids = infos.filter(|info| !info.health.has_stopped).map(|info| info.id).collect();
        is_majority(&ids, &self.voters.keys().copied().collect())
    }
}

/// The role, problem, log position and disk usage of a voter.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct VoterHealth {
    pub(crate) leads: bool,
    /// Whether this voter has recently heard from another voter that is the leader.
    pub(crate) follows: bool,
    pub(crate) has_stopped: bool,
    /// Why this voter has stopped or cannot grant locks.
    pub(crate) problem: Option<String>,
    /// The term and index of the last log entry.
    pub(crate) last_entry: (u64, u64),
    pub(crate) disk: DiskUsage,
}

/// The size of a voter's file and the free space on its disk, in bytes.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct DiskUsage {
    pub(crate) file_bytes: Option<u64>,
    pub(crate) free_bytes: Option<u64>,
}

/// A membership change, in terms of node names.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum VoterChange {
    /// Replaces one voter with another. The names are equal if a voter has lost its file.
    Replace { old: String, new: String },
    /// Sets the complete list of voters.
    Set(Vec<String>),
}

/// Why a membership change was rejected.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
pub(crate) enum ChangeRefused {
    #[error("this voter is not the leader")]
    NotLeading,
    #[error("{0}")]
    Failed(String),
}

/// Formats voter names for a message: sorted, and each once.
pub(crate) fn format_names(voters: &BTreeMap<u64, String>) -> String {
    let names = BTreeSet::from_iter(voters.values().map(String::as_str));
    Vec::from_iter(names).join(", ")
}

pub(crate) fn is_majority(votes: &BTreeSet<u64>, voters: &BTreeSet<u64>) -> bool {
    votes.intersection(voters).count() > voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_is_more_than_half_of_the_voters() {
        let voters = BTreeSet::from([1, 2, 3, 4]);
        for (votes, expected) in [(&[1, 2][..], false), (&[1, 2, 3], true), (&[1, 2, 7, 8], false)]
        {
            let votes = votes.iter().copied().collect();
            assert_eq!(is_majority(&votes, &voters), expected, "{votes:?}");
        }
    }
}
