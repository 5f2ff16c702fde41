//! The sender's side of the [credits](macula::rpc::admission::CREDIT_LEASE) of casts.
//!
//! A *window* counts the casts in flight, each of which holds a [`Credit`] until it has ended. Only a
//! provider sets the size of its window, which is then *leased* for a short time. A window without a
//! provider has a fixed size: that of `max_in_flight`, or the share of one actor.
//!
//! The casts that wait for a window form a queue. Only its head watches for credits, so a long queue
//! costs no CPU time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::admission::CREDIT_LEASE;
use macula::rpc::{CastTerms, CastWindow, DeadlineBudget, Headers};
use nebula_util::sync::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::call::error::CallError;
use crate::call::error::attempt_log::AttemptLog;
use crate::call::method::CalledMethod;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::spec::CallSpec;
use crate::call::plan::start::DeadlineMargin;
use crate::contract::context::Context;
use crate::contract::info::ProviderWaitLimit;
use crate::contract::info::policy::Policy;
use crate::contract::info::sticky_key::StickyKey;

/// How often a waiting cast checks whether its providers have changed or failed.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a cast with `no_wait` waits for a provider to tell its window.
const NO_WAIT_ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// A cast waits for this many timeouts behind casts that are neither answered nor in trouble. They
/// may be queued behind those of other senders.
const MAX_WAIT_TIMEOUTS: u32 = 100;

/// The windows of a node, by the hash of their method or target, and their provider.
#[derive(Default)]
pub(crate) struct Windows(Mutex<Table>);

#[derive(Default)]
struct Table {
    windows: BTreeMap<(u64, Option<NodeId>), Arc<Window>>,
    /// The length at which unused windows are evicted next.
    sweep_at: usize,
}

#[derive(Default)]
pub(crate) struct Window {
    pub(crate) provider: Option<NodeId>,
    state: Mutex<State>,
    /// Held by the head of the queue. Each waiting cast has a reference.
    queue: Arc<tokio::sync::Mutex<()>>,
    returned: Notify,
}

#[derive(Default)]
struct State {
    size: usize,
    in_flight: usize,
    leased_until: Option<Instant>,
    refused_until: Option<Instant>,
    /// When a cast was last answered, and what has happened to others since.
    answered_at: Option<Instant>,
    failures: u32,
    is_stalled: bool,
    /// Whether a cast may be waiting for `returned`.
    is_watched: bool,
    /// The headers of a cast that has no others.
    headers: Option<(CastTerms, Headers)>,
}

/// Why a window has no credit for a cast.
pub(crate) enum NoCredit {
    Full,
    /// The provider must be asked, or earlier casts go first.
    NotYet,
    /// The provider was just asked, and another one has answered.
    Refused,
}

/// Returned to its window on drop.
pub(crate) struct Credit {
    pub(crate) window: Arc<Window>,
    /// Set when the cast has ended: to the time of its answer, or to `None` after a failure.
    pub(crate) outcome: Option<Option<Instant>>,
}

/// Identifies the casts that share a window. The methods of a keyed service have one gate, so they
/// also have one window.
pub(crate) fn flow_of(method: &CalledMethod, policy: Policy) -> u64 {
    if policy.is_pinned() { StickyKey::of(method.names().0).as_u64() } else { method.wire_id() }
}

impl Windows {
    pub(crate) fn of_provider(&self, call: &OutgoingCall, provider: NodeId) -> Arc<Window> {
        self.get(flow_of(&call.method, call.policy), Some(provider), 1)
    }

    /// Returns a window, which has this `size` if it is new.
    pub(crate) fn get(&self, hash: u64, provider: Option<NodeId>, size: usize) -> Arc<Window> {
        let Table { windows, sweep_at } = &mut *self.0.lock();
        if let Some(window) = windows.get(&(hash, provider)) {
            return Arc::clone(window);
        }

        if windows.len() >= *sweep_at {
            let now = Some(Instant::now());
            windows.retain(|_, window| {
                Arc::strong_count(window) > 1 || window.state.lock().leased_until > now
            });
            *sweep_at = 2 * windows.len() + 16;
        }
        let state = Mutex::new(State { size: size.max(1), ..State::default() });
        let window = Arc::new(Window { provider, state, ..Window::default() });
        windows.insert((hash, provider), Arc::clone(&window));
        window
    }
}

