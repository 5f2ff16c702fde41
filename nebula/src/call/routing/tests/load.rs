//! When load defers an instance.

use super::*;

impl Caller {
    fn report(&self, node: usize, calls: u32, is_congested: bool) {
        self.router.set_report(&self.id(node), self.now, LoadReport { calls, is_congested });
    }
}

#[test]
fn bounded_sticky_call_avoids_a_node_far_above_the_mean_load() {
    // The bound is 1.25 times the mean of the reachable nodes, rounded up, plus 2.
    for (load, deferred) in [(61, &NONE[..]), (62, &[0])] {
        let mut caller = Caller::new(4);
        caller.policy = Policy::sticky_bounded(1);
        caller.nodes[3].is_unreachable = true;
        for (node, calls) in [load, 41, 41].into_iter().enumerate() {
            caller.report(node, calls, false);
        }
        assert_eq!(caller.with(Health::Deferred), deferred);
    }
}

#[test]
fn congested_node_is_deferred_unless_balancing_compares_its_load() {
    for (policy, other_preference, deferred) in [
        (Policy::LeastLoaded, 0, 0),
        (Policy::LocalFirst, 0, 0),
        (Policy::RoundRobin, 0, 1),
        (Policy::LeastLoaded, 1, 1),
    ] {
        let mut caller = Caller { policy, ..Caller::new(2) };
        caller.nodes[1].preference = other_preference;
        caller.report(0, 10, true);
        assert_eq!(caller.with(Health::Deferred).len(), deferred, "{policy}");
    }
}

#[test]
fn half_the_load_that_congested_a_node_is_its_capacity_for_a_minute() {
    let mut caller = Caller::new(1);
    let start = caller.now;
    caller.report(0, 20, true);
    caller.report(0, 90, true);
    for (seconds, calls, is_congested) in [(1, 9, false), (59, 10, true), (60, 10, false)] {
        caller.now = start + seconds * SECOND;
        caller.report(0, calls, false);
        assert_eq!(caller.assessed()[0].is_congested, is_congested, "after {seconds} s");
    }
}

#[test]
fn late_reply_counts_only_for_closest_and_for_ten_minutes_after_timeouts() {
    for (policy, failure, seconds, millis, is_late) in [
        (Policy::Closest, TimedOut, 599, 1001, true),
        (Policy::Closest, TimedOut, 599, 1000, false),
        (Policy::Closest, TimedOut, 600, 1001, false),
        (Policy::Closest, Lost, 599, 1001, false),
        (Policy::LocalFirst, TimedOut, 599, 1001, false),
    ] {
        let caller = Caller::new(2);
        caller.eject(0, failure);
        let now = caller.now + seconds * SECOND;
        caller.routers.tick(now, |_| true);
        let began = now - millis * MS;
        let verdict = caller.router.is_reply_late(policy, began, began + 3 * SECOND, now);
        assert_eq!(verdict, is_late, "{policy}, {failure:?}, {seconds} s, {millis} ms");
        let other_method = caller.routers.get("Users", "rename");
        assert!(!other_method.is_reply_late(policy, began, began + 3 * SECOND, now));
    }
}

#[test]
fn slow_start_spares_round_robin_and_the_local_node() {
    for (policy, is_local, is_slow) in [
        (Policy::LocalFirst, false, true),
        (Policy::LocalFirst, true, false),
        (Policy::RoundRobin, false, false),
    ] {
        let mut caller = Caller { policy, ..Caller::new(1) };
        caller.now += 9 * SECOND;
        caller.nodes.push(Candidate { is_local, ..Candidate::new(1, NodeId::from_bytes([1; 32])) });
        assert_eq!((0..20).any(|_| caller.with(Health::Deferred) == [1]), is_slow, "{policy}");
    }
}
