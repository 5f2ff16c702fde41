//! A hub that drains or stops hands its leaves over to the other hubs, and waits for its streams.

use std::sync::Arc;
use std::time::Duration;

use macula::HUB;
use nebula_util::wait::deadline_after;
use tokio::time::{Instant, sleep, timeout_at};

use super::hub::Hub;
use crate::events::leaves as events;
use crate::node::Node;

const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Moves the leaves of a hub to the other hubs, and returns whether none is left. Unresponsive
/// leaves alone delay it by at most `unresponsive_timeout`.
async fn hand_over(node: &Node, within: Duration, unresponsive_timeout: Duration) -> bool {
    if node.extensions().get::<Arc<Hub>>().is_none() {
        return true;
    }
    let mesh = node.mesh();
    let deadline = deadline_after(within);

    events::report_positions(node);
    let has_other_hub = mesh.redirect_leaves(within / 2);

    // An unresponsive leaf may only be slow. If it is offline, its connection times out.
    let has_leaves = |counts_unresponsive| {
        mesh.leaves().iter().any(|leaf| counts_unresponsive || leaf.round_trip().is_some())
    };
    let unresponsive_deadline = deadline_after(unresponsive_timeout);
    let must_wait = |now| now < deadline && has_leaves(now < unresponsive_deadline);
    // The handover is abandoned if the hub accepts leaves again, as it does after `resume`.
    while has_other_hub && must_wait(Instant::now()) && !mesh.accepts_leaves() {
        sleep(HANDOVER_POLL_INTERVAL).await;
    }

    // The service is withdrawn only after a complete handover. A hub that stops while it still
    // advertises the service counts as lost, because its leaves must find another.
    !has_leaves(true) && !mesh.accepts_leaves() && mesh.set_advertised(HUB, false).is_ok()
}

/// Returns whether the leaves have moved, and the forwarded streams have ended, in time.
pub(super) async fn drain(node: &Node, within: Duration) -> bool {
    let deadline = deadline_after(within);
    hand_over(node, within, within).await && wait_for_streams(node, deadline).await == 0
}

/// Like [`hand_over`], for a shutdown.
pub(super) async fn stop(node: &Node, within: Duration) {
    // The calls that the hub accepts meanwhile need the rest of the grace period.
    if !hand_over(node, within, within / 2).await {
        let (leaves, _) = node.mesh().leaf_count();
        tracing::warn!(target: "nebula::node::shutdown", leaves, "leaves were not handed over to another hub");
    }
}

/// Gives the forwarded streams the rest of the grace period, and reports those that outlast it.
pub(super) async fn finish_streams(node: &Node) {
    if let count @ 1.. = wait_for_streams(node, deadline_after(node.remaining_grace())).await {
        node.server().unfinished.report(format!(
            "aborted streams that the hub forwards: {count}; increase the grace period with \
             `.grace(..)`"
        ));
    }
}

/// Returns the number of forwarded streams that are still open at the deadline.
async fn wait_for_streams(node: &Node, deadline: Instant) -> usize {
    let hub = node.extensions().get::<Arc<Hub>>();
    let Some(streams) = hub.map(|hub| hub.streams.clone()) else { return 0 };

    // A closed tracker still counts new streams.
    streams.close();
    timeout_at(deadline, streams.wait()).await.map_or(streams.len(), |()| 0)
}

/// Undoes [`hand_over`].
pub(super) fn resume(node: &Node) {
    if node.mesh().set_advertised(HUB, true).is_ok() {
        node.mesh().accept_leaves();
    }
}
