//! The delta replication protocol.
//!
//! A node pushes its own changes to all peers. It [fetches](crate::shared::replicated::fetch)
//! whatever it still lacks, such as the changes of a crashed node.
//!
//! Each node numbers its changes under its *writer id*. Its version vector (`Seen`) holds the last
//! number that it has seen from each writer. For each peer, the replication task sends what `next`
//! returns, the peer handles that in `receive`, and the sender passes the answer to `on_reply`:
//!
//! 1. `Ask` learns how many of the sender's changes the peer has. That number is the peer's
//!    `acked`.
//! 2. `Changes` pushes the later ones. A peer that lacks their dependencies answers `Behind`, and
//!    fetches from the sender.
//! 3. `Compare` checks whether the version vectors are equal. If not, the peer fetches too.
//!
//! A stopping node first hands its state over to its peers: see [`leaving`](super::leaving).

use std::sync::Arc;

use macula::identity::NodeId;
use serde::{Deserialize, Serialize};

use super::leaving::{HandOverProgress, HandOverState};
use super::merge::{MAX_COUNT, Merge, MergeError};
use super::replica::Replica;
use super::sources::{SourceState, SyncSources};
use super::versions::{Delta, ObjectId, Seen, Version};
use super::writer_ids::WriterIds;
use crate::call::reply::NodeRef;
use crate::state::MAX_RECEIVED_BYTES;
use crate::state::encoded::Encoded;
use crate::state::key_forms::KeyEncodings;
use crate::state::metrics::ExchangeStats;
use crate::state::objects::ObjectTable;
use crate::state::protocol::{
    DirectoryPeers, ExchangePeer, ExchangePeers, ExchangeProtocol, SendDecision,
};
use crate::state::replicated::early_removals::EarlyRemovals;
use crate::state::replicated::initial_sync::InitialSync;
use crate::state::replicated::open_counters::{AtomicCounter, OpenCounters};

/// A node's replica, and the state of each peer.
#[derive(Debug)]
pub(crate) struct ReplicatedState {
    pub(crate) replica: Replica,
    pub(crate) counters: OpenCounters,
    pub(super) writer_ids: WriterIds,
    pub(super) peers: ExchangePeers<HandOverProgress>,
    pub(crate) initial_sync: InitialSync,
    pub(crate) early_removals: EarlyRemovals,
    pub(crate) sources: SyncSources,
    /// A peer that has changes which this node lacks.
    pub(crate) peer_ahead: Option<NodeId>,
    /// Set when this node stops.
    hand_over: Option<HandOverState>,
    /// Counts the fetches of peers, and the chunks of the initial sync, to measure progress.
    pub(crate) fetches: u64,
    /// The number of fetches that have timed out since the last success.
    pub(crate) fetch_timeouts: u32,
    /// Why the last fetch failed.
    pub(crate) fetch_error: Option<String>,
    /// Whether an object other than nebula's own was opened.
    pub(crate) has_application_objects: bool,
    /// The last local change that any peer has acknowledged. `None` until a peer has answered.
    last_acked: Option<u64>,
    /// The error that prevents the on-disk copy from being updated.
    pub(crate) storage_error: Option<String>,
    /// The numbers of values pushed to peers and received for merging, for the statistics.
    sent: u64,
    received: u64,
}

/// A replication message between two nodes.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Message {
    /// The sender's writer id.
    run: u64,
    pub(crate) content: Content,
}

impl Message {
    /// The approximate encoded size.
    pub(crate) fn bytes(&self) -> usize {
        if let Content::Changes(delta) = &self.content { delta.bytes() } else { 0 }
    }
}

/// The content of a [`Message`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Content {
    /// Asks which of the sender's changes the receiver has seen.
    Ask,
    /// Changes of the sending node.
    Changes(Delta),
    /// Compares the two version vectors by [fingerprint](super::versions::Seen::fingerprint).
    Compare(u64),
}

