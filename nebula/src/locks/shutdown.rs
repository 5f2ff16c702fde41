//! How locks take part in the shutdown of a node.
//!
//! The node's lock session stays open until the application has stopped. Meanwhile, a node with
//! locks or leases asks the Raft voters to delay their own shutdown. A voter that is shutting down at the
//! same time keeps voting if the majority depends on it.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, sleep, timeout_at};

use super::contract::{BeforeDrain, LockVotersClient, SERVICE};
use super::session::LockManager;
use crate::node::Node;
use crate::node::feature::{Stage, Stopping};
use crate::node::support::spawn;

/// Interval between the requests that keep a voter from shutting down.
const DELAY_REQUEST_INTERVAL: Duration = Duration::from_millis(100);

/// Returns what the shutdown must await for locks in this stage, if anything.
pub(super) fn stop(node: &Node, stage: Stage) -> Option<Stopping<'_>> {
    let part = match stage {
        Stage::HandOver { .. } => {
            spawn(node, ask_voters_to_stay(node.clone()));
            return None;
        }
        Stage::DelayDrain { deadline } => {
            // Only a node that is a voter has this extension.
            let voter = node.extensions().get::<BeforeDrain>()?;
            async move { keep_voting(node, &voter, deadline).await }.boxed()
        }
        Stage::Close => {
            let manager = node.extensions().get::<LockManager>()?;
            async move { manager.close().await }.boxed()
        }
        _ => return None,
    };
    // Locks leave no final check that could fail the shutdown.
    Some(part.map(|()| None).boxed())
}

/// On a voter, delays the drain of the node while the voter is needed, up to `deadline`.
async fn keep_voting(node: &Node, voter: &BeforeDrain, deadline: Instant) {
    if timeout_at(deadline, voter.0(node.admitted_work_finished().boxed())).await.is_err() {
        tracing::warn!(
            target: "nebula::lock::jobs",
            "stopping the Raft voter although a stopping node still works; that node loses its locks"
        );
    }
}

fn needs_voters(node: &Node) -> bool {
    node.leases().uses_voters()
        || node.extensions().get::<LockManager>().is_some_and(|manager| manager.has_claims())
}

/// Periodically asks each voter to delay its shutdown while this node holds or requests a lock
/// or a lease, until the application has stopped.
async fn ask_voters_to_stay(node: Node) {
    let node = &node;
    let client = &LockVotersClient::new(node);
    let requests = node.cluster().instances(SERVICE).into_iter().map(|voter| async move {
        loop {
            sleep(DELAY_REQUEST_INTERVAL).await;
            if needs_voters(node) {
                let delayed = client.delay_shutdown().to(voter.node).no_wait().await;
                delayed.discard("the voter has stopped, or gets the next request");
            }
        }
    });
    node.server().unfinished.application_stopped.run_until_cancelled(join_all(requests)).await;
}
