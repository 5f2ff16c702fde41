//! Credit-based flow control for *casts*, the requests whose sender does not wait for the reply.
//!
//! A gate divides a *capacity* among its active senders. A sender's share is its *window*, the number
//! of casts that it may have in flight, and each reply returns a *credit*. The capacity doubles while
//! casts finish quickly, and shrinks when they wait for each other, which keeps the backlog short.
//!
//! Guarantee: an admitted cast is neither shed nor evicted, and its timeout starts with its method.
//! That timeout restarts when an earlier, slow cast succeeds, behind which the method may have waited.

use std::collections::{BTreeMap, VecDeque};
use std::mem::DropGuard;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::permit::Permit;
use super::{Admission, Gate};
use crate::identity::NodeId;
use crate::limits::MAX_TIME_LEFT;
use crate::rpc::call_control::CastTimeout;
use crate::rpc::{CallControl, CastTerms, CastWindow, DeadlineBudget, Headers};

/// How long a sender may use its window for casts after a successful reply. It must then ask again.
pub const CREDIT_LEASE: Duration = Duration::from_millis(500);
/// The time that a lease and a cast may spend in transit.
const TRANSIT_TIME: Duration = Duration::from_millis(250);

/// Few, so that these casts finish soon even if they run one at a time.
const INITIAL_CAPACITY: usize = 32;
/// The largest window, unless the capacity starts above it, and the largest in any case.
const USUAL_MAX_WINDOW: usize = 256;
const MAX_WINDOW: usize = 2048;
/// The most casts, and the most senders, that a gate keeps.
const MAX_CASTS: usize = 1 << 15;
/// The most flows and casts of one node, which chooses its flows, and can reconnect.
const MAX_FLOWS_PER_CALLER: usize = 1024;
const MAX_CASTS_PER_CALLER: usize = 8192;

/// What a gate knows of its capacity for casts, before it has measured any.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CastCapacity {
    /// Nothing. This is the default.
    Unknown,
    /// The application has declared the gate's concurrency.
    Declared,
    /// Casts wait behind the gate, in separate queues. Half of its slots are theirs, however slow.
    Fixed,
}

/// The calling node, or `None` for the local one, and the flow of its casts.
type Sender = (Option<NodeId>, u32);

/// Identifies a cast in the ledger of its gate.
pub(super) type CastId = NonZeroU64;

/// The senders and the casts of one gate.
pub(super) struct Ledger {
    kind: CastCapacity,
    capacity: usize,
    /// The quick casts since the capacity has doubled, and the time of the quickest success.
    quick_casts: usize,
    quickest: Duration,
    accounts: BTreeMap<Sender, Account>,
    next_sweep: Option<Instant>,
    /// Sorted by id, which is the order of arrival.
    casts: VecDeque<Cast>,
    next_id: CastId,
    /// When a remote sender was last granted a window.
    leased_at: Option<Instant>,
    is_recalled: bool,
}

struct Account {
    casts: usize,
    seen_at: Instant,
}

struct Cast {
    id: CastId,
    caller: Option<NodeId>,
    terms: CastTerms,
    arrived_at: Instant,
    timeout: Arc<dyn CastTimeout>,
}

impl CastTerms {
    /// Whether these are the headers of a cast, and not of a call or of a request for a window.
    pub fn is_cast(headers: &Headers) -> bool {
        headers.field::<Self>().is_some_and(|terms| terms.window > 0)
    }

    /// The timeout of the method.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.max(1).into()).min(MAX_TIME_LEFT)
    }

    /// The deadline of a method that starts `now`.
    pub fn budget(&self, now: Instant) -> DeadlineBudget {
        let timeout = self.timeout();
        DeadlineBudget::new(now + timeout, timeout.saturating_mul(self.extensions), self.extensions)
    }
}

