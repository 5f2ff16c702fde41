//! Spawns the background tasks of a node.

use std::sync::Arc;

use rand::Rng as _;
use tokio::sync::mpsc;

use crate::identity::NodeId;
use crate::membership::{MembershipInput, MembershipMachine};
use crate::mesh::base::Core;
use crate::mesh::components::MeshInner;
use crate::mesh::gossip::monitor::IncidentMonitor;
use crate::mesh::own_relays::RelayKeeper;
use crate::mesh::peers::accept::Acceptor;

/// Spawns the tasks that run as long as the node. `inputs` feeds the membership task.
pub(super) fn spawn_tasks(inner: &Arc<MeshInner>, inputs: mpsc::Receiver<MembershipInput>) {
    let Core { local, reach, cluster, .. } = &inner.core;
    // The node stops with the caller's runtime, as it would without the I/O thread.
    let node = Arc::downgrade(inner);
    local.tasks.on_caller_runtime_shutdown(move || {
        if let Some(node) = node.upgrade() {
            node.shutdown.abort();
        }
    });

    cluster.publish();
    let machine =
        MembershipMachine::new(local.me(), rand::rng().next_u64(), local.limits.max_members)
            .with_probes(!local.is_partial);

    // This task keeps all components alive until the node stops, even if no `Mesh` handle is left.
    let node = Arc::clone(inner);
    local.tasks.spawn(async move {
        let is_preferred = |peer: &NodeId| node.members.is_preferred(peer);
        machine.run(inputs, is_preferred, |output| node.members.on_membership(output)).await;
    });

    if local.is_hidden() {
        local.tasks.spawn(inner.follower.clone().reject_peers());
        if !local.is_via_hub() {
            local.tasks.spawn(inner.follower.clone().follow_cluster());
        }
    } else {
        inner.publisher.announce();
        let acceptor =
            Acceptor::new(&inner.core, &inner.supervisor, &inner.hidden_peers, &inner.dispatcher);
        local.tasks.spawn(acceptor.accept_peers());
        local.tasks.spawn(inner.directory.clone().run_directory_sync());
        local.tasks.spawn(inner.directory.clone().push_labels());
        let monitor = IncidentMonitor::new(&inner.core, &inner.dialler, &inner.members);
        local.tasks.spawn(monitor.record_ongoing_incidents());
    }

    local.tasks.spawn(cluster.clone().publish_changes());
    local.tasks.spawn(inner.supervisor.clone().watch_health());
    if local.endpoint.tunnels.is_some() {
        local.tasks.spawn(inner.dialler.clone().report_proxy_failures());
    }
    if local.is_partial {
        local.tasks.spawn(inner.partial_mesh.clone().monitor_neighbours());
    }

    let relay_keeper = RelayKeeper::new(&inner.core, &inner.dialler, &inner.publisher);
    if reach.may_need_relay() {
        local.tasks.spawn(relay_keeper.clone().maintain_relays());
    }
    if reach.is_relay() {
        local.tasks.spawn(relay_keeper.track_nat_rebinding());
    }
}
