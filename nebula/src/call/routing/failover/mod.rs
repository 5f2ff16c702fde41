//! Retry and failover rules: decides whether a call that failed on one node is tried on the next.
//!
//! Guarantee: a non-idempotent method is never retried once it ran or may have run, so it runs at
//! most once. The rule: *not executed* → the next candidate; *unknown* → the next candidate, for
//! idempotent methods only; *executed* → never. A handler that was aborted before it returned
//! counts as *unknown*.
//!
//! Limits: a retry budget caps a service's failed retries at a share of its calls, one call makes
//! at most [`MAX_ATTEMPTS`] attempts, and no attempt starts after the deadline.
//!
//! If a node crashes while it may have been running a call, the call is sent to one other node but
//! never to a third, because the call itself may be the cause. A node that shuts down, or that only
//! loses its connection, has not crashed.
//!
//! A call may run a second attempt alongside its first: a *hedge* if the first is slow, or a *rival*
//! if its node is unresponsive (see `race.rs`). A hedge is optional work, so it uses only the upper
//! half of the retry budget. Its call tolerates one more crash, because the hedge may have gone to
//! a node that was lost together with the first.
//!
//! Failover to another node is immediate. A new round over the same nodes uses exponential backoff
//! with full jitter (up to 10 ms, 20 ms and so on, capped at 500 ms), plus the delay that an
//! overloaded node among them requested. A call whose backoff would pass its deadline fails with
//! its last error. A call that every node rejected as overloaded also fails fast, so that its
//! caller sees the overload immediately.
//!
//! A call that waits for capacity starts another round instead, limited only by its deadline. Its
//! backoff also grows with the time that it has waited, so its rounds are logarithmic in that time.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use macula::rpc::{Executed, Headers, Reason, RpcError};
use nebula_util::backoff::{Backoff, jitter};
use nebula_util::discard::Discard as _;
use rand::{Rng, RngExt};

/// The maximum number of attempts of one call, including the first. Waits for capacity, for a
/// provider and for an actor's owner can add rejected attempts.
pub(crate) const MAX_ATTEMPTS: u32 = 32;

/// The number of nodes that may crash while they run one call.
const MAX_LOST_NODES: u32 = 2;

/// The maximum backoff before the first new round. It doubles with each round.
const BACKOFF_BASE: Duration = Duration::from_millis(10);
/// The cap on the backoff.
const BACKOFF_CAP: Duration = Duration::from_millis(500);

/// The properties of a failed attempt that decide whether the call is retried.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct RetryInfo {
    /// Whether the method ran in this attempt.
    pub(crate) executed: Executed,
    /// Whether the same node is worth another attempt. False if the node denies the caller, serves
    /// a different signature, has a limit that the arguments exceed, or is overloaded.
    pub(crate) may_retry_node: bool,
    /// The delay that an overloaded node requested before the next attempt. It also applies if the
    /// call starts a new round because of another node.
    pub(crate) overload_delay: Option<Duration>,
    /// The node does not accept such calls, and rejected this call immediately. Trying the next
    /// node then adds no more load than trying it first, so it is not charged to the retry budget.
    pub(crate) is_rejected: bool,
    /// The call waits until a node accepts it, so a new round after a rejection is not a retry and
    /// is not charged to the budget either.
    pub(crate) waits_until_accepted: bool,
    /// The node has crashed while the method may have run there. The call may be the cause.
    pub(crate) lost: bool,
}

impl RetryInfo {
    /// A failure after which only another node is worth an attempt.
    pub(crate) fn new(executed: Executed, waits_until_accepted: bool) -> Self {
        Self {
            executed,
            may_retry_node: false,
            overload_delay: None,
            is_rejected: false,
            waits_until_accepted,
            lost: false,
        }
    }

