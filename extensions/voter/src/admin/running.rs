//! The handle of a voter in this process: [`RunningVoter`].

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::voters::{Voters, check_names};
use crate::engine::VoterEngine;
use crate::error::VoterError;
use crate::peers::exchange::VoterChange;

/// Interval for polling the state of the voters.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Handle to a voter on a node of this process. Dropping the handle does not stop the voter, which
/// runs until its node stops.
#[derive(Clone)]
pub struct RunningVoter {
    pub(crate) engine: Arc<VoterEngine>,
}

impl RunningVoter {
    /// Returns the sorted names of the voters. Empty until all voters have started for the first
    /// time.
    pub fn voters(&self) -> Vec<String> {
        let names: BTreeSet<_> = self.engine.voters().into_values().collect();
        names.into_iter().collect()
    }

    /// Returns whether this voter is the leader and currently grants locks.
    pub fn leads(&self) -> bool {
        self.engine.leader().is_ok()
    }

    /// Waits until the voters can grant locks and this voter is one of them.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if `timeout` expires first. The error says what is missing.
    pub async fn ready(&self, timeout: Duration) -> Result<(), VoterError> {
        let started_at = Instant::now();
        loop {
            let unavailable_reason = self.engine.unavailable_reason.borrow().clone();
            let reason = match unavailable_reason {
                Some(reason) => reason,
                None if !self.engine.may_vote() => {
                    "the voter is checking that no other node uses its id".to_owned()
                }
                None => {
                    let remaining = timeout.saturating_sub(started_at.elapsed());
                    // Any name works, because the lookup makes the leader confirm its leadership.
                    let lookup = self.engine.node.cluster().leader("nebula.voters");
                    match tokio::time::timeout(remaining, lookup).await {
                        Ok(Ok(_)) => return Ok(()),
                        Ok(Err(error)) => error.to_string(),
                        Err(_) => self.engine.not_leader_error().reason,
                    }
                }
            };
            if started_at.elapsed() >= timeout {
                return Err(VoterError::NotReady(reason));
            }
            sleep(READY_POLL_INTERVAL).await;
        }
    }

    /// Replaces the voter `old` with the node `new`, while the cluster keeps running.
    ///
    /// Start a [`Voter`](crate::Voter) on the new node first. If a voter has lost its data
    /// directory, pass its name as both `old` and `new`.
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
    /// Returns [`VoterError::NotChanged`] with the reason, or [`VoterError::Unconfirmed`] if the
    /// outcome was not confirmed in time.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the leader finishes or rolls back a change that it has begun.
    pub async fn replace(&self, old: &str, new: &str) -> Result<(), VoterError> {
        self.change(VoterChange::Replace { old: old.to_owned(), new: new.to_owned() }).await
    }

    /// Sets the voters to exactly `nodes`, while the cluster keeps running.
    ///
    /// Use this to add or remove voters. Start a [`Voter`](crate::Voter) on the new nodes first.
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
    /// Returns [`VoterError::NotChanged`] with the reason, or [`VoterError::Unconfirmed`] if the
    /// outcome was not confirmed in time. Also fails if the list is empty, or invalid as for
    /// [`Voter::among`](crate::Voter::among).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the leader finishes or rolls back a change that it has begun.
    pub async fn set_voters(
        &self,
        nodes: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), VoterError> {
        let names = check_names(nodes.into_iter().map(Into::into).collect())?;
        self.change(VoterChange::Set(names)).await
    }

    async fn change(&self, change: VoterChange) -> Result<(), VoterError> {
        // Adopt the leader's view, because the change may have removed this voter.
        if let Some(info) = Voters::of(&self.engine.node).change(change).await? {
            self.engine.adopt_membership(&info);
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
