//! Claims a key from the other nodes, and acquires its lock if the service is exclusive.

// A node waits indefinitely for a live node's reply, and not at all for a node whose connection is
// unresponsive. A short timeout would produce duplicate actors, because the first connection to a
// live node can take longer. A long timeout would delay the recovery from every crash. Nodes query
// each other instead of trusting the directory, which is always slightly stale. A lock per key
// would cost a Raft write for each actor, and would make all keyed services depend on voters.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use macula::identity::NodeId;
use macula::rpc::RpcError;
use nebula_util::backoff::Backoff;
use tokio::time::{sleep, timeout};

use super::exchange::Message;
use super::logic::claims::{Answer, CLAIM_RESTART_TIMEOUT, Claim, Question, Verdict};
use super::logic::peers::PeerLiveness;
use super::objects::{Actors, not_hosted_here};
use super::upkeep::Site;
use crate::contract::sticky_key::StickyKey;
use crate::lock::{Lock, LockError};
use crate::service::plugin::Refusal;

/// How often a claim checks a peer that has not answered yet. It polls because the mesh has no event
/// for a connection that becomes suspect.
const LIVENESS_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The backoff before a peer is queried again.
const QUERY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// A claim on a key, made by the activation that has exclusive access to the key.
pub(super) struct KeyClaim<'c, T: Send + 'static> {
    pub(super) objects: &'c Actors<T>,
    pub(super) id: u32,
    pub(super) key: &'c str,
}

impl<T: Send + 'static> KeyClaim<'_, T> {
    /// Returns once the actor may be activated, with its lock if it needs one.
    pub(super) async fn win(&self) -> Result<Option<Arc<Lock>>, Refusal> {
        if self.ask_all(false).await? {
            return Ok(None);
        }
        let keep_asking = async {
            loop {
                let _ = timeout(CLAIM_RESTART_TIMEOUT, self.refused()).await;
                self.objects.with_table(|table| table.begin_claim(self.id));
                if let Err(refusal) = self.ask_all(false).await {
                    return refusal;
                }
            }
        };
        let lock = tokio::select! {
            biased;
            lock = self.lock() => lock?,
            refusal = keep_asking => return Err(refusal),
        };
        self.ask_all(true).await?;
        Ok(Some(lock))
    }

    /// Queries peers until all have agreed. Returns whether the actor may be activated, which is
    /// false if it still needs its lock.
    async fn ask_all(&self, has_lock: bool) -> Result<bool, Refusal> {
        loop {
            let changed = self.objects.table_changed.notified();
            match self.objects.with_table(|table| table.claim(self.id, has_lock)) {
                Claim::Make => return Ok(true),
                Claim::Lock => return Ok(false),
                Claim::Refuse => return Err(not_hosted_here()),
                Claim::Wait => changed.await,
                Claim::Ask(peers, question) => {
                    let site = self.objects.site().ok_or_else(not_hosted_here)?;
                    let ask = |peer| self.ask(&site, peer, question);
                    let mut answers: FuturesUnordered<_> = peers.into_iter().map(ask).collect();
                    while answers.next().await.transpose()?.is_some() {}
                }
            }
        }
    }

    /// Queries one peer until it agrees or is lost.
    async fn ask(&self, site: &Site, peer: NodeId, question: Question) -> Result<(), Refusal> {
        let mut backoff = QUERY_BACKOFF;
        let is_lost =
            |contact| self.objects.with_table(|table| table.unanswered(self.id, peer, contact));
        let watch = async || {
            loop {
                if self.is_refused() {
                    return Err(not_hosted_here());
                }
                if is_lost(site.contact(peer)) {
                    return Ok(());
                }
                sleep(LIVENESS_POLL_INTERVAL).await;
            }
        };
        let ask = async {
            loop {
                match site.send::<Answer<NodeId>>(peer, Message::Claim(self.key, question)).await {
                    Ok(answer) => {
                        self.objects.with_table(|it| it.answered(self.id, peer, question, &answer));
                        match answer.verdict {
                            Verdict::Free => return Ok(()),
                            Verdict::Mine => return Err(not_hosted_here()),
                            Verdict::Soon => {}
                        }
                    }
                    // A node answers until its last actor is deactivated, even during shutdown.
                    Err(RpcError::UnknownMethod | RpcError::Draining) => {
                        self.objects.with_table(|table| table.pass_over(self.id, peer));
                        return Ok(());
                    }
                    Err(RpcError::Malformed(why)) => {
                        let node = peer.short();
                        return Err(Refusal::Failed(format!(
                            "cannot claim the key from node {node}: {why}"
                        )));
                    }
                    Err(_) => {}
                }
                sleep(backoff.next_delay()).await;
            }
        };
        tokio::select! {
            biased;
            ended = watch() => ended,
            ended = ask => ended,
        }
    }

    fn is_refused(&self) -> bool {
        self.objects.with_table(|table| table.is_refused(self.id))
    }

    async fn refused(&self) {
        loop {
            let changed = self.objects.table_changed.notified();
            if self.is_refused() {
                return;
            }
            changed.await;
        }
    }

    /// Returns the lock of the key's shard. All actors of the shard share the lock, which is
    /// released when the last actor is dropped.
    async fn lock(&self) -> Result<Arc<Lock>, Refusal> {
        let site = self.objects.site().ok_or_else(not_hosted_here)?;
        let part = StickyKey::of(self.key).part();
        let held = site.locks.get(part).ok_or_else(not_hosted_here)?;
        let _alone = held.taking.lock().await;
        if let Some(lock) = held.lock.lock().upgrade().filter(|lock| lock.is_held()) {
            return Ok(lock);
        }
        let node = site.host.node().ok_or_else(not_hosted_here)?;
        let lock = match node.lock(format!("{}/{part}", site.host.service())).await {
            Ok(lock) => Arc::new(lock),
            Err(error @ (LockError::Unavailable { .. } | LockError::NodeStopped)) => {
                return Err(Refusal::Unavailable(error.to_string()));
            }
            Err(error) => return Err(Refusal::Failed(error.to_string())),
        };
        *held.lock.lock() = Arc::downgrade(&lock);
        Ok(lock)
    }
}

impl Site {
    #[inline]
    fn contact(&self, peer: NodeId) -> PeerLiveness {
        match self.mesh.peer(&peer) {
            state if state.suspect => PeerLiveness::Silent,
            state if state.connected || self.mesh.view().node(&peer).is_some() => {
                PeerLiveness::Alive
            }
            _ => PeerLiveness::NoMember,
        }
    }
}
