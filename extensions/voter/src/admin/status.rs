//! Derives the status of each voter from the reports of all voters.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::cmp::Reverse;
use std::fmt;

use crate::disqualification::Disqualification;
use crate::peers::exchange::VoterInfo;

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
    /// This field and the following ones are `None` if the voter does not respond.
    pub behind: Option<u64>,
    /// The size of the voter's file, in bytes. `None` for an in-memory voter.
    pub file_bytes: Option<u64>,
    /// Free space on that file's disk, in bytes. Available only on Unix.
    pub free_bytes: Option<u64>,
    /// A human-readable reason why the voter has stopped or grants no locks.
    pub problem: Option<String>,
    /// Whether an unfinished membership change adds this voter. The group then needs a majority
    /// both of the voters that are not joining and of those that are not leaving.
    pub is_joining: bool,
    /// Whether an unfinished membership change removes this voter.
    pub is_leaving: bool,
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
    /// Running on a copy of another voter's data directory. The voter is not a member.
    Duplicate,
}

impl VoterState {
    /// Whether the voter is a member of the Raft group, and so counts towards the quorum size.
    pub fn has_vote(self) -> bool {
        !matches!(self, Self::NoVote | Self::Duplicate)
    }

    /// Whether the voter is currently voting.
    pub fn votes(self) -> bool {
        matches!(self, Self::Leads | Self::Follows | Self::NoLeader)
    }
}

impl fmt::Display for VoterState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Leads => "leads",
            Self::Follows => "follows",
            Self::NoLeader => "no leader",
            Self::Missing => "missing",
            Self::Silent => "silent",
            Self::Stopped => "stopped",
            Self::LostDirectory => "lost its directory",
            Self::NoVote => "no vote",
            Self::Duplicate => "duplicate",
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

/// Returns the most authoritative view of the membership: from the oldest group that has a
/// majority, or else the oldest group, and within it the latest change.
pub(crate) fn most_authoritative(discovered: &[DiscoveredVoter]) -> Option<&VoterInfo> {
    let infos = discovered.iter().filter_map(|voter| voter.info.as_ref());
    let is_expelled = |voter| infos.clone().any(|info| VoterInfo::is_expelled_by(voter, info));
    let members = infos
        .clone()
        .filter(|info| !info.voters.is_empty() && !info.is_duplicate && !is_expelled(info));
    let has_majority = |began| {
        members.clone().any(|info| info.began == began && info.has_majority_in(infos.clone()))
    };
    members.clone().max_by_key(|info| {
        // After a restart, a voter does not know its Raft group's creation timestamp.
        let group = (info.began != 0, has_majority(info.began), Reverse(info.began));
        (group, info.changed, info.health.last_entry)
    })
}

/// Returns the status of all voters, sorted by name. Of several voters with one id, all but the
/// first are duplicates.
pub(crate) fn summarize(discovered: &[DiscoveredVoter]) -> Vec<VoterStatus> {
    let group = most_authoritative(discovered).cloned().unwrap_or_default();
    let voters = &group.voters;
    let is_outside = |half: usize, id| {
        voters.contains_key(id) && group.joint.get(half).is_some_and(|ids| !ids.contains(id))
    };
    let is_copy =
        |voter: &DiscoveredVoter| voter.info.as_ref().is_some_and(|info| info.is_duplicate);

    let members = discovered.iter().filter(|voter| voters.contains_key(&voter.id));
    let latest_entry =
        members.filter_map(|voter| Some(voter.info.as_ref()?.health.last_entry)).max();
    let is_discovered =
        |id: &u64| discovered.iter().any(|voter| voter.id == *id && !is_copy(voter));
    let mut absent: Vec<_> = voters.iter().filter(|(id, _)| !is_discovered(id)).collect();

    let mut statuses = Vec::new();
    for (index, voter) in discovered.iter().enumerate() {
        let DiscoveredVoter { id, name, info } = voter;
        let original =
            discovered.iter().take(index).find(|other| other.id == *id && !is_copy(other));
        let lost = absent.iter().position(|(_, absent)| *absent == name);
        let health = info.as_ref().map(|info| &info.health);
        let is_new = info.as_ref().is_some_and(|info| info.voters.is_empty());

        let state = match health {
            _ if is_copy(voter) || original.is_some() => VoterState::Duplicate,
            None if voters.is_empty() || voters.contains_key(id) => VoterState::Silent,
            _ if is_new && lost.is_some() => VoterState::LostDirectory,
            None => VoterState::NoVote,
            Some(_) if !voters.contains_key(id) => VoterState::NoVote,
            Some(health) if health.has_stopped => VoterState::Stopped,
            Some(health) if health.leads => VoterState::Leads,
            Some(health) if health.follows => VoterState::Follows,
            Some(_) => VoterState::NoLeader,
        };

        // A voter that has lost its directory stands in for the absent member with its name.
        let lost = lost.filter(|_| state == VoterState::LostDirectory);
        let member_id = lost.map_or(id, |lost| absent.remove(lost).0);
        let is_member = voters.contains_key(id) && state.has_vote();
        let last_entry = health.filter(|_| is_member).map(|health| health.last_entry);

        let observed_problem = if let Some(original) = original {
            Some(Disqualification::DuplicateOf(original.name.clone()).message(name))
        } else {
            let is_foreign =
                !is_member && info.as_ref().is_some_and(|info| info.is_foreign_to(&group));
            is_foreign.then(|| {
                format!(
                    "{name} has the log of another Raft group; if that group is obsolete, \
                     stop {name}"
                )
            })
        };

        statuses.push(VoterStatus {
            name: name.clone(),
            state,
            behind: latest_entry
                .zip(last_entry)
                .map(|((_, latest_index), (_, index))| latest_index.saturating_sub(index)),
            file_bytes: health.and_then(|health| health.disk.file_bytes),
            free_bytes: health.and_then(|health| health.disk.free_bytes),
            problem: health.and_then(|health| health.problem.clone()).or(observed_problem),
            is_joining: is_outside(0, member_id),
            is_leaving: is_outside(1, member_id),
        });
    }

    statuses.extend(absent.into_iter().map(|(id, name)| VoterStatus {
        name: name.clone(),
        state: VoterState::Missing,
        behind: None,
        file_bytes: None,
        free_bytes: None,
        problem: None,
        is_joining: is_outside(0, id),
        is_leaving: is_outside(1, id),
    }));
    statuses.sort_by(|a, b| a.name.cmp(&b.name));
    statuses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::exchange::VoterHealth;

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
        info.health = health;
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

        let silent = DiscoveredVoter { info: None, ..voter(3, "c", |_, _| ()) };
        assert_eq!(summary(&[leader, silent]), "a leads Some(0), b missing None, c silent None");
    }

    #[test]
    fn voters_of_a_joint_configuration_are_joining_or_leaving() {
        let leader = voter(1, "a", |info, _| info.joint = vec![[1, 2].into(), [1, 3].into()]);
        let changes = summarize(&[leader]).into_iter().map(|it| (it.is_joining, it.is_leaving));
        assert_eq!(Vec::from_iter(changes), [(false, false), (false, true), (true, false)]);
    }

    #[test]
    fn second_voter_with_an_id_is_a_duplicate_even_if_it_does_not_know() {
        let discovered = [voter(1, "a", |_, _| ()), voter(1, "d", |_, _| ())];
        let expected = "a no leader Some(0), b missing None, c missing None, d duplicate None";
        assert_eq!(summary(&discovered), expected);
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