    /// Classifies the error of an attempt.
    pub(crate) fn from_error(
        error: &RpcError,
        executed: Executed,
        waits_until_accepted: bool,
    ) -> Self {
        let other_node = Self::new(executed, waits_until_accepted);
        let any_node = Self { may_retry_node: true, ..other_node };
        match error {
            RpcError::Unreachable(_) | RpcError::Parted { .. } => any_node,
            RpcError::Disconnected | RpcError::Silent | RpcError::OutcomeUnknown(_) => {
                Self { lost: executed != Executed::No, ..any_node }
            }
            // As after a crash, the method may have run in part. The node is no longer processing
            // the call, so a call that waits for a provider keeps waiting.
            RpcError::Aborted => {
                Self { executed: Executed::Unknown, is_rejected: waits_until_accepted, ..any_node }
            }
            RpcError::UnknownMethod | RpcError::Draining => Self { is_rejected: true, ..any_node },
            RpcError::Overloaded { retry_after } => {
                Self { overload_delay: Some(*retry_after), ..other_node }
            }
            RpcError::Incompatible { .. } | RpcError::RequestTooLarge { .. } => {
                Self { is_rejected: true, ..other_node }
            }
            _ => other_node,
        }
    }
}

/// Whether the headers that come with a lost call show that its node has not crashed.
pub(crate) fn rules_out_crash(headers: &Headers) -> bool {
    headers.field() == Some(Reason::NoCrash)
}

/// The next step after a failed attempt.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RetryDecision {
    /// Try the next candidate now.
    TryNext,
    /// All candidates were tried: back off, then start a new round with the first candidate.
    NewRound {
        /// The backoff, which elapses before the deadline.
        after: Duration,
    },
    /// The call fails with its last error.
    GiveUp,
}

/// Why a call that the retry rule would retry is not.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum RetryLimit {
    #[error("this node's retry budget is exhausted")]
    Budget,
    #[error("two nodes crashed while running it, and it may be the cause")]
    Crashes,
    #[error("it has made {MAX_ATTEMPTS} attempts")]
    Attempts,
    #[error("the backoff would outlast its timeout")]
    Deadline,
    #[error("its input stream has been read")]
    Input,
    #[error("its node is unresponsive, and no other could take it")]
    NoRival,
}

/// The state of one call's retries and failover.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailoverMachine {
    pub(crate) idempotent: bool,
    pub(crate) waits_for_capacity: bool,
    /// The call goes to an actor. All nodes but its owner reject it, and after a crash it has none
    /// for seconds. So only the deadline limits the attempts that have not run.
    pub(crate) is_pinned: bool,
    /// The sum of the backoffs while waiting for capacity, in milliseconds.
    waited_ms: u32,
    /// The attempts that count towards `MAX_ATTEMPTS`.
    attempts: u32,
    /// The number of completed rounds. A round tries each candidate once.
    round: u32,
    /// Whether a node of this round is worth another attempt.
    may_retry_node: bool,
    /// The shortest delay that an overloaded node requested in this round.
    overload_delay: Option<Duration>,
    /// The limit that has prevented the last retry.
    limit: Option<RetryLimit>,
    /// The number of nodes that were lost while they may have run the call.
    lost: u32,
    /// The retries charged to the budget, and the hedges that have proved useful.
    charged: u32,
    /// The hedges and rivals that have taken a token, and that a success would not refund yet.
    hedges: u32,
    /// Whether the call wants two attempts even if both are healthy.
    is_hedged: bool,
}

impl FailoverMachine {
    pub(super) fn new(idempotent: bool) -> Self {
        Self { idempotent, attempts: 1, ..Self::default() }
    }

    /// The limit that has prevented the last retry, if any.
    pub(crate) fn limit(&self) -> Option<RetryLimit> {
        self.limit
    }

    /// The number of tokens that a success refunds.
    pub(crate) fn charged(&self) -> u32 {
        self.charged
    }

    /// Makes the hedges so far refundable, because they have replaced another attempt instead of
    /// adding load. Otherwise one slow node would exhaust the budget.
    pub(crate) fn credit_hedges(&mut self) {
        self.charged += std::mem::take(&mut self.hedges);
    }

    fn has_lost_too_many_nodes(&self) -> bool {
        !self.survives_loss_of(0)
    }

    /// Whether the call may continue if this many further nodes crash.
    fn survives_loss_of(&self, nodes: u32) -> bool {
        self.lost + nodes < MAX_LOST_NODES + u32::from(self.is_hedged)
    }

    pub(crate) fn has_lost_node(&self) -> bool {
        self.lost > 0
    }

