//! The Raft core of a voter: [`VoterEngine`].

mod disqualify;
mod health;
mod leadership_transfer;
mod pre_vote;
mod receive;
mod role;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use nebula::Node;
use nebula::extend::locks::{NotLeading, SessionId};
use nebula::extend::util::{Discard as _, Mutex};
use openraft::async_runtime::WatchReceiver as _;
use openraft::{Config, ReadPolicy};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::instrument::WithSubscriber as _;
use tracing::subscriber::NoSubscriber;

use crate::disqualification::Disqualification;
use crate::engine::pre_vote::LastLeaderContact;
use crate::engine::role::VoterRole;
use crate::error::VoterError;
use crate::journal::writer::WriteBacklog;
use crate::peers::exchange::{DiskUsage, VoterInfo};
use crate::peers::network::VoterNetwork;
use crate::raft::store::{CommittedState, LogView, TableStore, VoterLogStore};
use crate::raft::types::{Batch, LoggedMembership, Raft};
use crate::state_machine::session_times::SessionTimes;
use crate::state_machine::table::{Command, LeaderId, LockTable, Outcome};
use crate::state_machine::waiters::LockWaiters;

/// Maximum number of requests queued for the log or for a leadership confirmation.
const QUEUE_CAPACITY: usize = 1024;
/// Maximum number of commands batched into one log entry.
const MAX_COMMANDS_PER_ENTRY: usize = 256;

/// A command queued for the log, and the channel for its outcome.
type PendingCommand = (Command, oneshot::Sender<Outcome>);

/// A voter's Raft instance and its state.
pub(crate) struct VoterEngine {
    pub(crate) id: u64,
    pub(crate) raft: Raft,
    pub(crate) state: Arc<watch::Sender<CommittedState>>,
    pub(crate) log: LogView,
    pub(crate) waiters: Arc<LockWaiters>,
    pub(crate) node: Node,
    leader_contact: LastLeaderContact,
    pub(crate) backlog: WriteBacklog,
    role: watch::Sender<VoterRole>,
    commands: mpsc::Sender<PendingCommand>,
    /// Notified when a successor has accepted a leadership transfer.
    transfer_accepted: Arc<Notify>,
    /// Held during a membership change.
    pub(crate) membership_lock: tokio::sync::Mutex<()>,
    /// Renewals and reads that wait for a majority to confirm this voter's leadership.
    reads: mpsc::Sender<oneshot::Sender<()>>,
    /// Why this voter cannot grant locks, apart from missing voters.
    pub(crate) unavailable_reason: watch::Sender<Option<String>>,
    /// Whether the Raft log was initialized when `unavailable_reason` was determined.
    pub(crate) was_initialized: AtomicBool,
    /// Whether a Raft group exists in which no voter has this node's name, so that this voter waits
    /// to be added or was removed.
    pub(crate) is_spare: AtomicBool,
    /// Why this voter has stopped voting while its node keeps running.
    pub(crate) failure: OnceLock<String>,
    pub(crate) disqualification: OnceLock<Disqualification>,
    /// Whether this voter has yet to check that no other node uses its id.
    pub(crate) is_starting: AtomicBool,
    /// Whether the node is shutting down.
    pub(crate) is_stopping: AtomicBool,
    /// When a node last asked this voter to delay its shutdown.
    pub(crate) delay_requested_at: Mutex<Instant>,
    /// See [`VoterInfo::logged_began`].
    pub(crate) logged_began: u64,
    /// Why other voters have stopped voting, by voter id.
    pub(crate) peer_failures: watch::Sender<BTreeMap<u64, String>>,
    pub(crate) disk_usage: watch::Sender<DiskUsage>,
    started_at: Instant,
    session_times: Mutex<SessionTimes>,
    /// The latest membership change reported by another voter.
    reported_membership: Mutex<Option<VoterInfo>>,
    /// Cancelled when the voter stops.
    pub(crate) stopped: CancellationToken,
    /// Cancelled when Raft stops, which a failed voter outlives in order to report its failure.
    pub(crate) halted: CancellationToken,
}

/// The queues that [`VoterEngine::run`] serves.
pub(crate) struct EngineQueues {
    commands: mpsc::Receiver<PendingCommand>,
    reads: mpsc::Receiver<oneshot::Sender<()>>,
}

