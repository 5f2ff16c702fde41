//! The route of one call: its candidates in the order of their attempts, and its retries.
//!
//! A *round* tries each candidate at most once. The driver of the call starts it with
//! `begin_round`, and takes a candidate for each attempt with `next`. After a failure, the rules in
//! `failover.rs` decide between the next candidate, a new round and giving up.
//!
//! Most calls need only their first candidate, so ranking is lazy. A call with a single candidate,
//! or one that joins a batch (see `batching.rs`), ranks nothing. A call with many candidates ranks
//! a sample. `rank_rest` completes the order when it is needed.

use std::time::Duration;

use rand::seq::index::sample;
use tokio::time::Instant;

use super::balance;
use super::candidate::{Candidate, Providers};
use super::failover::{FailoverMachine, RetryDecision, RetryInfo};
use super::random::CallRandom;
use super::router::Router;
use super::slow_nodes::Workload;
use crate::contract::info::policy::Policy;
use crate::contract::info::sticky_key::StickyKey;

/// Of more candidates than this, only a random sample is ranked until the whole sample has failed:
/// comparing a thousand nodes reveals no more about which of two is less loaded.
const SAMPLING_THRESHOLD: usize = 16;
const SAMPLE_SIZE: usize = 8;
/// The number of top-ranked reachable nodes that a keyed call tries in each round.
const KEY_CANDIDATES: usize = 3;

/// Yields each candidate of a round once. All calls within a round must pass the same providers.
pub(crate) struct Route {
    /// The first candidate, if it was chosen without a ranking. That allocates nothing.
    unranked_first: Option<usize>,
    /// The start of the order, which is extended on demand.
    ranked: Vec<Candidate>,
    /// The number of candidates in this round, and how many of them were taken.
    count: usize,
    taken: usize,
    /// The number of rounds that have begun.
    rounds: u16,
    /// `None` until there is something to choose.
    random: Option<CallRandom>,
    /// Set if latencies had a say in the order.
    workload: Option<Workload>,
    pub(crate) failover: FailoverMachine,
}

impl Route {
    pub(crate) fn new(is_idempotent: bool) -> Self {
        Self {
            unranked_first: None,
            ranked: Vec::new(),
            count: 0,
            taken: 0,
            rounds: 0,
            random: None,
            workload: None,
            failover: FailoverMachine::new(is_idempotent),
        }
    }

    /// The order in which a call would try the providers now.
    pub(crate) fn preview(providers: &impl Providers) -> Vec<Candidate> {
        let mut route = Self::new(false);
        route.rank_first(providers);
        route.rank_rest(providers);
        route.ranked
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.rounds > 0
    }

    /// Replaces the candidates. `started` is the start of the call.
    pub(crate) fn begin_round(&mut self, providers: &impl Providers, started: Instant) {
        let router = providers.router();
        let is_first = !self.has_begun();
        self.rounds = self.rounds.saturating_add(1);
        if is_first {
            router.retries().deposit();
        }

        self.ranked.clear();
        self.count = providers.count();
        self.taken = 0;
        self.workload = None;
        self.unranked_first = (self.count == 1).then_some(0);
        if self.count < 2 {
            return;
        }

        // Near-simultaneous calls of a fast method go to the same node, to share packets. A call
        // that joins such a batch needs no ranking. The batch's index refers to the candidates of
        // the call that opened it, so it is checked against the current ones.
        let may_batch = is_first
            && router.batcher.is_fast()
            && providers.local().is_none()
            && !providers.has_rules()
            && !providers.has_score()
            && matches!(providers.policy(), Policy::LocalFirst | Policy::LeastLoaded);
        if may_batch
            && let Some((node, index)) = router.batcher.join(started)
            && index < self.count
            && providers.id(index) == node
            && providers.can_batch(index)
            && !router.has_failed(&node, started)
        {
            self.unranked_first = Some(index);
            return;
        }

        // The call has joined no batch, so it ranks the candidates and may open a new batch.
        self.rank_first(providers);
        self.avoid_slow_nodes(providers, started);
        if let Some(first) = self.ranked.first().filter(|_| may_batch)
            && !router.has_failed(&first.node, started)
        {
            router.batcher.start(first.node, first.index, started);
        }
    }

    /// Ranks the candidates for the first attempts: all of them, a sample, or those of the key.
    fn rank_first(&mut self, providers: &impl Providers) {
        self.count = providers.count();
        match providers.policy() {
            Policy::Pinned(key) => {
                self.ranked = rank_by_key(providers, key, self.rounds.saturating_sub(1).into());
                self.count = self.ranked.len();
            }
            policy @ (Policy::LocalFirst | Policy::LeastLoaded | Policy::Random)
                if self.count > SAMPLING_THRESHOLD && !providers.has_rules() =>
            {
                let rng = &mut get_or_init_random(&mut self.random, providers).rng;
                let sampled = sample(rng, self.count, SAMPLE_SIZE);
                let local = providers.local().filter(|_| policy == Policy::LocalFirst);
                // Under `LocalFirst`, the local node is ranked whether or not the sample has it.
                self.rank(
                    providers,
                    sampled.iter().filter(|index| Some(*index) != local).chain(local),
                );

                // The failing nodes are ranked with the rest, which may have healthy ones.
                self.ranked.retain(|candidate| !candidate.is_failing());
            }
            _ => self.rank(providers, 0..self.count),
        }
    }

