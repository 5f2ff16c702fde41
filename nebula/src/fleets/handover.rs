//! The handover of a hub's leaves to the other hubs, when it drains or stops.

use std::sync::Arc;
use std::time::Duration;

use macula::HUB;
use nebula_util::wait::deadline_after;
use tokio::time::{Instant, sleep};

use super::hub::Hub;
use crate::events::leaves as events;
use crate::node::Node;

const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Moves the leaves of a hub to the other hubs, and returns whether none is left. Unresponsive
/// leaves alone delay it by at most `unresponsive_timeout`.
pub(super) async fn hand_over(
    node: &Node,
    within: Duration,
    unresponsive_timeout: Duration,
) -> bool {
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

/// Like [`hand_over`], and then aborts the streams that are idle.
pub(super) async fn stop(node: &Node, within: Duration) {
    // The calls that the hub accepts meanwhile need the rest of the grace period.
    if !hand_over(node, within, within / 2).await {
        let (leaves, _) = node.mesh().leaf_count();
        tracing::warn!(target: "nebula::node::shutdown", leaves, "leaves were not handed over to another hub");
    }
    node.extensions().get::<Arc<Hub>>().inspect(|hub| hub.stopping.cancel());
}

/// Undoes [`hand_over`].
pub(super) fn resume(node: &Node) {
    if node.mesh().set_advertised(HUB, true).is_ok() {
        node.mesh().accept_leaves();
    }
}
