//! Keeps a stopping voter running while the work of stopping nodes may need locks.
//!
//! That is the work on the local node, and on nodes that ask the voters to wait. A voter waits
//! only if the voters that keep running are no majority, so a rolling restart never waits. Each voter
//! sets its own flag before it reads the others', so voters that stop concurrently cannot count on
//! each other.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nebula::extend::locks::BeforeDrain;
use tokio::time::{Instant, sleep};

use crate::engine::VoterEngine;
use crate::peers::directory::describe_voters;

/// How long a voter waits for the first or the next request to delay its shutdown.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Makes the node's shutdown wait for this voter.
pub(crate) fn install_hook(engine: &Arc<VoterEngine>) {
    // Weak, because the engine holds the node.
    let weak = Arc::downgrade(engine);
    engine.node.extensions().insert(BeforeDrain(Box::new(move |own_work| {
        let engine = weak.upgrade();
        Box::pin(async move {
            if let Some(engine) = engine {
                engine.wait_for_work(own_work).await;
            }
        })
    })));
}

impl VoterEngine {
    /// Returns once the stopping nodes need no more locks, or a quorum does not need this voter.
    async fn wait_for_work(&self, own_work: impl Future<Output = ()>) {
        self.is_stopping.store(true, Ordering::SeqCst);
        *self.delay_requested_at.lock() = Instant::now();

        let finished = async {
            own_work.await;
            while self.may_have_stopping_holders() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let dispensable = async {
            while self.may_vote() && !self.others_have_quorum().await {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = finished => {}
            () = dispensable => {}
        }
    }

    /// Whether any lock or lease may be held, and a node has recently asked this voter to wait. The start of the
    /// local shutdown counts as such a request, so that other nodes have time to send theirs.
    fn may_have_stopping_holders(&self) -> bool {
        let table = &self.state.borrow().table;
        let (held_locks, _) = table.counts();
        (held_locks > 0 || table.has_leases())
            && self.delay_requested_at.lock().elapsed() < REQUEST_TIMEOUT
    }

    async fn others_have_quorum(&self) -> bool {
        let others = describe_voters(&self.node, REQUEST_TIMEOUT, |voter| !voter.local).await;
        let infos = others.into_iter().filter_map(|(_, info)| info);
        let staying = infos.filter(|info| !info.is_stopping && !info.health.has_stopped);
        self.is_quorum(&staying.map(|info| info.id).collect())
    }
}
