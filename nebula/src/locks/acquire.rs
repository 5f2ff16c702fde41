//! Lock acquisition ([`Acquire`]) and release, on the node that wants the lock.
//!
//! A request for a lock is a *claim*. The Raft voters identify it by the node's session
//! (`session`) and a *ticket*, a number that is unique on the node. A request has three layers:
//!
//! 1. `Acquire::run` registers the claim, as a `ClaimGuard`, and spawns a task.
//! 2. `request` applies the timeout, and moves the guard into the `Lock` once that is granted.
//! 3. `acquire` waits for a session and long-polls the Raft leader. If the session expires
//!    meanwhile, it sends the claim again in the next one.

use std::future::{Future, IntoFuture};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_util::discard::Discard as _;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::contract::{Claim, ClaimState, LockHolder, MAX_NAME_BYTES};
use super::session::standby::AcquireMode;
use super::session::{LocalClaim, LockManager, LockPurpose, SessionState, VoterSession};
use super::{Lock, LockError};
use crate::contract::fields::ForSingleton;
use crate::node::Node;
use crate::node::support::spawn;
use crate::observe::meter::locks::LockUnit;

/// How long a request without a timeout waits while the Raft voters are unavailable.
const MAX_UNAVAILABLE: Duration = Duration::from_secs(10);
/// Delay before a waiting request warns that a local job or singleton has the same name. The delay
/// gives a job or singleton that was just stopped time to exit.
const NAME_CONFLICT_WARNING_DELAY: Duration = Duration::from_secs(1);
/// How long a timed-out request spends looking up the lock's holder.
const HOLDER_LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);

/// A lock request that has not been sent yet: see [`Node::lock`].
///
/// Awaiting it waits until this node holds the lock. Requests are granted in FIFO order.
///
/// # Cancel safety
///
/// Dropping the future leaves the queue, and releases the lock if it was just granted.
#[derive(Debug)]
#[must_use = "the lock is not requested until this is awaited"]
pub struct Acquire<'n> {
    node: &'n Node,
    name: String,
    purpose: LockPurpose,
    timeout: Option<Duration>,
}

/// What a request does if another claim holds the lock.
#[derive(Clone, Copy, Eq, PartialEq)]
enum IfHeld {
    Queue,
    Fail,
}

impl<'n> Acquire<'n> {
    pub(super) fn new(node: &'n Node, name: String) -> Self {
        Self { node, name, purpose: LockPurpose::Lock, timeout: None }
    }

    /// Sets what the lock is for.
    pub(super) fn purpose(self, purpose: LockPurpose) -> Self {
        Self { purpose, ..self }
    }