impl Window {
    /// Takes a credit. Only the head of a queue may do so while casts wait.
    pub(crate) fn take(self: &Arc<Self>, is_head: bool, now: Instant) -> Result<Credit, NoCredit> {
        let mut state = self.state.lock();
        let has_expired = self.provider.is_some() && state.leased_until <= Some(now);
        if state.is_full() {
            return Err(NoCredit::Full);
        }
        if has_expired && state.refused_until > Some(now) {
            return Err(NoCredit::Refused);
        }
        if has_expired || (!is_head && Arc::strong_count(&self.queue) > 1) {
            return Err(NoCredit::NotYet);
        }

        state.in_flight += 1;
        Ok(Credit { window: Arc::clone(self), outcome: None })
    }

    /// Applies a successful reply of the provider. Without a `size`, that is unchanged.
    pub(crate) fn renew(&self, size: Option<CastWindow>, now: Instant) {
        let mut state = self.state.lock();
        state.leased_until = (size != Some(CastWindow(0))).then(|| now + CREDIT_LEASE);
        if let Some(CastWindow(size @ 1..)) = size {
            state.size = size.into();
        }
    }

    /// Makes casts skip the provider for a while, unless it has granted the window.
    pub(crate) fn refuse_unless_leased(&self, now: Instant) {
        let mut state = self.state.lock();
        state.refused_until = (state.leased_until <= Some(now)).then(|| now + CREDIT_LEASE);
    }

    /// Notes that a request waits for an unresponsive node, or for another provider.
    pub(crate) fn note_stall(&self) {
        self.state.lock().is_stalled = true;
    }

    /// Counts the last answer of `other` as one of this window, whose queue drains into it.
    pub(crate) fn share_progress_of(&self, other: &Self) {
        let answered_at = other.state.lock().answered_at;
        let mut state = self.state.lock();
        state.answered_at = state.answered_at.max(answered_at);
    }

    /// Completes the terms of a cast that has a credit of this window, and adds them to its headers.
    pub(crate) fn add_terms(&self, mut terms: CastTerms, headers: &mut Headers) {
        let mut state = self.state.lock();
        terms.window = state.size.try_into().unwrap_or(u16::MAX);
        match &state.headers {
            _ if !headers.is_blank() => _ = headers.set_field(&terms),
            Some((known, shared)) if *known == terms => headers.clone_from(shared),
            _ => {
                headers.set_field(&terms);
                state.headers = Some((terms, headers.clone()));
            }
        }
    }

    /// Waits to become the head of the queue, until the result is dropped.
    pub(crate) async fn join_queue(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.queue).lock_owned().await
    }

    /// Waits until the window may have a credit.
    pub(crate) async fn wait_while_full(&self) {
        let returned = self.returned.notified();
        let is_full = {
            let mut state = self.state.lock();
            state.is_watched |= state.is_full();
            state.is_full()
        };
        if is_full {
            returned.await;
        }
    }

    /// Waits for a credit of a window without a provider.
    pub(crate) async fn acquire(self: &Arc<Self>) -> Credit {
        let _head = self.join_queue().await;
        loop {
            let is_head = true;
            match self.take(is_head, Instant::now()) {
                Ok(credit) => return credit,
                Err(_) => self.wait_while_full().await,
            }
        }
    }
}

impl State {
    fn is_full(&self) -> bool {
        self.in_flight >= self.size
    }
}

impl Drop for Credit {
    fn drop(&mut self) {
        let mut state = self.window.state.lock();
        state.in_flight -= 1;
        match self.outcome {
            Some(None) => state.failures = state.failures.saturating_add(1),
            Some(answered_at) => {
                state.answered_at = answered_at;
                state.failures = 0;
                state.is_stalled = false;
            }
            None => {}
        }
        if std::mem::take(&mut state.is_watched) {
            drop(state);
            self.window.returned.notify_waiters();
        }
    }
}

