//! Updates members whose new generation this node missed.
//!
//! Gossip occasionally fails to reach a node, which would keep the former address and connection of
//! a restarted member until that member probes it. The member's signed record reveals the miss.

use std::sync::Arc;

use tokio::time::sleep;

use super::{DirectorySync, MISSED_GOSSIP_DELAY};
use crate::directory::NodeRecord;

impl DirectorySync {
    /// Adopts the generation in a member's new record, unless gossip delivers it soon. A node that
    /// adopted it immediately would not forward that gossip.
    pub(super) fn check_generation(self: &Arc<Self>, record: Arc<NodeRecord>) {
        if self.is_member_outdated(&record) {
            let this = Arc::clone(self);
            self.local.tasks.spawn(async move {
                sleep(MISSED_GOSSIP_DELAY).await;
                if this.is_member_outdated(&record) {
                    this.admit_by_record(&record);
                }
            });
        }
    }

    fn is_member_outdated(&self, record: &NodeRecord) -> bool {
        self.cluster
            .member(&record.node)
            .is_some_and(|member| member.generation < record.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::MemoryNetwork;
    use crate::builder::MeshBuilder;
    use crate::identity::Cookie;

    #[tokio::test(start_paused = true)]
    async fn generation_that_no_gossip_announces_is_taken_from_the_record() {
        let network = MemoryNetwork::new(1);
        let build = |host| {
            let addr = SocketAddr::from(([10, 0, 0, host], 7000));
            let cookie = Cookie::new(&b"of a test"[..]).unwrap();
            MeshBuilder::new("n").realm("test").cookie(cookie).memory(network.clone(), addr)
        };
        let node = build(1).start().await.unwrap();
        let peer = build(2).seed(node.addr().to_string()).start().await.unwrap();
        sleep(5 * MISSED_GOSSIP_DELAY).await;
        let generation = || node.0.core.cluster.member(&peer.id()).unwrap().generation;
        let former = generation();

        peer.0.directory.publisher.update_record(|record| record.incarnation += 1);
        sleep(MISSED_GOSSIP_DELAY / 2).await;
        assert_eq!(generation(), former, "gossip may still arrive");
        sleep(MISSED_GOSSIP_DELAY).await;
        assert_eq!(generation(), former + 1);
    }
}
