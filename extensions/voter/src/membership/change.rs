//! Online Raft membership changes, applied completely or not at all.
//!
//! Unless all majorities of the old and the new voters overlap, `openraft` uses joint consensus:
//! between its two steps, it needs a majority of both the old and the new voters, and cannot turn
//! back without them. The leader therefore first proves that a majority of the new voters is live.
//! A new voter catches up on the whole log as a learner, and is removed again if that takes too
//! long. If the leader is lost between the steps, the next leader [rolls
//! back](VoterEngine::reconcile_periodically) to the old voters, and the caller retries the change
//! on that leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nebula::extend::util::Discard as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, RaftMetrics};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::engine::VoterEngine;
use crate::peers::directory::{announced_id, describe_voters, discovered_voters, voter_id_on_node};
use crate::peers::exchange::{
    ChangeRefused, EARLY_REJECTION_WINDOW, VoterChange, format_names, is_majority,
};
use crate::raft::types::{Batch, VoterTypes};

/// Timeout for new voters to catch up on the log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// A voter counts as live if it was fully caught up within this time.
const LIVENESS_WINDOW: Duration = Duration::from_secs(1);
/// How often the leader tries to prove that a majority of the new voters is live.
const LIVENESS_ATTEMPTS: usize = 3;
/// Rejections that leave open whether an earlier attempt takes effect.
pub(crate) const IN_PROGRESS: &str = "another membership change is in progress";
pub(crate) const UNRESPONSIVE: &str = "a majority of the voters is unresponsive";
/// Timeout for a membership correction, which is retried later.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the leader checks whether the membership needs correcting.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);

/// Voter names by id.
type VoterNames = BTreeMap<u64, String>;

/// Changes the Raft membership. Must run on the leader, and is safe to retry after a failure.
pub(crate) async fn change_voters(
    engine: &Arc<VoterEngine>,
    change: VoterChange,
) -> Result<(), ChangeRefused> {
    let leader = engine.leader().map_err(|_| ChangeRefused::NotLeading)?;
    let started_at = Instant::now();
    let runtime = engine.node.runtime();
    let engine = Arc::clone(engine);

    // Spawned because the change has several steps, and the caller may be cancelled between them.
    let change = runtime.spawn(async move {
        tokio::select! {
            changed = engine.change(&change) => changed,
            // `openraft` may never respond after leadership is lost.
            () = engine.lost_leadership(leader) => Err(ChangeRefused::NotLeading),
        }
    });

    let changed = change.await.unwrap_or(Err(ChangeRefused::NotLeading));
    if changed == Err(ChangeRefused::NotLeading) {
        // Delay the rejection, so that the caller treats the outcome as unknown: the change may
        // still take effect under the next leader.
        sleep_until(started_at + EARLY_REJECTION_WINDOW).await;
    }
    changed
}

impl VoterEngine {
    async fn change(&self, change: &VoterChange) -> Result<(), ChangeRefused> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let Ok(_membership_guard) = timeout_at(deadline, self.membership_lock.lock()).await else {
            return Err(failed(IN_PROGRESS));
        };

        self.reconcile_membership().await?;
        let current = self.voters();
        if !current.contains_key(&self.id) {
            // This voter led the change that removed it, and briefly remains leader.
            return Err(ChangeRefused::NotLeading);
        }

        let running_voter_id = |name: &str| voter_id_on_node(&self.node, name);
        let new = new_voters(&current, change, running_voter_id).map_err(ChangeRefused::Failed)?;
        if new.keys().eq(current.keys()) {
            return Ok(());
        }

        let added: VoterNames =
            new.clone().into_iter().filter(|(id, _)| !current.contains_key(id)).collect();
        // Checked before the transfer too, so that a rejected change disturbs no leader.
        self.prove_majority(&new, &added).await?;
        let is_leaving = !new.contains_key(&self.id);
        if is_leaving && self.transfer_leadership(|id| new.contains_key(&id)).await {
            return Err(ChangeRefused::NotLeading);
        }

        let expelled = self.state.borrow().table.expelled().to_vec();
        if let Some((_, name)) = added.iter().find(|(id, _)| expelled.contains(id)) {
            return Err(failed(format!(
                "{name} was expelled in a recovery; start it with an empty data directory"
            )));
        }

        let caught_up =
            timeout_at(deadline, self.catch_up_learners(&added)).await.unwrap_or_else(|_| {
                let names = Vec::from_iter(added.values().map(String::as_str)).join(", ");
                Err(failed(format!(
                    "{names} did not catch up on the log within {CATCH_UP_TIMEOUT:?}"
                )))
            });
        let is_safe = match caught_up {
            Ok(()) if !added.is_empty() => self.prove_majority(&new, &VoterNames::new()).await,
            caught_up => caught_up,
        };
        if let Err(rejection) = is_safe {
            self.reconcile_membership().await.discard("the leader removes the learners later");
            return Err(rejection);
        }

