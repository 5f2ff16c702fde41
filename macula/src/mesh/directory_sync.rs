//! Directory replication between a node and its peers: push, pull and anti-entropy.

pub(crate) mod fact_broadcast;
pub(crate) mod labels;
mod missed_failures;
mod missed_generations;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand::seq::IteratorRandom;
use tokio::time::{Instant, sleep_until};

use self::labels::SharedLabels;
use super::base::Core;
use super::base::cluster::{Cluster, ClusterState};
use super::base::connections::{Connections, MAX_RECORDS_PER_PULL};
use super::base::join_status::JoinStatus;
use super::base::local::LocalNode;
use super::base::reach::Reachability;
use super::base::reporter::Reporter;
use super::dial::Dialler;
use super::gossip::partial::PartialMesh;
use super::own_record::RecordPublisher;
use super::trust::TrustEnforcer;
use crate::directory::facts::{decode_batch, encode_batch};
use crate::directory::record::SignedRecord;
use crate::directory::replica::{RecordInsertResult, decode_digest, encode_digest};
use crate::directory::{NodeRecord, NodeStatus};
use crate::identity::NodeId;
use crate::limits;
use crate::membership::{Member, MembershipInput};
use crate::transport::link::PeerLink;
use crate::util::log_throttle::{LogSubject, LogTopic};
use crate::wire::Message;

/// The first byte of a datagram with load reports.
pub(crate) const LOAD_REPORTS: u8 = 1;
/// The interval at which directories are compared and facts are sent.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The number of peers that receive facts in a round.
const FANOUT: usize = 2;
/// A directory with up to this number of nodes is compared in each round, because its digest is
/// short.
pub(crate) const MAX_SMALL_DIRECTORY_NODES: usize = 32;
/// A larger directory is compared once per this many rounds, until its last change has settled.
const UNSETTLED_ROUNDS: u32 = 8;
/// Gossip about a node counts as missed this long after the node's record has arrived. It misses a
/// few nodes if many start concurrently.
pub(crate) const MISSED_GOSSIP_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of missed nodes dialled per round.
const MAX_MISSED_NODE_DIALS: usize = 4;

/// Exchanges records, labels and facts with peers.
pub(crate) struct DirectorySync {
    local: Arc<LocalNode>,
    reach: Arc<Reachability>,
    cluster: Arc<Cluster>,
    join_status: Arc<JoinStatus>,
    reporter: Arc<Reporter>,
    connections: Arc<Connections>,
    dialler: Arc<Dialler>,
    publisher: Arc<RecordPublisher>,
    partial_mesh: Arc<PartialMesh>,
    enforcer: Arc<TrustEnforcer>,
    labels: Arc<SharedLabels>,
    /// The last digest of a peer differed, but had no record that this node accepts.
    is_diverged: AtomicBool,
}