/// The reply to a [`Message`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Answer {
    /// The receiver has seen the sender's changes up to this sequence number.
    Seen(u64),
    /// The receiver cannot apply the changes yet, because it lacks changes that they depend on.
    Behind,
    /// The version vectors are equal.
    Same,
    /// The version vectors differ.
    Different,
}

impl ReplicatedState {
    pub(crate) fn new(replica: Replica) -> Self {
        Self {
            replica,
            counters: OpenCounters::default(),
            writer_ids: WriterIds::default(),
            peers: ExchangePeers::default(),
            initial_sync: InitialSync::default(),
            early_removals: EarlyRemovals::default(),
            sources: SyncSources::default(),
            peer_ahead: None,
            hand_over: None,
            fetches: 0,
            fetch_timeouts: 0,
            fetch_error: None,
            has_application_objects: false,
            last_acked: None,
            storage_error: None,
            sent: 0,
            received: 0,
        }
    }

    /// Handles a message from a peer.
    pub(crate) fn receive(&mut self, from: NodeId, message: Message) -> Answer {
        // If this node still awaits the sender's state, the message proves that the sender has
        // some.
        self.sources.advance(from, SourceState::Unfetched);
        if !self.initial_sync.accepts_changes() {
            return Answer::Behind;
        }

        let Message { run, content } = message;
        // This node may have reclaimed the sender's writer id as abandoned, while the sender was
        // only partitioned. An id that is in use must not be given to another node.
        self.writer_ids.spare.remove(&run);
        match content {
            Content::Ask => Answer::Seen(self.replica.seen().last(run)),
            Content::Changes(delta) => {
                let until = delta.until.clone();
                match self.merge(delta) {
                    Ok(()) => {
                        self.sources.record_push(from, &until, None);
                        Answer::Seen(self.replica.seen().last(run))
                    }
                    Err(MergeError::Behind) => {
                        self.peer_ahead = Some(from);
                        Answer::Behind
                    }
                    Err(MergeError::Full) => Answer::Behind,
                }
            }
            Content::Compare(fingerprint) if fingerprint == self.replica.seen().fingerprint() => {
                // Equal version vectors are as good as a fetch, but do not tell whether the sender
                // is fully synced.
                let is_fully_synced = false;
                self.mark_fetched(from, is_fully_synced);
                Answer::Same
            }
            Content::Compare(fingerprint) => {
                // Some of the sender's own changes may have arrived through other nodes. The sender
                // will not push those, so they are recorded as if it had.
                let mut received = Seen::default();
                received.add(run, self.replica.seen().last(run));
                self.sources.record_push(from, &received, Some(fingerprint));
                self.peer_ahead = Some(from);
                Answer::Different
            }
        }
    }

    fn message(&self, content: Content) -> Message {
        Message { run: self.replica.writer(), content }
    }

    /// The message that asks a peer whether the version vectors are equal.
    pub(crate) fn comparison(&self) -> Message {
        self.message(Content::Compare(self.replica.seen().fingerprint()))
    }

    /// Records that a peer fetches the delta after `seen`, or a further chunk if `seen` is `None`.
    /// During a handover, a peer that keeps fetching in vain does not count as progress.
    pub(crate) fn record_fetch(&mut self, by: NodeId, seen: Option<&Seen>) {
        let peer = self.peers.get_mut(by).filter(|_| self.hand_over.is_some());
        if peer.is_none_or(|peer| peer.state.record_fetch(seen)) {
            self.fetches += 1;
        }
    }

    /// Merges a delta from a peer.
    pub(crate) fn merge(&mut self, delta: Delta) -> Result<(), MergeError> {
        let mut merge = Merge::new(delta, self.replica.seen())?;
        self.begin_merge(&merge)?;
        self.merge_more(&mut merge, usize::MAX);
        Ok(())
    }

    /// See [`Replica::begin_merge`].
    pub(crate) fn begin_merge(&mut self, merge: &Merge) -> Result<(), MergeError> {
        self.replica.begin_merge(merge).inspect_err(|_| {
            tracing::error!(
                target: "nebula::shared::replicated::logic::exchange",
                "rejecting shared state from peers: a node stores at most \
                 {MAX_RECEIVED_BYTES} bytes and {MAX_COUNT} values"
            );
        })?;
        self.received += merge.received as u64;
        Ok(())
    }