        let changed = self.raft.change_membership(new.into_keys().collect::<BTreeSet<_>>(), false);
        changed.await.map_err(to_rejection)?;
        Ok(())
    }

    /// Fails unless a majority of `new` is live, counting `assumed`.
    async fn prove_majority(
        &self,
        new: &VoterNames,
        assumed: &VoterNames,
    ) -> Result<(), ChangeRefused> {
        let ids = new.keys().copied().collect();
        let assumed = assumed.keys().copied().collect();
        let is_enough = |live: &BTreeSet<u64>| is_majority(&(live | &assumed), &ids);
        let mut live = BTreeSet::new();
        for _ in 0..LIVENESS_ATTEMPTS {
            live = self.live_voters(is_enough).await?;
            if is_enough(&live) {
                return Ok(());
            }
        }

        let absent = new.iter().filter(|(id, _)| !live.contains(id) && !assumed.contains(id));
        Err(failed(format!(
            "the new voters would have no majority without {}; start or remove those first",
            Vec::from_iter(absent.map(|(_, name)| name.as_str())).join(", ")
        )))
    }

    /// Writes a no-op entry, and returns the voters and learners that have replicated it once they
    /// are enough, or after [`LIVENESS_WINDOW`].
    async fn live_voters(
        &self,
        is_enough: impl Fn(&BTreeSet<u64>) -> bool + Sync,
    ) -> Result<BTreeSet<u64>, ChangeRefused> {
        let entry = self.raft.client_write(Batch::default()).await.map_err(to_rejection)?;
        let live = |metrics: &RaftMetrics<VoterTypes>| -> BTreeSet<u64> {
            let matched = metrics.replication.iter().flatten();
            let has_entry = matched.filter(|(_, last)| **last >= Some(entry.log_id));
            has_entry.map(|(id, _)| *id).chain([self.id]).collect()
        };
        let mut metrics = self.raft.metrics();
        timeout(LIVENESS_WINDOW, metrics.wait_until(|metrics| is_enough(&live(metrics))))
            .await
            .discard("the caller checks the voters that have responded");
        Ok(live(&metrics.borrow_watched()))
    }

    /// Adds the new voters as learners, and returns when all of them are caught up at the same
    /// time.
    async fn catch_up_learners(&self, added: &VoterNames) -> Result<(), ChangeRefused> {
        for (id, name) in added {
            self.reject_foreign_log(*id, name).await?;
            let learner = self.raft.add_learner(*id, name.clone(), false);
            learner.await.map_err(to_rejection)?;
        }
        let has_all = |live: &BTreeSet<u64>| added.keys().all(|id| live.contains(id));
        while !added.is_empty() && !has_all(&self.live_voters(has_all).await?) {}
        Ok(())
    }

    /// Fails if the voter belongs to another group, because Raft would mix the two histories.
    async fn reject_foreign_log(&self, id: u64, name: &str) -> Result<(), ChangeRefused> {
        loop {
            let found = describe_voters(&self.node, RECONCILE_TIMEOUT, |voter| {
                announced_id(voter) == Some(id)
            });
            match found.await.into_iter().find_map(|(_, info)| info) {
                Some(info) if info.is_foreign_to(&self.describe()) => {
                    return Err(failed(format!(
                        "{name} has the log of another Raft group; if that group is obsolete, \
                         start {name} with an empty data directory"
                    )));
                }
                Some(_) => return Ok(()),
                None => sleep(RECONCILE_INTERVAL).await,
            }
        }
    }

    /// While this voter is the leader, rolls back unfinished membership changes and updates the
    /// names of voters whose data directory has moved to another node.
    pub(crate) async fn reconcile_periodically(&self) {
        loop {
            if self.leader().is_ok()
                && let Ok(_membership_guard) = self.membership_lock.try_lock()
                && let Err(error) = self.reconcile_membership().await
            {
                tracing::debug!(
                    target: "nebula_voter::change",
                    %error,
                    "cannot correct Raft membership; retrying"
                );
            }
            sleep(RECONCILE_INTERVAL).await;
        }
    }

    /// Must not be called concurrently with another membership change.
    async fn reconcile_membership(&self) -> Result<(), ChangeRefused> {
        let membership =
            self.raft.metrics().borrow_watched().membership_config.membership().clone();
        // There are two configurations during joint consensus, and none before bootstrap.
        let Some(voters) = membership.get_joint_config().first() else { return Ok(()) };
        let is_changing = membership.get_joint_config().len() > 1;
        if !voters.contains(&self.id) {
            // This voter briefly remains the leader, although it has been removed or belongs only
            // to the new configuration.
            return if is_changing && self.transfer_leadership(|id| voters.contains(&id)).await {
                Err(ChangeRefused::NotLeading)
            } else {
                Ok(())
            };
        }

        let mut corrections = Vec::new();
        if is_changing {
            corrections.push(ChangeMembers::ReplaceAllVoters(voters.clone()));
        }
        let learners = BTreeSet::from_iter(membership.non_write_voter_ids());
        if !learners.is_empty() {
            corrections.push(ChangeMembers::RemoveNodes(learners));
        }

        let discovered = discovered_voters(&self.node);
        let new_name = |id: &u64| {
            let name = &*discovered.get(id)?.node_name;
            (membership.get_node(id)? != name).then(|| (*id, name.to_owned()))
        };
        let renamed: VoterNames = voters.iter().filter_map(new_name).collect();
        if !renamed.is_empty() {
            corrections.push(ChangeMembers::SetNodes(renamed));
        }

        for correction in corrections {
            match timeout(RECONCILE_TIMEOUT, self.raft.change_membership(correction, false)).await {
                Ok(corrected) => drop(corrected.map_err(to_rejection)?),
                Err(_) => return Err(failed(UNRESPONSIVE)),
            }
        }
        if is_changing {
            tracing::warn!(
                target: "nebula_voter::change",
                "rolled back unfinished membership change"
            );
        }
        Ok(())
    }
}

