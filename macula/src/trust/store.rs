//! The current policy and revocations of a running node.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use tokio::sync::watch;
use tokio::time::Instant;

use super::policy::{PeerProofs, ProofError, TrustPolicy};
use super::revocation::RevocationSet;
use super::unix_seconds;
use crate::sync::Mutex;

#[derive(Debug)]
pub(crate) struct TrustStore {
    pub(crate) policy: ArcSwap<TrustPolicy>,
    /// No other lock is taken while this one is held.
    pub(crate) revocations: Mutex<RevocationSet>,
    /// The summary of the revocations that a restart of the node would restore.
    pub(crate) stored: AtomicU64,
    /// Notified when the policy or the revocations change.
    pub(crate) changed: watch::Sender<()>,
    /// On an in-memory network, the wall clock follows the runtime's clock, which tests pause.
    virtual_start: Option<(SystemTime, Instant)>,
}

impl TrustStore {
    pub(crate) fn new(policy: TrustPolicy, has_virtual_time: bool) -> Self {
        Self {
            policy: ArcSwap::new(Arc::new(policy)),
            revocations: Mutex::default(),
            stored: AtomicU64::new(0),
            changed: watch::Sender::new(()),
            virtual_start: has_virtual_time.then(|| (SystemTime::now(), Instant::now())),
        }
    }

    pub(crate) fn time(&self) -> SystemTime {
        self.virtual_start.map_or_else(SystemTime::now, |(time, since)| time + since.elapsed())
    }

    pub(crate) fn now(&self) -> u64 {
        unix_seconds(self.time())
    }

    /// See [`TrustPolicy::check_peer`].
    pub(crate) fn check_peer(
        &self,
        policy: &TrustPolicy,
        peer: &mut PeerProofs,
    ) -> Result<(), ProofError> {
        policy.check_peer(peer, |it| self.revocations.lock().check(it), self.now())
    }
}
