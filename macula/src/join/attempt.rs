//! Retry schedule for dialling seeds and local nodes.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use nebula_util::backoff::{Backoff, jitter};
use nebula_util::collect::CollectMap as _;
use tokio::time::Instant;

use super::seed_census::{KnownAddrs, KnownMembers, SeedState};
use crate::identity::NodeId;
use crate::incidents::IncidentCause;

/// Initial and maximum backoff for a seed that is not a known member.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
/// Interval for re-resolving a seed name and dialling its other addresses, once a member is known
/// there. Jitter shortens it by up to half.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The retry state of a seed or a local node.
#[derive(Debug)]
pub(crate) struct JoinRetries {
    name: String,
    /// The expected node, if its id is known. Other nodes are ignored.
    expected: Option<NodeId>,
    /// The seed is a host name, so its addresses may change.
    is_host_name: bool,
    known_addrs: KnownAddrs,
    /// The addresses on which nothing listened at the last attempt.
    refused: BTreeSet<SocketAddr>,
    is_unknown_name: bool,
    failures: u32,
    /// The time of the next attempt if no known member is at these addresses.
    retry_at: Instant,
    /// The time of the next attempt if a known member is at these addresses.
    recheck_at: Instant,
    outcome: Option<(IncidentCause, String)>,
    was_rejected: bool,
    /// The failure has been logged.
    is_logged: bool,
    /// A member was known at this seed before. After a restart it usually answers the next attempt,
    /// so the first failure is not logged.
    was_reachable: bool,
    in_progress: bool,
}

/// The result of an attempt.
#[derive(Debug, Default)]
pub(crate) struct JoinAttemptResult {
    /// The current addresses, unless the lookup failed.
    pub(crate) addrs: Option<Vec<SocketAddr>>,
    pub(crate) answered: Vec<(SocketAddr, NodeId)>,
    /// The addresses at which no node answered.
    pub(crate) unresponsive: Vec<SocketAddr>,
    /// Those of them on which nothing listens.
    pub(crate) refused: BTreeSet<SocketAddr>,
    /// The resolver has answered that the seed does not exist.
    pub(crate) is_unknown_name: bool,
    /// Human-readable reason for the failure.
    pub(crate) reason: Option<String>,
    /// The cause of the first failure in dialling a seed.
    pub(crate) cause: Option<IncidentCause>,
    /// A node is running at one of the addresses, but the handshake with it was rejected.
    pub(crate) was_rejected: bool,
}

/// Whether members are known at none, some or all of the addresses.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum MemberCoverage {
    None,
    Some,
    All,
}

impl JoinRetries {
    pub(crate) fn seed(name: String, is_host_name: bool, now: Instant) -> Self {
        Self {
            name,
            expected: None,
            is_host_name,
            known_addrs: KnownAddrs::new(),
            refused: BTreeSet::new(),
            is_unknown_name: false,
            failures: 0,
            retry_at: now,
            recheck_at: now,
            outcome: None,
            was_rejected: false,
            is_logged: false,
            was_reachable: false,
            in_progress: false,
        }
    }

    pub(crate) fn local_node(name: String, node: NodeId, now: Instant) -> Self {
        Self { expected: Some(node), ..Self::seed(name, false, now) }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn known_addrs(&self) -> &KnownAddrs {
        &self.known_addrs
    }

    pub(crate) fn state(&self) -> SeedState<'_> {
        let Self { known_addrs, refused, is_unknown_name, .. } = self;
        SeedState { addrs: known_addrs, refused, is_unknown_name: *is_unknown_name }
    }

    /// Dials the addresses without a member after the backoff, even if others have members.
    pub(crate) fn recheck_soon(&mut self) {
        self.recheck_at = self.recheck_at.min(self.retry_at);
    }

    /// Sets the address.
    pub(crate) fn set_addr(&mut self, addr: SocketAddr) {
        if !self.known_addrs.contains_key(&addr) {
            self.known_addrs = KnownAddrs::from([(addr, self.expected)]);
        }
    }

    /// Returns the reason of the last failure, unless the last attempt succeeded.
    pub(crate) fn outcome(&self) -> Option<&str> {
        self.outcome.as_ref().map(|(_, reason)| reason.as_str())
    }

