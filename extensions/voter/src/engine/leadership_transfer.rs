//! Leadership transfer, for a leader that is stopping or being removed from the voters.
//!
//! This module picks the successor, and `openraft` does the rest: it rejects further writes, and
//! asks the successor to start an election once that voter has the whole log. If the successor
//! fails to take over, the leader [is a candidate again](VoterEngine::track_role).

use openraft::async_runtime::WatchReceiver as _;
use tokio::time::timeout;

use crate::engine::VoterEngine;
use crate::peers::directory::discovered_voters;
use crate::peers::network::TRANSFER_TIMEOUT;

impl VoterEngine {
    /// If this voter is the leader, transfers leadership to a voter for which `may_lead` is true.
    /// Returns whether a successor was asked to take over.
    pub(crate) async fn transfer_leadership(&self, may_lead: impl Fn(u64) -> bool) -> bool {
        let Some(successor) = self.find_successor(may_lead) else { return false };

        // A stopping voter accepts no calls, so it would not hear of the successor's election.
        let accepted = self.transfer_accepted.notified();
        if self.raft.trigger().transfer_leader(successor).await.is_err() {
            return false;
        }

        if timeout(TRANSFER_TIMEOUT, accepted).await.is_err() {
            tracing::debug!(
                target: "nebula_voter::leading",
                "the successor has not accepted the leadership; an election follows"
            );
        }
        true
    }

    /// The most up-to-date follower. There are no followers unless this voter is the leader.
    fn find_successor(&self, may_lead: impl Fn(u64) -> bool) -> Option<u64> {
        let discovered = discovered_voters(&self.node);
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?;

        let followers = metrics.membership_config.voter_ids().filter(|id| *id != self.id);
        let suitable = followers.filter(|id| discovered.contains_key(id) && may_lead(*id));
        suitable.max_by_key(|id| matched.get(id).copied().flatten())
    }
}
