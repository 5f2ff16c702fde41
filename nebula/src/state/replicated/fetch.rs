//! Anti-entropy: pulls missing state when a peer turns out to be ahead, and after periodic
//! comparisons with a random peer.
//!
//! A *fetch* has three steps:
//!
//! 1. The fetching node sends its version vector (`fetch_and_merge`).
//! 2. The peer encodes the *delta*, the changes that this vector lacks, and replies with the first
//!    chunk (`first_chunk`). It keeps a longer delta in its `OutgoingTransfers`.
//! 3. The fetching node requests the other chunks one by one, and then merges the whole delta.
//!
//! The reply also says whether the peer is *fully synced*: as far as it can tell, it has the state
//! that its own peers had when it started. One fetch from such a peer suffices for a starting node.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use macula::identity::NodeId;
use nebula_codec::Format;
use nebula_util::backoff::Backoff;
use nebula_util::sync::Mutex;
use rand::seq::SliceRandom as _;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::initial_sync::run_initial_sync;
use super::logic::exchange::Answer;
use super::logic::merge::MergeError;
use super::logic::versions::{Delta, Seen};
use super::service::{FirstPiece, ReplicaContractClient, ReplicatedHub, SERVICE};
use crate::call::error::CallError;
use crate::call::reply::NodeRef;
use crate::contract::codec;
use crate::contract::codec::CodecError;
use crate::node::Node;
use crate::node::support::others_serving;
use crate::state::MAX_RECEIVED_BYTES;

/// The anti-entropy interval. It has ±25% jitter, so that nodes which started together do not all
/// compare at the same time.
pub(super) const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of peers tried in turn until one replies.
const MAX_COMPARED_PEERS: usize = 3;
/// The delay after a failed fetch.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The timeout of a first chunk. It starts short, so that another peer gets its turn, and doubles
/// with each timeout, so that a slow link or peer succeeds in the end.
const FIRST_CHUNK_TIMEOUT: Backoff = Backoff::new(Duration::from_secs(10), CHUNK_TIMEOUT);
/// A fetch of the initial sync is hedged after this time.
const HEDGE_DELAY: Duration = Duration::from_secs(1);
/// The time in which a hedge must overtake that fetch, with which it may share a slow link.
const HEDGE_TRIAL: Duration = Duration::from_secs(2);
const MAX_HEDGES: usize = 3;
/// The progress of a fetch that has all its chunks.
const ALL_BYTES: u64 = u64::MAX;

/// The size of one chunk of a transfer.
const CHUNK_BYTES: usize = 256 << 10;
/// The maximum size of an encoded delta.
const MAX_DELTA_BYTES: u64 = 2 * MAX_RECEIVED_BYTES as u64;
/// The timeout of each further chunk, for both nodes. It allows for 2 kB/s.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(160);

/// Why a fetch failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("transfer interrupted: {0}")]
    Interrupted(CallError),
    #[error(transparent)]
    Encoding(#[from] CodecError),
    #[error("the peer has aborted the transfer, or has not loaded its on-disk copy")]
    Aborted,
    #[error("delta too large: {0} bytes, but the limit is {MAX_DELTA_BYTES}")]
    TooLong(u64),
    #[error("cannot merge the delta: {0:?}")]
    Merge(MergeError),
}

impl FetchError {
    /// Whether the first chunk timed out, although the peer was not declared dead.
    pub(super) fn is_timeout(&self) -> bool {
        matches!(self, Self::Call(CallError::Deadline(_)))
    }
}