    /// Marks the seed as previously reachable, because this node has joined a cluster over an
    /// inbound or outbound connection.
    pub(crate) fn mark_previously_reachable(&mut self) {
        self.was_reachable = true;
    }

    /// Returns the [outcome](Self::outcome), or a placeholder while an attempt is in flight and no
    /// member is known at this seed.
    pub(crate) fn progress(&self, known_members: &KnownMembers) -> Option<&str> {
        let is_awaiting_answer =
            self.in_progress && self.coverage(known_members) == MemberCoverage::None;
        self.outcome().or(is_awaiting_answer.then_some("no answer yet"))
    }

    /// Returns the reason for the last failure, while no member is known at this seed. A member
    /// that has since dialled this node counts as known.
    pub(crate) fn current_failure(
        &self,
        known_members: &KnownMembers,
    ) -> Option<&(IncidentCause, String)> {
        self.outcome.as_ref().filter(|_| self.coverage(known_members) == MemberCoverage::None)
    }

    /// Returns whether the last attempt found no other node, not even one that rejects this node.
    pub(crate) fn found_no_peer(&self) -> bool {
        self.outcome.is_some() && !self.was_rejected
    }

    /// Returns whether one of the addresses belongs to this node.
    pub(crate) fn includes_node(&self, me: NodeId) -> bool {
        self.known_addrs.values().any(|node| *node == Some(me))
    }

    /// Returns whether all the addresses belong to this node.
    pub(crate) fn is_only_node(&self, me: NodeId) -> bool {
        !self.known_addrs.is_empty() && self.known_addrs.values().all(|node| *node == Some(me))
    }

    /// Returns when the next attempt became due, if it is due.
    pub(crate) fn due(&self, known_members: &KnownMembers, now: Instant) -> Option<Instant> {
        let at = match self.coverage(known_members) {
            MemberCoverage::None => self.retry_at,
            MemberCoverage::All if !self.is_host_name => return None,
            MemberCoverage::Some | MemberCoverage::All => self.recheck_at,
        };
        (!self.in_progress && at <= now).then_some(at)
    }

    pub(crate) fn begin(&mut self) {
        self.in_progress = true;
    }

    /// Records the result of an attempt. `random`, in 0..1, jitters the delay before the next
    /// attempt. Returns true if the failure should be logged. That happens once: for the first
    /// failure, or for the second one if a member was known there before.
    pub(crate) fn finish(
        &mut self,
        result: JoinAttemptResult,
        known_members: &KnownMembers,
        now: Instant,
        random: f64,
    ) -> bool {
        self.in_progress = false;
        self.was_rejected = result.was_rejected;
        (self.refused, self.is_unknown_name) = (result.refused, result.is_unknown_name);
        if let Some(addrs) = result.addrs {
            let known = std::mem::take(&mut self.known_addrs);
            let known_node = |addr| (addr, known.get(&addr).copied().flatten());
            self.known_addrs = addrs.into_iter().map(known_node).collect_map();
        }
        for addr in result.unresponsive {
            if let Some(node) = self.known_addrs.get_mut(&addr) {
                *node = self.expected;
            }
        }
        let has_peer_answered = result.answered.iter().any(|(_, node)| *node != known_members.me);
        for (addr, node) in result.answered {
            self.known_addrs.insert(addr, Some(node));
        }
        self.recheck_at = now + jitter(RECHECK_INTERVAL, 0.5, random);
        if has_peer_answered || self.coverage(known_members) != MemberCoverage::None {
            self.failures = 0;
            self.outcome = None;
            self.is_logged = false;
            self.was_reachable = true;
            self.retry_at = now + RETRY_BACKOFF.delay(0);
            return false;
        }
        let delay = RETRY_BACKOFF.delay(self.failures);
        self.failures = self.failures.saturating_add(1);
        self.retry_at = now + jitter(delay, 0.5, random);
        let reason = result.reason.unwrap_or_else(|| "no node responded".into());
        self.outcome = Some((result.cause.unwrap_or(IncidentCause::Unreachable), reason));
        let should_log = !self.was_reachable || self.failures > 1;
        should_log && !std::mem::replace(&mut self.is_logged, true)
    }

