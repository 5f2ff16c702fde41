//! The random numbers and round-robin counters for the calls of a node.
//!
//! Promise: with the same seed, the same calls in the same order get the same random numbers and
//! counter values. Only the counters need a lock.
//!
//! Limits: 4096 counters, and one more for each method beyond those.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use macula::identity::NodeId;
use macula::sync::Mutex;
use macula::text::Safe;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use super::Selector;
use super::logic::outlier::{OutlierTable, jitter};
use crate::cluster::logic::order::Candidate;
use crate::contract::sticky_key::{StickyKey, mix};

/// The maximum number of separate counters.
const MAX_COUNTERS: usize = 4096;

/// The source of all random numbers for the calls of a node. Each call gets its own generator,
/// seeded with the seed of the node and the number of the call.
#[derive(Debug)]
pub(crate) struct CallRandomSource {
    seed: u64,
    calls: AtomicU64,
    ejections: AtomicU64,
    turns: Mutex<BTreeMap<RoundRobinKey, u64>>,
}

/// Identifies a round-robin counter, which the calls of a method with the same selector share. With
/// calls for other nodes on the same counter, some nodes might never be first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct RoundRobinKey {
    /// The wire id of the method.
    method: u64,
    /// A hash of the selector; 0 without one.
    selector_hash: u64,
}

impl RoundRobinKey {
    /// The counter for calls without a selector.
    pub(crate) fn of_method(method: u64) -> Self {
        Self { method, selector_hash: 0 }
    }

    /// The counter for calls with this selector.
    pub(crate) fn of_selector(method: u64, selector: &Selector) -> Self {
        Self { method, selector_hash: StickyKey::of(selector).number() }
    }
}

/// The random numbers of one call.
#[derive(Debug)]
pub(crate) struct CallRandom {
    pub(crate) rng: SmallRng,
    /// The value of its round-robin counter; 0 if it uses none.
    pub(crate) turn: u64,
}

impl CallRandomSource {
    /// Uses this seed, or a random one.
    pub(crate) fn new(seed: Option<u64>) -> Self {
        Self {
            seed: seed.unwrap_or_else(|| rand::rng().next_u64()),
            calls: AtomicU64::new(0),
            ejections: AtomicU64::new(0),
            turns: Mutex::default(),
        }
    }

    /// Returns the random numbers for a call, and advances its counter if it has one.
    pub(crate) fn draw(&self, turns: Option<RoundRobinKey>) -> CallRandom {
        let number = self.calls.fetch_add(1, Relaxed);
        CallRandom { rng: self.stream(0, number), turn: turns.map_or(0, |turns| self.turn(turns)) }
    }

    /// Returns the generator for the jitter of an ejection time.
    pub(crate) fn jitter(&self) -> SmallRng {
        self.stream(1, self.ejections.fetch_add(1, Relaxed))
    }

    fn stream(&self, kind: u64, number: u64) -> SmallRng {
        SmallRng::seed_from_u64(mix(mix(self.seed ^ kind).wrapping_add(number)))
    }

    /// Counters start at a random value, so that the nodes of a cluster do not choose the same
    /// targets in step.
    fn turn(&self, mut of: RoundRobinKey) -> u64 {
        let mut turns = self.turns.lock();
        if turns.len() >= MAX_COUNTERS && !turns.contains_key(&of) {
            // Programs that build a new selector for each call would fill the map.
            of = RoundRobinKey::of_method(of.method);
        }
        let turn = turns.entry(of).or_insert_with(|| mix(self.seed ^ of.method ^ of.selector_hash));
        let now = *turn;
        *turn = turn.wrapping_add(1);
        now
    }
}

// Records the results of attempts in the [`OutlierTable`] of a node. Its lock is taken only while some
// node has failures.

/// A timeout shorter than this does not count as a failure of the node.
const MIN_TIMEOUT: Duration = Duration::from_millis(10);
/// A deadline that is noticed this late does not count either: this process was suspended or
/// overloaded.
const MAX_DELAY: Duration = Duration::from_millis(500);

/// Outlier detection for the calls of a node.
#[derive(Debug, Default)]
pub(crate) struct OutlierDetector {
    /// The number of nodes with failures, which is read without the lock.
    count: AtomicUsize,
    outliers: Mutex<OutlierTable>,
}

