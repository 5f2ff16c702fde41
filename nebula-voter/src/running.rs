//! A voter that runs: [`RunningVoter`].

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::engine::VoterEngine;
use crate::exchange::VoterChange;
use crate::voter::check_names;
use crate::{VoterError, Voters};

/// The pause before the state of the voters is looked at again.
const READY_PERIOD: Duration = Duration::from_millis(100);

/// A voter that runs on a node of this process. Dropping this does not stop it: it runs until its node stops.
#[derive(Clone)]
pub struct RunningVoter {
    pub(crate) engine: Arc<VoterEngine>,
}

impl RunningVoter {
    /// The names of the voters, in order. Empty before the first start of all of them.
    pub fn voters(&self) -> Vec<String> {
        let names: BTreeSet<_> = self.engine.voters().into_values().collect();
        names.into_iter().collect()
    }

    /// Whether this voter leads: it grants the locks now.
    pub fn leads(&self) -> bool {
        self.engine.leader().is_ok()
    }

    /// Waits until the voters grant locks, and this one is among them.
    ///
    /// # Errors
    ///
    /// They do not at the end of the timeout. The error says what is missing.
    pub async fn ready(&self, timeout: Duration) -> Result<(), VoterError> {
        let began = Instant::now();
        loop {
            let obstacle = self.engine.obstacle.borrow().clone();
            let reason = match obstacle {
                Some(reason) => reason,
                None => {
                    let left = timeout.saturating_sub(began.elapsed());
                    // Any name will do: whoever leads has to confirm that it still does.
                    match tokio::time::timeout(
                        left,
                        self.engine.node.cluster().leader("nebula.voters"),
                    )
                    .await
                    {
                        Ok(Ok(_)) => return Ok(()),
                        Ok(Err(error)) => error.to_string(),
                        Err(_) => self.engine.not_leading().reason,
                    }
                }
            };
            if began.elapsed() >= timeout {
                return Err(VoterError::NotReady(reason));
            }
            sleep(READY_PERIOD).await;
        }
    }

    /// Lets the node `new` vote in the place of `old`, while everything runs. Start a [`Voter`](crate::Voter) on the
    /// new node first. If a voter has lost its directory, both names are the same.
    ///
    /// ```no_run
    /// # async fn example(voter: nebula_voter::RunningVoter) -> nebula::Result<()> {
    /// voter.replace("db-2", "db-4").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`VoterError::NotChanged`], with the reason, or [`VoterError::Unconfirmed`] if nobody has said in time whether
    /// the voters were changed.
    pub async fn replace(&self, old: &str, new: &str) -> Result<(), VoterError> {
        self.change(VoterChange::Replace { old: old.to_owned(), new: new.to_owned() }).await
    }

    /// Lets exactly these nodes vote from now on, while everything runs: for more voters than before, or fewer. Start a
    /// [`Voter`](crate::Voter) on the new nodes first.
    ///
    /// ```no_run
    /// # async fn example(voter: nebula_voter::RunningVoter) -> nebula::Result<()> {
    /// voter.set_voters(["db-1", "db-2", "db-3"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`VoterError::NotChanged`], with the reason, or [`VoterError::Unconfirmed`] if nobody has said in time whether
    /// the voters were changed. Or the names are as wrong as in [`Voter::among`](crate::Voter::among).
    pub async fn set_voters(
        &self,
        nodes: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), VoterError> {
        let names = check_names(nodes.into_iter().map(Into::into).collect())?;
        self.change(VoterChange::Set(names)).await
    }

    async fn change(&self, change: VoterChange) -> Result<(), VoterError> {
        // This voter may be removed now.
        if let Some(info) = Voters::of(&self.engine.node).change(change).await? {
            self.engine.learn_voters(&info);
        }
        Ok(())
    }
}

impl fmt::Debug for RunningVoter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunningVoter")
            .field("node", &self.engine.node.name())
            .field("voters", &self.voters())
            .field("leads", &self.leads())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use nebula::testing;

    use super::*;
    use crate::Voter;

    const SECOND: Duration = Duration::from_secs(1);
    const NAMES: [&str; 4] = ["db-1", "db-2", "db-3", "db-4"];

    /// All voters are lost a moment after one of them has begun the change.
    #[test]
    fn change_that_was_begun_is_not_said_to_be_refused() {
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
                let change = tokio::spawn(async move { caller.set_voters(NAMES).await });
                // With the log for the new voter, with both groups of voters, and with the new one.
                let groups = |voter: &RunningVoter| {
                    let membership = voter.engine.raft.metrics().borrow().membership_config.clone();
                    let groups = membership.membership().get_joint_config();
                    groups.len() + groups.last().map_or(0, |last| last.len())
                };
                let expected = [4, 6, 5][step];
                while groups(leader) != expected
                    || (step == 0
                        && leader
                            .engine
                            .raft
                            .metrics()
                            .borrow()
                            .replication
                            .iter()
                            .flatten()
                            .count()
                            < 4)
                {
                    sleep(Duration::from_millis(1)).await;
                }
                voters.iter().for_each(|voter| voter.engine.stopped.cancel());
                let refused = change.await.unwrap().unwrap_err();
                assert!(matches!(refused, VoterError::Unconfirmed(_)), "step {step}: {refused}");
            });
        }
    }
}