    /// Returns how many of the addresses have a known member. Returns `All` if every address
    /// belongs to this node, because there is no other node to find.
    fn coverage(&self, known_members: &KnownMembers) -> MemberCoverage {
        if let Some(node) = &self.expected {
            return if known_members.knows(node) {
                MemberCoverage::All
            } else {
                MemberCoverage::None
            };
        }
        if self.is_only_node(known_members.me) {
            return MemberCoverage::All;
        }
        let peer_addrs =
            || self.known_addrs.iter().filter(|(_, node)| **node != Some(known_members.me));
        let covered =
            peer_addrs().filter(|(addr, node)| known_members.is_at(**addr, **node)).count();
        match covered {
            0 => MemberCoverage::None,
            covered if covered == peer_addrs().count() => MemberCoverage::All,
            _ => MemberCoverage::Some,
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const ME: NodeId = NodeId::from_bytes([0; 32]);

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 32])
    }

    fn addr(n: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, n], 9443))
    }

    fn known_members(nodes: &[u8], addrs: &[u8]) -> KnownMembers {
        KnownMembers {
            me: ME,
            nodes: nodes.iter().map(|n| id(*n)).collect(),
            addrs: addrs.iter().map(|n| addr(*n)).collect(),
        }
    }

    fn result(addrs: &[u8], answered: &[(u8, u8)], unresponsive: &[u8]) -> JoinAttemptResult {
        JoinAttemptResult {
            addrs: Some(addrs.iter().map(|n| addr(*n)).collect()),
            answered: answered.iter().map(|(at, node)| (addr(*at), id(*node))).collect(),
            unresponsive: unresponsive.iter().map(|n| addr(*n)).collect(),
            reason: unresponsive.first().map(|n| format!("{n} is silent")),
            ..JoinAttemptResult::default()
        }
    }

    /// Returns the time from `now` until the next attempt is due, in whole seconds up to a minute.
    fn wait(attempts: &JoinRetries, known_members: &KnownMembers, now: Instant) -> Option<u32> {
        (0..=60).find(|n| attempts.due(known_members, now + SECOND * *n).is_some())
    }

    #[tokio::test(start_paused = true)]
    async fn unreachable_seed_is_retried_forever_with_backoff() {
        let now = Instant::now();
        let mut seed = JoinRetries::seed("a:1".into(), true, now);
        let nobody = known_members(&[], &[]);
        assert_eq!(wait(&seed, &nobody, now), Some(0));
        seed.begin();
        assert_eq!(wait(&seed, &nobody, now), None, "an attempt is in flight");
        let mut delays = Vec::new();
        for n in 0..100 {
            assert_eq!(
                seed.finish(result(&[1], &[], &[1]), &nobody, now, 1.0),
                n == 0,
                "the failure is logged once"
            );
            delays.push(wait(&seed, &nobody, now).unwrap());
        }
        assert_eq!(delays[..6], [1, 2, 4, 8, 15, 15]);
        assert_eq!(delays[99], 15);
        assert_eq!(seed.outcome(), Some("1 is silent"));
        seed.finish(result(&[1], &[], &[1]), &nobody, now, 0.0);
        assert_eq!(
            wait(&seed, &nobody, now),
            Some(8),
            "jitter spans the upper half of the backoff"
        );
        // An answer resets the backoff, and a loss is detected immediately.
        assert!(!seed.finish(result(&[1], &[(1, 1)], &[]), &nobody, now, 1.0));
        assert_eq!((seed.outcome(), wait(&seed, &nobody, now)), (None, Some(1)));
        assert_eq!(seed.progress(&nobody), None);
        seed.begin();
        assert_eq!(seed.progress(&nobody), Some("no answer yet"));
        assert!(
            !seed.finish(result(&[1], &[], &[1]), &nobody, now, 1.0),
            "the seed may be restarting"
        );
        assert!(seed.finish(result(&[1], &[], &[1]), &nobody, now, 1.0));
    }

    /// CL-5: a member is not dialled, whether its record contains the address or it answered there.
    #[tokio::test(start_paused = true)]
    async fn seed_is_not_dialled_while_a_member_is_known_at_its_address() {
        let now = Instant::now();
        let mut seed = JoinRetries::seed("10.0.0.1:9443".into(), false, now);
        seed.set_addr(addr(1));
        assert_eq!(wait(&seed, &known_members(&[], &[]), now), Some(0));
        assert_eq!(wait(&seed, &known_members(&[7], &[1]), now), None);
        seed.finish(result(&[1], &[(1, 7)], &[]), &known_members(&[], &[]), now, 1.0);
        let later = now + SECOND * 2;
        assert_eq!(wait(&seed, &known_members(&[7], &[]), later), None);
        assert_eq!(wait(&seed, &known_members(&[8], &[]), later), Some(0));
        // The node did not answer the last attempt at this address, so it must have moved.
        seed.finish(result(&[1], &[], &[1]), &known_members(&[], &[]), later, 1.0);
        assert_eq!(wait(&seed, &known_members(&[7], &[]), later), Some(1));
    }

    /// CL-4: a name with some known members is looked up again, because its other addresses may
    /// belong to another part of the cluster.
    #[tokio::test(start_paused = true)]
    async fn seed_name_with_a_known_member_is_looked_up_again_after_15_to_30_seconds() {
        let now = Instant::now();
        let mut seed = JoinRetries::seed("site".into(), true, now);
        assert!(!seed.finish(result(&[1, 2], &[(1, 1)], &[2]), &known_members(&[], &[]), now, 1.0));
        let half = known_members(&[1], &[]);
        assert_eq!(wait(&seed, &half, now), Some(30));
        assert!(!seed.finish(result(&[1, 2], &[], &[2]), &half, now, 0.0), "not a join failure");
        assert_eq!((wait(&seed, &half, now), seed.outcome()), (Some(15), None));
        // All addresses belong to known members, but the name may later resolve to more.
        assert_eq!(wait(&seed, &known_members(&[1], &[2]), now), Some(15));
        // No member is known at any address, so the attempt is due immediately.
        assert_eq!(wait(&seed, &known_members(&[], &[]), now + SECOND * 2), Some(0));
    }

    #[tokio::test(start_paused = true)]
    async fn node_among_the_addresses_of_its_seed_still_retries_the_other_addresses() {
        let now = Instant::now();
        let mut seed = JoinRetries::seed("site".into(), true, now);
        let nobody = known_members(&[], &[]);
        seed.finish(result(&[9], &[(9, 0)], &[]), &nobody, now, 1.0);
        assert!(seed.is_only_node(ME));
        assert_eq!((wait(&seed, &nobody, now), seed.outcome()), (Some(30), None));
        assert!(!seed.finish(result(&[9, 1], &[(9, 0)], &[1]), &nobody, now, 1.0));
        assert!(!seed.is_only_node(ME));
        assert_eq!(wait(&seed, &nobody, now), Some(1), "the node has no peers");
        assert_eq!(wait(&seed, &known_members(&[], &[1]), now), Some(30));
    }

    #[tokio::test(start_paused = true)]
    async fn previous_addresses_are_kept_while_the_lookup_fails() {
        let now = Instant::now();
        let mut seed = JoinRetries::seed("site".into(), true, now);
        seed.finish(result(&[1], &[(1, 1)], &[]), &known_members(&[], &[]), now, 1.0);
        let lost = JoinAttemptResult {
            reason: Some("DNS is down".into()),
            ..JoinAttemptResult::default()
        };
        assert!(!seed.finish(lost, &known_members(&[1], &[]), now, 1.0));
        assert_eq!(seed.known_addrs().len(), 1);
        let lost = JoinAttemptResult {
            reason: Some("DNS is down".into()),
            ..JoinAttemptResult::default()
        };
        assert!(!seed.finish(lost, &known_members(&[], &[]), now, 1.0));
        assert_eq!(seed.outcome(), Some("DNS is down"));
    }

    #[tokio::test(start_paused = true)]
    async fn local_node_is_dialled_until_the_node_with_its_id_is_a_member() {
        let now = Instant::now();
        let mut local_node = JoinRetries::local_node("b".into(), id(2), now);
        local_node.set_addr(addr(1));
        // A dead node may still be listed.
        assert_eq!(wait(&local_node, &known_members(&[1], &[1]), now), Some(0));
        assert!(local_node.finish(result(&[1], &[], &[1]), &known_members(&[1], &[1]), now, 1.0));
        assert_eq!(wait(&local_node, &known_members(&[1], &[1]), now), Some(1));
        assert_eq!(wait(&local_node, &known_members(&[2], &[]), now), None);
        local_node.set_addr(addr(3));
        assert!(local_node.known_addrs().contains_key(&addr(3)));
    }
}