    /// Whether the call would continue if the nodes of this many stalled attempts had crashed.
    #[inline]
    pub(super) fn may_race(&self, stalled: u32) -> bool {
        self.idempotent && self.survives_loss_of(stalled)
    }

    /// Counts a stalled attempt that is dropped as a crash, because its node can no longer prove
    /// otherwise by replying.
    pub(super) fn write_off_attempt(&mut self) {
        self.lost += 1;
    }

    /// Lets a new round follow this one, whatever its other failures.
    pub(super) fn allow_new_round(&mut self) {
        self.may_retry_node = true;
    }

    /// Charges a hedged attempt to the budget. Returns false if a limit is reached.
    pub(crate) fn hedge(&mut self, budget: &RetryBudget) -> bool {
        let is_granted = budget.has_surplus() && self.add_attempt(budget).is_ok();
        self.is_hedged |= is_granted;
        is_granted
    }

    /// Whether an attempt that has `failed` beside a healthy one is replaced, as a new hedge. After a
    /// crash it is not, because only a node that answers a ping should get the next attempt.
    pub(super) fn may_hedge_again(&self, failed: RetryInfo, budget: &RetryBudget) -> bool {
        let is_affordable = failed.is_rejected || budget.has_surplus();
        self.is_hedged && is_affordable && !failed.lost && !self.has_lost_node()
    }

    /// Charges an attempt that runs beside another to the budget.
    pub(super) fn add_attempt(&mut self, budget: &RetryBudget) -> Result<(), RetryLimit> {
        if self.has_lost_too_many_nodes() {
            return Err(RetryLimit::Crashes);
        }
        if self.attempts >= MAX_ATTEMPTS {
            return Err(RetryLimit::Attempts);
        }
        if !budget.withdraw() {
            return Err(RetryLimit::Budget);
        }

        self.attempts += 1;
        self.hedges += 1;
        Ok(())
    }

    /// Records a failed attempt, without deciding the next step.
    pub(crate) fn record_failure(&mut self, failed: RetryInfo) {
        self.may_retry_node |= failed.may_retry_node;
        self.lost += u32::from(failed.lost);
        self.overload_delay = match (self.overload_delay, failed.overload_delay) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
    }

    /// Handles the failure of the only attempt in flight, with `remaining` left until the deadline.
    /// Any step other than `GiveUp` takes one retry from the budget, unless a node rejected the
    /// call.
    pub(crate) fn on_failure(
        &mut self,
        failed: RetryInfo,
        has_next: bool,
        remaining: Duration,
        budget: &RetryBudget,
        rng: &mut impl Rng,
    ) -> RetryDecision {
        self.record_failure(failed);
        if !may_retry(failed.executed, self.idempotent) || remaining.is_zero() {
            return RetryDecision::GiveUp;
        }

        self.limit = None;
        if self.has_lost_too_many_nodes() {
            return self.give_up(RetryLimit::Crashes);
        }
        if self.attempts >= MAX_ATTEMPTS {
            return self.give_up(RetryLimit::Attempts);
        }

        let awaits_capacity = self.waits_for_capacity && self.overload_delay.is_some();
        let decision = if has_next {
            RetryDecision::TryNext
        } else if !self.may_retry_node && !awaits_capacity {
            return RetryDecision::GiveUp;
        } else if let Some(after) = self.round_backoff(awaits_capacity, remaining, rng) {
            RetryDecision::NewRound { after }
        } else {
            return self.give_up(RetryLimit::Deadline);
        };

        // The budget limits the extra load of retries. A rejected attempt causes hardly any, so it
        // is free to try the next node, or to keep waiting for a provider or for capacity.
        let is_capacity_wait = awaits_capacity && failed.executed == Executed::No;
        let is_free_rejection = failed.is_rejected
            && (failed.waits_until_accepted || decision == RetryDecision::TryNext);
        let seeks_owner =
            self.is_pinned && failed.executed == Executed::No && failed.overload_delay.is_none();
        let is_free = is_capacity_wait || is_free_rejection || seeks_owner;
        if !is_free && !budget.withdraw() {
            return self.give_up(RetryLimit::Budget);
        }

        // A wait for capacity, for a provider or for an actor's owner uses up no attempts.
        let awaits_provider =
            failed.is_rejected && failed.waits_until_accepted && failed.executed == Executed::No;
        self.attempts += u32::from(!is_capacity_wait && !awaits_provider && !seeks_owner);
        self.charged += u32::from(!is_free);

        if !has_next {
            self.round += 1;
            self.may_retry_node = false;
            self.overload_delay = None;
        }
        decision
    }