    /// See [`Replica::merge_more`].
    pub(crate) fn merge_more(&mut self, merge: &mut Merge, count: usize) -> bool {
        let is_complete = self.replica.merge_more(merge, count);
        if is_complete {
            self.counters.apply_remote(&self.replica);
        }
        is_complete
    }

    /// Whether this node is fully synced: as far as it can tell, it has the state that its peers
    /// had when it started.
    pub(crate) fn is_fully_synced(&self) -> bool {
        self.initial_sync.is_complete() && !self.sources.any_unfetched()
    }

    /// Records a complete fetch: see [`SyncSources::mark_fetched`].
    pub(crate) fn mark_fetched(&mut self, from: NodeId, is_fully_synced: bool) {
        self.fetch_timeouts = 0;
        if is_fully_synced {
            self.initial_sync.on_synced_peer();
        }
        self.sources.mark_fetched(from, is_fully_synced);
    }

    /// Why the initial sync has not completed.
    pub(crate) fn describe_sync_delay(&self) -> String {
        self.fetch_error.clone().unwrap_or_else(|| "a transfer or the disk is slow".to_owned())
    }

    /// Whether some local changes, which may be the application's, have not reached any peer.
    pub(crate) fn has_unacked_changes(&self) -> bool {
        let has_unapplied = !self.initial_sync.is_usable() && self.early_removals.any_recorded();
        let has_unacked = self.last_acked.unwrap_or(0) < self.replica.last_seq();
        self.has_application_objects && (has_unapplied || has_unacked)
    }

    /// Whether any peer has ever reported which of this node's changes it has.
    pub(crate) fn has_had_peer(&self) -> bool {
        self.last_acked.is_some()
    }

    /// Opens a counter.
    pub(crate) fn open_counter(&mut self, id: &Arc<ObjectId>) -> Arc<AtomicCounter> {
        self.counters.open(id, &self.replica)
    }

    /// Starts the handover of the state that must outlive this node. With `is_push_only`, peers can
    /// no longer fetch it. Returns whether there is anything to hand over.
    pub(crate) fn begin_hand_over(&mut self, is_push_only: bool) -> bool {
        let local_writer_id = self.replica.writer();
        let seen = self.replica.seen();
        let new = || HandOverState {
            seen: seen.without_writer(local_writer_id),
            ..HandOverState::default()
        };
        let target = self.hand_over.get_or_insert_with(new);
        target.last = self.replica.last_seq();
        target.is_push_only = is_push_only;
        seen.len() > 0
    }

    /// Whether the handover has begun.
    pub(super) fn is_stopping(&self) -> bool {
        self.hand_over.is_some()
    }

    /// Whether a peer has all the state being handed over.
    pub(crate) fn has_handed_over(&self, to: NodeId) -> bool {
        let has_reached = |target: &HandOverState| {
            let peer = self.peers.get(to);
            peer.is_some_and(|peer| {
                peer.acked >= Some(target.last) && peer.state.has_reached(target)
            })
        };
        self.hand_over.as_ref().is_none_or(has_reached)
    }
}

impl ExchangeProtocol for ReplicatedState {
    type PeerState = HandOverProgress;
    type Message = Message;
    type Answer = Answer;
    type Id = Arc<ObjectId>;
    type Entries = Vec<Version>;

    fn objects(&mut self) -> &mut ObjectTable<Arc<ObjectId>, Vec<Version>> {
        &mut self.replica.store.objects
    }

    fn name(id: &Arc<ObjectId>) -> &str {
        &id.name
    }

    fn values(&self, id: &Arc<ObjectId>, keys: &KeyEncodings, key: &Encoded) -> Vec<Encoded> {
        self.replica.store.get_winner(id, keys.equivalents(key)).into_iter().cloned().collect()
    }

