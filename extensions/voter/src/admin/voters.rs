//! Voter status and membership changes, from any node: [`Voters`].

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use nebula::call::Executed;
use nebula::extend::NodeExt as _;
use nebula::trust::access::Permission;
use nebula::{CallError, Node};
use tokio::time::{Instant, sleep};

use crate::admin::status::{
    DiscoveredVoter, VoterState, VoterStatus, most_authoritative, summarize,
};
use crate::error::VoterError;
use crate::membership::change::{IN_PROGRESS, UNRESPONSIVE};
use crate::peers::directory::{announced_id, describe_voters, discovered_voters};
use crate::peers::exchange::{
    ChangeRefused, EARLY_REJECTION_WINDOW, SERVICE, VoterChange, VoterExchangeClient, VoterInfo,
};

/// Maximum number of voters.
const MAX_VOTERS: usize = 7;
/// Delay before retrying a request to the voters.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout for a voter's status response.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for finding the leader during a membership change. `CHANGE_TIMEOUT` limits all attempts
/// together.
const FIND_LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Admin handle for the Raft voters of a cluster, as used by the `nebula voters` command. The node
/// need not be a voter, and may be hidden.
///
/// Membership changes are atomic, and are rejected unless a majority of the new set is live. New
/// voters are promoted once all of them have caught up, and the change fails if that takes more
/// than 30 s. If the leader is lost meanwhile, the change is rolled back and retried.
///
/// ```no_run
/// use nebula_voter::{VoterState, Voters};
///
/// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
/// let voters = Voters::of(node);
/// for voter in voters.status().await {
///     if voter.state == VoterState::LostDirectory {
///         voters.replace(&voter.name, &voter.name).await?;
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Voters {
    node: Node,
}

impl Voters {
    /// Returns a handle for the voters of `node`'s cluster.
    pub fn of(node: &Node) -> Self {
        Self { node: node.clone() }
    }

    /// Queries the status of all voters, waiting at most 4 s.
    ///
    /// The result is sorted by name, and includes missing voters and non-voting ones. It is empty
    /// if no voter is running.
    ///
    /// This method is cancel safe.
    pub async fn status(&self) -> Vec<VoterStatus> {
        summarize(&self.query_all().await)
    }

    /// Replaces the voter `old` with the node `new`, while the cluster keeps running.
    ///
    /// Start a [`Voter`](crate::Voter) on the new node first. If a voter has lost its data
    /// directory, pass its name as both `old` and `new`.
    ///
    /// # Errors
    ///
    /// Returns [`VoterError::NotChanged`] with the reason, or [`VoterError::Unconfirmed`] if the
    /// outcome was not confirmed in time.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the leader finishes or rolls back a change that it has begun.
    pub async fn replace(&self, old: &str, new: &str) -> Result<(), VoterError> {
        let change = VoterChange::Replace { old: old.to_owned(), new: new.to_owned() };
        self.change(change).await.map(drop)
    }

    /// Sets the voters to exactly `nodes`, while the cluster keeps running.
    ///
    /// Use this to add or remove voters. Start a [`Voter`](crate::Voter) on the new nodes first.
    ///
    /// # Errors
    ///
    /// As for [`replace`](Self::replace). Also fails if the list is empty, or invalid as for
    /// [`Voter::among`](crate::Voter::among).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the leader finishes or rolls back a change that it has begun.
    pub async fn set(
        &self,
        nodes: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), VoterError> {
        let names = check_names(nodes.into_iter().map(Into::into).collect())?;
        self.change(VoterChange::Set(names)).await.map(drop)
    }

