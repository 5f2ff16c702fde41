//! A request of this node for a lock: [`ClaimGuard`].

use std::sync::Arc;

use futures_util::FutureExt as _;
use nebula::Node;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::contract::Claim;
use super::session::{LocalClaim, LockHub, LockPurpose, VoterSession};

/// A lock that is wanted or held here. Dropping it gives the lock back, or withdraws the request.
pub(super) struct ClaimGuard {
    pub(super) hub: Arc<LockHub>,
    runtime: Handle,
    pub(super) name: Arc<str>,
    ticket: u64,
    /// The last session in which the lock was requested.
    pub(super) session: Option<Arc<VoterSession>>,
}

impl ClaimGuard {
    pub(super) fn new(node: &Node, name: Arc<str>, purpose: LockPurpose) -> Self {
        let hub = LockHub::of(node);
        let ticket = hub.add_claim(LocalClaim { name: Arc::clone(&name), purpose });
        Self { hub, runtime: node.runtime().clone(), name, ticket, session: None }
    }

    /// Records the lock session in which the lock is requested.
    pub(super) fn set_session(&mut self, session: &Arc<VoterSession>) -> Claim {
        self.session = Some(Arc::clone(session));
        Claim { session: session.id, ticket: self.ticket }
    }

    /// As the voters know it.
    pub(super) fn claim(&self) -> Option<Claim> {
        let session = self.session.as_ref()?;
        Some(Claim { session: session.id, ticket: self.ticket })
    }

    /// Whether it may be held: the session in which it was requested is not over.
    pub(super) fn is_held(&self) -> bool {
        self.session.as_ref().is_some_and(|session| self.hub.is_held(session))
    }

    /// Gives the lock back. Returns when the voters know, or after 4.5 s without an answer.
    pub(super) async fn release(mut self) {
        if let Some(released) = self.begin_release() {
            // An error means that the runtime has stopped.
            let _ = released.await;
        }
    }

    /// Gives the lock back in a task, unless that was done, or the session is over.
    fn begin_release(&mut self) -> Option<JoinHandle<()>> {
        self.hub.remove_claim(self.ticket);
        let claim = self.claim();
        self.session.take().filter(|session| self.hub.is_held(session))?;
        let claim = claim?;
        let (hub, name) = (Arc::clone(&self.hub), Arc::clone(&self.name));
        Some(self.runtime.spawn(async move { hub.release(claim, &name).await }.boxed()))
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        self.begin_release();
    }
}