/// The result of an attempt for outlier detection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AttemptVerdict {
    /// The method has run and the reply has arrived.
    Answered,
    /// The node was unreachable, did not respond, was lost, or exceeded the deadline.
    Failed,
    /// No conclusion: the node refused the call, or the call was cancelled.
    Neither,
}

/// An attempt that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EndedAttempt {
    pub(crate) node: NodeId,
    pub(crate) began: Instant,
    /// The deadline of the attempt.
    pub(crate) deadline: Instant,
    /// Whether it is a probe, as returned by [`OutlierDetector::begins`].
    pub(crate) is_probe: bool,
}

impl OutlierDetector {
    /// Records the start of an attempt on another node. Returns true if it probes an ejected node:
    /// its end must be reported to [`ended`](Self::ended), whatever the result.
    pub(crate) fn begins(&self, node: &NodeId, began: Instant) -> bool {
        self.any() && self.outliers.lock().begins(node, began)
    }

    /// Records the end of an attempt on the node with this name.
    pub(crate) fn ended(
        &self,
        choices: &CallRandomSource,
        name: &str,
        attempt: EndedAttempt,
        verdict: AttemptVerdict,
    ) {
        let EndedAttempt { node, began, deadline, is_probe } = attempt;
        if verdict != AttemptVerdict::Failed && !is_probe && !self.any() {
            // This is the usual case. It does not even read the clock.
            return;
        }
        let now = Instant::now();
        let is_fair = deadline.saturating_duration_since(began) >= MIN_TIMEOUT
            && now.saturating_duration_since(deadline) < MAX_DELAY;
        match verdict {
            AttemptVerdict::Failed if now >= deadline && !is_fair => {}
            AttemptVerdict::Answered if self.any() => {
                if self.change(|outliers| outliers.succeeded(&node)) {
                    tracing::info!(
                        target: "nebula::cluster::choices",
                        name = %Safe(name),
                        %node,
                        "a node answers calls again"
                    );
                }
            }
            AttemptVerdict::Failed => {
                let drawn = || jitter(&mut choices.jitter());
                let failed = |outliers: &mut OutlierTable| outliers.failed(node, began, now, drawn);
                if let Some(time) = self.change(failed) {
                    tracing::warn!(
                        target: "nebula::cluster::choices",
                        name = %Safe(name), %node, ?time,
                        "calls to a node failed in a row: it is asked after the others for a while"
                    );
                }
            }
            AttemptVerdict::Answered | AttemptVerdict::Neither => {}
        }
        if is_probe {
            self.outliers.lock().probe_ended(&node, began);
        }
    }

    /// Records that an attempt was dropped before its end. This counts as a failure only if its
    /// deadline has passed: a call with several attempts drops all of them at the deadline.
    pub(crate) fn dropped(&self, choices: &CallRandomSource, name: &str, attempt: EndedAttempt) {
        let is_late = Instant::now() >= attempt.deadline;
        let verdict = if is_late { AttemptVerdict::Failed } else { AttemptVerdict::Neither };
        self.ended(choices, name, attempt, verdict);
    }

    /// Marks the ejected nodes among the candidates of a call as suspect.
    pub(crate) fn pass_over(&self, candidates: &mut [Candidate], now: Instant) {
        if self.any() {
            self.outliers.lock().pass_over(candidates, now);
        }
    }

    /// Removes the nodes that have left the cluster.
    pub(crate) fn retain(&self, alive: impl Fn(&NodeId) -> bool) {
        if self.any() {
            self.change(|outliers| outliers.retain(alive));
        }
    }

    /// Whether the last call to this node has failed.
    pub(crate) fn has_failed(&self, node: &NodeId) -> bool {
        self.any() && self.outliers.lock().contains(node)
    }

