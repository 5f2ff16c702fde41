//! Claims a key from the other nodes, and acquires its lock if the service is exclusive.
//!
//! This is the I/O for the protocol in `logic/claims.rs`, on the node that wants to activate an
//! actor:
//!
//! 1. Ask each peer whether the key is free, until all have agreed or are considered lost.
//! 2. In an exclusive service, acquire the distributed lock of the key's shard.
//! 3. With the lock, check the claim again, because it may have restarted or failed meanwhile.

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
use nebula_util::discard::Discard as _;
use tokio::time::{sleep, timeout};

use super::exchange::Message;
use crate::actors::logic::claims::{Answer, CLAIM_RESTART_TIMEOUT, Claim, Question, Verdict};
use crate::actors::logic::handoff::CALLED_RANKS;
use crate::actors::logic::peers::PeerLiveness;
use crate::actors::plugin::HostContext;
use crate::actors::registry::{Actors, not_hosted_here};
use crate::call::routing::route::KEY_CANDIDATES;
use crate::contract::info::sticky_key::StickyKey;
use crate::locks::{Lock, LockError, lock_shard};
use crate::serve::plugin::Refusal;

const _: () = assert!(CALLED_RANKS == KEY_CANDIDATES);

/// How often a claim checks a peer that has not answered yet. It polls because the mesh has no
/// event for a connection that becomes suspect.
const LIVENESS_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The backoff before a peer is queried again.
const QUERY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// A claim on a key, made by the activation that has exclusive access to the key.
pub(in crate::actors) struct KeyClaim<'c, T: Send + 'static> {
    pub(in crate::actors) actors: &'c Actors<T>,
    /// The id of the key's entry in the table.
    pub(in crate::actors) id: u32,
    pub(in crate::actors) key: &'c str,
}

#[derive(Eq, PartialEq)]
enum LockState {
    Held,
    NotHeld,
}

/// What follows once all peers have agreed.
#[derive(Eq, PartialEq)]
enum NextStep {
    Activate,
    Lock,
}

impl<T: Send + 'static> KeyClaim<'_, T> {
    /// Returns once the actor may be activated, with its lock if it needs one.
    pub(in crate::actors) async fn acquire(&self) -> Result<Option<Arc<Lock>>, Refusal> {
        if self.query_peers(LockState::NotHeld).await? == NextStep::Activate {
            return Ok(None);
        }

        // A skipped peer may have recovered and still hold the lock, so the claim restarts
        // periodically while it waits for the lock.
        let keep_querying = async {
            loop {
                timeout(CLAIM_RESTART_TIMEOUT, self.rejected())
                    .await
                    .discard("either restarts the claim");
                self.actors.with_table(|table| table.begin_claim(self.id));
                if let Err(refusal) = self.query_peers(LockState::NotHeld).await {
                    return refusal;
                }
            }
        };
        let lock = tokio::select! {
            biased;
            lock = self.lock() => lock?,
            refusal = keep_querying => return Err(refusal),
        };

        self.query_peers(LockState::Held).await?;
        Ok(Some(lock))
    }

    /// Queries peers until all have agreed or are lost. Fails if another node keeps the key.
    async fn query_peers(&self, lock: LockState) -> Result<NextStep, Refusal> {
        let has_lock = lock == LockState::Held;
        loop {
            let changed = self.actors.table_changed.notified();
            match self.actors.with_table(|table| table.claim(self.id, has_lock)) {
                Claim::Activate => return Ok(NextStep::Activate),
                Claim::Lock => return Ok(NextStep::Lock),
                Claim::Reject => return Err(not_hosted_here()),
                Claim::Wait => changed.await,
                Claim::Query(peers, question) => {
                    let host_context = self.actors.host_context().ok_or_else(not_hosted_here)?;
                    let query = |peer| self.query(&host_context, peer, question);
                    let mut answers: FuturesUnordered<_> = peers.into_iter().map(query).collect();
                    while let Some(answer) = answers.next().await {
                        answer?;
                    }
                }
            }
        }
    }

