//! Tells operators how a voter is: by incidents of its node, and by metrics.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nebula::diagnostics::IncidentKind;
use nebula::plugin::{Host, Plugin};
use nebula::{Node, Service, ServiceError, api, plugin, service};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::engine::VoterEngine;
use crate::exchange::{DiskUsage, listed_voters};

const PERIOD: Duration = Duration::from_secs(1);
/// Voters that start at about the same time wait for each other for this long, and nothing is wrong.
const PATIENCE: Duration = Duration::from_secs(5);

/// Runs until the node stops, also after the voter has stopped voting.
pub(crate) async fn monitor(engine: Arc<VoterEngine>, file: Option<PathBuf>) {
    let measure = async {
        let Some(file) = file else { return };
        loop {
            let file = file.clone();
            // A disk may hang.
            if let Ok(usage) = spawn_blocking(move || disk_usage(&file)).await {
                engine.disk.send_replace(usage);
            }
            sleep(PERIOD).await;
        }
    };
    let report = async {
        let mut had_no_obstacle = Instant::now();
        loop {
            let (mesh, obstacle) = (engine.node.mesh(), engine.obstacle.borrow().clone());
            match (engine.failure.get(), obstacle) {
                (Some(reason), _) => mesh.note_incident(IncidentKind::VoterStopped, "", reason),
                (None, None) => had_no_obstacle = Instant::now(),
                (None, Some(_)) if had_no_obstacle.elapsed() < PATIENCE => {}
                (None, Some(reason)) => mesh.note_incident(IncidentKind::VoterWaits, "", &reason),
            }
            #[cfg(feature = "metrics")]
            set_gauges(&engine);
            sleep(PERIOD).await;
        }
    };
    tokio::select! {
        ((), ()) = async { tokio::join!(measure, report) } => {}
        () = engine.stopped.cancelled() => {}
    }
    #[cfg(feature = "metrics")]
    for name in ["nebula_voter_leads", "nebula_voter_has_leader"] {
        metrics::gauge!(name, "node" => engine.node.name().to_owned()).set(0.0);
    }
}

fn disk_usage(file: &Path) -> DiskUsage {
    #[cfg(unix)]
    let free_bytes =
        rustix::fs::statvfs(file).ok().map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    #[cfg(not(unix))]
    let free_bytes = None;
    DiskUsage { file_bytes: file.metadata().ok().map(|file| file.len()), free_bytes }
}

/// The names are listed in the guide: `docs/guide/observability.md`.
#[cfg(feature = "metrics")]
fn set_gauges(engine: &VoterEngine) {
    let (health, voters) = (engine.health(), engine.voters());
    let (held, waiting) = engine.state.borrow().table.counts();
    let values = [
        ("nebula_voter_leads", Some(health.leads.into())),
        ("nebula_voter_has_leader", Some((health.leads || health.follows).into())),
        ("nebula_voter_stopped", Some(health.has_stopped.into())),
        ("nebula_voters", Some(voters.len() as u64)),
        ("nebula_voters_up", Some((voters.len() - engine.absent_voters(&voters).len()) as u64)),
        ("nebula_voter_file_bytes", health.disk.file_bytes),
        ("nebula_voter_free_bytes", health.disk.free_bytes),
        ("nebula_locks_held", Some(held as u64)),
        ("nebula_locks_waiting", Some(waiting as u64)),
    ];
    for (name, value) in values {
        if let Some(value) = value {
            metrics::gauge!(name, "node" => engine.node.name().to_owned()).set(value as f64);
        }
    }
}

// Lets the node of a voter be ready only when the voter votes again: a voter that is restarted while another one is still
// away would end all locks.

/// A service that only this node can call. A node is ready when all its services accept calls.
#[service(name = "nebula.voter")]
trait LocalVoter {
    /// Whether the voter has voted since its start.
    #[api(idempotent)]
    async fn votes(&self) -> bool;
}

struct ReadinessService;

impl LocalVoter for ReadinessService {
    async fn votes(&self) -> bool {
        true
    }
}

/// Starts the service.
pub(crate) async fn announce(engine: &Arc<VoterEngine>, node: &Node) -> Result<(), ServiceError> {
    let votes = VotesAgain { engine: Arc::clone(engine), has_voted: AtomicBool::new(false) };
    node.serve(Service::new(ReadinessService).plugin(votes)).await.map(drop)
}

struct VotesAgain {
    engine: Arc<VoterEngine>,
    /// A node stays ready when the leader is lost later: all nodes of voters would be away at the same time.
    has_voted: AtomicBool,
}

#[plugin]
impl Plugin for VotesAgain {
    async fn ready(&self, _: &Host) -> Result<(), String> {
        let engine = &self.engine;
        if self.has_voted.load(Ordering::Relaxed) || engine.hears_leader() {
            self.has_voted.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let voters = engine.voters();
        if !voters.contains_key(&engine.id) {
            // It waits for the others or for `set_voters`, which may wait for this node.
            return Ok(());
        }
        if engine.node.mesh().view().is_complete() {
            let listed = listed_voters(&engine.node);
            let reached = voters.keys().filter(|id| listed.contains_key(id)).count();
            if reached <= voters.len() / 2 {
                // The next ones may be started only when this node is ready.
                return Ok(());
            }
        }
        match cfg!(mutant = "node_is_ready_before_its_voter") {
            true => Ok(()),
            false => Err("the voter on this node does not vote yet".to_owned()),
        }
    }
}
