//! Leadership transfer, for a leader that is stopping or being removed from the voters.
//!
//! `openraft` 0.9 does not support this: for one second after the leader's last message, a voter
//! rejects all other candidates. The leader therefore notifies all voters that its successor is a
//! candidate in the next term. This releases them from the leader lease but grants no authority:
//! the successor must still win a normal election, with a log that contains all committed entries.
//!
//! The message is an empty snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use macula::discard::Discard as _;
use nebula::nodes::ServiceInstance;
use openraft::{RaftMetrics, Vote};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::directory::discovered_voters;
use crate::engine::VoterEngine;
use crate::exchange::{self, VoterExchangeClient};

/// Timeout for each step: finishing in-flight writes, and waiting for the other voters' responses.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

impl VoterEngine {
    /// If this voter is the leader, transfers leadership to a voter for which `may_lead` is true.
    /// Returns whether a successor was asked to take over.
    pub(crate) async fn transfer_leadership(&self, may_lead: impl Fn(u64) -> bool) -> bool {
        let discovered = discovered_voters(&self.node);
        let is_suitable = |id| discovered.contains_key(&id) && may_lead(id);
        // Finds the most up-to-date follower and its last log index. There are no followers unless
        // this voter is the leader.
        let find_successor = |metrics: &RaftMetrics<u64, String>| {
            let is_voter = |id| metrics.membership_config.voter_ids().any(|voter| voter == id);
            let followers = metrics.replication.iter().flatten();
            followers
                .filter(|(id, _)| **id != self.id && is_voter(**id) && is_suitable(**id))
                .map(|(id, matched)| (matched.map(|entry| entry.index), *id))
                .max()
        };
        // The other voters reject a successor that lacks an entry, so block writes during the
        // transfer.
        let _write_guard = timeout(STEP_TIMEOUT, self.write_lock.lock()).await;
        let mut metrics = self.raft.metrics();
        let is_caught_up = |metrics: &RaftMetrics<u64, String>| {
            find_successor(metrics).is_none_or(|(last, _)| last >= metrics.last_log_index)
        };
        timeout(STEP_TIMEOUT, metrics.wait_for(is_caught_up))
            .await
            .discard("a successor that lags loses the election, and a normal election follows");
        let (successor, term, voters) = {
            let metrics = metrics.borrow();
            let voters: BTreeSet<_> = metrics.membership_config.voter_ids().collect();
            (find_successor(&metrics), metrics.current_term, voters)
        };
        let Some((_, successor)) = successor else { return false };
        let Some(step_down_message) = exchange::step_down_message(Vote::new(term + 1, successor))
        else {
            return false;
        };
        let client = VoterExchangeClient::new(&self.node);
        // Spawned because this voter is notified too, and the caller may be cancelled when it loses
        // leadership.
        let announcement =
            announce_successor(client, step_down_message, discovered, voters, successor);
        self.node.runtime().spawn(announcement).await.unwrap_or(false)
    }
}

/// Announces the successor to all voters, and returns whether the successor was notified.
async fn announce_successor(
    client: VoterExchangeClient,
    step_down_message: Bytes,
    discovered: BTreeMap<u64, ServiceInstance>,
    voters: BTreeSet<u64>,
    successor: u64,
) -> bool {
    let notify = |id, node| {
        let client = client.clone();
        let step_down_message = step_down_message.clone();
        async move {
            let notified =
                client.send(id, step_down_message).to(node).no_wait().timeout(STEP_TIMEOUT);
            matches!(notified.await, Ok(Some(_)))
        }
    };
    let mut notifications = JoinSet::new();
    for id in voters.iter().filter(|id| **id != successor) {
        if let Some(voter) = discovered.get(id) {
            notifications.spawn(notify(*id, voter.node));
        }
    }
    // Notify the successor only after enough other voters have been notified to elect it.
    let mut acks_needed = voters.len() / 2;
    while acks_needed > 0
        && let Some(notified) = notifications.join_next().await
    {
        acks_needed -= usize::from(notified.unwrap_or(false));
    }
    notifications.detach_all();
    match discovered.get(&successor) {
        Some(voter) => notify(successor, voter.node).await,
        None => false,
    }
}