/// Bounds all waits of one cast.
pub(crate) struct CreditWait {
    method: CalledMethod,
    began: Instant,
    timeout: Duration,
    limit: WaitLimit,
    handler: Option<Box<DeadlineMargin>>,
    cancellation: Option<CancellationToken>,
}

#[derive(Clone, Copy, PartialEq)]
enum WaitLimit {
    NoWait,
    Timeout,
    /// The cast waits while its providers make progress.
    Progress,
}

impl CreditWait {
    pub(crate) fn new(spec: &CallSpec<'_>, began: Instant, timeout: Duration) -> Self {
        // An attribute describes the method, and not how long its senders can wait.
        let has_timeout = spec.options.timeout.or(spec.client_state.options.timeout).is_some();
        let limit = match spec.rare_options().find_map(|rare| rare.provider_wait) {
            Some(ProviderWaitLimit::NoWait) => WaitLimit::NoWait,
            _ if has_timeout => WaitLimit::Timeout,
            _ => WaitLimit::Progress,
        };
        let handler = DeadlineMargin::new(spec);
        let cancellation = spec.client_state.handler_context.as_ref().map(Context::token);
        Self { method: spec.method.clone(), began, timeout, limit, handler, cancellation }
    }

    /// When the wait for this window ends, unless more of its casts end first.
    fn end(&self, window: &Window) -> Instant {
        let state = window.state.lock();
        let timeouts = match self.limit {
            WaitLimit::NoWait if state.is_full() => return self.began,
            WaitLimit::NoWait => return self.began + self.timeout.min(NO_WAIT_ASK_TIMEOUT),
            WaitLimit::Timeout => return self.began + self.timeout,
            // The cluster needs time to detect a lost node.
            WaitLimit::Progress if state.is_stalled => 2,
            // One failure may be one slow message to a receiver that runs one at a time.
            WaitLimit::Progress if state.failures > 1 => 1,
            WaitLimit::Progress => MAX_WAIT_TIMEOUTS,
        };
        self.last_progress(&state) + self.timeout * timeouts
    }

    fn last_progress(&self, state: &State) -> Instant {
        state.answered_at.map_or(self.began, |at| at.max(self.began))
    }

    /// The deadline of a request that a cast makes while it waits for this window.
    pub(crate) fn budget(&self, window: &Window) -> DeadlineBudget {
        self.budget_from(Instant::now(), window)
    }

    /// The deadline of a cast that has no provider any more. Its time in the queue counts.
    pub(crate) fn search_budget(&self, window: &Window) -> DeadlineBudget {
        let last_progress = self.last_progress(&window.state.lock());
        self.budget_from(last_progress, window)
    }

    fn budget_from(&self, start: Instant, window: &Window) -> DeadlineBudget {
        let budget = DeadlineBudget::fixed(self.end(window).min(start + self.timeout));
        self.handler.as_ref().map_or(budget, |handler| handler.apply(budget))
    }

    /// Awaits `event`, for as long as the cast may wait for this window.
    pub(crate) async fn bound<T>(
        &self,
        window: &Window,
        event: impl Future<Output = T>,
    ) -> Result<T, CallError> {
        let ended = async {
            // A failure can move the end forward, though never into the first timeout.
            let mut check_at = self.began + self.timeout;
            let mut interval = RECHECK_INTERVAL;
            while Instant::now() < self.end(window) {
                sleep_until(check_at.min(self.end(window))).await;
                check_at = Instant::now() + interval;
                interval = (2 * interval).min(self.timeout);
            }
        };
        let token = self.cancellation.clone().unwrap_or_default();

        let log = || AttemptLog::default().take(&self.method);
        tokio::select! {
            biased;
            done = event => Ok(done),
            () = token.cancelled() => Err(CallError::Cancelled(log())),
            () = DeadlineMargin::reached(self.handler.as_deref()) => Err(CallError::Deadline(log())),
            () = ended => Err(match self.limit {
                WaitLimit::Timeout => CallError::Deadline(log()),
                _ => CallError::Overloaded { retry_after: RECHECK_INTERVAL, log: log() },
            }),
        }
    }
}