fn failed(reason: impl Into<String>) -> ChangeRefused {
    ChangeRefused::Failed(reason.into())
}

fn to_rejection(error: RaftError<VoterTypes, ClientWriteError<VoterTypes>>) -> ChangeRefused {
    match error {
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            failed(error.to_string())
        }
        // This voter is no longer the leader, or has stopped.
        _ => ChangeRefused::NotLeading,
    }
}

/// Returns the voters after a change. `running_voter_id` returns the id of the voter currently
/// running on a node.
fn new_voters(
    current: &VoterNames,
    change: &VoterChange,
    running_voter_id: impl Fn(&str) -> Option<u64>,
) -> Result<VoterNames, String> {
    let not_running = |name: &str| format!("no voter is running on {name}; start one there first");
    match change {
        VoterChange::Replace { old, new } => {
            let new_id = running_voter_id(new).ok_or_else(|| not_running(new))?;
            let is_replaced = |id: u64, name: &str| name == old && id != new_id;
            // An earlier attempt may have succeeded.
            if !current.iter().any(|(id, name)| is_replaced(*id, name))
                && !current.contains_key(&new_id)
            {
                return Err(format!("{old} is not among the voters {}", format_names(current)));
            }

            let remaining = current.iter().filter(|(id, name)| !is_replaced(**id, name));
            let remaining = remaining.map(|(id, name)| (*id, name.clone()));
            Ok(remaining.chain([(new_id, new.clone())]).collect())
        }
        VoterChange::Set(names) => {
            let member_id =
                |name: &str| current.iter().find(|(_, other)| *other == name).map(|(id, _)| *id);
            let voter = |name: &String| {
                // A voter that is down remains a member.
                let id = running_voter_id(name)
                    .or_else(|| member_id(name))
                    .ok_or_else(|| not_running(name))?;
                Ok((id, name.clone()))
            };
            names.iter().map(voter).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_are_replaced_and_set_by_name() {
        let voters = |all: &[(u64, &str)]| -> VoterNames {
            all.iter().map(|(id, name)| (*id, name.to_string())).collect()
        };
        let current = voters(&[(1, "a"), (2, "b"), (3, "c")]);
        // `b` has lost its file, and `c` is down.
        let running_voter_id = |name: &str| match name {
            "a" => Some(1),
            "b" => Some(5),
            "d" => Some(4),
            _ => None,
        };
        let replace = |old: &str, new: &str| {
            let change = VoterChange::Replace { old: old.to_owned(), new: new.to_owned() };
            new_voters(&current, &change, running_voter_id)
        };
        let set = |names: &[&str]| {
            let names = names.iter().map(ToString::to_string).collect();
            new_voters(&current, &VoterChange::Set(names), running_voter_id)
        };
        assert_eq!(replace("c", "d"), Ok(voters(&[(1, "a"), (2, "b"), (4, "d")])));
        assert_eq!(replace("b", "b"), Ok(voters(&[(1, "a"), (5, "b"), (3, "c")])));
        assert_eq!(replace("a", "a"), Ok(current.clone()));
        assert_eq!(replace("x", "d"), Err("x is not among the voters a, b, c".to_owned()));
        let missing = Err("no voter is running on x; start one there first".to_owned());
        assert_eq!((replace("a", "x"), set(&["a", "x"])), (missing.clone(), missing));
        assert_eq!(set(&["a", "c", "d"]), Ok(voters(&[(1, "a"), (3, "c"), (4, "d")])));
        assert_eq!(set(&["a", "b", "c"]), Ok(voters(&[(1, "a"), (5, "b"), (3, "c")])));
    }
}
