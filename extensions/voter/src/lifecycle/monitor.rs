//! Reports a voter's health through node incidents and metrics.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::IncidentKind;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::engine::VoterEngine;
use crate::peers::exchange::DiskUsage;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Startup grace period, during which voters are expected to be waiting for each other.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Runs until the node stops, even after the voter has stopped voting.
pub(crate) async fn monitor(engine: Arc<VoterEngine>, journal_path: Option<PathBuf>) {
    let measure = async {
        let Some(journal_path) = journal_path else { return };
        loop {
            let journal_path = journal_path.clone();
            // Disk I/O may block indefinitely.
            if let Ok(usage) = spawn_blocking(move || disk_usage(&journal_path)).await {
                engine.disk_usage.send_replace(usage);
            }
            sleep(REPORT_INTERVAL).await;
        }
    };

    let report = async {
        let mut last_available = Instant::now();
        loop {
            let incidents = engine.node.incidents();
            let unavailable_reason = engine.unavailable_reason.borrow().clone();
            match (engine.failure.get(), unavailable_reason) {
                (Some(reason), _) => incidents.note(IncidentKind::VoterStopped, "", reason),
                (None, None) => last_available = Instant::now(),
                (None, Some(_)) if last_available.elapsed() < STARTUP_GRACE_PERIOD => {}
                (None, Some(reason)) => incidents.note(IncidentKind::VoterWaits, "", &reason),
            }
            #[cfg(feature = "metrics")]
            set_gauges(&engine);
            sleep(REPORT_INTERVAL).await;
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

fn disk_usage(journal_path: &Path) -> DiskUsage {
    #[cfg(unix)]
    let free_bytes = rustix::fs::statvfs(journal_path)
        .ok()
        .map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    #[cfg(not(unix))]
    let free_bytes = None;
    DiskUsage { file_bytes: journal_path.metadata().ok().map(|file| file.len()), free_bytes }
}

/// The metric names are listed in the guide: `docs/reference/metrics.md`.
#[cfg(feature = "metrics")]
fn set_gauges(engine: &VoterEngine) {
    let health = engine.health();
    let voters = engine.voters();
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