    /// The backoff before the next round, or `None` if it would outlast the `remaining` time.
    fn round_backoff(
        &mut self,
        awaits_capacity: bool,
        remaining: Duration,
        rng: &mut impl Rng,
    ) -> Option<Duration> {
        // Jitter applies here too, so that calls with the same requested delay do not retry in
        // lockstep.
        let mut after =
            self.overload_delay.unwrap_or_default().saturating_add(backoff(self.round, rng));
        if after >= remaining {
            return None;
        }

        // No attempt limit ends a wait for capacity, so its backoff grows by up to a quarter of the
        // time waited, but by at most half of the time that would be left.
        if awaits_capacity {
            let waited = Duration::from_millis(self.waited_ms.into());
            after += (waited / 4).min((remaining - after) / 2).mul_f64(rng.random());
            self.waited_ms = (waited + after).as_millis().try_into().unwrap_or(u32::MAX);
        }
        Some(after)
    }

    fn give_up(&mut self, limit: RetryLimit) -> RetryDecision {
        self.limit = Some(limit);
        RetryDecision::GiveUp
    }
}

/// The retry rule, without its limits.
pub(crate) fn may_retry(executed: Executed, idempotent: bool) -> bool {
    match executed {
        Executed::No => true,
        Executed::Unknown => idempotent,
        Executed::Yes => false,
    }
}

/// Exponential backoff with full jitter for the `round`th restart, counted from 0: a random time
/// between zero and 10 ms, 20 ms, 40 ms … 500 ms. The jitter keeps callers that failed together
/// from retrying together.
pub(crate) fn backoff(round: u32, rng: &mut impl Rng) -> Duration {
    jitter(Backoff::new(BACKOFF_BASE, BACKOFF_CAP).delay(round), 1.0, rng.random())
}

/// Retry budget: limits the retries of a service's calls to a share of the traffic, so that they cannot
/// multiply the load on a failing cluster.
///
/// It is a token bucket: each call adds `ratio` of a token, each retry takes one. It holds at most
/// the reserve, and starts full: after n calls at most `reserve + ratio × n` retries were granted,
/// plus those that were [refunded](Self::refund).
/// Shared by reference, without a lock.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    /// In thousandths of a token, like the next two fields.
    tokens: AtomicU32,
    deposit: u32,
    cap: u32,
}

const TOKEN: u32 = 1000;

impl RetryBudget {
    /// Creates a budget of `permille` retries per thousand calls, with a burst of `reserve`
    /// retries. `permille` is capped at 1000, and `reserve` is clamped to between 1 and a million.
    pub(crate) fn new(permille: u32, reserve: u32) -> Self {
        let cap = reserve.clamp(1, 1_000_000) * TOKEN;
        Self { tokens: AtomicU32::new(cap), deposit: permille.min(TOKEN), cap }
    }

    /// Deposits a call's fraction of a token. Called once per call, on its first attempt.
    pub(crate) fn deposit(&self) {
        self.add(self.deposit);
    }

    /// Refunds the retries of a call that has succeeded, since they put no load on a failing
    /// service.
    pub(crate) fn refund(&self, retries: u32) {
        self.add(retries.saturating_mul(TOKEN));
    }

    fn add(&self, amount: u32) {
        let add =
            |tokens: u32| (tokens < self.cap).then(|| tokens.saturating_add(amount).min(self.cap));
        self.tokens
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .discard("the bucket is full");
    }

    /// Whether the bucket is more than half full, as in gRPC's throttling of hedges.
    fn has_surplus(&self) -> bool {
        self.tokens.load(Ordering::Relaxed) > self.cap / 2
    }

    /// Takes one retry. Returns false if the budget is exhausted.
    pub(crate) fn withdraw(&self) -> bool {
        let take = |tokens: u32| tokens.checked_sub(TOKEN);
        self.tokens.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }
}

#[cfg(test)]
mod tests;
