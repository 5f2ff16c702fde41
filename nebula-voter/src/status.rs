//! Derives the status of each voter from the reports of all voters.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::cmp::Reverse;
use std::fmt;

use crate::exchange::VoterInfo;

/// The status of a voter or prospective voter: see [`Voters::status`](crate::Voters::status).
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct VoterStatus {
    /// The name of the voter's node.
    pub name: String,
    /// The voter's role, or why it is not voting.
    pub state: VoterState,
    /// Replication lag: the number of entries by which this voter trails the longest log.
    ///
    /// This field and the following ones are `None` if the voter does not respond or runs
    /// 0.1.0-beta.
    pub behind: Option<u64>,
    /// The size of the voter's file, in bytes. `None` for an in-memory voter.
    pub file_bytes: Option<u64>,
    /// Free space on that file's disk, in bytes. Available only on Unix.
    pub free_bytes: Option<u64>,
    /// A human-readable reason why the voter has stopped or grants no locks.
    pub problem: Option<String>,
}

/// The Raft role of a voter, or why it is not voting. `Display` prints one to three words.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum VoterState {
    /// The leader, which grants the locks.
    Leads,
    /// A follower of the current leader.
    Follows,
    /// Voting, but not in contact with a leader.
    NoLeader,
    /// Voting, with an unknown role: the voter runs 0.1.0-beta, which reports no details.
    Votes,
    /// No node is running the voter.
    Missing,
    /// The voter's node is unresponsive.
    Silent,
    /// The voter has stopped voting, for example because its disk is full.
    Stopped,
    /// The node runs a voter with a new data directory, which must
    /// [replace](crate::Voters::replace) the old voter.
    LostDirectory,
    /// Running, but not yet or no longer a member of the Raft group.
    NoVote,
}

impl VoterState {
    /// Whether the voter is a member of the Raft group, and so counts towards the quorum size.
    pub fn has_vote(self) -> bool {
        self != Self::NoVote
    }

    /// Whether the voter is currently voting.
    pub fn votes(self) -> bool {
        matches!(self, Self::Leads | Self::Follows | Self::NoLeader | Self::Votes)
    }
}

impl fmt::Display for VoterState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Leads => "leads",
            Self::Follows => "follows",
            Self::NoLeader => "no leader",
            Self::Votes => "votes",
            Self::Missing => "missing",
            Self::Silent => "silent",
            Self::Stopped => "stopped",
            Self::LostDirectory => "lost its directory",
            Self::NoVote => "no vote",
        })
    }
}

/// A voter listed in the service directory.
#[derive(Clone, Debug)]
pub(crate) struct DiscoveredVoter {
    pub(crate) id: u64,
    pub(crate) name: String,
    /// `None` if the voter did not respond.
    pub(crate) info: Option<VoterInfo>,
}

/// Returns the most authoritative view of the membership: from the oldest group, and within it the
/// latest change.
pub(crate) fn most_authoritative(discovered: &[DiscoveredVoter]) -> Option<&VoterInfo> {
    let infos = discovered.iter().filter_map(|voter| voter.info.as_ref());
    let is_expelled = |id| infos.clone().any(|info| info.expelled.contains(&id));
    let members = infos.clone().filter(|info| !info.voters.is_empty() && !is_expelled(info.id));
    // After a restart, a voter does not know its Raft group's creation timestamp.
    members
        .max_by_key(|info| (info.began != 0, Reverse(info.began), info.changed, info.last_entry()))
}

