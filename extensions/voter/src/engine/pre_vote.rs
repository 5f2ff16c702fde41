//! Raft pre-vote: a voter starts an election only if a majority has no contact with a leader and
//! would vote for it.
//!
//! A restarted or partitioned voter would otherwise depose a leader that all other voters follow,
//! and a voter with a shorter log would only disrupt their elections.
//!
//! `openraft` has a pre-vote too, but its timer waits for an election timeout after the leader's
//! lease has expired. With distant voters, that delay would endanger the holders' leases.

use std::collections::BTreeSet;
use std::time::Duration;

use nebula::extend::util::{Discard as _, Mutex};
use openraft::async_runtime::WatchReceiver as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::engine::VoterEngine;
use crate::peers::directory::discovered_voters;
use crate::peers::exchange::{VoterExchangeClient, is_majority};
use crate::raft::types::LogId;

/// A follower considers the leader lost after this long without contact. `openraft` rejects other
/// candidates for the same duration.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between the pre-vote rounds of a voter without a leader.
const PRE_VOTE_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum duration of an uncontested election. After a split vote, the election must be retried.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// When this voter last heard from the leader, or from a candidate that it voted for.
#[derive(Default)]
pub(crate) struct LastLeaderContact(Mutex<Option<Instant>>);

impl LastLeaderContact {
    /// Records a message from the leader, or from a candidate being elected.
    pub(crate) fn renew(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    fn is_recent(&self) -> bool {
        let last = *self.0.lock();
        last.is_some_and(|last| last.elapsed() < LEADER_TIMEOUT)
    }
}

impl VoterEngine {
    /// Whether this voter is the leader, or has recently heard from the leader.
    pub(crate) fn has_leader_contact(&self) -> bool {
        self.leader_contact.is_recent() || self.is_leader()
    }

    /// Whether this voter would vote for a candidate whose log ends with `last_entry`.
    pub(crate) fn would_elect(&self, last_entry: Option<LogId>) -> bool {
        let local_last_entry = self.raft.data_metrics().borrow_watched().last_log;
        self.may_vote() && !self.has_leader_contact() && local_last_entry <= last_entry
    }

    /// Starts an election whenever this voter has no contact with a leader and wins the pre-vote.
    pub(crate) async fn run_elections(&self) {
        loop {
            sleep(PRE_VOTE_INTERVAL).await;
            let may_lead = self.may_vote() && !self.backlog.is_hung();
            let would_win =
                may_lead && !self.has_leader_contact() && self.majority_would_elect().await;

            // This voter may have voted for another candidate in the meantime.
            if would_win && !self.has_leader_contact() {
                // A leader that has lost its majority cannot be a candidate, but can regain that
                // majority with a heartbeat.
                let is_leader = self.raft.metrics().borrow_watched().state.is_leader();
                let triggered = if is_leader {
                    self.raft.trigger().heartbeat().await
                } else {
                    self.raft.trigger().elect(false).await
                };
                triggered.discard("`track_role` reports that Raft stopped");
                sleep(rand::random_range(ELECTION_TIMEOUT..2 * ELECTION_TIMEOUT)).await;
            }
        }
    }

    async fn majority_would_elect(&self) -> bool {
        let membership = self.membership();
        let last_entry = self.raft.data_metrics().borrow_watched().last_log;

        let client = VoterExchangeClient::new(&self.node);
        let mut responses = JoinSet::new();
        for (id, voter) in discovered_voters(&self.node) {
            let is_peer_voter = id != self.id && membership.voter_ids().any(|other| other == id);
            if is_peer_voter {
                let client = client.clone();
                responses.spawn(async move {
                    let would_elect = client.would_elect(last_entry).to(voter.node).no_wait().await;
                    would_elect.unwrap_or(false).then_some(id)
                });
            }
        }

        let mut granted = BTreeSet::from([self.id]);
        // During a membership change, joint consensus has two sets of voters.
        let configs = membership.membership().get_joint_config();
        loop {
            if configs.iter().all(|voters| is_majority(&granted, voters)) {
                return true;
            }
            match responses.join_next().await {
                Some(response) => granted.extend(response.ok().flatten()),
                None => return false,
            }
        }
    }
}
