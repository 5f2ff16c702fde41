//! A lock that this node holds: [`Lock`].

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use serde::{Deserialize, Serialize};

use super::LockLost;
use super::claim::ClaimGuard;
use super::contract::Claim;

/// The number of a grant of a lock. It is greater than the numbers of all locks that were granted before it, in the
/// whole cluster.
///
/// Whatever stores the data keeps the greatest token of each lock, and refuses transactions with a smaller one. Only
/// this protects the data from a process that was paused, and does not know yet that it has lost the lock. Tokens of
/// different locks must not be compared.
///
/// ```
/// # use nebula::lock::FencingToken;
/// /// Begins each transaction. If it changes no row, another node has the lock.
/// fn check(token: FencingToken) -> String {
///     format!("UPDATE lock_tokens SET token = {token} WHERE lock = 'invoices' AND token <= {token}")
/// }
/// ```
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct FencingToken(u64);

impl FencingToken {
    pub(super) fn new(token: u64) -> Self {
        Self(token)
    }

    /// The number, which is less than 2⁶³.
    pub fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A lock that this node holds: see [`Node::lock`](nebula::Node::lock). Dropping it gives it back.
///
/// It is lost if this node does not reach the voters for 4.5 s. Then another node gets it after 5.5 s.
#[must_use = "dropping a lock gives it back"]
pub struct Lock {
    claim: ClaimGuard,
    token: FencingToken,
}

impl Lock {
    pub(super) fn new(claim: ClaimGuard, token: u64) -> Self {
        Self { claim, token: FencingToken(token) }
    }

    pub(super) fn claim(&self) -> Option<Claim> {
        self.claim.claim()
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.claim.name
    }

    /// The token to send with each write.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Whether this node still holds it. It may be lost at any time after that.
    pub fn is_held(&self) -> bool {
        self.claim.is_held()
    }

    /// Waits until the lock is lost.
    pub async fn lost(&self) {
        if let Some(session) = &self.claim.session {
            session.ended.cancelled().await;
        }
    }

    /// Runs a future for as long as the lock is held. If it is lost, the future is dropped at its next await.
    ///
    /// ```no_run
    /// # async fn close_the_books() {}
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let lock = node.lock("invoices").await?;
    /// lock.hold(close_the_books()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The lock was lost before the future was ready.
    pub async fn hold<F: Future>(&self, work: F) -> Result<F::Output, LockLost> {
        let (mut work, mut lost) = (pin!(work), pin!(self.lost()));
        poll_fn(|task| {
            // The clock is asked too: timers are late after the process was paused.
            if lost.as_mut().poll(task).is_ready() || !self.is_held() {
                return Poll::Ready(Err(LockLost { name: self.name().to_owned() }));
            }
            work.as_mut().poll(task).map(Ok)
        })
        .await
    }

    /// Gives it back, and returns when the voters know. If they cannot be reached for 4.5 s, it returns too: the lock is
    /// free a second later.
    pub async fn release(self) {
        self.claim.release().await;
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("name", &self.name())
            .field("token", &self.token)
            .field("is_held", &self.is_held())
            .finish()
    }
}
