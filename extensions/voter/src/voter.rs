//! Starts a voter on a node: [`Voter`].

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use nebula::extend::NodeExt as _;
use nebula::extend::util::SpawnOnDrop;
use nebula::extend::util::task;
use nebula::plugin::{Host, Plugin};
use nebula::{Node, Service, ServiceHandle, plugin};
use openraft::{Config, SnapshotPolicy};

use crate::admin::running::RunningVoter;
use crate::admin::voters::check_names;
use crate::engine::VoterEngine;
use crate::error::VoterError;
use crate::journal::writer::JournalWriter;
use crate::journal::{Corruption, Journal, OpenError};
use crate::lifecycle::monitor::monitor;
use crate::lifecycle::readiness::serve_readiness_gate;
use crate::lifecycle::shutdown;
use crate::locks::LockService;
use crate::membership::bootstrap::bootstrap_and_watch;
use crate::membership::change::change_voters;
use crate::membership::duplicates::watch_for_duplicates;
use crate::peers::exchange::{ChangeRefused, VoterChange, VoterExchange, VoterInfo};
use crate::raft::store::{self, TableStore, VoterLogStore};
use crate::raft::types::LogId;
use crate::wire_keys::ID_METADATA;

/// The name of the journal file in a voter's data directory.
const JOURNAL_FILE: &str = "votes";

/// Builder for a Raft voter: a node that takes part in granting locks.
///
/// A cluster should have one, three, five or seven voters. Locks are available while a majority of
/// them can reach each other.
///
/// ```no_run
/// use nebula_voter::Voter;
///
/// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
/// // On each of the three nodes, with a directory that outlives the process.
/// let voter = Voter::new("/var/lib/shop/votes").among(["db-1", "db-2", "db-3"]);
/// voter.start_on(node).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a voter does nothing until it is started: `.start_on(&node).await?`"]
pub struct Voter {
    storage: VoterStorage,
    among: Option<Vec<String>>,
    config: Config,
}

/// Where a voter stores its Raft state.
#[derive(Clone, Debug)]
pub(crate) enum VoterStorage {
    Memory,
    Directory(PathBuf),
    #[cfg(test)]
    Simulated(crate::tests::forgetful_disk::SimulatedDisk),
}

