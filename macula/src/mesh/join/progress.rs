//! Decides from the attempts and the members how far the join has come, and publishes that.
//!
//! The join task calls `publish_progress` after every event. It updates three states:
//!
//! - The [`JoinStage`] says whether the node has joined, which its startup waits for.
//! - A node is [*isolated*](crate::join::isolation) until it has evidence that the peers it has met
//!   are its cluster, and not just other nodes that are searching too.
//! - A cluster is [*provisional*](crate::join::provisional) while it may be a second cluster beside
//!   the real one, because it was founded without most of its seeds. Otherwise it is *confirmed*.
//!
//! Nodes show the last two to each other with *marks* in their records.

use std::time::Duration;

use tokio::time::Instant;

use super::{JoinTarget, JoinTask};
use crate::join::Tried;
use crate::join::isolation::Isolation;
use crate::join::local::peers::LocalDiscovery;
use crate::join::provisional::PROVISIONAL_TIMEOUT;
use crate::join::seed_census::KnownMembers;
use crate::join::seed_census::{PeerMark, SeedCensus};
use crate::mesh::base::join_status::JoinStage;

const DEFAULT_BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(10);

impl JoinTask {
    /// Whether the node has waited long enough for its seeds to start a cluster without them.
    fn is_bootstrap_due(&self) -> bool {
        let timeout = self.sources.bootstrap_timeout.unwrap_or(DEFAULT_BOOTSTRAP_TIMEOUT);
        self.started_at.elapsed() >= timeout
    }

    /// Whether the node may leave the stage `Searching`. An isolated node gives up only at
    /// a configured `bootstrap_timeout`, and not at the default one.
    fn may_join(&self) -> bool {
        let has_timed_out = self.sources.bootstrap_timeout.is_some() && self.is_bootstrap_due();
        !self.join_status.is_isolated() || has_timed_out
    }

    /// Whether this node is one of its seeds, and has tried all others for long enough.
    fn may_bootstrap(&self) -> bool {
        let me = self.local.me().id;
        let mut attempts = self.attempts.values();
        self.is_bootstrap_due()
            && attempts.clone().any(|target| target.includes_node(me))
            && attempts.all(|target| target.is_only_node(me) || target.found_no_peer())
    }

    /// The marks of the other members whose records are known.
    fn peers(&self) -> Vec<PeerMark> {
        let (me, view) = (self.local.me().id, self.cluster.view());
        let others = view.nodes().iter().filter(|node| node.id != me);
        Vec::from_iter(others.filter_map(|node| {
            let record = node.record.as_ref()?;
            Some(PeerMark {
                id: node.id,
                addr: node.addr,
                incarnation: record.incarnation,
                is_provisional: record.optional.is_provisional,
                is_searching: record.optional.is_searching,
            })
        }))
    }

    fn seed_census(&self, known_members: &KnownMembers, peers: &[PeerMark]) -> SeedCensus {
        let seeds =
            self.attempts.iter().filter(|(target, _)| matches!(target, JoinTarget::Seed(_)));
        let seeds = seeds.map(|(_, attempts)| attempts.state());
        SeedCensus::new(seeds, self.local.me().addr, known_members, peers)
    }

    /// Advances the isolation as far as the peers and the seeds justify.
    fn update_isolation(&mut self, known_members: &KnownMembers) {
        if !self.join_status.is_isolated() {
            return;
        }

        let peers = self.peers();
        // A peer without other members does not introduce itself as confirmed in its handshake,
        // even if it has joined. So a local node or a seed also counts if its record is not
        // searching.
        let has_joined_peer = peers.iter().filter(|peer| !peer.is_searching).any(|peer| {
            self.attempts.contains_key(&JoinTarget::LocalNode(peer.id))
                || self.seed_dialler.responders.borrow().contains(&peer.id)
        });
        let isolation = if has_joined_peer || self.join_status.has_met_confirmed_peer() {
            Isolation::Ended
        } else {
            Isolation::from_census(&self.seed_census(known_members, &peers))
        };

        self.publisher.advance_isolation(isolation);
        if isolation == Isolation::Searching {
            self.attempts.values_mut().for_each(|attempts| attempts.recheck_soon());
        }
    }

