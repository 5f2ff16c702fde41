//! How locks take part in the shutdown of a node.
//!
//! Periodic jobs start no new runs, and record the runs in flight with the voters. A voter that
//! shuts down at the same time waits for that if the majority depends on it. After the last stage,
//! no job and no handler of a singleton is polled again.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use macula::discard::Discard as _;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::LockError;
use super::contract::{BeforeDrain, LockVotersClient, SERVICE};
use super::session::LockManager;
use crate::features::support::spawn;
use crate::node::Node;
use crate::node::feature::Stage;

/// Interval between the requests that keep a voter from shutting down.
const DELAY_REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for dropping the runs that have outlasted the grace period.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn stop(node: &Node, stage: Stage) {
    let manager = node.extensions().get::<LockManager>();
    match (stage, manager) {
        (Stage::HandOver { .. }, Some(manager)) => {
            manager.stopping_jobs.cancel();
            spawn(node, delay_voters_until_jobs_stop(node.clone(), manager));
        }
        (Stage::DelayDrain { deadline }, _) => wait_for_voter(node, deadline).await,
        (Stage::Close, Some(manager)) => {
            // The session is still open if its stop hook has timed out.
            manager.set_closed(LockError::NodeStopped);
            if timeout(ABORT_TIMEOUT, manager.stop_jobs()).await.is_err() {
                tracing::warn!(
                    target: "nebula::lock::jobs",
                    "cannot abort a periodic job because it blocks its thread"
                );
            }
        }
        _ => {}
    }
}

/// Keeps this node's voter running while the runs of stopping nodes need it.
async fn wait_for_voter(node: &Node, deadline: Instant) {
    let Some(voter) = node.extensions().get::<BeforeDrain>() else { return };

    // A call that began during the wait would get only the rest of the grace period.
    node.stop_admitting();
    if timeout_at(deadline, voter.0()).await.is_err() {
        tracing::warn!(
            target: "nebula::lock::jobs",
            "stopping the Raft voter during a run of a periodic job, which may run again"
        );
    }
}

async fn delay_voters_until_jobs_stop(node: Node, manager: Arc<LockManager>) {
    let client = &LockVotersClient::new(&node);
    let requests = node.cluster().instances(SERVICE).into_iter().map(|voter| async move {
        loop {
            sleep(DELAY_REQUEST_INTERVAL).await;
            let delayed = client.delay_shutdown().to(voter.node).no_wait().await;
            delayed.discard("the voter has stopped, is older, or gets the next request");
        }
    });
    tokio::select! {
        _ = join_all(requests) => {}
        () = manager.stop_jobs() => {}
    }
}