    /// Lets latencies reorder the best level, if the policy has ranked it by load.
    fn avoid_slow_nodes(&mut self, providers: &impl Providers, now: Instant) {
        let router = providers.router();
        let Some(level) = self.ranked.chunk_by_mut(|a, b| a.level() == b.level()).next() else {
            return;
        };
        let is_by_load = match providers.policy() {
            Policy::LocalFirst => !level[0].is_local,
            policy => policy == Policy::LeastLoaded,
        };

        self.workload = (is_by_load && router.is_adaptive).then(|| providers.workload()).flatten();
        if let Some(workload) = self.workload {
            router.reply_times.lock().reorder(workload, level, now);
        }
    }

    /// The workload for which the router should learn the latency of an attempt.
    pub(crate) fn workload(&self) -> Option<Workload> {
        self.workload
    }

    /// Completes the order with the candidates that a sample or a batch has left out.
    #[cold]
    fn rank_rest(&mut self, providers: &impl Providers) {
        self.ranked.extend(self.unranked_first.take().map(|index| providers.describe(index)));
        if self.ranked.len() < self.count {
            let ranked_indices =
                Vec::from_iter(self.ranked.iter().map(|candidate| candidate.index));
            self.rank(providers, (0..self.count).filter(|index| !ranked_indices.contains(index)));
        }
    }

    /// The pipeline: appends these candidates in the order of the [precedence](super).
    fn rank(&mut self, providers: &impl Providers, indices: impl Iterator<Item = usize>) {
        let ranked_count = self.ranked.len();
        self.ranked.extend(indices.map(|index| providers.describe(index)));
        let candidates = &mut self.ranked[ranked_count..];

        let policy = providers.policy();
        let CallRandom { rng, counter } = get_or_init_random(&mut self.random, providers);
        providers.router().assess(candidates, providers, policy, rng);
        balance::sort(candidates, policy, *counter, rng);
    }

    pub(crate) fn has_next(&self) -> bool {
        self.taken < self.count
    }

    /// The index of the round's first candidate, if it is known without further ranking.
    pub(crate) fn first(&self) -> Option<usize> {
        self.unranked_first.or_else(|| Some(self.ranked.first()?.index))
    }

    /// Takes the index of the provider for the next attempt.
    pub(crate) fn next(&mut self, providers: &impl Providers) -> Option<usize> {
        let index = match (self.unranked_first, self.ranked.get(self.taken)) {
            (Some(index), _) if self.taken == 0 => index,
            (_, Some(candidate)) => candidate.index,
            _ => self.untried(providers).first()?.index,
        };
        self.taken += 1;
        Some(index)
    }

    /// The candidate that was taken last, if it was compared with others.
    pub(crate) fn current(&self) -> Option<&Candidate> {
        self.ranked.get(self.taken.checked_sub(1)?)
    }

    /// The candidates that remain in this round, in order. Ranks them first if necessary.
    pub(crate) fn untried(&mut self, providers: &impl Providers) -> &[Candidate] {
        self.rank_rest(providers);
        &self.ranked[self.taken..]
    }

    /// The [alternatives](Self::alternatives), if the current candidate needs a dial.
    pub(crate) fn dial_alternatives(&self) -> &[Candidate] {
        let needs_dial =
            self.current().is_some_and(|current| current.round_trip.is_none() && !current.is_local);
        if needs_dial { self.alternatives() } else { &[] }
    }

    /// The candidates that may take the call instead of the current one, to which it cannot be sent
    /// yet. Slowness is no reason to exceed a share, or to call a failing node.
    pub(crate) fn alternatives(&self) -> &[Candidate] {
        let Some(current) = self.current() else { return &[] };
        let rest = &self.ranked[self.taken..];
        &rest[..count_alternatives(current, rest)]
    }

    /// The next candidate, followed by its [alternatives](Self::alternatives).
    pub(crate) fn next_choices(&mut self, providers: &impl Providers) -> &[Candidate] {
        let untried = self.untried(providers);
        let Some((next, rest)) = untried.split_first() else { return &[] };
        &untried[..=count_alternatives(next, rest)]
    }

    /// Puts back the current candidate, to which nothing was sent, and makes `index` the next.
    pub(super) fn switch_to(&mut self, index: usize) {
        self.taken = self.taken.saturating_sub(1);
        self.demote(|candidate| candidate.index != index);
    }

    /// Moves the matching [untried](Self::untried) candidates behind the others.
    pub(crate) fn demote(&mut self, matches: impl Fn(&Candidate) -> bool) {
        self.ranked[self.taken..].sort_by_cached_key(matches);
    }

