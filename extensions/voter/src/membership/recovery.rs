//! Disaster recovery: lets the surviving voters continue after a majority is permanently lost.
//!
//! One survivor installs a snapshot that lists only the survivors as voters, with a later term and
//! an index far ahead of all logs. The survivors elect that voter, which sends them the snapshot.
//! The snapshot's lock table marks the other voters as expelled: their messages are rejected, and
//! they [stop permanently](crate::disqualification) when they learn of the expulsion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nebula::extend::locks::{EXPIRES_AFTER, time_of_day};
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::{Instant, sleep};

use crate::engine::VoterEngine;
use crate::membership::change::IN_PROGRESS;
use crate::peers::exchange::ChangeRefused;
use crate::raft::types::{
    LogId, LoggedMembership, Membership, RaftLeaderId, Snapshot, SnapshotMeta, Vote,
};

/// Number of log indexes to skip. No other log is that far ahead.
const LOG_INDEX_GAP: u64 = 1 << 24;
/// Placeholder id of the leader that the snapshot appears to come from. No voter has this id.
const PLACEHOLDER_LEADER_ID: u64 = 0;
/// Interval for checking that there is no leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl VoterEngine {
    /// Makes `survivors` the only voters. This voter must be among them.
    pub(crate) async fn recover(&self, survivors: &BTreeSet<u64>) -> Result<(), ChangeRefused> {
        let reject = |reason: &str| Err(ChangeRefused::Failed(reason.to_owned()));
        let Ok(_membership_guard) = self.membership_lock.try_lock() else {
            return reject(IN_PROGRESS);
        };

        // By this deadline, the leases of all locks that these voters know of have expired.
        let deadline = Instant::now() + EXPIRES_AFTER;
        while Instant::now() < deadline {
            if self.has_leader_contact() {
                return reject("the voters have a leader; remove or replace voters as usual");
            }
            sleep(LEADER_CHECK_INTERVAL).await;
        }

        if self.is_quorum(survivors) {
            return reject("a majority of the voters is available; check that they are connected");
        }
        let (survivors, lost): (BTreeMap<_, _>, BTreeMap<_, _>) =
            self.voters().into_iter().partition(|(id, _)| survivors.contains(id));
        if !survivors.contains_key(&self.id) || lost.is_empty() {
            return reject("the membership has just changed, or no voter is lost");
        }

        let (term, last_index) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_term + 1, metrics.last_log_index.unwrap_or_default())
        };

        let mut table = self.log.table_with_uncommitted(&self.state.borrow());
        let now = u64::try_from(time_of_day().as_micros()).unwrap_or(u64::MAX / 2);
        table.expel(lost.keys().copied(), now);

        let last_log_id = Some(LogId::new(
            RaftLeaderId { term, node_id: PLACEHOLDER_LEADER_ID },
            last_index + LOG_INDEX_GAP,
        ));
        let membership = Membership::from(survivors);
        let meta = SnapshotMeta {
            last_log_id,
            last_membership: LoggedMembership::new(last_log_id, membership),
        };
        let snapshot = Snapshot { meta, snapshot: table };

        let installed = self
            .raft
            .install_full_snapshot(Vote::new_committed(term, PLACEHOLDER_LEADER_ID), snapshot);
        if installed.await.is_err() || self.state.borrow().applied < last_log_id {
            return reject("the voter has stopped, or has just learned of an election");
        }

        let lost = Vec::from_iter(lost.into_values()).join(", ");
        tracing::warn!(
            target: "nebula_voter::change",
            "continuing without {lost}, expelled by an operator's recovery"
        );
        Ok(())
    }
}
