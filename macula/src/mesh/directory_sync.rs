//! Directory replication between a node and its peers: push, pull and anti-entropy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand::seq::IteratorRandom;
use tokio::time::Instant;

use super::{ClusterState, MeshInner};
use crate::directory::NodeStatus;
use crate::directory::facts::{decode_batch, encode_batch};
use crate::directory::record::SignedRecord;
use crate::directory::replica::{
    NodeRecordVersion, RecordInsertResult, decode_digest, encode_digest,
};
use crate::identity::NodeId;
use crate::limits;
use crate::membership::{Member, RecordVersionHint};
use crate::transport::LaneClosed;
use crate::transport::link::PeerLink;
use crate::util::log_throttle::{LogSubject, LogTopic};
use crate::wire::Message;

/// The first byte of a datagram with facts.
pub(crate) const FACTS: u8 = 1;
/// The interval at which directories are compared and facts are sent.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The number of peers that receive facts in a round.
const FANOUT: usize = 2;
/// A directory with up to this number of nodes is compared in each round, because its digest is
/// short.
const SMALL_DIRECTORY: usize = 32;
/// A larger directory is compared in each round once no record has changed for this long, by which
/// time all nodes have received the last change.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Until then, the directory is compared once per this many rounds.
const UNSETTLED_ROUNDS: u32 = 8;
/// The per-message overhead on the lane: the length, the kind and the fields other than the body.
const HEADER_BYTES: usize = 8;
/// Delay before dialling a missed node: its record has arrived, but membership gossip has not
/// reported it alive. Gossip misses a few nodes if many start concurrently.
const MISSED_NODE_DIAL_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of missed nodes dialled per round.
const MAX_MISSED: usize = 4;
/// Maximum number of records pulled per request.
const MAX_PULL: usize = 1024;

impl MeshInner {
    /// Sends a new peer the local record, and a summary that makes it compare directories. Both are
    /// skipped if the peer is certain to be up to date: neither side is `joining`, and no record
    /// has changed for a while.
    pub(crate) fn send_directory_state(&self, link: &Arc<PeerLink>, joining: bool) {
        let (own, summary) = {
            let state = self.state();
            let joined = !joining && *self.introduced.borrow() && !self.is_partial();
            let knows = state.replica.get(&link.peer.id).is_some();
            if joined && knows && state.replica.len() > SMALL_DIRECTORY && state.has_settled() {
                return;
            }
            (state.own.bytes().clone(), state.replica.summary())
        };
        // A link that closes in the meantime does not need these messages.
        let _ = self.send_counted(link, Message::Record(own));
        let _ = self.send_counted(link, Message::Summary(summary));
    }

    /// Sends a message about the directory, and counts it.
    pub(super) fn send_counted(
        &self,
        link: &Arc<PeerLink>,
        message: Message,
    ) -> Result<(), LaneClosed> {
        self.traffic.directory.add(HEADER_BYTES + message.body_len());
        link.send(message)
    }

    pub(crate) fn on_record(self: &Arc<Self>, link: &Arc<PeerLink>, bytes: Bytes) {
        if self.state().replica.has(&bytes) {
            return;
        }
        // The bytes are copied, so that a small record does not keep the large receive buffer
        // alive.
        let bytes = Bytes::copy_from_slice(&bytes);
        let sealed = match SignedRecord::open(bytes, self.realm_tag, NodeId::verify) {
            Ok(sealed) => sealed,
            Err(error) => {
                if let Some(left_out) =
                    self.may_log(LogTopic::BadRecord, LogSubject::Node(link.peer.id))
                {
                    tracing::warn!(
                        target: "macula::mesh::directory_sync",
                        from = %self.name_of(&link.peer.id),
                        %error,
                        left_out,
                        "directory record rejected"
                    );
                }
                return;
            }
        };
        if sealed.record().node == self.me().id {
            return self.raise_incarnation(sealed.record());
        }
        let (node, record) = (sealed.record().node, Arc::clone(sealed.record()));
        let certificate = match self.check_record(&record) {
            Ok(certificate) => certificate,
            Err(_) if !self.state().replica.wants(&record) => return,
            Err(error) => return self.reject_record(&record, &error),
        };
        self.reach.note_record(sealed.record());
        let mut state = self.state();
        match state.replica.insert(sealed, Instant::now().into_std()) {
            inserted @ (RecordInsertResult::New | RecordInsertResult::Updated) => {
                match certificate {
                    Some(certificate) => state.certificates.insert(node, certificate),
                    None => state.certificates.remove(&node),
                };
                state.changed = Instant::now();
                self.mark_changed(&mut state, node);
                let came = inserted == RecordInsertResult::New && state.alive.contains_key(&node);
                drop(state);
                if came {
                    self.log_up(node);
                }
                if self.is_partial() {
                    self.admit_by_record(&record);
                }
            }
            RecordInsertResult::Stale => {}
            RecordInsertResult::Full => {
                if let Some(left_out) = self.may_log(LogTopic::DirectoryFull, LogSubject::ThisNode)
                {
                    tracing::warn!(
                        target: "macula::mesh::directory_sync",
                        left_out,
                        "directory is full; record rejected"
                    );
                }
            }
        }
    }

