//! Outlier detection: ejects nodes on which calls have failed.
//!
//! Guarantee: a node that fails two consecutive calls is ejected for two seconds. Each further
//! ejection lasts twice as long, up to a minute, ± 10 %. One call then probes the node, and no
//! other call probes it while that probe is in flight, for at most a minute. If the probe succeeds,
//! the node's failures are forgotten; if it fails, the node is ejected again. At most half of a
//! call's candidates count as ejected, starting with those ejected most often. A sole candidate is
//! never treated as ejected.
//!
//! Only failures that the node may have caused count: it was unreachable, was unresponsive, was
//! lost, panicked or exceeded the deadline. The caller of this module classifies failures, and may
//! also eject a node immediately for its rate of method errors. An ejected node can still be
//! called, but only after the other candidates.
//!
//! Limits: there is an entry for each node with failures, until it succeeds or
//! [`retain`](OutlierTable::retain) removes it.

// An outlier is tried last instead of excluded, so that a false positive costs little. The fraction
// of outliers is capped, because otherwise a fault of the caller, such as a short timeout, would
// send all traffic to one node.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use macula::identity::NodeId;
use rand::{Rng, RngExt};
use tokio::time::Instant;

use crate::cluster::logic::order::Candidate;

/// The number of failures in a row that eject a node the first time.
const FAILURES_TO_EJECT: u32 = 2;
/// The duration of the first ejection, and the maximum.
const MIN_EJECTION: Duration = Duration::from_secs(2);
const MAX_EJECTION: Duration = Duration::from_secs(60);
/// The jitter of the ejection time in thousandths, so that callers do not all return
/// simultaneously.
const JITTER: u32 = 100;

/// The nodes on which calls have failed.
#[derive(Debug, Default)]
pub(crate) struct OutlierTable {
    nodes: BTreeMap<NodeId, NodeFailures>,
}

#[derive(Debug, Default)]
struct NodeFailures {
    /// The number of failures in a row.
    failures: u32,
    ejections: u32,
    ejected: Option<Ejection>,
}

#[derive(Debug)]
struct Ejection {
    at: Instant,
    until: Instant,
    /// The start time of the probe in flight, if any.
    probe: Option<Instant>,
    /// Whether the cause is the node's rate of method errors.
    is_for_errors: bool,
}

impl Ejection {
    fn is_active(&self, now: Instant) -> bool {
        // A probe may run for hours, so it blocks other probes for only a limited time.
        now < self.until
            || self.probe.is_some_and(|began| now < began + MAX_EJECTION)
            || cfg!(mutant = "outlier_never_returns")
    }
}

impl OutlierTable {
    /// The number of nodes with failures.
    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn contains(&self, node: &NodeId) -> bool {
        self.nodes.contains_key(node)
    }

    pub(crate) fn is_ejected(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|entry| entry.ejected.is_some())
    }

    /// Records the start of a call to the node. Returns true if the call probes an ejected node:
    /// then [`probe_ended`](Self::probe_ended) must be called when the call ends, regardless of its
    /// result.
    pub(crate) fn begins(&mut self, node: &NodeId, now: Instant) -> bool {
        let ejected = self.nodes.get_mut(node).and_then(|entry| entry.ejected.as_mut());
        let due = ejected.filter(|ejected| !ejected.is_active(now));
        let probe = (!cfg!(mutant = "all_try_the_ejected")).then_some(now);
        due.map(|ejected| ejected.probe = probe).is_some()
    }

    /// Records the end of the probe that started at `began`.
    pub(crate) fn probe_ended(&mut self, node: &NodeId, began: Instant) {
        let ejected = self.nodes.get_mut(node).and_then(|entry| entry.ejected.as_mut());
        // After a minute another probe may have started.
        if let Some(ejected) = ejected.filter(|ejected| ejected.probe == Some(began)) {
            ejected.probe = None;
        }
    }

    /// Records a success. Returns true if the node was ejected.
    pub(crate) fn succeeded(&mut self, node: &NodeId) -> bool {
        self.nodes.remove(node).is_some_and(|entry| entry.ejected.is_some())
    }

    /// Records the failure of a call that started at `began`. Returns the ejection time if this
    /// ejects the node. Calls that were in flight when the node was ejected are ignored.
    pub(crate) fn failed(
        &mut self,
        node: NodeId,
        began: Instant,
        now: Instant,
        rng: impl FnOnce() -> u32,
    ) -> Option<Duration> {
        let entry = self.nodes.entry(node).or_default();
        if entry.ejected.as_ref().is_some_and(|last| began < last.at || now < last.until) {
            return None;
        }
        entry.failures = entry.failures.saturating_add(1);
        if entry.ejected.is_none() && entry.failures < FAILURES_TO_EJECT {
            return None;
        }
        let doubled =
            MIN_EJECTION.saturating_mul(2_u32.saturating_pow(entry.ejections)).min(MAX_EJECTION);
        let time = doubled * (1000 - JITTER + rng().min(2 * JITTER)) / 1000;
        entry.ejections = entry.ejections.saturating_add(1);
        entry.ejected =
            Some(Ejection { at: now, until: now + time, probe: None, is_for_errors: false });
        Some(time)
    }

    /// Like [`failed`](Self::failed), for an error of a node whose error rate is far above that of
    /// its peers. One such error ejects the node.
    pub(crate) fn error_prone(
        &mut self,
        node: NodeId,
        began: Instant,
        now: Instant,
        rng: impl FnOnce() -> u32,
    ) -> Option<Duration> {
        self.nodes.entry(node).or_default().failures = FAILURES_TO_EJECT;
        let time = self.failed(node, began, now, rng)?;
        self.nodes.get_mut(&node)?.ejected.as_mut()?.is_for_errors = true;
        Some(time)
    }

    /// Whether the node is ejected for its error rate, and the call that started at `began` is not
    /// a probe. Such a node also has successes, which must not end its ejection.
    pub(crate) fn ignores_success(&self, node: &NodeId, began: Instant) -> bool {
        let ejected = self.nodes.get(node).and_then(|entry| entry.ejected.as_ref());
        ejected.is_some_and(|ejected| ejected.is_for_errors && began < ejected.until)
    }

    /// Marks a call's ejected candidates as suspect. Nodes ejected for their error rate are marked
    /// only if `with_errors` is set. Candidates that are suspect already do not count against the
    /// limit of one half.
    pub(crate) fn mark_ejected(
        &self,
        candidates: &mut [Candidate],
        now: Instant,
        with_errors: bool,
    ) {
        let most = candidates.len() / 2;
        let judged = candidates.iter().enumerate().filter(|(_, one)| !one.suspect);
        let mut worst: Vec<_> = judged
            .filter_map(|(at, candidate)| {
                let entry = self.nodes.get(&candidate.node)?;
                let applies =
                    |it: &&Ejection| it.is_active(now) && (with_errors || !it.is_for_errors);
                let ejected = entry.ejected.as_ref().filter(applies)?;
                Some((Reverse((entry.ejections, ejected.until)), at))
            })
            .collect();
        worst.sort_unstable();
        for (_, at) in worst.into_iter().take(most) {
            candidates[at].suspect = true;
        }
    }

    /// Removes the nodes that have left the cluster.
    pub(crate) fn retain(&mut self, alive: impl Fn(&NodeId) -> bool) {
        self.nodes.retain(|node, _| alive(node));
    }
}

/// A random number for [`OutlierTable::failed`], in thousandths, at most twice the jitter.
pub(crate) fn jitter(rng: &mut impl Rng) -> u32 {
    rng.random_range(0..=2 * JITTER)
}

#[cfg(test)]
mod tests;