    fn any(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    fn change<T>(&self, change: impl FnOnce(&mut OutlierTable) -> T) -> T {
        let mut outliers = self.outliers.lock();
        let changed = change(&mut outliers);
        self.count.store(outliers.len(), Relaxed);
        changed
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::cluster::tag;

    #[test]
    fn seed_determines_random_numbers_and_round_robin_turns() {
        let drawn = |seed| -> Vec<(u64, u64, u64)> {
            let choices = CallRandomSource::new(seed);
            let draw = |method| {
                let mut draw = choices.draw(Some(RoundRobinKey::of_method(method)));
                (draw.rng.next_u64(), draw.turn, choices.jitter().next_u64())
            };
            (0..20).map(|call| draw(call % 3)).collect()
        };
        assert_eq!(drawn(Some(7)), drawn(Some(7)));
        assert_ne!(drawn(Some(7)), drawn(Some(8)));
        assert_ne!(drawn(None), drawn(None));
        let mut numbers: Vec<_> = drawn(Some(7)).into_iter().map(|(number, ..)| number).collect();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers.len(), 20, "each call has its own");
    }

    #[test]
    fn round_robin_turns_are_counted_per_method_and_selector() {
        let choices = CallRandomSource::new(Some(7));
        let turn = |turns| choices.draw(Some(turns)).turn;
        let all = [
            RoundRobinKey::of_method(1),
            RoundRobinKey::of_method(2),
            RoundRobinKey::of_selector(1, &tag("db")),
            RoundRobinKey::of_selector(1, &tag("web")),
            RoundRobinKey::of_selector(2, &tag("db")),
        ];
        let first = all.map(turn);
        assert_eq!(choices.draw(None).turn, 0);
        assert_eq!(all.map(turn), first.map(|turn| turn.wrapping_add(1)));
        assert_eq!(turn(RoundRobinKey::of_selector(1, &tag("db"))), first[2].wrapping_add(2));
    }

    #[test]
    fn selectors_beyond_the_counter_limit_share_the_turns_of_their_method() {
        let choices = CallRandomSource::new(Some(7));
        let turn = |turns| choices.draw(Some(turns)).turn;
        let selector = |number: usize| RoundRobinKey::of_selector(1, &tag(number.to_string()));
        let first = turn(selector(0));
        for number in 1..MAX_COUNTERS {
            turn(selector(number));
        }
        let method = turn(RoundRobinKey::of_method(1));
        for (more, number) in (MAX_COUNTERS..MAX_COUNTERS + 10).zip(1..) {
            assert_eq!(turn(selector(more)), method.wrapping_add(number));
        }
        assert_eq!(turn(selector(0)), first.wrapping_add(1), "who has turns keeps them");
        assert_eq!(choices.turns.lock().len(), MAX_COUNTERS + 1);
    }

    const MS: Duration = Duration::from_millis(1);

    /// Runs two attempts with the timeout `given` that end after `took`, and returns whether this
    /// ejects the node.
    async fn counts(given: Duration, took: Duration, end: Option<AttemptVerdict>) -> bool {
        let (trouble, choices) = (OutlierDetector::default(), CallRandomSource::new(Some(7)));
        let node = NodeId::from_bytes([1; 32]);
        for _ in 0..2 {
            let began = Instant::now();
            let is_probe = trouble.begins(&node, began);
            let attempt = EndedAttempt { node, began, deadline: began + given, is_probe };
            advance(took).await;
            match end {
                Some(verdict) => trouble.ended(&choices, "db", attempt, verdict),
                None => trouble.dropped(&choices, "db", attempt),
            }
        }
        let other = NodeId::from_bytes([2; 32]);
        let candidate =
            |node| Candidate { node, itself: false, load: 0, trip: None, suspect: false };
        let mut candidates = [candidate(node), candidate(other)];
        trouble.pass_over(&mut candidates, Instant::now());
        assert!(!candidates[1].suspect);
        candidates[0].suspect
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_ejected_for_failures_and_for_attempts_dropped_at_the_deadline() {
        let given = 100 * MS;
        assert!(counts(given, MS, Some(AttemptVerdict::Failed)).await);
        assert!(!counts(given, MS, Some(AttemptVerdict::Neither)).await);
        assert!(!counts(given, MS, Some(AttemptVerdict::Answered)).await);
        assert!(!counts(given, 99 * MS, None).await);
        assert!(counts(given, given, None).await, "all are dropped at the deadline");
    }

    #[tokio::test(start_paused = true)]
    async fn exceeded_deadline_counts_unless_too_short_or_noticed_late() {
        let fails = Some(AttemptVerdict::Failed);
        assert!(!counts(9 * MS, 9 * MS, fails).await);
        assert!(counts(10 * MS, 10 * MS, fails).await);
        assert!(counts(9 * MS, MS, fails).await, "it failed before the deadline");
        assert!(!counts(100 * MS, 700 * MS, fails).await);
    }
}
