//! What a voter reports of itself and of the absent voters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use openraft::async_runtime::WatchReceiver as _;

use crate::disqualification::Disqualification;
use crate::engine::role::VoterRole;
use crate::engine::{VoterEngine, voter_names};
use crate::peers::directory::discovered_voters;
use crate::peers::exchange::{VoterHealth, VoterInfo, is_majority};

impl VoterEngine {
    /// Returns this voter's `VoterInfo`, without the bootstrap voter list.
    pub(crate) fn describe(&self) -> VoterInfo {
        let (began, expelled, committed) = {
            let state = self.state.borrow();
            (state.table.token_base(), state.table.expelled().to_vec(), *state.membership.log_id())
        };
        let expelled = match self.disqualification.get() {
            // Tells the expelled voters that have not reached the survivors.
            Some(Disqualification::Expelled(ids)) => ids.clone(),
            _ => expelled,
        };

        let membership = self.membership();
        let changed = committed.filter(|committed| Some(*committed) == *membership.log_id());
        let configs = membership.membership().get_joint_config();
        VoterInfo {
            id: self.id,
            among: Vec::new(),
            voters: voter_names(&membership),
            began,
            changed: changed.map_or(0, |entry| entry.index),
            expelled,
            health: self.health(),
            joint: if configs.len() > 1 { configs.clone() } else { Vec::new() },
            logged_began: self.logged_began,
            is_starting: self.is_starting.load(Ordering::Acquire),
            is_duplicate: self.is_duplicate(),
            is_stopping: self.is_stopping.load(Ordering::SeqCst),
        }
    }

    pub(crate) fn health(&self) -> VoterHealth {
        let last_entry = self.raft.data_metrics().borrow_watched().last_log;
        let is_just_initialized =
            !self.was_initialized.load(Ordering::Acquire) && last_entry.is_some();
        let unavailable_reason =
            self.unavailable_reason.borrow().clone().filter(|_| !is_just_initialized);
        let role = self.role.borrow().clone();

        VoterHealth {
            leads: matches!(role, VoterRole::Leader(_)) && unavailable_reason.is_none(),
            follows: matches!(role, VoterRole::Follower(_)) && self.has_leader_contact(),
            has_stopped: self.failure.get().is_some(),
            problem: self.failure.get().cloned().or(unavailable_reason),
            last_entry: last_entry.map_or((0, 0), |entry| (entry.leader_id.term, entry.index)),
            disk: *self.disk_usage.borrow(),
        }
    }

    /// Returns the `voters` that are not voting, by name. The value is the failure reason for a
    /// stopped voter, and `None` for a voter that is missing from the service directory.
    pub(crate) fn absent_voters<'v>(
        &self,
        voters: &'v BTreeMap<u64, String>,
    ) -> BTreeMap<&'v str, Option<String>> {
        let discovered = discovered_voters(&self.node);
        let mut failures = self.peer_failures.borrow().clone();
        failures.extend(self.failure.get().map(|reason| (self.id, reason.clone())));

        let absent = voters.iter().filter_map(|(id, name)| {
            if discovered.contains_key(id) {
                Some((name.as_str(), Some(failures.remove(id)?)))
            } else {
                Some((name.as_str(), None))
            }
        });
        absent.collect()
    }

    /// The sets of voters that each need a majority: two during joint consensus, otherwise one.
    fn configs(&self) -> Vec<BTreeMap<u64, String>> {
        let voters = self.voters();
        let membership = self.membership();
        let configs = membership.membership().get_joint_config();
        if configs.len() < 2 || voters != voter_names(&membership) {
            return vec![voters];
        }

        let members = |ids: &BTreeSet<u64>| {
            voters.clone().into_iter().filter(|(id, _)| ids.contains(id)).collect()
        };
        configs.iter().map(members).collect()
    }

    /// Whether these voters could elect a leader without the others.
    pub(crate) fn is_quorum(&self, ids: &BTreeSet<u64>) -> bool {
        self.configs().into_iter().all(|voters| is_majority(ids, &voters.into_keys().collect()))
    }

    /// Describes which voters are not voting.
    pub(crate) fn describe_missing_voters(&self) -> String {
        let lacks_majority =
            |voters: &BTreeMap<_, _>| 2 * self.absent_voters(voters).len() >= voters.len();
        let Some(voters) = self.configs().into_iter().find(lacks_majority) else {
            return "a leader election is in progress".to_owned();
        };

        let absent = self.absent_voters(&voters);
        let majority = voters.len() / 2 + 1;
        let mut message =
            format!("a majority of {majority} of {} voters must be connected", voters.len());

        let unreachable =
            absent.iter().filter(|(_, reason)| reason.is_none()).map(|(name, _)| *name);
        let unreachable = Vec::from_iter(unreachable).join(", ");
        if !unreachable.is_empty() {
            message += &format!(", but {} cannot reach {unreachable}", self.node.name());
        }
        for (name, reason) in absent {
            message.extend(reason.map(|reason| format!("; {name} is not voting: {reason}")));
        }
        message
    }
}
