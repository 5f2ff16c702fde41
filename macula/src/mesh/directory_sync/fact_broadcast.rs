//! Broadcast facts: one small blob per node, such as application gauges, that is sent directly to
//! every member. Unlike a gossiped fact, it arrives within one network hop, and costs nothing on
//! nodes that do not broadcast.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{DirectorySync, LOAD_REPORTS};
use crate::directory::facts::{
    LoadReportBatchEntry, LoadReportTable, decode_broadcast, encode_batch,
};
use crate::identity::NodeId;
use crate::limits;
use crate::mesh::Mesh;
use crate::transport::link::PeerLink;

/// The first byte of a datagram with broadcast facts.
pub(crate) const BROADCAST: u8 = 3;
/// Maximum total size of the facts sent to a hidden node per poll, in one burst of datagrams.
const MAX_POLLED_BYTES: usize = 128 << 10;

impl Mesh {
    /// Sends a fact of at most 768 bytes to all other nodes now, in one datagram each, and replaces
    /// the previous one. Datagrams can be lost, so repeat it periodically. Must be called within
    /// a Tokio runtime.
    ///
    /// In a cluster with more members than [`Limits::kept_connections`](crate::Limits), only
    /// connected nodes receive the fact directly, and each datagram also forwards the facts of
    /// other nodes.
    ///
    /// # Errors
    ///
    /// Returns the bytes if they exceed the limit.
    pub fn broadcast_fact(&self, fact: Bytes) -> Result<(), Bytes> {
        let batch = {
            let mut state = self.0.core.cluster.state();
            state.broadcasts.set_local(fact, Instant::now().into_std())?;
            next_batch(&state.broadcasts)
        };
        self.0.directory.broadcast(BROADCAST, batch);
        Ok(())
    }

    /// Broadcasts the [gossiped fact](Self::share_fact) once, for a change that should not wait.
    pub fn broadcast_shared_fact(&self) {
        let mut batch = next_batch(&self.0.core.cluster.state().load_reports);
        batch.retain(|entry| entry.node == self.id());
        self.0.directory.broadcast(LOAD_REPORTS, batch);
    }

    /// Returns the latest [broadcast facts](Self::broadcast_fact) of these nodes, with their ages.
    pub fn broadcast_facts(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> Vec<Option<(Bytes, Duration)>> {
        let state = self.0.core.cluster.state();
        let now = Instant::now().into_std();
        let get = |node| state.broadcasts.get(&node, now).map(|fact| (fact.bytes, fact.age));
        nodes.into_iter().map(get).collect()
    }

    /// Returns this node's gossiped and broadcast fact, for a peer's
    /// [`import_facts`](Self::import_facts). A `broadcast` replaces the latter first, without being
    /// sent to other nodes.
    ///
    /// # Errors
    ///
    /// Returns the bytes if they exceed the limit of a broadcast.
    pub fn export_facts(&self, broadcast: Option<Bytes>) -> Result<[Vec<u8>; 2], Bytes> {
        let mut state = self.0.core.cluster.state();
        let now = Instant::now().into_std();
        if let Some(fact) = broadcast {
            state.broadcasts.set_local(fact, now)?;
        }
        let tables = [&state.load_reports, &state.broadcasts];
        Ok(tables.map(|table| encode_batch(&table.local_batch(now)).unwrap_or_default()))
    }

    /// Merges what a peer has [exported](Self::export_facts), as if it had arrived in datagrams.
    pub fn import_facts(&self, [gossiped, broadcast]: &[Vec<u8>; 2]) {
        self.0.directory.on_load_reports(gossiped);
        self.0.directory.on_broadcast(broadcast);
    }
}

impl DirectorySync {
    pub(crate) fn on_broadcast(&self, bytes: &[u8]) {
        match decode_broadcast(bytes) {
            Ok(entries) => {
                self.cluster.state().broadcasts.merge(entries, Instant::now().into_std())
            }
            Err(error) => tracing::debug!(
                target: "macula::mesh::directory_sync",
                %error,
                "cannot decode broadcast facts"
            ),
        }
    }

    /// Sends all known broadcast facts to a hidden node. They are datagrams, as between members.
    pub(crate) fn send_broadcasts(&self, link: &PeerLink) {
        let now = Instant::now().into_std();
        let all = self.cluster.state().broadcasts.batch(MAX_POLLED_BYTES, now, &mut rand::rng());

        // `chunk_by` calls this for each pair of neighbours, and starts a new datagram at `false`.
        let mut datagram_bytes = 0;
        let fits_in_datagram = |entry: &LoadReportBatchEntry, next: &LoadReportBatchEntry| {
            datagram_bytes += entry.encoded_len();
            // One byte each for the kind and the number of entries.
            let fits = 2 + datagram_bytes + next.encoded_len() <= limits::MAX_DATAGRAM_BYTES;
            if !fits {
                datagram_bytes = 0;
            }
            fits
        };
        for batch in all.chunk_by(fits_in_datagram) {
            self.send_broadcast(link, datagram(BROADCAST, batch));
        }
    }

    fn send_broadcast(&self, link: &PeerLink, datagram: Bytes) {
        self.local.traffic.facts.add(datagram.len());
        link.send_datagram(datagram);
    }

    /// Sends one datagram, whose first byte is `kind`, to the members.
    fn broadcast(self: &Arc<Self>, kind: u8, mut batch: Vec<LoadReportBatchEntry>) {
        // If every node sends to every member, none needs forwarded facts. Only the first entry,
        // which is this node's fact, is sent.
        if self.reaches_all_members() {
            batch.truncate(1);
        }

        let datagram = datagram(kind, &batch);
        self.for_each_member(move |this, link| this.send_broadcast(link, datagram.clone()));
    }

    /// Whether this node may stay connected to all members.
    fn reaches_all_members(&self) -> bool {
        self.cluster.state().members().len() <= self.local.limits.kept_connections
            && !self.local.is_partial
    }

    /// Calls `send` with the link of each connected member. If this node may stay connected to all
    /// members, it also dials the others.
    pub(super) fn for_each_member(
        self: &Arc<Self>,
        send: impl Fn(&Self, &Arc<PeerLink>) + Clone + Send + 'static,
    ) {
        let members = Vec::from_iter(self.cluster.state().members().values().copied());
        let reaches_all = self.reaches_all_members();
        for member in members {
            match self.connections.channel(&member.id) {
                Some(channel) => send(self, &channel.link),
                None if reaches_all && !self.connections.pool().is_failing(&member.id) => {
                    let this = Arc::clone(self);
                    let send = send.clone();
                    // The dial task already logs a failure and records it for the member's backoff.
                    self.local.tasks.spawn(async move {
                        if let Ok(channel) = this.dialler.channel_to(member.id, member.addr).await {
                            send(&this, &channel.link);
                        }
                    });
                }
                None => {}
            }
        }
    }
}

/// The facts that fit into one datagram after its kind byte, with this node's first.
fn next_batch(table: &LoadReportTable) -> Vec<LoadReportBatchEntry> {
    table.batch(limits::MAX_DATAGRAM_BYTES - 1, Instant::now().into_std(), &mut rand::rng())
}

fn datagram(kind: u8, batch: &[LoadReportBatchEntry]) -> Bytes {
    [vec![kind], encode_batch(batch).unwrap_or_default()].concat().into()
}