impl Voter {
    /// Creates a voter that stores its Raft state in `dir`.
    ///
    /// The directory is created if it does not exist. It must survive restarts, and no other node
    /// may use it or a copy of it.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self::with_storage(VoterStorage::Directory(dir.into()))
    }

    /// Creates a voter that persists nothing, for tests and experiments. After a restart it has a
    /// new identity, which the other voters reject.
    pub fn in_memory() -> Self {
        Self::with_storage(VoterStorage::Memory)
    }

    pub(crate) fn with_storage(storage: VoterStorage) -> Self {
        Self { storage, among: None, config: config() }
    }

    /// Sets the names of the voter nodes, including this node. All voters must be started with the
    /// same names.
    ///
    /// By default, this node is the only voter. An empty list has the same effect, and logs a
    /// warning.
    ///
    /// The names are only used to bootstrap the Raft group at the first start. Use
    /// [`Voters`](crate::Voters) to change the membership later, and start each new voter with the
    /// voter list as it will be after the change.
    ///
    /// The first start needs all voters; the log and the errors of lock requests list the missing
    /// ones. If a cluster has two Raft groups by mistake, the later one grants no locks, and logs
    /// how to fix that.
    pub fn among(mut self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.among = Some(nodes.into_iter().map(Into::into).collect());
        self
    }

    /// Starts the voter, which runs until the node stops. Does not wait for the other voters: see
    /// [`RunningVoter::ready`].
    ///
    /// A leader that shuts down transfers its leadership, so lock requests wait only for a fraction
    /// of a second. If the remaining voters are no majority, the shutdown first waits for the
    /// periodic jobs of the nodes that are shutting down too, within the grace period.
    ///
    /// # Errors
    ///
    /// Returns a [`VoterError`] if the names are invalid or the directory is unusable. If the
    /// voter's file is corrupt or truncated, it is left unchanged, and the error says how to
    /// replace the voter.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the start continues even if the future is dropped. An error
    /// is then logged.
    pub async fn start_on(self, node: &Node) -> Result<RunningVoter, VoterError> {
        self.start_boxed(node).await
    }

    // Boxed so that Raft is compiled once, in this crate, and not in each program that starts a voter.
    fn start_boxed(
        self,
        node: &Node,
    ) -> Pin<Box<dyn Future<Output = Result<RunningVoter, VoterError>> + Send + '_>> {
        let owned_node = node.clone();
        let start = SpawnOnDrop::new(
            node.runtime(),
            node.process().own(async move { self.start(&owned_node).await }),
        );
        Box::pin(start.or_report(|started| {
            if let Err(error) = started {
                tracing::error!(target: "nebula_voter::voter", %error, "cannot start the voter");
            }
        }))
    }

    async fn start(self, node: &Node) -> Result<RunningVoter, VoterError> {
        if self.among.as_ref().is_some_and(Vec::is_empty) {
            tracing::warn!(
                target: "nebula_voter::voter",
                "`Voter::among` got an empty list, so this node is the only voter, and other \
                 nodes that do the same grant their own locks; pass the names of all voters"
            );
        }
        let among = self.among.filter(|names| !names.is_empty());
        let among = check_names(among.unwrap_or_else(|| vec![node.name().to_owned()]))?;
        if !among.iter().any(|name| name == node.name()) {
            return Err(VoterError::NotAmong { node: node.name().to_owned(), voters: among });
        }

        let new_id = rand::random_range(1..u64::MAX);
        let file = match &self.storage {
            VoterStorage::Directory(dir) => Some(dir.join(JOURNAL_FILE)),
            _ => None,
        };
        let (id, log, table) = match self.storage {
            VoterStorage::Directory(dir) => open(dir, node.name().to_owned(), new_id).await?,
            VoterStorage::Memory => {
                let (log, table) = store::in_memory();
                (new_id, log, table)
            }
            #[cfg(test)]
            VoterStorage::Simulated(disk) => crate::tests::power_loss::open(disk, new_id),
        };

        let writer = log.writer.clone();
        let disqualification = log.disqualification.clone();
        let (engine, queues) = VoterEngine::start(node, id, self.config, log, table).await?;
        // A new id has no duplicate.
        engine.is_starting.store(id != new_id, Ordering::Release);
        if let Some(cause) = disqualification {
            engine.stop_voting(cause);
        }

        let exchange = VoterService { engine: Arc::clone(&engine), among: among.clone() };
        let mut service = Service::new(exchange.clone());
        if !engine.is_duplicate() {
            service = service.metadata(ID_METADATA, format!("{id:x}"));
        }
        let service = node.serve(service.plugin(StopVoting(Arc::clone(&engine)))).await?;
        shutdown::install_hook(&engine);
        tracing::info!(
            target: "nebula_voter::voter",
            voters = among.join(", "),
            "Raft voter started"
        );

        let owned = Arc::clone(&engine);
        task::spawn(async move { owned.run(queues, owned.reconcile_periodically()).await });
        task::spawn(stop_with_service(service, exchange));
        // These tasks hold the node's port and the voter's file, so they must not outlive Raft.
        let watch = watch_for_duplicates(Arc::clone(&engine), writer.clone());
        task::spawn(engine.halted.clone().run_until_cancelled_owned(watch));
        let watch = bootstrap_and_watch(Arc::clone(&engine), among, writer);
        task::spawn(engine.halted.clone().run_until_cancelled_owned(watch));
        task::spawn(monitor(Arc::clone(&engine), file));

        node.serve(Service::new(LockService::new(Arc::clone(&engine)))).await?;
        serve_readiness_gate(&engine, node).await?;
        Ok(RunningVoter { engine })
    }
}

/// Opens a voter's file on a separate thread, because disks may be slow.
async fn open(
    dir: PathBuf,
    node: String,
    new_id: u64,
) -> Result<(u64, VoterLogStore, TableStore), VoterError> {
    let open_stores = move |dir: &Path| {
        fs::create_dir_all(dir).map_err(|error| error.to_string())?;
        let journal = Journal::open(&dir.join(JOURNAL_FILE)).map_err(|error| match error {
            OpenError::Io(error) => error.to_string(),
            OpenError::Corrupt(corruption) => format!(
                "{corruption}, so acknowledged votes may be lost; {}delete the file \
                 `{JOURNAL_FILE}` (do not restore a backup), wait ten seconds and start the voter \
                 again; then, unless it is the only voter, run \
                 `nebula voters replace {node} {node}`",
                if corruption == Corruption::Magic {
                    "if a newer release or another program wrote it, keep it; otherwise "
                } else {
                    ""
                }
            ),
        })?;
        store::read(journal, new_id, JournalWriter::start).map_err(|error| error.to_string())
    };
    let opened = tokio::task::spawn_blocking(move || {
        open_stores(&dir).map_err(|reason| VoterError::Storage { dir, reason })
    });
    opened.await.unwrap_or_else(|error| Err(VoterError::Service(error.to_string())))
}

