//! Replicates the table of departures, in which each node records the members that have left or
//! were lost.
//!
//! A multicast call needs that table for its *roster*, the nodes that should serve it, because a
//! lost member still counts towards a majority. A node that has just joined has not seen the
//! earlier losses, and learns of them in two ways:
//!
//! - Anti-entropy (`repair`): each node gossips a digest of its table with its metrics sample, and
//!   fetches the table of a peer whose digest stays different.
//! - The initial fetch (`start_initial_fetch`): if a roster is needed before the digests have
//!   agreed, the node immediately fetches the tables of a few peers.
//!
//! A hidden node does neither until it needs a roster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use macula::Mesh;
use macula::identity::NodeId;
use nebula_util::backoff::Backoff;
use nebula_util::task;
use tokio::time::{Instant, timeout};

use crate::cluster::NodeInfo;
use crate::cluster::fetch::fetch;
use crate::cluster::live::LiveCluster;
use crate::cluster::logic::departures::Departure;
use crate::contract::info::MethodInfo;

/// How long the local table may differ from a peer's before the peer's table is fetched. Doubles
/// while they keep differing.
const SYNC_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));
/// How many peers the initial fetch asks. One is not enough, because it may have just joined too.
const INITIAL_PEERS: usize = 3;
/// The number of consecutive seconds for which the digests must agree. A peer's sample may be older
/// than a loss that happened just before this node joined.
const AGREEMENT_ROUNDS: u32 = 5;
/// How long a roster waits for the other peers after the first has answered. One may have crashed.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(300);

pub(super) struct DepartureSync {
    live: Arc<LiveCluster>,
    /// The method that returns a peer's table.
    source: &'static MethodInfo,
    /// Whether the first fetch has started, or is not needed.
    has_started: bool,
    /// The number of consecutive rounds in which all peers had the local digest.
    agreements: u32,
    /// When the tables of other nodes began to differ from the local table.
    mismatch_since: Option<Instant>,
    /// The number of fetches since the tables last agreed.
    attempts: u32,
}

impl DepartureSync {
    pub(super) fn new(live: Arc<LiveCluster>, source: &'static MethodInfo) -> Self {
        Self { live, source, has_started: false, agreements: 0, mismatch_since: None, attempts: 0 }
    }

    /// The digest of the local table, truncated to fit into a sample. Only an empty table has 0.
    pub(super) fn digest(&self) -> u16 {
        let digest = self.live.departures.lock().digest();
        if digest == 0 { 0 } else { ((digest >> 48) as u16).max(1) }
    }

    /// Call with each snapshot. Starts the first fetch, once a roster needs it and the peers are known.
    pub(super) fn fetch_once(&mut self, mesh: &Mesh) {
        if !self.has_started && self.live.has_synced(mesh) {
            self.start_initial_fetch(mesh);
        }
    }

    /// Fetches the tables of the oldest responsive peers in a task, at most once, and only if a
    /// roster has asked for them.
    fn start_initial_fetch(&mut self, mesh: &Mesh) {
        if self.has_started || !self.live.needs_departures(mesh) {
            return;
        }

        let view = mesh.view();
        let mut peers = Vec::from_iter(view.nodes().iter().filter(|node| node.id != mesh.id()));
        // A peer that has just started may know no departures yet. An incarnation is a start time.
        peers.sort_by_cached_key(|node| {
            let incarnation = node.record.as_ref().map_or(u64::MAX, |record| record.incarnation);
            (mesh.peer(&node.id).suspect, incarnation)
        });

        let fetches = peers.iter().take(INITIAL_PEERS).map(|peer| self.merge_from(mesh, peer.id));
        let mut fetches = FuturesUnordered::from_iter(fetches);
        if fetches.is_empty() {
            return;
        }

        self.has_started = true;
        let live = Arc::clone(&self.live);
        let fetch = async move {
            // Wait for the first success, or until all fetches have failed.
            while let Some(result) = fetches.next().await {
                if check_fetch(result) {
                    break;
                }
            }

            // Rosters wait only briefly for the other peers, whose tables are still merged later.
            let rest = fetches.map(check_fetch).count();
            let mut rest = std::pin::pin!(rest);
            let is_done = timeout(STRAGGLER_TIMEOUT, &mut rest).await.is_ok();
            live.mark_departures_fetched();
            if !is_done {
                rest.await;
            }
        };
        task::spawn(fetch.boxed());
    }