    /// Sets how long to wait. By default the request waits indefinitely for the lock, but at most
    /// 10 s while the Raft voters are unavailable or have not started.
    ///
    /// The timeout includes the round trip to the voters, so zero always fails. The error names the
    /// holder.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Acquires the lock only if it is currently free.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// match node.lock("cleanup").try_now().await? {
    ///     Some(lock) => println!("cleaning up with the token {}", lock.token()),
    ///     None => println!("another node is cleaning up"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As for awaiting the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the queue, and releases the lock if it was just granted.
    pub async fn try_now(self) -> Result<Option<Lock>, LockError> {
        match self.run(IfHeld::Fail).await {
            Ok(lock) => Ok(Some(lock)),
            Err(LockError::Timeout { holder: Some(_), .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Spawns the request on the node's runtime, since it may be awaited outside of that runtime.
    fn run(
        self,
        if_held: IfHeld,
    ) -> impl Future<Output = Result<Lock, LockError>> + Send + 'static {
        let Self { node, name, purpose, timeout } = self;
        let node = node.clone();
        async move {
            if name.is_empty() || name.len() > MAX_NAME_BYTES {
                return Err(LockError::Name { length: name.len() });
            }
            let claim = ClaimGuard::new(&node, name.into(), purpose);
            let task = AbortOnDropHandle::new(spawn(&node, request(claim, if_held, timeout)));
            task.await.unwrap_or(Err(LockError::NodeStopped))
        }
    }
}

impl<'n> IntoFuture for Acquire<'n> {
    type Output = Result<Lock, LockError>;
    type IntoFuture = BoxFuture<'n, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run(IfHeld::Queue))
    }
}

/// Requests a lock.
async fn request(
    mut claim: ClaimGuard,
    if_held: IfHeld,
    max_wait: Option<Duration>,
) -> Result<Lock, LockError> {
    let started_at = Instant::now();
    let acquired = match max_wait {
        Some(max_wait) => timeout(max_wait, acquire(&mut claim, if_held, max_wait)).await,
        None => Ok(acquire(&mut claim, if_held, MAX_UNAVAILABLE).await),
    };

    let holder = match acquired {
        Ok(acquired) => match acquired? {
            ClaimOutcome::Granted { token } => return Ok(Lock::new(claim, token)),
            ClaimOutcome::HeldBy(holder) => Some(holder),
        },
        // The request has timed out. Look up the holder, so that the error can name it.
        Err(_) => {
            let lookup =
                claim.manager.voters.call_leader(HOLDER_LOOKUP_TIMEOUT / 3, |voters, target| {
                    voters.holder(claim.name.to_string()).to(target).no_wait()
                });
            // If this fails, the request was waiting for the voters, not for the lock.
            timeout(HOLDER_LOOKUP_TIMEOUT, lookup)
                .await
                .map_err(|_| claim.manager.unavailable())??
        }
    };

    let name = claim.name.to_string();
    let holder = holder.map(|holder| holder.node);
    Err(LockError::Timeout { name, waited: started_at.elapsed(), holder })
}

/// The voters' final answer to a claim.
enum ClaimOutcome {
    /// The claim holds the lock, with this fencing token.
    Granted { token: u64 },
    /// The lock is taken, and the request does not wait for it.
    HeldBy(LockHolder),
}

/// Retries until the claim holds the lock or, with `IfHeld::Fail`, until the lock is found taken.
async fn acquire(
    guard: &mut ClaimGuard,
    if_held: IfHeld,
    max_unavailable: Duration,
) -> Result<ClaimOutcome, LockError> {
    let manager = Arc::clone(&guard.manager);
    let wait = if_held == IfHeld::Queue;
    let mut warning = pin!(sleep(NAME_CONFLICT_WARNING_DELAY));
    let mut may_warn = wait;

    let ticket = guard.ticket;
    // Only a periodic job may wait outside of the voters' queue (`standby.rs`). A singleton always
    // queues: if it fails to start on some nodes, every other node must get a chance to run it.
    let is_job = guard.purpose == LockPurpose::Job;
    // For a global singleton, the voters check that the access policy lets this node serve it.
    let needs_grant = guard.purpose == LockPurpose::Singleton { is_global: true };
    // The voters may start after this node. Other requests report their absence early, since their
    // callers retry or have a deadline.
    let max_absence =
        if wait && guard.purpose == LockPurpose::Lock { max_unavailable } else { Duration::ZERO };
    // Whether a periodic job queues or only tries. The mode is kept until the voters have replied,
    // since an abandoned request may have acquired the lock.
    let mut mode = None;

    loop {
        let session = open_session(&manager, max_unavailable, max_absence).await?;
        let acquire = async {
            if is_job && mode.is_none() {
                mode = Some(manager.standby.acquire_mode(&guard.name).await);
            }
            let claim = guard.set_session(&session);
            let wait = wait && !matches!(mode, Some(AcquireMode::Try));
            let name = &guard.name;
            let state = manager.voters.call_leader(max_unavailable, |voters, target| {
                let mut call = voters.acquire(claim, name.to_string(), wait).to(target).no_wait();
                if needs_grant {
                    call.spec.options.set_field(&ForSingleton);
                }
                call
            });
            state.await
        };

        let state = tokio::select! {
            state = acquire => state?,
            () = session.closed.cancelled() => continue,
            () = &mut warning, if may_warn => {
                may_warn = false;
                manager.warn_of_name_conflict(ticket);
                // Resending is safe, because the request is idempotent.
                continue;
            }
        };

        match state {
            ClaimState::Held(token) if manager.is_held(&session) => {
                session.granted.lock().insert(ticket);
                guard.unit.iter_mut().for_each(LockUnit::grant);
                return Ok(ClaimOutcome::Granted { token });
            }
            // Another node was faster, so the job goes back to standby.
            ClaimState::Taken(_) if is_job => mode = None,
            ClaimState::Taken(holder) => return Ok(ClaimOutcome::HeldBy(holder)),
            ClaimState::Full => {
                manager.rejections.log_reached_limit(&manager.voters, &guard.name).await;
                return Err(LockError::Full);
            }
            // The long poll has ended, and the claim is still queued.
            ClaimState::Waiting(_) => {}
            // The session has expired, here or at the voters. The claim is sent again in the next.
            ClaimState::Held(_) | ClaimState::NoSession => session.closed.cancel(),
        }
    }
}

/// Waits until the manager's task has opened a session.
///
/// Unavailable voters are tolerated for `max_unavailable`, and a cluster in which no voter is
/// known yet for `max_absence`.
async fn open_session(
    manager: &LockManager,
    max_unavailable: Duration,
    max_absence: Duration,
) -> Result<Arc<VoterSession>, LockError> {
    let started_at = Instant::now();
    let mut state = manager.watch();

    loop {
        match &*state.borrow_and_update() {
            SessionState::Open(session) if manager.is_held(session) => {
                return Ok(Arc::clone(session));
            }
            SessionState::Closed(error) => return Err(error.clone()),
            // This failure predates the request, and may be stale.
            SessionState::Failed(_, at) if *at < started_at => {}
            SessionState::Failed(LockError::Unavailable { .. }, _)
                if started_at.elapsed() < max_unavailable => {}
            SessionState::Failed(LockError::NoVoters, _) if started_at.elapsed() < max_absence => {}
            SessionState::Failed(error, _) => return Err(error.clone()),
            SessionState::Open(_) | SessionState::None => {}
        }
        state.changed().await.discard("the manager owns the sender");
    }
}

/// A lock that this node has requested or holds. Dropping it releases the lock or cancels the
/// request.
pub(super) struct ClaimGuard {
    pub(super) manager: Arc<LockManager>,
    runtime: Handle,
    pub(super) name: Arc<str>,
    purpose: LockPurpose,
    ticket: u64,
    /// The last session in which the lock was requested.
    pub(super) session: Option<Arc<VoterSession>>,
    /// Records the wait for the lock and its use in the node's work statistics.
    unit: Option<LockUnit>,
}

impl ClaimGuard {
    pub(super) fn new(node: &Node, name: Arc<str>, purpose: LockPurpose) -> Self {
        let manager = LockManager::for_node(node);
        let ticket = manager.add_claim(LocalClaim { name: Arc::clone(&name), purpose });
        // The other purposes hold their locks indefinitely, and record their own work.
        let is_work = purpose == LockPurpose::Lock;
        let unit = is_work.then(|| manager.meters.begin(node.work(), &name)).flatten();
        Self {
            manager,
            runtime: node.runtime().clone(),
            name,
            purpose,
            ticket,
            session: None,
            unit,
        }
    }

    /// Records the lock session in which the lock is requested.
    pub(super) fn set_session(&mut self, session: &Arc<VoterSession>) -> Claim {
        self.session = Some(Arc::clone(session));
        Claim { session: session.id, ticket: self.ticket }
    }

    /// The claim that identifies this request to the voters.
    pub(super) fn claim(&self) -> Option<Claim> {
        let session = self.session.as_ref()?;
        Some(Claim { session: session.id, ticket: self.ticket })
    }

    /// Whether the lock may be held: the session in which it was requested has not expired.
    pub(super) fn is_held(&self) -> bool {
        self.session.as_ref().is_some_and(|session| self.manager.is_held(session))
    }

    /// Releases the lock. Returns when the voters confirm, or after 4.5 s without a reply.
    pub(super) async fn release(mut self) {
        if let Some(released) = self.begin_release() {
            released.await.discard("the runtime has stopped, so the session expires");
        }
    }

    /// Releases the lock in a task, unless it is already released or the session has expired.
    fn begin_release(&mut self) -> Option<JoinHandle<()>> {
        if let Some(unit) = self.unit.take() {
            unit.finish(self.is_held());
        }
        self.manager.remove_claim(self.ticket);

        // Taking the session makes a second call, as from `drop` after `release`, return here.
        let session = self.session.take().filter(|session| self.manager.is_held(session))?;
        let claim = Claim { session: session.id, ticket: self.ticket };
        let manager = Arc::clone(&self.manager);
        let name = Arc::clone(&self.name);
        Some(self.runtime.spawn(async move { manager.release(claim, &name).await }.boxed()))
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        self.begin_release();
    }
}