/// Returns the status of all voters, sorted by name.
pub(crate) fn summarize(discovered: &[DiscoveredVoter]) -> Vec<VoterStatus> {
    let voters = most_authoritative(discovered).map(|info| info.voters.clone()).unwrap_or_default();
    let members = discovered.iter().filter(|voter| voters.contains_key(&voter.id));
    let latest_entry = members.filter_map(|voter| voter.info.as_ref()?.last_entry()).max();
    let is_discovered = |id: &u64| discovered.iter().any(|voter| voter.id == *id);
    let mut absent: Vec<_> =
        voters.iter().filter(|(id, _)| !is_discovered(id)).map(|(_, name)| name).collect();
    let mut statuses = Vec::new();
    for DiscoveredVoter { id, name, info } in discovered {
        let health = info.as_ref().and_then(|info| info.health.as_ref());
        let is_new = info.as_ref().is_some_and(|info| info.voters.is_empty());
        let state = match (info, health) {
            (None, _) if voters.is_empty() || voters.contains_key(id) => VoterState::Silent,
            _ if is_new && absent.contains(&name) => VoterState::LostDirectory,
            _ if !voters.contains_key(id) => VoterState::NoVote,
            (_, None) => VoterState::Votes,
            (_, Some(health)) if health.has_stopped => VoterState::Stopped,
            (_, Some(health)) if health.leads => VoterState::Leads,
            (_, Some(health)) if health.follows => VoterState::Follows,
            (_, Some(_)) => VoterState::NoLeader,
        };
        if state == VoterState::LostDirectory {
            absent.retain(|absent| *absent != name);
        }
        let last_entry =
            info.as_ref().filter(|_| voters.contains_key(id)).and_then(VoterInfo::last_entry);
        statuses.push(VoterStatus {
            name: name.clone(),
            state,
            behind: latest_entry
                .zip(last_entry)
                .map(|((_, latest_index), (_, index))| latest_index.saturating_sub(index)),
            file_bytes: health.and_then(|health| health.disk.file_bytes),
            free_bytes: health.and_then(|health| health.disk.free_bytes),
            problem: health.and_then(|health| health.problem.clone()),
        });
    }
    statuses.extend(absent.into_iter().map(|name| VoterStatus {
        name: name.clone(),
        state: VoterState::Missing,
        behind: None,
        file_bytes: None,
        free_bytes: None,
        problem: None,
    }));
    statuses.sort_by(|a, b| a.name.cmp(&b.name));
    statuses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::VoterHealth;

    /// One of the voters `a`, `b` and `c`, which have the ids 1 to 3.
    fn voter(
        id: u64,
        name: &str,
        change: impl FnOnce(&mut VoterInfo, &mut VoterHealth),
    ) -> DiscoveredVoter {
        let voters = (1..).zip(["a", "b", "c"].map(str::to_owned)).collect();
        let mut info = VoterInfo { id, voters, began: 7, changed: 1, ..VoterInfo::default() };
        let mut health = VoterHealth { last_entry: (1, 10), ..VoterHealth::default() };
        change(&mut info, &mut health);
        info.health = Some(health);
        DiscoveredVoter { id, name: name.to_owned(), info: Some(info) }
    }

    fn summary(discovered: &[DiscoveredVoter]) -> String {
        let show = |it: VoterStatus| format!("{} {} {:?}", it.name, it.state, it.behind);
        Vec::from_iter(summarize(discovered).into_iter().map(show)).join(", ")
    }

    #[test]
    fn voter_state_is_derived_from_its_response() {
        let leader = voter(1, "a", |_, health| health.leads = true);
        let late = voter(2, "b", |_, health| (health.follows, health.last_entry) = (true, (1, 7)));
        assert_eq!(
            summary(&[leader.clone(), late]),
            "a leads Some(0), b follows Some(3), c missing None"
        );

        let stopped = voter(2, "b", |_, health| health.has_stopped = true);
        let is_new = |info: &mut VoterInfo, _: &mut _| *info = VoterInfo::default();
        let discovered =
            [voter(1, "a", |_, _| ()), stopped, voter(8, "c", is_new), voter(9, "d", is_new)];
        let expected =
            "a no leader Some(0), b stopped Some(0), c lost its directory None, d no vote None";
        assert_eq!(summary(&discovered), expected);

        let (mut old, mut silent) = (voter(2, "b", |_, _| ()), voter(3, "c", |_, _| ()));
        old.info.iter_mut().for_each(|info| info.health = None);
        silent.info = None;
        assert_eq!(summary(&[leader, old, silent]), "a leads Some(0), b votes None, c silent None");
    }

    #[test]
    fn voter_has_no_vote_when_it_returns_after_a_recovery() {
        let survivor = voter(1, "a", |info, health| {
            info.voters.retain(|id, _| *id == 1);
            (info.expelled, health.leads) = (vec![2, 3], true);
        });
        let returned = voter(2, "b", |info, _| (info.began, info.changed) = (1, 99));
        assert_eq!(summary(&[survivor, returned]), "a leads Some(0), b no vote None");
    }
}
