//! The lock service, which nodes call to acquire locks.

mod grants;

use std::sync::Arc;
use std::time::Duration;

use nebula::Context;
use nebula::extend::NodeExt as _;
use nebula::extend::locks::{
    Claim, ClaimState, HeldLockInfo, JobRun, LeaseRecord, LockHolder, LockVoters, MAX_COUNT,
    MAX_RECORD_BYTES, MAX_WAIT, NotLeading, SessionId, hidden_name, is_for_singleton, time_of_day,
};
use nebula::extend::util::Mutex;
use nebula::trust::access::Permission;
use rand::seq::IteratorRandom as _;
use tokio::time::{Instant, sleep, timeout};

use crate::engine::VoterEngine;
use crate::locks::grants::ServiceLocks;
use crate::state_machine::runs::KeptRun;
use crate::state_machine::table::{Command, LockTable, Outcome};
use crate::state_machine::waiters::AwaitedChange;

/// Maximum length of a node name, in bytes.
const MAX_NODE_NAME_BYTES: usize = 255;
/// Maximum length of the name of a lease with its realm, in bytes.
const MAX_LEASE_NAME_BYTES: usize = 255;
/// Maximum number of free locks per response. They are sampled at random, so that nodes try
/// different locks.
const MAX_FREE_LOCKS: usize = 64;
/// Delay before rechecking when the release of an unrelated lock wakes a long poll for free locks.
const FREE_LOCKS_RECHECK_DELAY: Duration = Duration::from_millis(100);

/// The lock service of a voter.
pub(crate) struct LockService {
    engine: Arc<VoterEngine>,
    service_locks: Mutex<ServiceLocks>,
    started: Instant,
}

impl LockService {
    pub(crate) fn new(engine: Arc<VoterEngine>) -> Self {
        Self { engine, service_locks: Mutex::default(), started: Instant::now() }
    }

    /// Checks that the caller may serve the singleton that the lock guards, if it guards one.
    fn authorize(&self, cx: &Context, lock: &str) -> Result<(), NotLeading> {
        let is_singleton = is_for_singleton(cx)
            || self.service_locks.lock().is_singleton(lock, self.started.elapsed());
        if is_singleton { self.require(cx, Permission::Serve(lock)) } else { Ok(()) }
    }

    /// Checks that the caller may serve what a lease such as `shop/nebula.keys.Cart` is for.
    fn authorize_lease(&self, cx: &Context, lease: &str) -> Result<(), NotLeading> {
        let (_realm, service) = lease.split_once('/').unwrap_or(("", lease));
        self.require(cx, Permission::to_serve(service, |_| None).unwrap_or(Permission::Vote))
    }

    fn require(&self, cx: &Context, permission: Permission<'_>) -> Result<(), NotLeading> {
        let Some(caller) = cx.caller() else { return Ok(()) };
        self.engine.node.access().authorize(caller.id, permission).map_err(|denial| NotLeading {
            leader: None,
            reason: denial.to_string(),
            is_denied: true,
        })
    }

    /// Waits up to [`MAX_WAIT`] for a change. `has_happened` checks whether the change has already
    /// happened.
    async fn wait_for(
        &self,
        change: AwaitedChange,
        has_happened: impl Fn(&LockTable) -> bool,
    ) -> Result<(), NotLeading> {
        let engine = &self.engine;
        let leader = engine.leader()?;
        let next = engine.waiters.subscribe(change);
        if has_happened(&engine.state.borrow().table) {
            return Ok(());
        }
        tokio::select! {
            _ = timeout(MAX_WAIT, next) => Ok(()),
            // Redirect the caller, because the new leader sees changes sooner.
            () = engine.lost_leadership(leader) => Err(engine.not_leader_error()),
        }
    }
}

impl LockVoters for LockService {
    async fn open(&self, cx: &Context, session: SessionId) -> Result<bool, NotLeading> {
        let caller_name = cx.caller().map(|caller| &*caller.name).filter(|name| !name.is_empty());
        let name = caller_name.map(str::to_owned).or_else(|| hidden_name(cx)).unwrap_or_default();
        let node = name[..name.floor_char_boundary(MAX_NODE_NAME_BYTES)].to_owned();
        let outcome = self.engine.apply(Command::Open { session, node }).await?;
        Ok(outcome == Outcome::Done)
    }

    async fn renew(
        &self,
        cx: &Context,
        session: SessionId,
    ) -> Result<Option<Vec<(String, u64)>>, NotLeading> {
        self.engine.leader()?;
        let now = self.started.elapsed();
        if self.service_locks.lock().must_expire(session, now) {
            return Ok(None);
        }

        self.engine.record_renewal(session)?;
        let read = |table: &LockTable| table.has_session(session).then(|| table.claims(session));
        let claims = self.engine.read(read).await?;

        // A session that holds a lock without its grant expires after a grace period.
        let is_held = |name: &str| {
            let state = self.engine.state.borrow();
            state.table.lock(name).is_some_and(|lock| lock.holder.session == session)
        };
        let mut names = claims.iter().flatten().map(|(name, _)| name);
        let is_denied = names.any(|name| self.authorize(cx, name).is_err() && is_held(name));
        self.service_locks.lock().record_holder(session, is_denied, now);
        Ok(claims)
    }

    async fn close(&self, session: SessionId) -> Result<(), NotLeading> {
        self.engine.apply(Command::Close { session }).await.map(drop)
    }