/// Keeps a node in sync with its peers until it stops.
pub(super) async fn run_anti_entropy(hub: Arc<ReplicatedHub>, node: Node) {
    if run_initial_sync(&hub, &node).await.is_err() {
        return;
    }

    let client = ReplicaContractClient::new(&node);
    loop {
        let interval = ANTI_ENTROPY_INTERVAL.mul_f64(rand::random_range(0.75..1.25));
        let peer_is_ahead = hub.wait_until(|| hub.with(|state| state.peer_ahead.is_some()));
        if let Ok(Err(_)) = timeout(interval, peer_is_ahead).await {
            return;
        }

        let result = match hub.with(|state| state.peer_ahead.take()) {
            Some(peer_ahead) => fetch(&hub, &client, peer_ahead).await.map(drop),
            None => compare(&hub, &node, &client).await,
        };
        if let Err(error) = result {
            tracing::debug!(
                target: "nebula::shared::replicated::fetch",
                %error,
                "cannot fetch shared state"
            );
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Compares with a random peer. If it does not reply, the next is tried immediately, because a
/// crashed node stays listed for a few seconds.
async fn compare(
    hub: &ReplicatedHub,
    node: &Node,
    client: &ReplicaContractClient,
) -> Result<(), FetchError> {
    let mut peers = others_serving(node, SERVICE);
    peers.shuffle(&mut rand::rng());
    let mut result = Ok(());
    for peer in peers.into_iter().take(MAX_COMPARED_PEERS) {
        result = compare_with(hub, client, peer.id).await;
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Compares version vectors with a peer, and fetches the missing changes. If this node lacks state
/// of a departed node, it also checks whether the peer is fully synced.
async fn compare_with(
    hub: &ReplicatedHub,
    client: &ReplicaContractClient,
    peer: NodeId,
) -> Result<(), FetchError> {
    let message = hub.with(|state| state.comparison());
    let answer = client.exchange(message).to(peer).no_wait().await?;
    if answer == Answer::Different || hub.with(|state| state.sources.any_unfetched()) {
        fetch(hub, client, peer).await?;
    }
    Ok(())
}

/// Fetches and merges the changes that a peer has seen and this node has not. Returns whether the
/// peer is fully synced.
pub(super) async fn fetch(
    hub: &ReplicatedHub,
    client: &ReplicaContractClient,
    from: NodeId,
) -> Result<bool, FetchError> {
    fetch_with_progress(hub, client, from, &AtomicU64::default()).await
}

/// Like [`fetch`], but while that fetch is slow, a second fetch (a hedge) tries the `alternatives`
/// one at a time. Returns the result of the fetch from `from`, or `Ok(true)` if a hedge has first
/// completed from a fully synced peer.
pub(super) async fn fetch_hedged(
    hub: &ReplicatedHub,
    client: &ReplicaContractClient,
    from: NodeId,
    alternatives: &[NodeRef],
) -> Result<bool, FetchError> {
    let progress = AtomicU64::default();
    let hedges = async {
        sleep(HEDGE_DELAY).await;
        for peer in alternatives.iter().take(MAX_HEDGES) {
            if progress.load(Relaxed) == ALL_BYTES {
                break;
            }

            let hedge_progress = AtomicU64::default();
            let mut hedge = pin!(fetch_with_progress(hub, client, peer.id, &hedge_progress));
            let fetched = match timeout(HEDGE_TRIAL, &mut hedge).await {
                Ok(fetched) => fetched,
                // After its trial, a hedge continues only if it has received more bytes.
                Err(_) if hedge_progress.load(Relaxed) > progress.load(Relaxed) => hedge.await,
                Err(_) => continue,
            };
            if matches!(fetched, Ok(true)) {
                return fetched;
            }
        }
        // No hedge has won, so the original fetch decides.
        pending().await
    };

    tokio::select! {
        biased;
        fetched = fetch_with_progress(hub, client, from, &progress) => fetched,
        fetched = hedges => fetched,
    }
}

/// Like [`fetch`], and keeps the number of received bytes in `progress`.
async fn fetch_with_progress(
    hub: &ReplicatedHub,
    client: &ReplicaContractClient,
    from: NodeId,
    progress: &AtomicU64,
) -> Result<bool, FetchError> {
    let result = fetch_and_merge(hub, client, from, progress).await;
    hub.with(|state| match &result {
        Ok(is_synced) => state.mark_fetched(from, *is_synced),
        Err(error) => {
            state.fetch_timeouts = state.fetch_timeouts.saturating_add(error.is_timeout().into());
            state.fetch_error = Some(error.to_string());
        }
    });
    hub.notify_progress();
    result
}

/// Downloads and merges a peer's delta. Returns whether the peer is fully synced.
async fn fetch_and_merge(
    hub: &ReplicatedHub,
    client: &ReplicaContractClient,
    from: NodeId,
    progress: &AtomicU64,
) -> Result<bool, FetchError> {
    let (since, timeouts) = hub.with(|state| (state.replica.seen().clone(), state.fetch_timeouts));
    let first = client.fetch(since).timeout(FIRST_CHUNK_TIMEOUT.delay(timeouts));
    let first = first.to(from).no_wait().await?;
    let FirstPiece { is_synced, transfer, length, bytes } = first.ok_or(FetchError::Aborted)?;

    if length > MAX_DELTA_BYTES {
        return Err(FetchError::TooLong(length));
    }
    if length == 0 {
        return Ok(is_synced);
    }

    let mut encoded = Vec::from(bytes);
    while (encoded.len() as u64) < length {
        progress.store(encoded.len() as u64, Relaxed);
        let next = client.fetch_more(transfer, encoded.len() as u64).timeout(CHUNK_TIMEOUT);
        let next = next.to(from).no_wait().await.map_err(FetchError::Interrupted)?;
        let chunk = next.filter(|chunk| !chunk.is_empty()).ok_or(FetchError::Aborted)?;
        encoded.extend_from_slice(&chunk);
        // During the initial sync, each chunk counts as progress for a handover that awaits it.
        hub.with(|state| state.fetches += u64::from(!state.initial_sync.is_complete()));
    }
    progress.store(ALL_BYTES, Relaxed);

    // The delta may be large, so it is decoded on a blocking thread.
    let decoded = spawn_blocking(move || codec::decode::<Delta>(&encoded, Format::Cbor)).await;
    let delta = decoded.map_err(|_| FetchError::Aborted)??;

    // An incremental merge lets readers see a part of the delta. That is allowed only during the
    // initial sync, when a node makes no guarantee about what reads return.
    let is_incremental = hub.with(|state| state.initial_sync.is_fetching());
    hub.merge(delta, is_incremental).await.map_err(FetchError::Merge)?;
    Ok(is_synced)
}

/// The multi-chunk transfers that peers are fetching from this node: one per peer.
#[derive(Debug, Default)]
pub(super) struct OutgoingTransfers(Mutex<BTreeMap<NodeId, OutgoingTransfer>>);

#[derive(Debug)]
struct OutgoingTransfer {
    id: u64,
    bytes: Bytes,
    last_used: Instant,
}

impl OutgoingTransfers {
    /// Starts a transfer to a peer. Returns its id and the first chunk.
    fn begin(&self, to: NodeId, bytes: Bytes) -> (u64, Bytes) {
        let id = rand::random();
        let first = bytes.slice(..bytes.len().min(CHUNK_BYTES));
        if first.len() < bytes.len() {
            self.0.lock().insert(to, OutgoingTransfer { id, bytes, last_used: Instant::now() });
        }
        (id, first)
    }

    /// The chunk of a transfer that starts at this position. The last chunk ends the transfer.
    pub(super) fn next(&self, to: NodeId, id: u64, offset: u64) -> Option<Bytes> {
        let mut transfers = self.0.lock();
        let transfer = transfers.get_mut(&to).filter(|transfer| transfer.id == id)?;
        transfer.last_used = Instant::now();
        let begin = usize::try_from(offset).ok().filter(|begin| *begin <= transfer.bytes.len())?;
        let end = transfer.bytes.len().min(begin + CHUNK_BYTES);
        let chunk = transfer.bytes.slice(begin..end);
        if end == transfer.bytes.len() {
            transfers.remove(&to);
        }
        Some(chunk)
    }

    /// Expires idle transfers.
    pub(super) fn expire_idle(&self) {
        self.0.lock().retain(|_, transfer| transfer.last_used.elapsed() < CHUNK_TIMEOUT);
    }
}

/// The first chunk of the delta after `since`, for a peer. `None` if it cannot be sent now.
pub(super) async fn first_chunk(
    hub: &ReplicatedHub,
    to: NodeId,
    since: &Seen,
) -> Option<FirstPiece> {
    let (is_synced, delta) = hub.copy(since).await?;
    let Some(delta) = delta else { return Some(FirstPiece { is_synced, ..FirstPiece::default() }) };

    // The delta may be large, so it is encoded on a blocking thread.
    let encoded = spawn_blocking(move || {
        let mut bytes = Vec::new();
        codec::encode_into(&delta, Format::Cbor, &mut bytes).map(|()| Bytes::from(bytes))
    })
    .await;
    let Ok(Ok(bytes)) = encoded else {
        tracing::error!(
            target: "nebula::shared::replicated::fetch",
            "cannot encode shared state"
        );
        return None;
    };

    let length = bytes.len() as u64;
    let (transfer, bytes) = hub.transfers.begin(to, bytes);
    Some(FirstPiece { is_synced, transfer, length, bytes })
}
