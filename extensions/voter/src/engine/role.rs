//! Tracks a voter's Raft role, and runs the leader's duties: raising fencing tokens and expiring
//! unresponsive sessions.

use std::time::Duration;

use nebula::extend::locks::{EXPIRES_AFTER, time_of_day};
use nebula::extend::util::Discard as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::{Instant as _, ServerState};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::engine::VoterEngine;
use crate::journal::writer::DISK_FULL;
use crate::raft::types::Batch;
use crate::state_machine::table::{Command, LeaderId};

/// How often the leader checks for unresponsive sessions.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A leader stops serving requests after this long without contact with a majority.
const MAJORITY_CONTACT_TIMEOUT: Duration = Duration::from_millis(1500);
/// It suspends heartbeats this much later, when all leases have expired, so that a short outage
/// costs no election. This is Raft's CheckQuorum: a follower that gets heartbeats rejects every
/// election and recovery. The variant of `openraft` has no such grace period.
const HEARTBEAT_GRACE_PERIOD: Duration = EXPIRES_AFTER;
/// Timeout for a new leader's first entry.
const FIRST_ENTRY_TIMEOUT: Duration = Duration::from_secs(2);

/// A shorter time without a leader is a routine election, as in a rolling restart.
const NO_LEADER_WARNING_DELAY: Duration = Duration::from_secs(3);

/// The Raft role of this voter.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum VoterRole {
    Leader(LeaderId),
    Follower(String),
    /// No leader is known.
    NoLeader,
}

impl VoterEngine {
    /// Tracks leadership changes. While this voter is the leader, also expires unresponsive
    /// sessions.
    pub(crate) async fn track_role(&self) {
        let mut changes = self.raft.server_metrics();
        let mut leaderless_since = None;
        let mut unconfirmed_since: Option<Instant> = None;
        loop {
            let mut role = self.current_role();
            let is_raft_leader = changes.borrow_watched().state == ServerState::Leader;
            let is_unconfirmed = role == VoterRole::NoLeader && is_raft_leader;
            unconfirmed_since =
                is_unconfirmed.then(|| unconfirmed_since.unwrap_or_else(Instant::now));
            let has_lost_majority =
                unconfirmed_since.is_some_and(|since| since.elapsed() >= HEARTBEAT_GRACE_PERIOD);
            // Without heartbeats, the other voters elect a leader with a majority and a working disk.
            self.raft.runtime_config().heartbeat(!has_lost_majority && !self.backlog.is_hung());

            // `run_elections` cannot make a leader a candidate. Only the election timer of
            // `openraft` can, and does so after a failed leadership transfer. It stays off while
            // `start_leading` blocks this loop, during which the voter may be deposed.
            let is_starting = matches!(role, VoterRole::Leader(_)) && *self.role.borrow() != role;
            self.raft.runtime_config().elect(is_raft_leader && !is_starting);
            if let VoterRole::Leader(leader) = role {
                if !is_starting || self.start_leading().await {
                    self.record_caught_up();
                    self.expire_sessions(leader);
                } else {
                    role = VoterRole::NoLeader;
                }
            }

            if self.role.send_if_modified(|old| std::mem::replace(old, role.clone()) != role) {
                leaderless_since = (role == VoterRole::NoLeader).then(Instant::now);
                log_role(&role);
            }
            if leaderless_since
                .take_if(|since| since.elapsed() >= NO_LEADER_WARNING_DELAY)
                .is_some()
            {
                tracing::warn!(
                    target: "nebula_voter::leading",
                    "no Raft leader: {}",
                    self.not_leader_error().reason
                );
            }

            self.waiters.remove_closed();
            let has_stopped =
                matches!(timeout(SESSION_CHECK_INTERVAL, changes.changed()).await, Ok(Err(_)));
            let state = self.raft.metrics().borrow_watched().running_state.clone();
            if has_stopped || state.is_err() {
                let crashed = || "Raft has crashed".to_owned();
                self.record_failure(&state.err().map_or_else(crashed, |error| error.to_string()));
                return;
            }
        }
    }