impl Ledger {
    pub(super) fn new(kind: CastCapacity) -> Self {
        Self {
            kind,
            capacity: 0,
            quick_casts: 0,
            quickest: Duration::MAX,
            accounts: BTreeMap::new(),
            next_sweep: None,
            casts: VecDeque::new(),
            next_id: CastId::MIN,
            leased_at: None,
            is_recalled: false,
        }
    }

    fn initial_capacity(&self, gate: &Gate) -> usize {
        match self.kind {
            CastCapacity::Unknown => gate.concurrency().min(INITIAL_CAPACITY),
            // A running cast needs one more credit to cast to its own method.
            CastCapacity::Declared => gate.concurrency() + gate.max_queued.min(1),
            CastCapacity::Fixed => gate.concurrency().div_ceil(2),
        }
    }

    fn max_window(&self, gate: &Gate) -> usize {
        self.initial_capacity(gate).clamp(USUAL_MAX_WINDOW, MAX_WINDOW)
    }

    fn accounts_of(&self, caller: Option<NodeId>) -> impl Iterator<Item = &Account> {
        self.accounts.range((caller, 0)..=(caller, u32::MAX)).map(|(_, account)| account)
    }

    /// Whether the gate can keep another cast of this caller. Only a crowded gate counts them.
    fn has_capacity_for(&self, caller: Option<NodeId>) -> bool {
        let held = || self.accounts_of(caller).map(|account| account.casts).sum::<usize>();
        let has_share = || caller.is_none() || held() < MAX_CASTS_PER_CALLER;
        self.casts.len() < MAX_CASTS_PER_CALLER || (self.casts.len() < MAX_CASTS && has_share())
    }

    /// Counts the sender as active. Returns `None` if there are too many.
    fn account(&mut self, gate: &Gate, sender: Sender, now: Instant) -> Option<&mut Account> {
        if self.next_sweep.is_none_or(|due| due <= now) {
            self.next_sweep = Some(now + CREDIT_LEASE);
            self.accounts.retain(|_, account| {
                account.casts > 0 || now < account.seen_at + CREDIT_LEASE + TRANSIT_TIME
            });
        }
        // The measurements of an earlier burst say nothing about the next.
        if self.accounts.is_empty() {
            self.capacity = self.initial_capacity(gate);
            self.quick_casts = 0;
            self.quickest = Duration::MAX;
        }

        if self.accounts.len() >= MAX_FLOWS_PER_CALLER && !self.accounts.contains_key(&sender) {
            let flows = self.accounts_of(sender.0).count();
            if self.accounts.len() >= MAX_CASTS || flows >= MAX_FLOWS_PER_CALLER {
                return None;
            }
        }
        let account = self.accounts.entry(sender).or_insert(Account { casts: 0, seen_at: now });
        account.seen_at = now;
        Some(account)
    }

    fn grant(&mut self, gate: &Gate, caller: Option<NodeId>, now: Instant) -> u16 {
        if caller.is_some() {
            if self.is_recalled {
                return 0;
            }
            self.leased_at = Some(now);
        }
        let share = self.capacity / self.accounts.len().max(1);
        share.clamp(1 + gate.max_queued.min(1), self.max_window(gate)) as u16
    }

    /// Removes a cast, and adapts the capacity to the time that it has taken.
    fn remove(&mut self, gate: &Gate, id: CastId, is_success: bool, now: Instant) -> Option<Cast> {
        let index = self.casts.binary_search_by_key(&id, |cast| cast.id).ok()?;
        let cast = self.casts.remove(index)?;
        self.account(gate, (cast.caller, cast.terms.flow), now)?.casts -= 1;
        if self.kind == CastCapacity::Fixed {
            return Some(cast);
        }

        let elapsed = now.saturating_duration_since(cast.arrived_at);
        let timeout = cast.terms.timeout();
        if is_success {
            self.quickest = self.quickest.min(elapsed);
        }

        // A method that is always slow gains nothing from a lower concurrency.
        if elapsed > timeout / 2 && (!is_success || elapsed / 2 > self.quickest) {
            self.capacity = self.capacity.saturating_sub(1).max(1);
            self.quick_casts = 0;
        }
        if is_success && elapsed > timeout / 4 {
            self.casts.range(index..).for_each(|later| Arc::clone(&later.timeout).restart());
        } else if is_success {
            self.quick_casts += 1;
        }
        if self.quick_casts >= self.capacity {
            // The rest of the queue is left to calls, which have a deadline.
            let ceiling = gate.concurrency() + gate.max_queued.min(INITIAL_CAPACITY);
            self.capacity = (2 * self.capacity).min(ceiling);
            self.quick_casts = 0;
        }
        Some(cast)
    }
}

