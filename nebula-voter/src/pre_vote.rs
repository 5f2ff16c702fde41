//! When a voter stands for election: only when a majority hears no leader and would elect it.
//!
//! `openraft` lets a voter stand for election as soon as it has heard no leader for a while. One that was restarted, or
//! could not reach the others, would depose a leader that everybody else follows. One whose log is shorter than that of
//! the others would only keep them from electing each other. So each voter asks the others first, which other
//! implementations call a pre-vote.

use std::collections::BTreeSet;
use std::time::Duration;

use macula::sync::Mutex;
use openraft::LogId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::engine::VoterEngine;
use crate::exchange::{VoterExchangeClient, knows_new_commands, listed_voters};

/// A follower that has heard nothing of the leader for this time has none. `openraft` refuses other candidates for just
/// as long.
const MAX_LEADER_SILENCE: Duration = Duration::from_secs(1);
/// A voter without a leader asks the others this often.
const PERIOD: Duration = Duration::from_millis(100);
/// An election takes no longer than this, unless two voters stand at the same time. It has to be repeated then.
const ELECTION_TIME: Duration = Duration::from_millis(500);

/// When this voter has last heard the leader, or somebody whom it has elected.
#[derive(Default)]
pub(crate) struct LastLeaderContact(Mutex<Option<Instant>>);

impl LastLeaderContact {
    /// The leader has sent something, or is being elected.
    pub(crate) fn renew(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    fn is_recent(&self) -> bool {
        let last = *self.0.lock();
        last.is_some_and(|last| last.elapsed() < MAX_LEADER_SILENCE)
    }
}

impl VoterEngine {
    /// Whether this voter leads, or has heard the leader a moment ago.
    pub(crate) fn hears_leader(&self) -> bool {
        self.contact.is_recent() || self.is_leader()
    }

    /// Whether this voter would elect another one whose log ends with this entry.
    pub(crate) fn would_elect(&self, last_entry: Option<LogId<u64>>) -> bool {
        let own = self.raft.data_metrics().borrow().last_log;
        let may_vote = self.failure.get().is_none() && !self.hears_leader();
        may_vote && (own <= last_entry || cfg!(mutant = "shorter_log_stands"))
    }

    /// Stands for election while this voter hears no leader, and a majority would elect it.
    pub(crate) async fn stand_for_election(&self) {
        loop {
            sleep(PERIOD).await;
            let would_win = !self.hears_leader() && self.majority_would_elect().await;
            // It may have elected another one meanwhile.
            if would_win && !self.hears_leader() {
                // An error means that `openraft` has stopped.
                let _ = self.raft.trigger().elect().await;
                sleep(rand::random_range(ELECTION_TIME..2 * ELECTION_TIME)).await;
            }
        }
    }

    async fn majority_would_elect(&self) -> bool {
        let membership = self.raft.metrics().borrow().membership_config.clone();
        let last_entry = self.raft.data_metrics().borrow().last_log;
        let client = VoterExchangeClient::new(&self.node);
        let mut answers = JoinSet::new();
        for (id, voter) in listed_voters(&self.node) {
            let is_other = id != self.id && membership.voter_ids().any(|other| other == id);
            if is_other {
                let client = client.clone();
                answers.spawn(async move {
                    let would_elect = match knows_new_commands(&voter) {
                        true => client.would_elect(last_entry).to(voter.node).no_wait().await,
                        false => {
                            let hears = client.hears_leader().to(voter.node).no_wait().await;
                            hears.map(|hears| !hears)
                        }
                    };
                    would_elect.unwrap_or(false).then_some(id)
                });
            }
        }
        let mut electing = BTreeSet::from([self.id]);
        // While the voters are being changed, there are two groups of them.
        let groups = membership.membership().get_joint_config();
        loop {
            if groups.iter().all(|voters| is_majority(&electing, voters)) {
                return true;
            }
            match answers.join_next().await {
                Some(answer) => electing.extend(answer.ok().flatten()),
                None => return false,
            }
        }
    }
}

fn is_majority(part: &BTreeSet<u64>, voters: &BTreeSet<u64>) -> bool {
    part.intersection(voters).count() > voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_is_more_than_half_of_the_voters() {
        let voters = BTreeSet::from([1, 2, 3, 4]);
        for (part, expected) in [(&[1, 2][..], false), (&[1, 2, 3], true), (&[1, 2, 7, 8], false)] {
            let part = part.iter().copied().collect();
            assert_eq!(is_majority(&part, &voters), expected, "{part:?}");
        }
    }
}