    async fn acquire(
        &self,
        cx: &Context,
        claim: Claim,
        name: String,
        wait: bool,
    ) -> Result<ClaimState, NotLeading> {
        self.authorize(cx, &name)?;
        if is_for_singleton(cx) {
            self.service_locks.lock().record_singleton(&name, self.started.elapsed());
        }

        loop {
            self.engine.leader()?;
            let state = |table: &LockTable| table.claim_state(claim, &name);
            // A claim that was queued earlier is already in the lock table.
            let mut outcome = state(&self.engine.state.borrow().table);
            if outcome == Outcome::NoSession {
                let command = Command::Acquire { claim, name: name.clone(), wait };
                outcome = self.engine.apply(command).await?;
            }

            if outcome == Outcome::Waiting {
                let is_decided = |table: &LockTable| state(table) != Outcome::Waiting;
                self.wait_for(AwaitedChange::Grant(claim), is_decided).await?;
                // The policy may have changed meanwhile. The caller then releases its claim.
                self.authorize(cx, &name)?;
                outcome = state(&self.engine.state.borrow().table);
            }

            let holder = self.engine.state.borrow().table.holder(&name);
            return Ok(match (outcome, holder) {
                (Outcome::Held(token), _) => ClaimState::Held(token),
                (Outcome::Waiting, Some(holder)) => ClaimState::Waiting(holder),
                (Outcome::Taken, Some(holder)) => ClaimState::Taken(holder),
                // The lock was just released.
                (Outcome::Waiting | Outcome::Taken, None) => continue,
                (Outcome::Full, _) => ClaimState::Full,
                (Outcome::NoSession | Outcome::Done, _) => ClaimState::NoSession,
            });
        }
    }

    async fn release(&self, claim: Claim, name: String) -> Result<(), NotLeading> {
        self.engine.apply(Command::Release { claim, name }).await.map(drop)
    }

    async fn holder(&self, name: String) -> Result<Option<LockHolder>, NotLeading> {
        self.engine.read(|table| table.holder(&name)).await
    }

    async fn held(&self) -> Result<Vec<HeldLockInfo>, NotLeading> {
        self.engine.read(|table| table.held().collect()).await
    }

    async fn keep_run(&self, claim: Claim, name: String, run: JobRun) -> Result<bool, NotLeading> {
        let run = KeptRun { run, written: wall_clock_ms(), by: self.engine.id };
        Ok(self.engine.apply(Command::KeepRun { claim, name, run }).await? == Outcome::Done)
    }

    async fn last_run(&self, name: String) -> Result<Option<JobRun>, NotLeading> {
        let Some(stored) = self.engine.read(|table| table.last_run(&name)).await? else {
            return Ok(None);
        };
        let now = Instant::now().into_std();
        let state = self.engine.state.borrow();
        Ok(Some(state.run_times.with_current_age(
            &name,
            stored,
            now,
            wall_clock_ms(),
            self.engine.id,
        )))
    }

    async fn read_lease(&self, cx: &Context, name: String) -> Result<LeaseRecord, NotLeading> {
        self.authorize_lease(cx, &name)?;
        self.engine.read(|table| table.lease(&name)).await
    }

    async fn swap_lease(
        &self,
        cx: &Context,
        name: String,
        current: Option<Vec<u8>>,
        new: Vec<u8>,
    ) -> Result<Option<bool>, NotLeading> {
        self.authorize_lease(cx, &name)?;
        if name.len() > MAX_LEASE_NAME_BYTES || new.len() > MAX_RECORD_BYTES {
            return Ok(None);
        }

        // A swap that must fail needs no log entry. Its caller reads the record again.
        self.engine.leader()?;
        if self.engine.state.borrow().table.lease(&name).value != current {
            return Ok(Some(false));
        }
        let outcome = self.engine.apply(Command::SwapLease { name, current, new }).await?;
        Ok((outcome != Outcome::Full).then_some(outcome == Outcome::Done))
    }

    async fn delay_shutdown(&self) {
        *self.engine.delay_requested_at.lock() = Instant::now();
    }

    async fn changed_holder(
        &self,
        name: String,
        known: Option<u64>,
    ) -> Result<Option<LockHolder>, NotLeading> {
        let has_changed = |table: &LockTable| table.lock(&name).map(|lock| lock.token) != known;
        self.wait_for(AwaitedChange::HolderChange(name.clone()), has_changed).await?;
        Ok(self.engine.state.borrow().table.holder(&name))
    }

    async fn free_locks(&self, names: Vec<String>) -> Result<Vec<String>, NotLeading> {
        let free = |table: &LockTable| {
            let free = names.iter().take(MAX_COUNT).filter(|name| table.lock(name).is_none());
            free.sample(&mut rand::rng(), MAX_FREE_LOCKS)
        };
        let wait = async {
            loop {
                self.wait_for(AwaitedChange::AnyFree, |table| !free(table).is_empty()).await?;
                let free = free(&self.engine.state.borrow().table);
                if !free.is_empty() {
                    return Ok(free.into_iter().cloned().collect());
                }
                sleep(FREE_LOCKS_RECHECK_DELAY).await;
            }
        };
        timeout(MAX_WAIT, wait).await.unwrap_or(Ok(Vec::new()))
    }
}

fn wall_clock_ms() -> u64 {
    u64::try_from(time_of_day().as_millis()).unwrap_or(u64::MAX)
}