    /// Queries one peer until it agrees or is lost.
    async fn query(
        &self,
        host_context: &HostContext,
        peer: NodeId,
        question: Question,
    ) -> Result<(), Refusal> {
        let mut backoff = QUERY_BACKOFF;
        let skip_if_lost =
            |liveness| self.actors.with_table(|table| table.skip_if_lost(self.id, peer, liveness));
        // Ends the query without an answer, if the claim has failed or the peer is lost.
        let watch = async || {
            loop {
                if self.is_rejected() {
                    return Err(not_hosted_here());
                }
                if skip_if_lost(host_context.liveness(peer)) {
                    return Ok(());
                }
                sleep(LIVENESS_POLL_INTERVAL).await;
            }
        };

        let query = async {
            loop {
                match host_context
                    .send::<Answer<NodeId>>(peer, Message::Claim(self.key, question))
                    .await
                {
                    Ok(answer) => {
                        self.actors
                            .with_table(|table| table.on_answer(self.id, peer, question, &answer));
                        match answer.verdict {
                            Verdict::Free => return Ok(()),
                            Verdict::Mine => return Err(not_hosted_here()),
                            Verdict::Soon => {}
                        }
                    }
                    // A node answers until its last actor is deactivated, even during shutdown. So
                    // a node that no longer answers claims cannot have the key.
                    Err(RpcError::UnknownMethod | RpcError::Draining) => {
                        self.actors.with_table(|table| table.record_claim_ack(self.id, peer));
                        return Ok(());
                    }
                    Err(RpcError::Malformed(reason)) => {
                        let node = peer.short();
                        return Err(Refusal::Failed(format!(
                            "cannot claim the key from node {node}: {reason}"
                        )));
                    }
                    Err(_) => {}
                }
                sleep(backoff.next_delay()).await;
            }
        };

        tokio::select! {
            biased;
            result = watch() => result,
            result = query => result,
        }
    }

    fn is_rejected(&self) -> bool {
        self.actors.with_table(|table| table.is_rejected(self.id))
    }

    async fn rejected(&self) {
        loop {
            let changed = self.actors.table_changed.notified();
            if self.is_rejected() {
                return;
            }
            changed.await;
        }
    }

    /// Returns the lock of the key's shard. All actors of the shard share the lock, which is
    /// released when the last actor is dropped.
    async fn lock(&self) -> Result<Arc<Lock>, Refusal> {
        let host_context = self.actors.host_context().ok_or_else(not_hosted_here)?;
        let shard = StickyKey::of(self.key).part();
        let shard_lock = host_context.locks.get(shard).ok_or_else(not_hosted_here)?;

        // Only one activation per shard acquires the lock. The others wait here, and then share it.
        let _guard = shard_lock.acquiring.lock().await;
        if let Some(lock) = shard_lock.lock.lock().upgrade().filter(|lock| lock.is_held()) {
            return Ok(lock);
        }

        let node = host_context.host.node().ok_or_else(not_hosted_here)?;
        let lock = match lock_shard(&node, format!("{}/{shard}", host_context.host.service())).await
        {
            Ok(lock) => Arc::new(lock),
            Err(
                error @ (LockError::Unavailable { .. }
                | LockError::Denied { .. }
                | LockError::NodeStopped),
            ) => {
                return Err(Refusal::Unavailable(error.to_string()));
            }
            Err(error) => return Err(Refusal::Failed(error.to_string())),
        };

        *shard_lock.lock.lock() = Arc::downgrade(&lock);
        Ok(lock)
    }
}

impl HostContext {
    #[inline]
    fn liveness(&self, peer: NodeId) -> PeerLiveness {
        match self.mesh.peer(&peer) {
            state if state.suspect => PeerLiveness::Unresponsive,
            state if state.connected || self.mesh.view().node(&peer).is_some() => {
                PeerLiveness::Alive
            }
            _ => PeerLiveness::NotMember,
        }
    }
}