    /// Call every second. Merges the table of a peer whose digest differs, since the peer may have
    /// been running while this node was down.
    pub(super) fn repair(&mut self, mesh: &Mesh) {
        // `fetch_once` waits for the records of all members, one of which may never arrive.
        self.start_initial_fetch(mesh);
        if mesh.is_hidden() && !self.has_started {
            return;
        }

        let local_digest = self.digest();
        if !self.has_started {
            self.count_agreement(local_digest);
        }

        let has_different_table = |peer: &NodeInfo| {
            let digest = peer.runtime().map_or(0, |runtime| runtime.departures_digest);
            digest != 0 && digest != local_digest && !peer.is_self() && peer.path().is_some()
        };
        let mut peers = Vec::from_iter(self.live.nodes().connected().filter(has_different_table));
        if peers.is_empty() {
            self.mismatch_since = None;
            self.attempts = 0;
            return;
        }

        // An empty table means that this node has just started. Otherwise wait longer, because this
        // node may be about to observe the same departure itself.
        let factor = if local_digest == 0 { 1 } else { 5 };
        let delay = SYNC_BACKOFF.delay(self.attempts) * factor;
        if self.mismatch_since.get_or_insert_with(Instant::now).elapsed() < delay {
            return;
        }

        // Start with the oldest peer, which knows most. Each attempt takes the next one, because
        // the fetch from one peer may keep failing.
        peers.sort_by_key(|peer| std::cmp::Reverse(peer.runtime().map(|runtime| runtime.uptime)));
        let peer = peers.swap_remove(self.attempts as usize % peers.len());
        self.mismatch_since = None;
        self.attempts = self.attempts.saturating_add(1);

        let sync = self.merge_from(mesh, peer.id()).map(move |result| {
            if let Err(error) = result {
                tracing::warn!(
                    target: "nebula::diagnostics::recorder",
                    peer = peer.name(),
                    error,
                    "cannot fetch the departures of a peer; retrying with backoff"
                );
            }
        });
        task::spawn(sync.boxed());
    }

    /// Counts the consecutive rounds in which all peers have the local digest. After enough of them
    /// the initial fetch is skipped, so the first roster cannot wait for a peer that has just
    /// become unresponsive.
    fn count_agreement(&mut self, local_digest: u16) {
        let nodes = self.live.nodes();
        let peers = nodes.connected().filter(|peer| !peer.is_self());
        let digests = Vec::from_iter(peers.map(|peer| Some(peer.runtime()?.departures_digest)));
        let agree = !digests.is_empty() && digests.iter().all(|d| *d == Some(local_digest));
        self.agreements = if agree { self.agreements + 1 } else { 0 };
        if self.agreements == AGREEMENT_ROUNDS {
            self.has_started = true;
            self.live.mark_departures_fetched();
        }
    }

    /// Returns a future that fetches a peer's table and merges it into the local one.
    fn merge_from(
        &self,
        mesh: &Mesh,
        peer: NodeId,
    ) -> impl Future<Output = Result<(), String>> + use<> {
        let mesh = mesh.clone();
        let live = Arc::clone(&self.live);
        let source = self.source;
        async move {
            let departures: Vec<Departure> = fetch(&mesh, peer, source).await?;
            live.merge_departures(departures);
            Ok(())
        }
    }
}

/// Returns whether an initial fetch has succeeded, and logs its error otherwise.
fn check_fetch(result: Result<(), String>) -> bool {
    // Anti-entropy retries, and warns if it fails too.
    let log = |error: &String| {
        tracing::debug!(
            target: "nebula::diagnostics::recorder",
            error,
            "cannot fetch the departures of a peer"
        );
    };
    result.inspect_err(log).is_ok()
}
