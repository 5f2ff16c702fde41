//! Records the results of attempts in the [`OutlierTable`] of a service. Its lock is taken only while
//! some node has failures.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use macula::identity::NodeId;
use macula::sync::Mutex;
use macula::text::Safe;
use tokio::time::Instant;

use super::choices::CallRandomSource;
use super::logic::outlier::{OutlierTable, jitter};
use crate::cluster::logic::order::Candidate;

/// A timeout shorter than this does not count as a failure of the node.
const MIN_TIMEOUT: Duration = Duration::from_millis(10);
/// A timeout that is noticed this late is not the node's fault: the local process was suspended or
/// overloaded.
const MAX_DELAY: Duration = Duration::from_millis(500);

/// Caps the stored service name, because a call by name may use any string.
const MAX_NAME_BYTES: usize = 256;

/// Outlier detection for a node's calls of one service.
#[derive(Debug, Default)]
pub(crate) struct OutlierDetector {
    /// The service, for logs. `None` if all services share the detector.
    service: Option<Box<str>>,
    /// The number of nodes with failures, which is read without the lock.
    count: AtomicUsize,
    outliers: Mutex<OutlierTable>,
}

/// The result of an attempt for outlier detection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AttemptVerdict {
    /// The method has run and the reply has arrived.
    Answered,
    /// The node was unreachable, did not respond, was lost, panicked or exceeded the deadline.
    Failed,
    /// The method returned an error, which it does far more often on this node than on others.
    ErrorProne,
    /// Inconclusive: the node rejected the call, or the call was cancelled.
    Neither,
}

/// A finished attempt.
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
    pub(crate) fn new(service: Option<&str>) -> Self {
        let service = service.map(|name| name[..name.floor_char_boundary(MAX_NAME_BYTES)].into());
        Self { service, ..Self::default() }
    }

    /// Records the start of an attempt. Returns true if the attempt probes an ejected node. A probe
    /// must always be reported to [`ended`](Self::ended), regardless of its result.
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
        let is_failure = matches!(verdict, AttemptVerdict::Failed | AttemptVerdict::ErrorProne);
        if !is_failure && !is_probe && !self.any() {
            // This is the usual case. It does not even read the clock.
            return;
        }
        let (now, service) = (Instant::now(), Safe(self.service.as_deref().unwrap_or_default()));
        let drawn = || jitter(&mut choices.jitter());
        let is_fair = deadline.saturating_duration_since(began) >= MIN_TIMEOUT
            && now.saturating_duration_since(deadline) < MAX_DELAY;
        match verdict {
            AttemptVerdict::Failed if now >= deadline && !is_fair => {}
            AttemptVerdict::Answered if self.any() => {
                if self.change(|it| !it.ignores_success(&node, began) && it.succeeded(&node)) {
                    tracing::info!(
                        target: "nebula::cluster::choices",
                        name = %Safe(name),
                        %node,
                        %service,
                        "ejected node has recovered"
                    );
                }
            }
            AttemptVerdict::Failed => {
                let failed = |outliers: &mut OutlierTable| outliers.failed(node, began, now, drawn);
                if let Some(time) = self.change(failed) {
                    tracing::warn!(
                        target: "nebula::cluster::choices",
                        name = %Safe(name), %node, %service, ?time,
                        "node ejected after consecutive call failures; temporarily trying it last"
                    );
                }
            }
            AttemptVerdict::ErrorProne => {
                if let Some(time) = self.change(|it| it.error_prone(node, began, now, drawn)) {
                    tracing::warn!(
                        target: "nebula::cluster::choices",
                        name = %Safe(name), %node, %service, ?time,
                        "node ejected for returning far more errors than its peers; temporarily \
                         trying it last"
                    );
                }
            }
            AttemptVerdict::Answered | AttemptVerdict::Neither => {}
        }
        if is_probe {
            self.outliers.lock().probe_ended(&node, began);
        }
    }

    /// Records that an attempt was dropped before it finished. This counts as a failure only if its
    /// deadline has passed, because a call with several attempts drops all of them at the deadline.
    pub(crate) fn dropped(&self, choices: &CallRandomSource, name: &str, attempt: EndedAttempt) {
        let is_late = Instant::now() >= attempt.deadline;
        let verdict = if is_late { AttemptVerdict::Failed } else { AttemptVerdict::Neither };
        self.ended(choices, name, attempt, verdict);
    }

    /// Marks a call's ejected candidates as suspect. Nodes ejected for their error rate are marked
    /// only if `with_errors` is set.
    pub(crate) fn mark_ejected(
        &self,
        candidates: &mut [Candidate],
        now: Instant,
        with_errors: bool,
    ) {
        if self.any() {
            self.outliers.lock().mark_ejected(candidates, now, with_errors);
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

    /// Whether the node was ejected, and no probe has succeeded since.
    pub(crate) fn is_ejected(&self, node: &NodeId) -> bool {
        self.any() && self.outliers.lock().is_ejected(node)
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
        let mut candidates = [node, other].map(Candidate::new);
        trouble.mark_ejected(&mut candidates, Instant::now(), true);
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
        assert!(counts(given, given, None).await, "a drop at the deadline must count as a failure");
    }

    #[tokio::test(start_paused = true)]
    async fn exceeded_deadline_counts_unless_too_short_or_noticed_late() {
        let fails = Some(AttemptVerdict::Failed);
        assert!(!counts(9 * MS, 9 * MS, fails).await);
        assert!(counts(10 * MS, 10 * MS, fails).await);
        assert!(counts(9 * MS, MS, fails).await, "a failure before the deadline must count");
        assert!(!counts(100 * MS, 700 * MS, fails).await);
    }
}