    fn first_value(&self, id: &Arc<ObjectId>, key: &Encoded) -> Option<Encoded> {
        self.replica.store.get(id, key).cloned()
    }

    fn peers(&mut self) -> &mut ExchangePeers<HandOverProgress> {
        &mut self.peers
    }

    fn set_peers(&mut self, listed: DirectoryPeers) -> Vec<Arc<NodeRef>> {
        let new = self.peers.set(listed, drop);
        // After a partition, new peers may hold changes made by departed nodes. Different nodes
        // pick different peers to fetch from.
        let chosen = self.replica.writer() as usize % new.len().max(1);
        self.peer_ahead = self.peer_ahead.or(new.get(chosen).map(|node| node.id));
        new
    }

    fn flush_buffered(&mut self) {
        // The key of a counter's entry is the writer id, so additions wait until that is final.
        if !self.is_buffering() {
            self.counters.flush(&mut self.replica);
        }
    }

    fn is_buffering(&self) -> bool {
        self.writer_ids.is_buffering
    }

    fn has_pending_removals(&self) -> bool {
        self.initial_sync.is_fetching() && self.early_removals.any_recorded()
    }

    fn last_change(&self) -> u64 {
        self.replica.last_seq()
    }

    fn next(&mut self, peer: NodeId) -> SendDecision<Message> {
        let Self { replica, hand_over, peers, writer_ids, .. } = self;
        let Some(ExchangePeer { acked, state, .. }) = peers.get_mut(peer) else {
            return SendDecision::Left;
        };

        if writer_ids.is_buffering {
            return SendDecision::Idle;
        }

        // Nothing is pushed before the peer has said which changes it has.
        let last = replica.last_seq();
        let Some(acked) = acked.filter(|acked| *acked <= last) else {
            return SendDecision::Send(self.message(Content::Ask));
        };

        // This node's own changes usually go first. During a handover, however, only a comparison
        // shows that the peer has the changes of other writers. A node that keeps writing would
        // never get to it, so pushes pause once the peer has the own changes being handed over.
        let must_compare = |target: &HandOverState| {
            !target.is_push_only && acked >= target.last && !state.has_reached(target)
        };
        let has_push = acked < last && !hand_over.as_ref().is_some_and(must_compare);
        let local = if has_push { replica.local_changes(acked) } else { None };
        let delta = local.or_else(|| state.final_delta(hand_over.as_ref()?, replica, acked));

        // With nothing to push, either the peer is up to date or a comparison is due. During a
        // handover, the answer `Same` then confirms the version vector that is noted in `unacked`.
        let Some(delta) = delta else {
            if acked == last && hand_over.as_ref().is_none_or(|target| state.has_reached(target)) {
                return SendDecision::Idle;
            }
            state.unacked = hand_over.is_some().then(|| replica.seen().clone());
            return SendDecision::Send(self.comparison());
        };

        self.sent += delta.values.len() as u64;
        SendDecision::Send(self.message(Content::Changes(delta)))
    }

    fn on_reply(&mut self, peer: NodeId, answer: Option<Answer>) -> bool {
        let Some(ExchangePeer { acked, state, .. }) = self.peers.get_mut(peer) else {
            return true;
        };

        state.on_reply(answer);
        match answer {
            Some(Answer::Seen(number)) => {
                let is_progress = acked.replace(number) != Some(number);
                self.last_acked = self.last_acked.max(Some(number));
                self.switch_to_borrowed_id();
                is_progress
            }
            // The next message asks for the peer's position, since there may be new changes.
            Some(Answer::Same) => acked.take().is_some(),
            Some(Answer::Different) => {
                *acked = None;
                false
            }
            Some(Answer::Behind) | None => false,
        }
    }

    fn stats(&self) -> ExchangeStats {
        let entries = self.replica.store.len();
        let bytes = self.replica.store.bytes();
        let is_storage_failing = self.storage_error.is_some();
        ExchangeStats {
            entries,
            bytes,
            sent: self.sent,
            received: self.received,
            is_storage_failing,
        }
    }
}
