//! How a leader lets another voter lead at once, because it stops or shall not vote any more.
//!
//! `openraft` 0.9 has no way to do this: for a second after the last message of its leader, a voter refuses everybody
//! else. So the leader tells all voters that its successor stands for election in the next term. This ends what binds
//! them to the leader, and gives nobody a right: the successor leads only after it has been elected in the ordinary way,
//! with a log that has all that was agreed on. The message is a snapshot without content, which voters of all releases
//! understand. One of 0.1.0-beta does not stand for election at once, so it is not chosen as the successor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use nebula::nodes::ServiceInstance;
use openraft::{RaftMetrics, Vote};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::engine::VoterEngine;
use crate::exchange::{self, VoterExchangeClient, knows_new_commands, listed_voters};

/// How long each step may take: the end of what is being written, and the answers of the others.
const TIMEOUT: Duration = Duration::from_secs(1);

impl VoterEngine {
    /// Lets another voter lead for which `may_lead` is true, if this one leads. Returns whether one was asked.
    pub(crate) async fn hand_over(&self, may_lead: impl Fn(u64) -> bool) -> bool {
        if cfg!(mutant = "leader_leaves_without_successor") {
            return false;
        }
        let listed = listed_voters(&self.node);
        let is_suitable = |id| listed.get(&id).is_some_and(knows_new_commands) && may_lead(id);
        // The one with most of the log, and the number of its last entry. Nobody follows while this voter does not lead.
        let find_successor = |metrics: &RaftMetrics<u64, String>| {
            let is_voter = |id| metrics.membership_config.voter_ids().any(|voter| voter == id);
            let followers = metrics.replication.iter().flatten();
            followers
                .filter(|(id, _)| **id != self.id && is_voter(**id) && is_suitable(**id))
                .map(|(id, matched)| (matched.map(|entry| entry.index), *id))
                .max()
        };
        // The others refuse a successor that lacks an entry, so nothing is written meanwhile.
        let _writing = timeout(TIMEOUT, self.writing.lock()).await;
        let mut metrics = self.raft.metrics();
        let has_whole_log = |metrics: &RaftMetrics<u64, String>| {
            find_successor(metrics).is_none_or(|(last, _)| last >= metrics.last_log_index)
        };
        let _ = timeout(TIMEOUT, metrics.wait_for(has_whole_log)).await;
        let (successor, term, voters) = {
            let metrics = metrics.borrow();
            let voters: BTreeSet<_> = metrics.membership_config.voter_ids().collect();
            (find_successor(&metrics), metrics.current_term, voters)
        };
        let Some((_, successor)) = successor else { return false };
        let Some(farewell) = exchange::farewell(Vote::new(term + 1, successor)) else {
            return false;
        };
        let client = VoterExchangeClient::new(&self.node);
        // A task, since this voter is told too, and the caller may give up when it has lost the lead.
        let telling = tell_voters(client, farewell, listed, voters, successor);
        self.node.runtime().spawn(telling).await.unwrap_or(false)
    }
}

/// Tells all voters who the successor is, and returns whether the successor was told.
async fn tell_voters(
    client: VoterExchangeClient,
    farewell: Bytes,
    listed: BTreeMap<u64, ServiceInstance>,
    voters: BTreeSet<u64>,
    successor: u64,
) -> bool {
    let tell = |id, place| {
        let (client, farewell) = (client.clone(), farewell.clone());
        async move {
            let told = client.send(id, farewell).to(place).no_wait().timeout(TIMEOUT);
            matches!(told.await, Ok(Some(_)))
        }
    };
    let mut others = JoinSet::new();
    for id in voters.iter().filter(|id| **id != successor) {
        if let Some(voter) = listed.get(id) {
            others.spawn(tell(*id, voter.node));
        }
    }
    // The successor is told when enough others know it to elect it.
    let mut missing = voters.len() / 2;
    while missing > 0
        && let Some(told) = others.join_next().await
    {
        missing -= usize::from(told.unwrap_or(false));
    }
    others.detach_all();
    match listed.get(&successor) {
        Some(voter) => tell(successor, voter.node).await,
        None => false,
    }
}