impl VoterEngine {
    /// Starts Raft on these stores.
    pub(crate) async fn start(
        node: &Node,
        id: u64,
        config: Config,
        log_store: VoterLogStore,
        table: TableStore,
    ) -> Result<(Arc<Self>, EngineQueues), VoterError> {
        let state = Arc::clone(&table.state);
        let waiters = Arc::clone(&table.waiters);
        let log = log_store.view();
        let backlog = log_store.writer.backlog();
        let network = VoterNetwork::new(node);
        let transfer_accepted = Arc::clone(&network.transfer_accepted);

        let raft = Raft::new(id, Arc::new(config), network, log_store, table);
        let raft = raft.with_subscriber(NoSubscriber::new()).await;
        let raft = raft.map_err(|error| VoterError::Service(error.to_string()))?;

        let (commands, command_queue) = mpsc::channel(QUEUE_CAPACITY);
        let (reads, read_queue) = mpsc::channel(QUEUE_CAPACITY);
        let logged_began = log.table_with_uncommitted(&state.borrow()).token_base();
        let stopped = CancellationToken::new();
        let engine = Self {
            id,
            raft,
            state,
            log,
            waiters,
            node: node.clone(),
            leader_contact: LastLeaderContact::default(),
            backlog,
            role: watch::Sender::new(VoterRole::NoLeader),
            commands,
            transfer_accepted,
            membership_lock: tokio::sync::Mutex::default(),
            reads,
            unavailable_reason: watch::Sender::default(),
            was_initialized: AtomicBool::new(false),
            is_spare: AtomicBool::new(false),
            failure: OnceLock::new(),
            disqualification: OnceLock::new(),
            is_starting: AtomicBool::new(true),
            is_stopping: AtomicBool::new(false),
            delay_requested_at: Mutex::new(Instant::now()),
            logged_began,
            peer_failures: watch::Sender::default(),
            disk_usage: watch::Sender::default(),
            started_at: Instant::now(),
            session_times: Mutex::default(),
            reported_membership: Mutex::default(),
            halted: stopped.child_token(),
            stopped,
        };
        Ok((Arc::new(engine), EngineQueues { commands: command_queue, reads: read_queue }))
    }