impl Gate {
    /// Call it before the first cast enters.
    pub fn set_cast_capacity(&self, kind: CastCapacity) {
        *self.ledger.lock() = Ledger::new(kind);
    }

    fn concurrency(&self) -> usize {
        let outer = self.outer.as_ref().map_or(usize::MAX, |outer| outer.max_concurrent);
        self.max_concurrent.min(outer)
    }

    /// Returns the window of a sender, which is local unless it has a `caller`.
    pub fn grant_window(&self, caller: Option<NodeId>, terms: CastTerms, now: Instant) -> u16 {
        let mut ledger = self.ledger.lock();
        ledger.account(self, (caller, terms.flow), now);
        ledger.grant(self, caller, now)
    }

    /// Grants no more windows to remote senders. Returns when the last cast on their leases is due.
    pub fn recall_credits(&self) -> Option<Instant> {
        let mut ledger = self.ledger.lock();
        ledger.is_recalled = true;
        Some(ledger.leased_at? + CREDIT_LEASE + TRANSIT_TIME)
    }

    /// Admits or queues a cast, unless its sender has more in flight than any window allows. A lower
    /// bound would reject the casts that fail over, or that were sent before a window shrank.
    pub fn admit_cast(
        self: &Arc<Self>,
        caller: Option<NodeId>,
        terms: CastTerms,
        control: &CallControl,
        now: Instant,
    ) -> Admission {
        let mut ledger = self.ledger.lock();
        let limit = if caller.is_some() { ledger.max_window(self) } else { MAX_CASTS };
        let has_capacity = ledger.has_capacity_for(caller);
        match ledger.account(self, (caller, terms.flow), now) {
            Some(account) if has_capacity && account.casts < limit => account.casts += 1,
            _ => return Admission::Rejected(self.retry_after()),
        }

        let id = ledger.next_id;
        ledger.next_id = id.saturating_add(1);
        ledger.casts.push_back(Cast {
            id,
            caller,
            terms,
            arrived_at: now,
            timeout: control.cast_timeout(),
        });
        drop(ledger);
        control.begin_cast(terms.timeout());

        let with_cast = move |mut permit: Permit| {
            permit.cast = Some(id);
            permit
        };
        let queued = match self.admit_without_shedding() {
            Admission::Admitted(permit) => return Admission::Admitted(with_cast(permit)),
            queued => queued,
        };

        control.begin_wait(now);
        let unadmitted = DropGuard::new(Arc::clone(self), move |gate| gate.fail_cast(id));
        Admission::Queued(Box::pin(async move {
            let permit = queued.final_decision().await?;
            DropGuard::dismiss(unadmitted);
            Ok(with_cast(permit))
        }))
    }

    /// Returns the window of the cast's sender, unless the sender knows it.
    pub(super) fn complete_cast(&self, id: CastId, now: Instant) -> Option<CastWindow> {
        let mut ledger = self.ledger.lock();
        let is_success = true;
        let cast = ledger.remove(self, id, is_success, now)?;
        let window = ledger.grant(self, cast.caller, now);
        drop(ledger);
        (window != cast.terms.window).then_some(CastWindow(window))
    }

    #[cold]
    pub(super) fn fail_cast(&self, id: CastId) {
        // The cast is dropped after the lock is released.
        let is_success = false;
        let _cast = self.ledger.lock().remove(self, id, is_success, Instant::now());
    }
}
