//! Finds and deactivates the actors of a simulated cluster.

use std::sync::Arc;
use std::time::Duration;

use super::{Cluster, TestNode};
use crate::actors::report::{ActorList, ErasedActors};
use crate::node::Node;

impl Cluster {
    /// The running nodes that host an actor for this key of a [keyed](crate::keyed) service. The
    /// list is empty before the first call, and has a second node only while that is
    /// paused, and has not noticed the end of its lease.
    pub fn nodes_with_object(&self, service: &str, key: &str) -> Vec<TestNode> {
        let machines = self.shared.machines.lock();
        let hosts = machines.iter().enumerate().filter_map(|(machine_index, machine)| {
            let node = machine.running()?.clone();
            let has_actor = !actors_of(&node, service)?.report(Some(key), 1).busiest.is_empty();
            has_actor.then(|| TestNode { node, machine_index, shared: Arc::clone(&self.shared) })
        });
        hosts.collect()
    }

    /// Deactivates the actor of this key as if it had been idle, and returns when its `on_leave`
    /// has run.
    ///
    /// The next call reactivates it, so a test can check that it saved its state. The actor must
    /// not be called in the meantime.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, a deactivation that has begun continues.
    pub async fn end_object(&self, service: &str, key: &str) {
        let nodes = self.nodes_with_object(service, key);
        for actors in nodes.iter().filter_map(|node| actors_of(node, service)) {
            // Polls in virtual time, because an actor announces neither idleness nor its removal.
            while actors.deactivate(key) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }
}

fn actors_of(node: &Node, service: &str) -> Option<Arc<dyn ErasedActors>> {
    node.service(service)?.extensions().get::<ActorList>()?.0.upgrade()
}
