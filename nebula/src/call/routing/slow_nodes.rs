//! Weighs latency with load: calls avoid a node whose replies are slow.
//!
//! As in the peak EWMA of Finagle and tower, a node's *cost* is its load plus one, times a latency.
//! But an average cannot tell a slow node from one that has had a long request. So a node is *slow*
//! only if its last two replies each took twice as long as the slowest of another node's last 16. Its
//! *slowdown* is that ratio, and that of every other node is 1. Whatever the distribution of the
//! arguments, that rarely happens by chance, and the next reply corrects it.
//!
//! A slow node comes last while its cost exceeds that of all other nodes. It gets a *probe* after 32
//! such calls, then after twice as many each time, and at the latest after 15 s.

use std::collections::BTreeMap;
use std::time::Duration;

use macula::identity::NodeId;
use tokio::time::Instant;

use super::candidate::Candidate;

const WINDOW: usize = 16;
const MIN_SLOWDOWN: u32 = 2;
/// Added to the latency of the fastest node, because smaller differences are noise.
const SLACK_MICROS: u32 = 500;
const CALLS_BEFORE_FIRST_PROBE: u32 = 32;
const MAX_PROBE_DOUBLINGS: u32 = 7;
/// After this long without a reply or a probe, a node's latency proves nothing.
const MAX_AGE: Duration = Duration::from_secs(15);
/// After this long, it is evicted.
const RETENTION: Duration = Duration::from_secs(120);
/// Further workloads of a method are balanced by load alone.
const MAX_WORKLOADS: usize = 256;

/// Identifies the calls of a method that choose among the same nodes. Only their latencies are
/// comparable: a node that has a small and a large model is no faster than one with only the large.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Workload(u64);

impl Workload {
    /// `nodes` is empty for calls that may go to any provider. `rules` is a hash of the preference.
    pub(crate) fn new<'a>(nodes: impl Iterator<Item = &'a NodeId>, rules: u64) -> Self {
        // An id is a public key, so any of its bytes are a hash of it.
        let hashes = nodes.filter_map(|node| node.as_bytes().first_chunk().copied());
        Self(hashes.map(u64::from_le_bytes).fold(rules, u64::wrapping_add))
    }
}

/// The recent latencies of one method.
#[derive(Debug, Default)]
pub(super) struct ReplyTimes(BTreeMap<Workload, BTreeMap<NodeId, Replies>>);

#[derive(Debug)]
struct Replies {
    /// The latencies in microseconds, newest first, and then zeros.
    micros: [u32; WINDOW],
    /// The time of the last reply or probe.
    updated_at: Instant,
    /// The calls that have avoided the node since its last probe.
    avoided: u32,
    /// The probes since it has become slow.
    probes: u32,
}

/// The order within a level.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Turn {
    Probe,
    Usual,
    Last,
}

impl Replies {
    fn slowdown(&self, fastest: u32) -> u32 {
        let [newest, previous, ..] = self.micros;
        let slowdown = newest.min(previous) / fastest.saturating_add(SLACK_MICROS);
        if slowdown < MIN_SLOWDOWN { 1 } else { slowdown }
    }

    /// Counts a call that would avoid the node, and returns whether it does.
    fn avoid(&mut self, now: Instant, may_probe: bool) -> Turn {
        let patience = CALLS_BEFORE_FIRST_PROBE << self.probes.min(MAX_PROBE_DOUBLINGS);
        if !may_probe || (self.avoided < patience && now < self.updated_at + MAX_AGE) {
            self.avoided = self.avoided.saturating_add(1);
            return Turn::Last;
        }

        self.avoided = 0;
        self.probes = self.probes.saturating_add(1);
        self.updated_at = now;
        Turn::Probe
    }
}

impl ReplyTimes {
    /// Adds a successful call. An error may be fast for a bad reason, and must attract no calls.
    pub(super) fn record(
        &mut self,
        workload: Workload,
        node: &NodeId,
        latency: Duration,
        now: Instant,
    ) {
        if self.0.len() >= MAX_WORKLOADS && !self.0.contains_key(&workload) {
            return;
        }

        let new = || Replies { micros: [0; WINDOW], updated_at: now, avoided: 0, probes: 0 };
        let replies = self.0.entry(workload).or_default().entry(*node).or_insert_with(new);
        replies.micros.copy_within(..WINDOW - 1, 1);
        replies.micros[0] = latency.as_micros().try_into().unwrap_or(u32::MAX);
        replies.updated_at = now;
    }

    /// Reorders candidates that are ranked by load.
    pub(super) fn reorder(&mut self, workload: Workload, level: &mut [Candidate], now: Instant) {
        let Some(nodes) = self.0.get_mut(&workload) else { return };
        let known = || level.iter().filter_map(|candidate| nodes.get(&candidate.node));
        let recent = known().filter(|replies| now < replies.updated_at + MAX_AGE);
        let peaks = recent.filter_map(|replies| replies.micros.into_iter().max());
        let Some(fastest) = peaks.min() else { return };
        if known().all(|replies| replies.slowdown(fastest) == 1 && replies.probes == 0) {
            return;
        }

        let slowdown = |candidate: &Candidate| {
            nodes.get(&candidate.node).map_or(1, |replies| replies.slowdown(fastest))
        };
        let usual = level.iter().filter(|candidate| slowdown(candidate) == 1);
        let usual_cost = usual.map(|candidate| u64::from(candidate.load) + 1).max();

        // Only the first candidate gets the call, so only one can be probed.
        let mut may_probe = true;
        level.sort_by_cached_key(|candidate| {
            let Some(replies) = nodes.get_mut(&candidate.node) else { return Turn::Usual };
            let slowdown = replies.slowdown(fastest);
            if slowdown == 1 {
                (replies.avoided, replies.probes) = (0, 0);
            }

            let cost = (u64::from(candidate.load) + 1) * u64::from(slowdown);
            if usual_cost.is_none_or(|usual_cost| cost <= usual_cost) {
                return Turn::Usual;
            }
            let turn = replies.avoid(now, may_probe);
            may_probe &= turn != Turn::Probe;
            turn
        });
    }

    /// Evicts old latencies, and returns whether any remain.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        self.0.retain(|_, nodes| {
            nodes.retain(|_, replies| now < replies.updated_at + RETENTION);
            !nodes.is_empty()
        });
        !self.0.is_empty()
    }
}
