//! Removes dead members whose failure this node missed.
//!
//! Gossip occasionally fails to reach a node. Nodes rarely probe unconnected members, so that node
//! could keep a dead member for hours. Its directory then differs from those of its peers, which
//! reveals the miss.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::seq::IteratorRandom;

use super::DirectorySync;
use crate::directory::replica::NodeRecordVersion;
use crate::identity::NodeId;
use crate::membership::{Member, MembershipInput};
use crate::transport::DialError;

/// Maximum number of members contacted per directory comparison.
const MAX_CONTACTED: usize = 4;

impl DirectorySync {
    /// Contacts members that are missing from a peer's directory, and declares the unreachable ones
    /// dead.
    pub(super) fn check_members_missing_in(self: &Arc<Self>, remote_digest: &[NodeRecordVersion]) {
        let known_to_peer: BTreeSet<NodeId> =
            remote_digest.iter().map(|entry| entry.node).collect();
        let missing: Vec<Member> = {
            let state = self.cluster.state();
            let missing =
                state.members().values().filter(|member| !known_to_peer.contains(&member.id));
            missing.copied().sample(&mut rand::rng(), MAX_CONTACTED)
        };
        for member in missing {
            let this = Arc::clone(self);
            self.local.tasks.spawn(async move {
                let contacted = this.dialler.channel_to(member.id, member.addr).await;
                // Other errors do not prove that the node is dead.
                if let Err(error @ (DialError::Timeout(_) | DialError::NotListening)) = contacted {
                    tracing::debug!(
                        target: "macula::mesh::directory_sync",
                        peer = %member.id,
                        %error,
                        "member is unreachable; declaring it dead"
                    );
                    this.local.membership.send(MembershipInput::Dead(member)).await;
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use tokio::time::sleep;

    use crate::MemoryNetwork;
    use crate::builder::MeshBuilder;
    use crate::identity::{Cookie, NodeId};
    use crate::membership::{Member, MembershipInput};

    #[tokio::test(start_paused = true)]
    async fn member_missing_in_the_directory_of_a_peer_is_removed_only_when_it_cannot_be_reached() {
        let network = MemoryNetwork::new(1);
        let addr = |host| SocketAddr::from(([10, 0, 0, host], 7000));
        let build = |host| {
            let cookie = Cookie::new(&b"of a test"[..]).unwrap();
            MeshBuilder::new("n").realm("test").cookie(cookie).memory(network.clone(), addr(host))
        };
        let node = build(1).start().await.unwrap();
        let alive = build(2).seed(node.addr().to_string()).start().await.unwrap();
        let dead = Member { id: NodeId::from_bytes([7; 32]), addr: addr(3), generation: 1 };
        node.0.core.local.membership.send(MembershipInput::Alive(dead)).await;
        let knows = |id: &NodeId| node.0.core.cluster.is_member(id);
        while !knows(&dead.id) || !knows(&alive.id()) {
            sleep(Duration::from_millis(1)).await;
        }
        node.0.directory.check_members_missing_in(&[]);
        // Too short for regular probing to declare the node dead.
        sleep(Duration::from_secs(4)).await;
        assert!(!knows(&dead.id) && knows(&alive.id()));
    }
}