fn config() -> Config {
    Config {
        cluster_name: "nebula".to_owned(),
        heartbeat_interval: 250,
        election_timeout_min: 500,
        election_timeout_max: 1000,
        // `run_elections` triggers elections, after a pre-vote.
        enable_elect: false,
        // A restarted leader must first check that no other node uses its id.
        enable_leader_restore: Some(false),
        // Otherwise a follower on an outdated copy of its directory would crash the leader.
        allow_log_reversion: Some(true),
        install_snapshot_timeout: 10_000,
        // Up to 1200 entries are in memory, each with up to 256 commands.
        snapshot_policy: SnapshotPolicy::LogsSinceLast(1000),
        max_in_snapshot_log_to_keep: 200,
        ..Config::default()
    }
}

/// Stops the voter if its node crashes, because a crash runs no hooks. Announces a duplicate again
/// without its id, so that the other voters call the original.
async fn stop_with_service(service: ServiceHandle, exchange: VoterService) {
    let engine = Arc::clone(&exchange.engine);
    let mut status = service.watch();
    tokio::select! {
        // An error means that the service is gone.
        _ = status.wait_for(|status| status.has_ended()) => engine.stopped.cancel(),
        () = engine.stopped.cancelled() => {}
    }

    let announce = async {
        service.stop().await?;
        engine.node.serve(Service::new(exchange)).await
    };
    if engine.is_duplicate()
        && let Err(error) = announce.await
    {
        tracing::warn!(target: "nebula_voter::voter", %error, "cannot announce a duplicate voter");
    }
}

/// Stops the voter when its node starts to shut down. A leader transfers leadership immediately.
struct StopVoting(Arc<VoterEngine>);

#[plugin]
impl Plugin for StopVoting {
    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.0.transfer_leadership(|_| true).await;
        self.0.stopped.cancel();
        Ok(())
    }
}

/// The service that the other voters call.
#[derive(Clone)]
struct VoterService {
    engine: Arc<VoterEngine>,
    among: Vec<String>,
}

impl VoterExchange for VoterService {
    async fn describe(&self) -> VoterInfo {
        VoterInfo { among: self.among.clone(), ..self.engine.describe() }
    }

    async fn would_elect(&self, last_entry: Option<LogId>) -> bool {
        self.engine.would_elect(last_entry)
    }

    async fn send(&self, to: u64, message: Bytes) -> Option<Bytes> {
        if to != self.engine.id {
            return None;
        }
        self.engine.receive(&message).await
    }

    async fn change(&self, change: VoterChange) -> Result<(), ChangeRefused> {
        change_voters(&self.engine, change).await
    }

    async fn recover(&self, kept: BTreeSet<u64>) -> Result<(), ChangeRefused> {
        self.engine.recover(&kept).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nebula::testing;
    use tokio::time::{sleep, timeout};

    use super::*;

    const NAMES: [&str; 3] = ["db-1", "db-2", "db-3"];
    const SECOND: Duration = Duration::from_secs(1);

    async fn leads_again_after_a_missed_snapshot(mut cluster: testing::Cluster) {
        let (mut nodes, mut voters) = (Vec::new(), Vec::new());
        for name in NAMES {
            let node = cluster.node(name).start().await;
            let mut voter = Voter::in_memory().among(NAMES);
            voter.config.snapshot_policy = SnapshotPolicy::LogsSinceLast(20);
            voter.config.max_in_snapshot_log_to_keep = 1;
            voters.push(voter.start_on(&node).await.unwrap());
            nodes.push(node);
        }
        for voter in &voters {
            voter.ready(30 * SECOND).await.unwrap();
        }
        let first = voters.iter().position(RunningVoter::leads).unwrap();
        let others: Vec<_> = (0..3).filter(|other| *other != first).collect();
        cluster.partition(&[&nodes[first]], &[&nodes[others[0]], &nodes[others[1]]]);
        // The other voters never see this log entry, and soon compact their logs past its index.
        let missed = nodes[first].lock("missed").timeout(SECOND).await;
        assert!(missed.is_err(), "{missed:?}");
        for _ in 0..50 {
            nodes[others[0]].lock("x").timeout(30 * SECOND).await.unwrap().release().await;
        }
        cluster.heal();
        while !voters[first].leads() {
            voters[first].engine.raft.trigger().elect(false).await.unwrap();
            sleep(3 * SECOND).await;
        }
        assert!(nodes[first].lock("x").timeout(30 * SECOND).await.is_ok());
    }

    #[test]
    fn voter_that_has_missed_a_snapshot_grants_locks_when_it_leads_again() {
        testing::run(1, async |cluster| {
            let test = leads_again_after_a_missed_snapshot(cluster);
            timeout(600 * SECOND, test).await.expect("test timed out");
        });
    }
}
