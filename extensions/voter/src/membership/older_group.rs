//! Resolves a split brain between two Raft groups: the younger group grants no locks while the
//! older group has a leader.
//!
//! A group without a leader grants nothing, so a stale voter that returns does not stop the group
//! that has replaced its own.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use nebula::extend::locks::EXPIRES_AFTER;

use crate::peers::exchange::{VoterInfo, format_names};

/// How long a voter that resumes from a stall may report a leader that it has lost.
const STALE_ROLE_WINDOW: Duration = Duration::from_millis(1500);

/// What a voter has seen of an older group's leader. Times are measured from any fixed instant.
#[derive(Default)]
pub(crate) struct OlderGroup {
    /// The first of the consecutive polls that found a leader.
    led_since: Option<Duration>,
    /// When a leader was last confirmed, and the reason to report.
    confirmed: Option<(Duration, String)>,
}

impl OlderGroup {
    /// Takes the responses of the other voters. Returns why `local` must grant no locks.
    pub(crate) fn update(
        &mut self,
        local: &VoterInfo,
        others: &[&VoterInfo],
        now: Duration,
    ) -> Option<String> {
        let has_majority = |info: &VoterInfo| info.has_majority_in(others.iter().copied());
        let has_leader = |VoterInfo { health, .. }: &VoterInfo| {
            (health.leads || health.follows) && health.problem.is_none()
        };
        // Ignore a group that includes this voter: after a recovery, a survivor learns the earlier
        // creation timestamp (`began`) only when it receives the log.
        let is_older = |info: &VoterInfo| {
            local.began > info.began && info.began > 0 && !info.voters.contains_key(&local.id)
        };

        let older = others.iter().filter(|info| is_older(info) && has_leader(info));
        let older = older.min_by_key(|info| info.began);

        self.led_since = older.map(|_| self.led_since.unwrap_or(now));
        let is_lasting = self.led_since.is_some_and(|since| now >= since + STALE_ROLE_WINDOW);
        if let Some(older) = older.filter(|older| is_lasting || has_majority(older)) {
            let reason = format!(
                "the cluster has an older Raft group with the voters {}, which has a leader; stop \
                 the voters of the group that is obsolete. To join the other group, a voter needs \
                 an empty data directory and `nebula voters add`",
                format_names(&older.voters)
            );
            self.confirmed = Some((now, reason));
        }

        // The older group's holders keep their locks during an election.
        self.confirmed.take_if(|(at, _)| now >= *at + EXPIRES_AFTER);
        self.confirmed.as_ref().map(|(_, reason)| reason.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::exchange::VoterHealth;

    const SECOND: Duration = Duration::from_secs(1);

    /// A voter whose group has the `size` ids from its own on.
    fn voter(id: u64, size: u64, began: u64, leads: bool) -> VoterInfo {
        let voters = (id..id + size).map(|id| (id, id.to_string())).collect();
        let health = VoterHealth { leads, ..VoterHealth::default() };
        VoterInfo { id, voters, began, health, ..VoterInfo::default() }
    }

    #[test]
    fn younger_raft_group_stops() {
        for (local, other, stops) in
            [(7, 5, true), (5, 7, false), (5, 5, false), (0, 5, false), (5, 0, false)]
        {
            let (local, other) = (voter(1, 1, local, true), voter(2, 1, other, true));
            let reason = OlderGroup::default().update(&local, &[&other], SECOND);
            assert_eq!(reason.is_some(), stops, "{local:?} {other:?}");
        }
    }

    #[test]
    fn group_yields_to_a_lasting_leader_until_its_leases_have_expired() {
        let (local, mut group) = (voter(1, 1, 7, true), OlderGroup::default());
        for (second, leads, stops) in [
            (0, false, false),
            (1, true, false),
            (2, false, false),
            (3, true, false),
            (5, true, true),
            (10, false, true),
            (11, false, false),
        ] {
            let reason = group.update(&local, &[&voter(2, 3, 5, leads)], second * SECOND);
            assert_eq!(reason.is_some(), stops, "{second}");
        }
    }
}