impl DirectorySync {
    pub(crate) fn new(
        core: &Core,
        dialler: &Arc<Dialler>,
        publisher: &Arc<RecordPublisher>,
        partial_mesh: &Arc<PartialMesh>,
        enforcer: &Arc<TrustEnforcer>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: core.local.clone(),
            reach: core.reach.clone(),
            cluster: core.cluster.clone(),
            join_status: core.join_status.clone(),
            reporter: core.reporter.clone(),
            connections: core.connections.clone(),
            dialler: dialler.clone(),
            publisher: publisher.clone(),
            partial_mesh: partial_mesh.clone(),
            enforcer: enforcer.clone(),
            labels: SharedLabels::new(),
            is_diverged: AtomicBool::default(),
        })
    }

    /// Sends a new peer the local record, and a summary that makes it compare directories. Both are
    /// skipped if the peer is certain to be up to date: neither side is `joining`, and no record
    /// has changed for a while.
    pub(crate) fn send_directory_state(&self, link: &Arc<PeerLink>, joining: bool) {
        self.greet_with_labels(link);
        let (local_record, summary) = {
            let state = self.cluster.state();
            let joined = !joining && self.join_status.has_member_table() && !self.local.is_partial;
            let has_peer_record = state.replica().get(&link.peer.id).is_some();
            if joined
                && has_peer_record
                && state.replica().len() > MAX_SMALL_DIRECTORY_NODES
                && state.has_settled()
            {
                return;
            }
            (state.local_record().bytes().clone(), state.replica().summary())
        };
        self.connections.send_counted(link, Message::Record(local_record));
        self.connections.send_counted(link, Message::Summary(summary));
    }

    pub(crate) fn on_record(self: &Arc<Self>, link: &Arc<PeerLink>, bytes: Bytes) {
        if self.cluster.state().replica().contains_encoded(&bytes) {
            return;
        }
        // The bytes are copied, so that a small record does not keep the large receive buffer
        // alive.
        let bytes = Bytes::copy_from_slice(&bytes);
        let signed_record = match SignedRecord::verify(bytes, self.local.realm_tag, NodeId::verify)
        {
            Ok(signed_record) => signed_record,
            Err(error) => {
                if let Some(suppressed) =
                    self.reporter.may_log(LogTopic::BadRecord, LogSubject::Node(link.peer.id))
                {
                    tracing::warn!(
                        target: "macula::mesh::directory_sync",
                        from = %self.cluster.name_of(&link.peer.id),
                        %error,
                        left_out = suppressed,
                        "directory record rejected"
                    );
                }
                return;
            }
        };
        if signed_record.record().node == self.local.me().id {
            return self.publisher.raise_incarnation(signed_record.record());
        }
        let node = signed_record.record().node;
        let record = Arc::clone(signed_record.record());
        let certificate = match self.enforcer.check_record(&record) {
            Ok(certificate) => certificate,
            Err(_) if !self.cluster.state().replica().wants(&record) => return,
            Err(error) => return self.enforcer.reject_record(&record, &error),
        };
        self.reach.update_relay_flags(signed_record.record());
        let (inserted, is_member) = self.cluster.insert_record(signed_record, certificate);
        match inserted {
            RecordInsertResult::New | RecordInsertResult::Updated => {
                if inserted == RecordInsertResult::New && is_member {
                    self.reporter.log_up(node);
                }
                self.pull_labels(link, &record);
                if self.local.is_partial {
                    self.admit_by_record(&record);
                } else if !self.local.is_hidden() {
                    self.check_generation(record);
                }
            }
            RecordInsertResult::Stale => {}
            RecordInsertResult::Full => {
                if let Some(suppressed) =
                    self.reporter.may_log(LogTopic::DirectoryFull, LogSubject::ThisNode)
                {
                    tracing::warn!(
                        target: "macula::mesh::directory_sync",
                        left_out = suppressed,
                        "directory is full; record rejected"
                    );
                }
            }
        }
    }

    /// Makes the owner of a new record a member.
    fn admit_by_record(&self, record: &NodeRecord) {
        if let (NodeStatus::Serving, Some(&addr)) = (record.status, record.addrs.first()) {
            let member = Member { id: record.node, addr, generation: record.incarnation };
            self.local.membership.send_detached(MembershipInput::RecordUpdated(member));
        }
    }

    pub(crate) fn on_summary(&self, link: &Arc<PeerLink>, remote_summary: u64) {
        let digest = {
            let state = self.cluster.state();
            if state.replica().summary() == remote_summary {
                return;
            }
            encode_digest(&state.replica().digest())
        };
        match digest {
            // If the link closes in the meantime, the next round compares with another peer.
            Ok(digest) => self.connections.send_counted(link, Message::Digest(digest.into())),
            Err(error) => tracing::error!(
                target: "macula::mesh::directory_sync",
                %error,
                "cannot encode directory digest"
            ),
        }
    }

    pub(crate) fn on_digest(self: &Arc<Self>, link: &Arc<PeerLink>, bytes: &[u8]) {
        let Ok(remote_digest) = decode_digest(bytes) else {
            if let Some(suppressed) =
                self.reporter.may_log(LogTopic::BadDigest, LogSubject::Node(link.peer.id))
            {
                tracing::warn!(
                    target: "macula::mesh::directory_sync",
                    from = %self.cluster.name_of(&link.peer.id),
                    left_out = suppressed,
                    "cannot decode directory digest"
                );
            }
            return;
        };
        let (wanted, newer, has_settled) = {
            let state = self.cluster.state();
            let diff = state.replica().compare(&remote_digest);
            let newer = diff.to_send.iter();
            let newer: Vec<_> =
                newer.filter_map(|node| self.record_to_send(&state, node)).collect();
            let is_diverged = diff.to_request.is_empty() && state.has_settled();
            self.is_diverged.store(is_diverged, Ordering::Relaxed);
            (diff.to_request, newer, state.has_settled())
        };
        // A hidden node gets the member list from its contact node.
        if has_settled && self.local.is_partial {
            self.partial_mesh.remove_members_missing_in(link, &remote_digest);
        } else if has_settled && !self.local.is_hidden() {
            self.check_members_missing_in(&remote_digest);
        }
        self.connections.send_batch(link, newer, Message::Record);
        self.connections.pull(link, wanted);
    }

    pub(crate) fn on_pull(&self, link: &Arc<PeerLink>, nodes: &[NodeId]) {
        let records: Vec<_> = {
            let state = self.cluster.state();
            let wanted = nodes.iter().take(MAX_RECORDS_PER_PULL);
            wanted.filter_map(|node| self.record_to_send(&state, node)).collect()
        };
        self.connections.send_batch(link, records, Message::Record);
    }

    /// In a partial mesh, the record of a dead node is withheld, because the receiver would take
    /// it for a sign of life.
    fn record_to_send(&self, state: &ClusterState, node: &NodeId) -> Option<Bytes> {
        let signed_record = state.replica().get(node)?;
        let is_withheld = self.local.is_partial
            && signed_record.record().status == NodeStatus::Serving
            && !state.members().contains_key(node)
            && *node != state.local_record().record().node;
        (!is_withheld).then(|| signed_record.bytes().clone())
    }

    pub(crate) fn on_load_reports(&self, bytes: &[u8]) {
        match decode_batch(bytes) {
            Ok(entries) => {
                self.cluster.state().load_reports.merge(entries, Instant::now().into_std())
            }
            Err(error) => tracing::debug!(
                target: "macula::mesh::directory_sync",
                %error,
                "cannot decode load report batch"
            ),
        }
    }

    /// Runs once per round: removes departed nodes, closes surplus connections and sends
    /// keep-alives.
    pub(crate) fn run_maintenance(&self) {
        self.connections.pool().sweep(Instant::now());
        self.connections.close_unused();
        self.connections.send_keep_alives();
        self.cluster.expire_departed();
        self.expire_labels();
    }

    /// Runs once per round: compares directories with one peer, sends facts, and removes dead
    /// nodes.
    pub(crate) async fn run_directory_sync(self: Arc<Self>) {
        let mut next_round = Instant::now();
        // Peers are selected round-robin, starting at a different peer on each node.
        let mut cursor = self.local.me().id;
        let mut skipped_rounds = 0;
        loop {
            sleep_until(next_round).await;
            next_round = self.local.tasks.next_tick(SYNC_INTERVAL);
            self.run_maintenance();
            let now = Instant::now().into_std();
            let channels = self.connections.pool().next_channels(&cursor, FANOUT);
            let (summary, batch, missed) = {
                let state = self.cluster.state();
                let mut batch =
                    state.load_reports.batch(limits::MAX_DATAGRAM_BYTES - 1, now, &mut rand::rng());
                if self.local.is_partial {
                    batch.retain(|entry| entry.node == state.local_record().record().node);
                    // Neighbours may disagree about a third node for long, and each comparison
                    // would then cost a whole digest.
                    if self.is_diverged.swap(false, Ordering::Relaxed) {
                        skipped_rounds = UNSETTLED_ROUNDS;
                    }
                    skipped_rounds = skipped_rounds.saturating_sub(1);
                }
                let should_compare = skipped_rounds == 0
                    && (state.replica().len() <= MAX_SMALL_DIRECTORY_NODES
                        || state.has_settled()
                        || rand::rng().random_ratio(1, UNSETTLED_ROUNDS));
                let missed = state.replica().missed_joins(MISSED_GOSSIP_DELAY, now);
                let missed = missed.filter(|_| !self.local.is_partial);
                let missed =
                    missed.filter_map(|record| Some((record.node, *record.addrs.first()?)));
                let missed = missed.sample(&mut rand::rng(), MAX_MISSED_NODE_DIALS);
                (should_compare.then(|| state.replica().summary()), batch, missed)
            };
            for (node, addr) in missed {
                let this = Arc::clone(&self);
                // If the node answers, it becomes a member.
                self.local
                    .tasks
                    .spawn(async move { drop(this.dialler.channel_to(node, addr).await) });
            }
            let Some(last_channel) = channels.last() else { continue };
            cursor = last_channel.link.peer.id;
            self.compare_labels(&last_channel.link);
            if let (Some(channel), Some(summary)) = (channels.first(), summary) {
                self.connections.send_counted(&channel.link, Message::Summary(summary));
            }
            let mut datagram = vec![LOAD_REPORTS];
            datagram.extend_from_slice(&encode_batch(&batch).unwrap_or_default());
            let datagram = Bytes::from(datagram);
            for channel in &channels {
                self.local.traffic.facts.add(datagram.len());
                channel.link.send_datagram(datagram.clone());
            }
        }
    }
}