    /// Records why Raft has stopped, such as a full disk. The persisted state is then unknown.
    fn record_failure(&self, error: &str) {
        let name = self.node.name();
        tracing::error!(target: "nebula_voter::leading", "{name} has stopped voting: {error}");

        let reason = if error.contains(DISK_FULL) { DISK_FULL } else { error };
        self.unavailable_reason.send_replace(Some(format!("{name} has stopped voting: {reason}")));
        self.failure.set(reason.to_owned()).discard("the first failure is reported");
    }

    /// Commits an initial entry before serving. A new leader does not know the commit index; once
    /// this entry is applied, all earlier entries are too.
    async fn start_leading(&self) -> bool {
        let now = time_of_day();
        // The current time exceeds all earlier fencing tokens, even if the voters that issued them
        // have lost all or part of their files.
        let token = u64::try_from(now.as_micros()).unwrap_or(u64::MAX / 2);

        // One entry suffices if the group has begun, which shortens a failover by a round trip.
        let has_begun = self.state.borrow().table.token_base() != 0;
        if has_begun {
            return self.commit_initial(Command::RaiseToken { above: token }).await;
        }
        if !self.commit_initial(Command::Begin { token }).await {
            return false;
        }

        // Only now does the table reflect all committed entries. At bootstrap, `Begin` has set the
        // token.
        let is_first_start = self.state.borrow().table.token_base() == token;
        is_first_start || self.commit_initial(Command::RaiseToken { above: token }).await
    }

    async fn commit_initial(&self, command: Command) -> bool {
        let written = self.raft.client_write(Batch(vec![command]));
        matches!(timeout(FIRST_ENTRY_TIMEOUT, written).await, Ok(Ok(_)))
    }

    fn current_role(&self) -> VoterRole {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let since_quorum_ack = metrics.last_quorum_acked.map(|at| at.into_inner().elapsed());
        match metrics.current_leader {
            Some(leader) if leader == self.id && self.backlog.is_hung() => VoterRole::NoLeader,
            Some(leader) if leader == self.id => {
                // A sole voter gets no acknowledgements.
                let is_sole_voter = metrics.membership_config.voter_ids().all(|id| id == self.id);
                let has_quorum = is_sole_voter
                    || since_quorum_ack.is_some_and(|elapsed| elapsed < MAJORITY_CONTACT_TIMEOUT);
                if metrics.state == ServerState::Leader && has_quorum {
                    VoterRole::Leader(LeaderId { term: metrics.current_term, voter: self.id })
                } else {
                    VoterRole::NoLeader
                }
            }
            Some(leader) => {
                let membership = metrics.membership_config.membership();
                membership
                    .get_node(&leader)
                    .map_or(VoterRole::NoLeader, |name| VoterRole::Follower(name.clone()))
            }
            None => VoterRole::NoLeader,
        }
    }

    fn expire_sessions(&self, leader: LeaderId) {
        let expired = {
            let state = self.state.borrow();
            let sessions: Vec<_> = state.table.sessions().collect();
            let mut session_times = self.session_times.lock();
            session_times.set_leader(leader);
            session_times.expired(&sessions, self.started_at.elapsed(), EXPIRES_AFTER)
        };
        for session in expired {
            let command = Command::Expire { session, by: leader };
            let queued = self.commands.try_send((command, oneshot::channel().0));
            queued.discard("the next check retries");
        }
    }
}

fn log_role(role: &VoterRole) {
    match role {
        VoterRole::Leader(_) => tracing::info!(
            target: "nebula_voter::leading",
            "became Raft leader; granting locks"
        ),
        VoterRole::Follower(leader) => tracing::info!(
            target: "nebula_voter::leading",
            leader,
            "following Raft leader"
        ),
        VoterRole::NoLeader => {}
    }
}
