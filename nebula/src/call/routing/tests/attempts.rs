//! The attempts of one call: batches, samples, keys, hedges and retries.

use std::assert_matches;

use super::*;
use crate::contract::info::sticky_key::StickyKey;

fn lost() -> RetryInfo {
    RetryInfo::from_error(&RpcError::Disconnected, Executed::Unknown, false)
}

/// Returns the first node of a call, and how many candidates were compared to find it.
fn choose(caller: &Caller) -> (usize, usize) {
    caller.described.set(0);
    (caller.route().next(caller).unwrap(), caller.described.get())
}

/// Returns a caller of a fast method, with an open batch for the last of three nodes.
fn batching() -> Caller {
    let caller = Caller::new(3);
    caller.router.batcher.set_run_time(Some(1));
    caller.call(0, Lost);
    caller.begin(0);
    caller.begin(1);
    caller.call(1, Rejected(SECOND));
    assert_eq!(choose(&caller), (2, 3));
    caller
}

#[test]
fn call_joins_a_batch_only_if_nothing_speaks_against_its_node() {
    assert_eq!(choose(&batching()), (2, 0));
    let obstacles: [fn(&mut Caller); 8] = [
        |caller| caller.router.batcher.set_run_time(None),
        |caller| caller.policy = Policy::RoundRobin,
        |caller| caller.nodes[0].is_local = true,
        |caller| caller.nodes[2].preference = 1,
        |caller| caller.nodes[2].is_unreachable = true,
        |caller| caller.nodes[2].node = NodeId::from_bytes([9; 32]),
        |caller| caller.nodes.truncate(2),
        |caller| _ = caller.call(2, Lost),
    ];
    for (index, obstacle) in obstacles.into_iter().enumerate() {
        let mut caller = batching();
        obstacle(&mut caller);
        assert_eq!(choose(&caller).1, caller.count(), "obstacle {index}");
    }
}

#[test]
fn two_nodes_suffice_for_a_batch() {
    let caller = Caller::new(2);
    caller.router.batcher.set_run_time(Some(1));
    let (first, _) = choose(&caller);
    assert_eq!(choose(&caller), (first, 0));
}

#[test]
fn large_cluster_is_sampled_unless_it_has_rules() {
    assert_eq!([1, 16, 17].map(|count| choose(&Caller::new(count)).1), [0, 16, 8]);
    let mut caller = Caller::new(100);
    caller.nodes[70].is_local = true;
    for _ in 0..5 {
        assert_matches!(choose(&caller), (70, 8 | 9), "the sample includes the local node");
    }
    caller.nodes[0].preference = 1;
    assert_eq!(choose(&caller), (70, 100));
}

#[test]
fn keyed_call_tries_three_owners_whatever_their_health_and_then_unreachable_ones() {
    let order = |caller: &Caller| {
        Vec::from_iter(Route::preview(caller).iter().map(|candidate| candidate.index))
    };
    let mut caller = Caller::new(6);
    caller.policy = Policy::sticky(7);
    let owners = order(&caller);
    caller.policy = Policy::Pinned(StickyKey::of(&7));
    caller.nodes[owners[0]].is_unreachable = true;
    caller.eject(owners[1], Lost);
    assert_eq!(order(&caller), [1, 2, 3, 0].map(|rank| owners[rank]));
}

#[test]
fn each_retry_of_a_keyed_call_also_tries_the_next_lower_ranks() {
    let mut caller = Caller::new(8);
    caller.policy = Policy::sticky(7);
    let owners = Vec::from_iter(Route::preview(&caller).iter().map(|candidate| candidate.index));
    caller.policy = Policy::Pinned(StickyKey::of(&7));
    let mut route = Route::new(false);
    for lower in [&owners[..0], &owners[3..6], &owners[6..], &owners[3..6]] {
        route.begin_round(&caller, caller.now);
        let tried = Vec::from_iter(std::iter::from_fn(|| route.next(&caller)));
        assert_eq!(tried, [&owners[..3], lower].concat());
    }
}

#[test]
fn hedge_needs_another_candidate() {
    let mut caller = Caller::new(2);
    caller.nodes[0].is_unreachable = true;
    let mut route = caller.route();
    assert!(route.has_begun() && !Route::new(true).has_begun());
    for expected in [true, true, false] {
        assert_eq!(route.hedge(&caller), expected);
        route.next(&caller);
    }
}

#[test]
fn connected_node_has_no_dial_to_race() {
    let mut caller = Caller::new(2);
    caller.nodes.iter_mut().for_each(|node| node.round_trip = Some(MS));
    let mut route = caller.route();
    route.next(&caller);
    assert!(route.dial_alternatives().is_empty());
}