    pub(crate) fn on_summary(&self, link: &Arc<PeerLink>, theirs: u64) {
        let digest = {
            let state = self.state();
            if state.replica.summary() == theirs {
                return;
            }
            encode_digest(&state.replica.digest())
        };
        match digest {
            // If the link closes in the meantime, the next round compares with another peer.
            Ok(digest) => drop(self.send_counted(link, Message::Digest(digest.into()))),
            Err(error) => tracing::error!(
                target: "macula::mesh::directory_sync",
                %error,
                "cannot encode directory digest"
            ),
        }
    }

    pub(crate) fn on_digest(self: &Arc<Self>, link: &Arc<PeerLink>, bytes: &[u8]) {
        let Ok(theirs) = decode_digest(bytes) else {
            if let Some(left_out) =
                self.may_log(LogTopic::BadDigest, LogSubject::Node(link.peer.id))
            {
                tracing::warn!(
                    target: "macula::mesh::directory_sync",
                    from = %self.name_of(&link.peer.id),
                    left_out,
                    "cannot decode directory digest"
                );
            }
            return;
        };
        let (wanted, newer, has_settled) = {
            let mut state = self.state();
            let compared = state.replica.compare(&theirs);
            let newer = compared.newer_here.iter();
            let newer: Vec<_> = newer.filter_map(|it| self.record_to_send(&state, it)).collect();
            state.is_diverged = compared.wanted.is_empty() && state.has_settled();
            (compared.wanted, newer, state.has_settled())
        };
        // A hidden node gets the member list from its contact node.
        if has_settled && self.is_partial() {
            self.remove_members_missing_in(link, &theirs);
        } else if has_settled && !self.is_hidden {
            self.check_members_missing_in(&theirs);
        }
        self.send_batch(link, newer, Message::Record);
        self.pull(link, wanted);
    }

    pub(crate) fn on_pull(&self, link: &Arc<PeerLink>, nodes: &[NodeId]) {
        let records: Vec<_> = {
            let state = self.state();
            let wanted = nodes.iter().take(MAX_PULL);
            wanted.filter_map(|node| self.record_to_send(&state, node)).collect()
        };
        self.send_batch(link, records, Message::Record);
    }

    /// In a partial mesh, the record of a dead node is withheld, because the receiver would take
    /// it for a sign of life.
    fn record_to_send(&self, state: &ClusterState, node: &NodeId) -> Option<Bytes> {
        let sealed = state.replica.get(node)?;
        let is_withheld = self.is_partial()
            && sealed.record().status == NodeStatus::Serving
            && !state.alive.contains_key(node)
            && *node != state.own.record().node;
        (!is_withheld).then(|| sealed.bytes().clone())
    }

    /// Sends records or revocations subject to the lane's backpressure, so that calls are not
    /// delayed. The first are sent immediately, ahead of the reply to any ping that followed the
    /// request.
    pub(super) fn send_batch(
        &self,
        link: &Arc<PeerLink>,
        records: Vec<Bytes>,
        message: fn(Bytes) -> Message,
    ) {
        let mut records = records.into_iter();
        while link.lane.has_room() {
            let Some(record) = records.next() else { return };
            // If the link closes in the meantime, the next round compares with another peer.
            let _ = self.send_counted(link, message(record));
        }
        let records: Vec<_> = records.collect();
        if records.is_empty() {
            return;
        }
        // Ignore the request if the previous records are still being sent. The peer compares
        // digests again later.
        let Ok(transfer) = link.transfers.clone().try_acquire_owned() else { return };
        let bytes = |record: &Bytes| self.traffic.directory.add(HEADER_BYTES + record.len());
        records.iter().for_each(bytes);
        let link = link.clone();
        self.spawn(async move {
            for record in records {
                // If the link closes in the meantime, the next round compares with another peer.
                if link.lane.ready().await.is_err() || link.send(message(record)).is_err() {
                    return;
                }
            }
            drop(transfer);
        });
    }

