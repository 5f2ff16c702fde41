//! The gauges of a hub, for the crate `metrics`.

use std::mem::DropGuard;

use metrics::{describe_gauge, gauge};
use tokio::time::sleep_until;

use crate::node::Node;

/// Updates the gauges every second, and sets them to zero when the node has stopped.
pub(super) async fn export(node: Node) {
    describe_gauge!("nebula_hub_leaves", "leaves that are attached to this hub");
    describe_gauge!("nebula_hub_capacity", "maximum number of leaves, or 0 on a drained hub");
    let gauges = [
        gauge!("nebula_hub_leaves", "node" => node.name().to_owned()),
        gauge!("nebula_hub_capacity", "node" => node.name().to_owned()),
    ];
    let gauges = DropGuard::new(gauges, |gauges| gauges.iter().for_each(|gauge| gauge.set(0.0)));
    let [leaves, capacity] = &*gauges;

    let mesh = node.mesh();
    let mut changes = node.watch_local_services();
    while !node.has_stopped() {
        let (attached, max) = mesh.leaf_count();
        leaves.set(attached as f64);
        capacity.set(if mesh.accepts_leaves() { max as f64 } else { 0.0 });

        tokio::select! {
            () = sleep_until(mesh.next_second()) => {}
            Ok(()) = changes.changed() => {}
        }
    }
}