    /// Lets the surviving voters continue alone after a majority is **permanently lost**, and
    /// returns their sorted names. Takes about six seconds.
    ///
    /// Afterwards, all locks are free, and fencing tokens keep increasing if the recovering
    /// machine's clock is correct. A periodic job may repeat its last run. The lost voters can
    /// rejoin only with empty data directories.
    ///
    /// If those voters are merely partitioned and still form a majority, **both groups grant the
    /// same locks** until they reconnect, and fencing tokens do not show which holder is the later
    /// one.
    ///
    /// # Errors
    ///
    /// Returns [`VoterError::NotChanged`] if there is a leader or a majority, or if no surviving
    /// voter responds. Returns [`VoterError::Unconfirmed`] if the response is lost.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the recovery, unless it has already taken effect.
    pub async fn recover(&self) -> Result<Vec<String>, VoterError> {
        let discovered = self.query_all().await;
        let mut status = summarize(&discovered).into_iter();
        if let Some(leader) = status.find(|voter| voter.state == VoterState::Leads) {
            let reason =
                format!("{} is the leader; remove or replace voters as usual", leader.name);
            return Err(VoterError::NotChanged(reason));
        }

        let voters =
            most_authoritative(&discovered).map(|info| info.voters.clone()).unwrap_or_default();
        let is_survivor =
            |info: &&VoterInfo| voters.contains_key(&info.id) && !info.health.has_stopped;
        let survivors: Vec<_> =
            discovered.iter().filter_map(|voter| voter.info.as_ref()).filter(is_survivor).collect();

        let most_up_to_date = survivors.iter().map(|info| (info.health.last_entry, info.id)).max();
        let instances = discovered_voters(&self.node);
        let Some(target) = most_up_to_date.and_then(|(_, id)| instances.get(&id)) else {
            let reason = "no voter eligible for recovery responded: it must have its data \
             directory and free disk space";
            return Err(VoterError::NotChanged(reason.to_owned()));
        };

        self.authorize_if_local(target, "recover")?;
        let survivor_ids: BTreeSet<_> = survivors.iter().map(|info| info.id).collect();
        let client = VoterExchangeClient::new(&self.node);
        match client.recover(survivor_ids.clone()).to(target.node).no_wait().await {
            Ok(()) => {
                let mut names =
                    Vec::from_iter(survivor_ids.iter().filter_map(|id| voters.get(id).cloned()));
                names.sort();
                Ok(names)
            }
            Err(error)
                if matches!(error, CallError::App(_)) || error.executed() == Executed::No =>
            {
                Err(VoterError::NotChanged(error.to_string()))
            }
            Err(error) => Err(VoterError::Unconfirmed(error.to_string())),
        }
    }

    /// Local calls bypass the access policy, but the result must not depend on who is the leader.
    fn authorize_if_local(
        &self,
        voter: &nebula::nodes::ServiceInstance,
        method: &str,
    ) -> Result<(), VoterError> {
        if !voter.local {
            return Ok(());
        }
        let authorized =
            self.node.access().authorize(voter.node, Permission::Administer(SERVICE, method));
        authorized.map_err(|denial| VoterError::NotChanged(denial.to_string()))
    }

    /// Of several nodes with one id, the one that votes comes first.
    async fn query_all(&self) -> Vec<DiscoveredVoter> {
        let mut found = describe_voters(&self.node, STATUS_TIMEOUT, |_| true).await;
        found.sort_by_key(|(voter, info)| match info {
            Some(info) => (false, info.health.has_stopped, Some(voter.started), None),
            None => (true, false, None, Some(Reverse(voter.started))),
        });

        let mut ids = BTreeSet::new();
        let discovered = found.into_iter().filter_map(|(voter, info)| {
            let id = info.as_ref().map(|info| info.id).or_else(|| announced_id(&voter))?;
            // Just after a restart, a voter's old node may still be listed.
            let is_duplicate = info.as_ref().is_some_and(|info| info.is_duplicate);
            let is_relevant = is_duplicate || ids.insert(id) || info.is_some();
            is_relevant.then_some(DiscoveredVoter { id, name: voter.node_name, info })
        });
        discovered.collect()
    }