    /// Handles a hint that the record of a node has a new version, and pulls that version if it is
    /// unknown here.
    pub(crate) fn on_hint(&self, hint: &RecordVersionHint, from: Option<Member>) {
        if hint.node == self.me().id {
            return;
        }
        let entry = NodeRecordVersion {
            node: hint.node,
            incarnation: hint.incarnation,
            version: hint.version,
        };
        if !self.state().replica.compare(&[entry]).wanted.is_empty() {
            let from = from.map(|member| member.id);
            let channel = self.channel(&hint.node).or_else(|| self.channel(&from?));
            if let Some(channel) = channel {
                self.pull(&channel.link, vec![hint.node]);
            }
        }
    }

    pub(crate) fn pull(&self, link: &Arc<PeerLink>, wanted: Vec<NodeId>) {
        for nodes in wanted.chunks(MAX_PULL) {
            let _ = self.send_counted(link, Message::Pull(nodes.to_vec()));
        }
    }

    pub(crate) fn on_facts(&self, bytes: &[u8]) {
        match decode_batch(bytes) {
            Ok(entries) => self.state().facts.merge(entries, Instant::now().into_std()),
            Err(error) => tracing::debug!(
                target: "macula::mesh::directory_sync",
                %error,
                "cannot decode load report batch"
            ),
        }
    }

    /// Runs once per round: removes departed nodes, closes surplus connections and sends
    /// keep-alives.
    pub(super) fn run_maintenance(&self) {
        self.pool().sweep(Instant::now());
        self.close_unused();
        self.send_keep_alives();
        let me = self.me().id;
        let ClusterState { replica, facts, broadcasts, alive, .. } = &mut *self.state();
        let lives = |node: &NodeId| *node == me || alive.contains_key(node);
        replica.expire(lives, Instant::now().into_std());
        facts.retain(lives);
        broadcasts.retain(lives);
    }

    /// Runs once per round: compares directories with one peer, sends facts, and removes dead
    /// nodes.
    pub(crate) async fn run_directory_sync(self: Arc<Self>) {
        let mut rounds = tokio::time::interval(SYNC_INTERVAL);
        rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        // Peers are selected round-robin, starting at a different peer on each node.
        let mut last = self.me().id;
        let mut skipped_rounds = 0;
        loop {
            rounds.tick().await;
            self.run_maintenance();
            let now = Instant::now().into_std();
            let channels = self.pool().next_channels(&last, FANOUT);
            let (summary, batch, missed) = {
                let mut state = self.state();
                let mut batch = state.facts.batch(limits::DATAGRAM - 1, now, &mut rand::rng());
                if self.is_partial() {
                    batch.retain(|entry| entry.node == state.own.record().node);
                    // Neighbours may disagree about a third node for long, and each comparison
                    // would then cost a whole digest.
                    if std::mem::take(&mut state.is_diverged) {
                        skipped_rounds = UNSETTLED_ROUNDS;
                    }
                    skipped_rounds = skipped_rounds.saturating_sub(1);
                }
                let compares = skipped_rounds == 0
                    && (state.replica.len() <= SMALL_DIRECTORY
                        || state.has_settled()
                        || rand::rng().random_ratio(1, UNSETTLED_ROUNDS));
                let missed = state.replica.missed(MISSED_NODE_DIAL_DELAY, now);
                let missed = missed.filter(|_| !self.is_partial());
                let missed = missed.filter_map(|it| Some((it.node, *it.addrs.first()?)));
                let missed = missed.sample(&mut rand::rng(), MAX_MISSED);
                (compares.then(|| state.replica.summary()), batch, missed)
            };
            for (node, addr) in missed {
                let inner = Arc::clone(&self);
                // If the node answers, it becomes a member.
                self.spawn(async move { drop(inner.channel_to(node, addr).await) });
            }
            let Some(furthest) = channels.last() else { continue };
            last = furthest.link.peer.id;
            if let (Some(channel), Some(summary)) = (channels.first(), summary) {
                let _ = self.send_counted(&channel.link, Message::Summary(summary));
            }
            let mut datagram = vec![FACTS];
            datagram.extend_from_slice(&encode_batch(&batch).unwrap_or_default());
            let datagram = Bytes::from(datagram);
            for channel in &channels {
                self.traffic.facts.add(datagram.len());
                channel.link.send_datagram(datagram.clone());
            }
        }
    }
}

impl ClusterState {
    /// Returns whether the last record change is old enough to have reached all nodes.
    fn has_settled(&self) -> bool {
        self.changed.elapsed() >= SETTLE_TIME
    }
}