#[test]
fn call_with_another_attempt_in_flight_neither_gives_up_nor_starts_a_round() {
    for (count, failed, expected) in [
        (1, lost(), None),
        (2, lost(), Some(RetryDecision::TryNext)),
        (2, RetryInfo::new(Executed::Yes, false), None),
    ] {
        let caller = Caller::new(count);
        let mut route = caller.route();
        route.next(&caller);
        assert_eq!(route.after_failure(&caller, failed, MS, caller.now + SECOND, true), expected);
    }
}

#[test]
fn success_refunds_the_retries_of_its_call() {
    let caller = Caller::new(3);
    let mut route = caller.route();
    for _ in 0..2 {
        route.next(&caller);
        let failed = RetryInfo::new(Executed::No, false);
        route.after_failure(&caller, failed, MS, caller.now + SECOND, false);
    }
    let drain = || (0..2000).filter(|_| caller.router.retries().withdraw()).count();
    assert_eq!(drain(), 998);
    route.refund(&caller.router);
    assert_eq!(drain(), 2);
}

#[test]
fn gap_of_over_three_seconds_between_ticks_is_a_pause() {
    let Caller { routers, router, now, .. } = Caller::new(1);
    routers.tick(now, |_| true);
    routers.tick(now + 3 * SECOND, |_| true);
    let is_paused =
        [3000, 6000, 6001].map(|millis| router.may_have_stale_connections(now + millis * MS));
    assert_eq!(is_paused, [false, false, true]);
}

#[test]
fn announced_gap_is_a_pause_only_once_its_tick_is_three_seconds_late() {
    let Caller { routers, router, now, .. } = Caller::new(1);
    routers.tick(now, |_| true);
    routers.expect_tick(now + 30 * SECOND);
    let is_paused =
        [4000, 33_000, 33_001].map(|millis| router.may_have_stale_connections(now + millis * MS));
    assert_eq!(is_paused, [false, false, true]);
}

#[test]
fn attempt_that_began_before_a_pause_is_not_blamed_after_it() {
    let mut caller = Caller::new(3);
    let ticket = caller.begin(0);
    caller.routers.tick(caller.now, |_| true);
    for second in 10..=13 {
        caller.routers.tick(caller.now + second * SECOND, |_| true);
    }
    caller.now += 13 * SECOND;
    caller.end(0, ticket, Lost);
    assert!(!caller.router.has_failed(&caller.id(0), caller.now));
    for (elapsed, is_excused) in [(2 * SECOND, true), (MS, false)] {
        let mut route = caller.route();
        route.after_failure(&caller, lost(), elapsed, caller.now + SECOND, false);
        assert_eq!(route.failover.has_lost_node(), !is_excused);
    }
}

/// A driver that implements only the required methods, as a bridge does.
struct MinimalDriver(Caller);

impl Providers for MinimalDriver {
    fn router(&self) -> &Router {
        self.0.router()
    }

    fn policy(&self) -> Policy {
        self.0.policy()
    }

    fn now(&self) -> Instant {
        self.0.now()
    }

    fn count(&self) -> usize {
        self.0.count()
    }

    fn id(&self, index: usize) -> NodeId {
        self.0.id(index)
    }

    fn describe(&self, index: usize) -> Candidate {
        self.0.describe(index)
    }

    fn has_rules(&self) -> bool {
        self.0.has_rules()
    }
}

#[test]
fn driver_has_no_local_node_and_joins_no_batch_by_default() {
    let driver = MinimalDriver(batching());
    let mut route = Route::new(true);
    route.begin_round(&driver, driver.now());
    route.next(&driver);
    assert!(route.current().is_some(), "the candidates were compared");
    assert_eq!(driver.local(), None);
}

#[test]
fn hedge_does_not_exceed_a_share() {
    let mut caller = Caller::new(2);
    caller.nodes[0].exceeds_share = true;
    let mut route = caller.route();
    assert_eq!(route.next(&caller), Some(1));
    assert!(route.has_next() && !route.hedge(&caller));
}

#[test]
fn only_the_deadline_limits_the_rejections_of_a_waiting_or_keyed_call() {
    let rejected = RetryInfo::from_error(&RpcError::Draining, Executed::No, true);
    let aborted = RetryInfo::from_error(&RpcError::Aborted, Executed::Unknown, true);
    let charged = RetryInfo { is_rejected: false, ..rejected };
    for (is_pinned, failed, expected) in [
        (false, rejected, None),
        (true, rejected, None),
        (true, aborted, Some(32)),
        (true, charged, None),
    ] {
        let caller = Caller::new(3);
        let mut route = caller.route();
        route.failover.is_pinned = is_pinned;
        let attempts = (1..200).find(|_| {
            if !route.has_next() {
                route.begin_round(&caller, caller.now);
            }
            route.next(&caller);
            let decision = route.after_failure(&caller, failed, MS, caller.now + SECOND, false);
            decision == Some(RetryDecision::GiveUp)
        });
        assert_eq!(attempts, expected);
    }
}