    /// Changes the membership, and returns the leader's resulting view if the leader reports one.
    pub(crate) async fn change(
        &self,
        change: VoterChange,
    ) -> Result<Option<VoterInfo>, VoterError> {
        let client = VoterExchangeClient::new(&self.node);
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let mut leaderless_since = Instant::now();
        let mut reason = "no Raft leader".to_owned();
        let mut may_have_run = false;

        while leaderless_since.elapsed() < FIND_LEADER_TIMEOUT && Instant::now() < deadline {
            // Only the leader acts on the request.
            for voter in self.node.cluster().instances(SERVICE) {
                self.authorize_if_local(&voter, "change")?;
                let sent_at = Instant::now();
                let remaining = deadline.saturating_duration_since(sent_at);
                let call = client.change(change.clone()).to(voter.node).no_wait();

                match call.timeout(remaining).await {
                    Ok(()) => return Ok(client.describe().to(voter.node).no_wait().await.ok()),
                    Err(CallError::App(ChangeRefused::NotLeading)) => {
                        if sent_at.elapsed() >= EARLY_REJECTION_WINDOW {
                            leaderless_since = Instant::now();
                            may_have_run = true;
                        }
                    }
                    Err(CallError::App(ChangeRefused::Failed(reason)))
                        if may_have_run && [IN_PROGRESS, UNRESPONSIVE].contains(&&*reason) =>
                    {
                        return Err(VoterError::Unconfirmed(reason));
                    }
                    Err(CallError::App(rejection)) => {
                        return Err(VoterError::NotChanged(rejection.to_string()));
                    }
                    Err(error @ CallError::Denied(_)) if !may_have_run => {
                        return Err(VoterError::NotChanged(error.to_string()));
                    }
                    Err(error) => {
                        if error.executed() != Executed::No {
                            // That voter may have been the leader until now, and an election takes
                            // a while.
                            leaderless_since = Instant::now();
                            may_have_run = true;
                        }
                        reason = error.to_string();
                    }
                }
            }
            sleep(RETRY_DELAY).await;
        }
        Err(if may_have_run {
            VoterError::Unconfirmed(reason)
        } else {
            VoterError::NotChanged(reason)
        })
    }
}

/// Validates the voter names, and returns them sorted.
pub(crate) fn check_names(mut names: Vec<String>) -> Result<Vec<String>, VoterError> {
    names.sort();
    if let Some([name, _]) = names.array_windows().find(|[a, b]| a == b) {
        return Err(VoterError::NamedTwice(name.clone()));
    }

    let count = names.len();
    if count == 0 {
        return Err(VoterError::NoNames);
    }
    if count > MAX_VOTERS {
        return Err(VoterError::TooMany(count));
    }
    if count.is_multiple_of(2) {
        tracing::warn!(
            target: "nebula_voter::voter",
            "{count} voters tolerate no more failures than {}; add or remove one voter",
            count - 1
        );
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use nebula::testing;
    use openraft::async_runtime::WatchReceiver as _;

    use super::*;
    use crate::Voter;

    const SECOND: Duration = Duration::from_secs(1);
    const NAMES: [&str; 4] = ["db-1", "db-2", "db-3", "db-4"];

    /// All voters are lost just after one of them has started the change.
    #[test]
    fn started_change_is_not_reported_as_rejected() {
        for (seed, step) in [(1, 0), (2, 1), (3, 2)] {
            testing::run(seed, async |mut cluster| {
                let (mut nodes, mut voters) = (Vec::new(), Vec::new());
                for name in NAMES {
                    let node = cluster.node(name).start().await;
                    let among = if name == "db-4" { &NAMES[..] } else { &NAMES[..3] };
                    let voter = Voter::in_memory().among(among.iter().copied());
                    voters.push(voter.start_on(&node).await.unwrap());
                    nodes.push(node);
                }
                voters[0].ready(30 * SECOND).await.unwrap();
                sleep(2 * SECOND).await;
                cluster.everywhere().delay(Duration::from_millis(20));
                let leader = voters.iter().find(|voter| voter.leads()).unwrap();
                let caller = voters[3].clone();
                let follower = voters.iter().position(|voter| !voter.leads()).unwrap();
                let change =
                    tokio::spawn(async move { caller.replace(NAMES[follower], "db-4").await });

                // The three phases: the new voter as a learner, joint consensus, and the final
                // configuration.
                let phase = || {
                    let membership =
                        leader.engine.raft.metrics().borrow_watched().membership_config.clone();
                    let membership = membership.membership();
                    let new_id = voters[3].engine.id;
                    membership.get_node(&new_id)?;
                    Some(match membership.get_joint_config().as_slice() {
                        [ids] if ids.contains(&new_id) => 2,
                        [_] => 0,
                        _ => 1,
                    })
                };
                while phase() != Some(step) {
                    sleep(Duration::from_millis(1)).await;
                }
                voters.iter().for_each(|voter| voter.engine.stopped.cancel());
                let rejection = change.await.unwrap().unwrap_err();
                assert_matches!(rejection, VoterError::Unconfirmed(_), "step {step}: {rejection}");
            });
        }
    }
}