    /// Whether the cluster that this node has found is [provisional](crate::join::provisional).
    /// Also updates `marked_peers`, and starts the timeout after which the cluster is confirmed.
    fn is_cluster_provisional(&mut self, known_members: &KnownMembers) -> bool {
        if self.join_status.is_confirmed() || self.join_status.has_met_confirmed_peer() {
            return false;
        }

        let peers = self.peers();
        // A member that has removed its provisional mark has been confirmed, and so is its cluster.
        let is_peer_confirmed = self.marked_peers.update(&peers);
        if is_peer_confirmed {
            return false;
        }

        // Time alone never ends isolation.
        if self.join_status.is_isolated() {
            return true;
        }

        let is_suspect = self.join_status.is_provisional() || !self.marked_peers.is_empty();
        let lacks_seeds = is_suspect && !self.seed_census(known_members, &peers).knows_most();
        if !lacks_seeds {
            return false;
        }
        // The timeout runs only once the cluster has several members.
        if peers.is_empty() {
            return true;
        }

        let since = self.provisional_since.get_or_insert_with(Instant::now);
        if since.elapsed() < PROVISIONAL_TIMEOUT {
            return true;
        }

        tracing::warn!(
            target: "macula::mesh::join",
            timeout = ?PROVISIONAL_TIMEOUT,
            "too few seeds have responded; taking the others for retired, and confirming the cluster"
        );
        false
    }

    /// Updates the isolation, the provisional mark and the stage, and publishes the failed
    /// attempts.
    pub(super) fn publish_progress(&mut self) {
        // A peer counts as met once its member table has arrived and the view shows another member.
        let local_node_count = usize::from(!self.local.is_hidden());
        let has_other_members = self.cluster.view().nodes().len() > local_node_count;
        let has_met_peer = self.join_status.has_member_table() && has_other_members;

        let me = self.local.me().id;
        let has_no_peer_to_find = self.attempts.iter().all(|(target, attempts)| match target {
            // A node whose only seed is itself bootstraps a new cluster.
            JoinTarget::Seed(_) => attempts.is_only_node(me),
            // A local node that does not answer is ignored.
            JoinTarget::LocalNode(_) => attempts.outcome().is_some(),
        });

        // Once the node has joined, list in-flight attempts as well as failed ones. The list
        // appears in the error of a call that finds no node.
        let was_joined = self.join_status.has_joined();
        let known_members = self.known_members();
        let failed = self.attempts.values().filter_map(|attempts| {
            let outcome = if was_joined {
                attempts.progress(&known_members)?.to_owned()
            } else {
                attempts.outcome()?.to_owned()
            };
            Some(Tried { target: attempts.name().to_owned(), outcome })
        });
        let discovery_failure =
            self.sources.local_peers.as_ref().and_then(LocalDiscovery::failure).map(|error| {
                Tried {
                    target: "other nodes on this machine".to_owned(),
                    outcome: error.to_owned(),
                }
            });
        let tried: Vec<_> = failed.chain(discovery_failure).collect();

        self.update_isolation(&known_members);
        let stage = if !self.may_join() {
            JoinStage::Searching
        } else if has_met_peer || has_no_peer_to_find {
            let is_provisional = self.is_cluster_provisional(&known_members);
            if !is_provisional {
                self.publisher.advance_isolation(Isolation::Ended);
            }
            self.publisher.set_provisional(is_provisional);
            JoinStage::Complete
        } else if !was_joined && self.may_bootstrap() {
            tracing::warn!(
                target: "macula::mesh::join",
                "no other seed has responded; running standalone, and retrying in the background"
            );
            self.publisher.set_provisional(true);
            JoinStage::Standalone
        } else {
            JoinStage::Searching
        };

        self.join_status.update_progress(stage, self.has_met_peer || has_other_members, tried);
    }
}