    /// Reserves a retry for a hedged attempt. Returns false if there is none, or no candidate. A
    /// node whose share excludes this call, such as a canary, does not get a hedge.
    pub(crate) fn hedge(&mut self, providers: &impl Providers) -> bool {
        let has_candidate = self.has_next()
            && !(providers.has_rules()
                && self.untried(providers).first().is_some_and(|next| next.exceeds_share));
        has_candidate && self.failover.hedge(providers.router().retries())
    }

    /// Decides what follows an attempt that has failed after `elapsed`. Returns `None` if the call
    /// waits for its other attempt.
    pub(crate) fn after_failure(
        &mut self,
        providers: &impl Providers,
        failed: RetryInfo,
        elapsed: Duration,
        deadline: Instant,
        has_other_attempt: bool,
    ) -> Option<RetryDecision> {
        let has_next = self.has_next();
        if has_other_attempt && !has_next {
            self.record_failure(providers, failed, elapsed);
            return None;
        }

        let decision = self.decide(providers, failed, elapsed, deadline, has_next);
        (decision != RetryDecision::GiveUp || !has_other_attempt).then_some(decision)
    }

    /// Applies the retry rules. `has_next` is whether an untried candidate can take the call now.
    pub(super) fn decide(
        &mut self,
        providers: &impl Providers,
        failed: RetryInfo,
        elapsed: Duration,
        deadline: Instant,
        has_next: bool,
    ) -> RetryDecision {
        self.failover.credit_hedges();
        let failed = excuse_loss_during_pause(providers, failed, elapsed);

        let remaining = deadline.saturating_duration_since(providers.now());
        let rng = &mut get_or_init_random(&mut self.random, providers).rng;
        self.failover.on_failure(failed, has_next, remaining, providers.router().retries(), rng)
    }

    /// Records a failure after which the call just waits for its other attempt.
    pub(super) fn record_failure(
        &mut self,
        providers: &impl Providers,
        failed: RetryInfo,
        elapsed: Duration,
    ) {
        self.failover.credit_hedges();
        let failed = excuse_loss_during_pause(providers, failed, elapsed);
        self.failover.record_failure(failed);
    }

    /// Refunds the retries of a call that has succeeded. A method error is no success: it may come
    /// from a failing dependency, whose load must not multiply along a chain of calls.
    pub(crate) fn refund(&self, router: &Router) {
        if router.is_adaptive {
            router.retries().refund(self.failover.charged());
        }
    }
}

/// Clears `lost` if this process was frozen around the start or the end of the attempt. The node
/// has then probably not crashed.
fn excuse_loss_during_pause(
    providers: &impl Providers,
    failed: RetryInfo,
    elapsed: Duration,
) -> RetryInfo {
    let (router, now) = (providers.router(), providers.now());
    let was_paused = router.was_paused(now - elapsed) || router.was_paused(now);
    RetryInfo { lost: failed.lost && !was_paused, ..failed }
}

/// The number of candidates at the start of `rest` that may replace `chosen`.
fn count_alternatives(chosen: &Candidate, rest: &[Candidate]) -> usize {
    let is_alternative =
        |other: &&Candidate| other.exceeds_share == chosen.exceeds_share && !other.is_failing();
    rest.iter().take_while(is_alternative).count()
}

fn get_or_init_random<'a>(
    random: &'a mut Option<CallRandom>,
    providers: &impl Providers,
) -> &'a mut CallRandom {
    random.get_or_insert_with(|| providers.router().random.draw(providers.round_robin_key()))
}

/// The order of a keyed call: the key's top-ranked reachable nodes, then the unreachable nodes that
/// rank above them. There is no health stage, because only one node hosts the actor.
///
/// The top-ranked nodes may all be listed without holding the lease. So each retry also tries the next
/// few of the other nodes, in rotation.
fn rank_by_key(
    providers: &impl Providers,
    key: StickyKey,
    earlier_rounds: usize,
) -> Vec<Candidate> {
    let has_rules = providers.has_rules();
    let preference = |index| has_rules.then(|| providers.describe(index).preference);
    let mut indices = Vec::from_iter(0..providers.count());
    indices.sort_by_cached_key(|&index| (preference(index), key.rank(&providers.id(index))));

    let mut all = indices.into_iter().map(|index| providers.describe(index)).peekable();
    let unreachable_above =
        std::iter::from_fn(|| all.next_if(|candidate| candidate.is_unreachable));
    let unreachable_above = Vec::from_iter(unreachable_above.take(KEY_CANDIDATES));

    let mut reachable = all.filter(|candidate| !candidate.is_unreachable);
    let mut ranked = Vec::from_iter(reachable.by_ref().take(KEY_CANDIDATES));

    if let Some(retry) = earlier_rounds.checked_sub(1) {
        let others = Vec::from_iter(reachable);
        ranked.extend(others.chunks(KEY_CANDIDATES).cycle().nth(retry).unwrap_or_default());
    }

    ranked.extend(unreachable_above);
    ranked
}