    /// Serves the queues, and polls `maintenance`, until the voter stops.
    pub(crate) async fn run(&self, queues: EngineQueues, maintenance: impl Future<Output = ()>) {
        tokio::select! {
            () = self.write_commands(queues.commands) => {}
            () = self.confirm_reads(queues.reads) => {}
            () = self.track_role() => {}
            () = self.run_elections() => {}
            () = maintenance => {}
            () = self.halted.cancelled() => {}
        }

        self.halted.cancel();
        self.role.send_replace(VoterRole::NoLeader);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(
                target: "nebula_voter::engine",
                %error,
                "cannot shut down Raft gracefully"
            );
        }
    }

    /// Whether this voter takes part in elections and replication.
    pub(crate) fn may_vote(&self) -> bool {
        self.failure.get().is_none() && !self.is_starting.load(Ordering::Acquire)
    }

    /// Appends a command to the log, and returns its outcome once it is replicated to a majority.
    pub(crate) async fn apply(&self, command: Command) -> Result<Outcome, NotLeading> {
        self.leader()?;
        let (sender, outcome) = oneshot::channel();
        let sent = self.commands.send((command, sender)).await;
        match (sent, outcome.await) {
            (Ok(()), Ok(outcome)) => Ok(outcome),
            _ => Err(self.not_leader_error()),
        }
    }

    /// Linearizable read: reads the lock table after a majority has confirmed that this voter is
    /// still the leader.
    pub(crate) async fn read<T>(
        &self,
        read: impl FnOnce(&LockTable) -> T,
    ) -> Result<T, NotLeading> {
        self.leader()?;
        let (sender, confirmed) = oneshot::channel();
        let sent = self.reads.send(sender).await;
        match (sent, confirmed.await) {
            (Ok(()), Ok(())) => Ok(read(&self.state.borrow().table)),
            _ => Err(self.not_leader_error()),
        }
    }

    /// Records that a renewal of this lock session has arrived.
    pub(crate) fn record_renewal(&self, session: SessionId) -> Result<(), NotLeading> {
        let leader = self.leader()?;
        let mut session_times = self.session_times.lock();
        session_times.set_leader(leader);
        session_times.record_renewal(session, self.started_at.elapsed());
        Ok(())
    }

    /// Records that this voter has applied all committed entries.
    pub(crate) fn record_caught_up(&self) {
        self.record_commit_index(None, Instant::now());
    }

    /// Records that the log was committed up to index `committed` at `now`. `None` stands for the
    /// last applied entry.
    pub(crate) fn record_commit_index(&self, committed: Option<u64>, now: Instant) {
        self.state.send_if_modified(|state| {
            let applied = state.applied.map_or(0, |last| last.index);
            state.run_times.record_commit_index(
                committed.unwrap_or(applied),
                applied,
                now.into_std(),
            );
            // No watcher needs this update.
            false
        });
    }

    /// Returns this voter's leader id if it is the leader and may grant locks.
    pub(crate) fn leader(&self) -> Result<LeaderId, NotLeading> {
        // Clone both values to release their read locks. `not_leader_error` borrows them again,
        // which would deadlock if a writer queued in between.
        let role = self.role.borrow().clone();
        let unavailable_reason = self.unavailable_reason.borrow().clone();
        match role {
            VoterRole::Leader(leader) if unavailable_reason.is_none() => Ok(leader),
            _ => Err(self.not_leader_error()),
        }
    }

    /// Whether this voter is the leader, even if `unavailable_reason` prevents it from granting
    /// locks.
    pub(crate) fn is_leader(&self) -> bool {
        matches!(*self.role.borrow(), VoterRole::Leader(_))
    }

    /// Waits until this voter is no longer the leader, or is the leader of another term.
    pub(crate) async fn lost_leadership(&self, leader: LeaderId) {
        let is_lost = |role: &VoterRole| *role != VoterRole::Leader(leader);
        self.role.subscribe().wait_for(is_lost).await.discard("the engine owns the sender");
    }

    /// Builds the error that names the leader, or explains why there is none.
    pub(crate) fn not_leader_error(&self) -> NotLeading {
        let leader = match self.role.borrow().clone() {
            // Without a majority there is no election, so the role can be stale.
            VoterRole::Follower(leader) => self.has_leader_contact().then_some(leader),
            VoterRole::Leader(_) | VoterRole::NoLeader => None,
        };
        let unavailable_reason = self.unavailable_reason.borrow().clone();
        let reason = unavailable_reason.unwrap_or_else(|| self.describe_missing_voters());
        NotLeading { leader, reason, is_denied: false }
    }

    /// The latest membership in the log, which may not be committed.
    fn membership(&self) -> Arc<LoggedMembership> {
        self.raft.metrics().borrow_watched().membership_config.clone()
    }

    /// Voter names by id. Empty until all voters have started for the first time.
    pub(crate) fn voters(&self) -> BTreeMap<u64, String> {
        let membership = self.membership();
        let is_newer_membership = |reported: &&VoterInfo| {
            membership.log_id().is_some_and(|local| local.index < reported.changed)
                && self.may_share_group(reported)
        };
        // Prefer a later membership reported by another voter, because a removed voter receives no
        // further log entries.
        match self.reported_membership.lock().as_ref().filter(is_newer_membership) {
            Some(reported) => reported.voters.clone(),
            None => voter_names(&membership),
        }
    }

    /// Adopts another voter's membership if it reflects a later change.
    pub(crate) fn adopt_membership(&self, other: &VoterInfo) {
        if self.may_share_group(other) {
            let mut reported = self.reported_membership.lock();
            if reported.as_ref().is_none_or(|reported| reported.changed < other.changed) {
                *reported = Some(other.clone());
            }
        }
    }

    /// Whether `other` may belong to the same Raft group. After a restart, this voter does not know
    /// its Raft group's creation timestamp.
    fn may_share_group(&self, other: &VoterInfo) -> bool {
        let group_created_at = self.state.borrow().table.token_base();
        group_created_at == 0 || group_created_at == other.began
    }

    /// Writes commands to the log. Commands that arrive during a write are batched into the next
    /// entry.
    async fn write_commands(&self, mut queue: mpsc::Receiver<PendingCommand>) {
        let mut batch = Vec::new();
        while queue.recv_many(&mut batch, MAX_COMMANDS_PER_ENTRY).await > 0 {
            let (commands, senders): (Vec<_>, Vec<_>) = batch.drain(..).unzip();
            let Ok(leader) = self.leader() else { continue };
            let written = tokio::select! {
                written = self.raft.client_write(Batch(commands)) => written,
                // `openraft` may never respond after leadership is lost. The commands may still be
                // applied.
                () = self.lost_leadership(leader) => continue,
            };

            match written {
                Ok(written) => {
                    for (sender, outcome) in senders.into_iter().zip(written.data) {
                        sender.send(outcome).discard("the caller was cancelled");
                    }
                }
                Err(error) => tracing::debug!(
                    target: "nebula_voter::engine",
                    %error,
                    "cannot commit commands to the Raft log"
                ),
            }
        }
    }

    /// Confirms leadership for queued reads. One round covers all reads that arrived before it
    /// started.
    async fn confirm_reads(&self, mut queue: mpsc::Receiver<oneshot::Sender<()>>) {
        let mut batch = Vec::new();
        while queue.recv_many(&mut batch, QUEUE_CAPACITY).await > 0 {
            let Ok(leader) = self.leader() else {
                batch.clear();
                continue;
            };
            let confirmed = tokio::select! {
                confirmed = self.confirm_leadership() => confirmed,
                () = self.lost_leadership(leader) => false,
            };
            for sender in batch.drain(..).filter(|_| confirmed) {
                sender.send(()).discard("the caller was cancelled");
            }
        }
    }

    /// Confirms leadership with the other voters, and waits until all committed entries are
    /// applied.
    async fn confirm_leadership(&self) -> bool {
        match self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(read_log_id) => {
                // `openraft` has only waited for the log index, regardless of which leader wrote
                // that entry.
                let mut state = self.state.subscribe();
                state.wait_for(|state| state.applied >= Some(*read_log_id.log_id())).await.is_ok()
            }
            Err(error) => {
                tracing::debug!(
                    target: "nebula_voter::engine",
                    %error,
                    "cannot confirm leadership"
                );
                false
            }
        }
    }
}

/// Returns the names of the voters in `membership`, by id.
pub(crate) fn voter_names(membership: &LoggedMembership) -> BTreeMap<u64, String> {
    let membership = membership.membership();
    let name = |id| membership.get_node(&id).cloned().unwrap_or_default();
    membership.voter_ids().map(|id| (id, name(id))).collect()
}
