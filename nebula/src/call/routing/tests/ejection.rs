//! Which outcomes eject an instance, for which calls, and for how long they are remembered.

use std::assert_matches;

use super::*;

impl Caller {
    /// The ejected nodes, as a queue group sees them.
    fn ejected(&self) -> Vec<NodeId> {
        self.router.ejected(self.nodes.iter().map(|candidate| candidate.node), || self.now)
    }

    /// Returns the ejection time, if one of 20 calls with this outcome ejects the node.
    fn repeat(&self, node: usize, outcome: Outcome, is_comparable: bool) -> Option<Duration> {
        (0..20).find_map(|_| {
            let ticket = Ticket::remote(self.now, is_comparable, false);
            match self.end(node, self.router.begin(&self.id(node), ticket), outcome)? {
                HealthChange::Ejected(_, time) => Some(time),
                HealthChange::Recovered => None,
            }
        })
    }
}

#[test]
fn only_a_probe_ends_an_ejection_for_errors_whereas_any_success_ends_another() {
    let mut caller = Caller::new(2);
    caller.repeat(1, Succeeded, true);
    let time = caller.repeat(0, MethodError, true).unwrap();
    assert_eq!(caller.call(0, Succeeded), None);
    assert_eq!(caller.ejected(), [caller.id(0)]);
    caller.now += time;
    assert_eq!(caller.call(0, Succeeded), Some(HealthChange::Recovered));
    caller.eject(0, Lost);
    assert_eq!(caller.call(0, Succeeded), Some(HealthChange::Recovered));
}

#[test]
fn last_resort_call_that_fails_after_the_ejection_ejects_again() {
    let mut caller = Caller::new(1);
    let time = caller.repeat(0, Lost, true).unwrap();
    let ticket = caller.begin(0);
    caller.now += time;
    assert_matches!(caller.end(0, ticket, Lost), Some(HealthChange::Ejected(..)));
}

#[test]
fn sticky_calls_avoid_a_lost_node_but_not_one_with_errors() {
    let mut caller = Caller::new(3);
    caller.repeat(2, Succeeded, true);
    caller.repeat(0, MethodError, true);
    caller.eject(1, Lost);
    caller.policy = Policy::sticky(1);
    assert_eq!(caller.with(Health::Ejected), [1]);
    caller.router.mark_failing(&mut caller.nodes, caller.now);
    assert_eq!(
        Vec::from_iter(caller.nodes.iter().map(Candidate::is_available)),
        [false, false, true]
    );
}

#[test]
fn calls_for_the_data_of_a_node_do_not_count_towards_its_error_rate() {
    for is_error_comparable in [false, true] {
        let caller = Caller::new(2);
        caller.repeat(1, Succeeded, !is_error_comparable);
        assert_eq!(caller.repeat(0, MethodError, is_error_comparable), None);
    }
}

#[test]
fn local_call_does_not_renew_an_old_error_rate() {
    let mut caller = Caller::new(2);
    caller.repeat(1, Succeeded, true);
    caller.now += 29 * SECOND;
    caller.router.begin(&caller.id(1), Ticket::local(caller.now, true));
    caller.now += SECOND;
    assert_eq!(caller.repeat(0, MethodError, true), None);
}

#[test]
fn exploration_resumes_every_thirty_seconds() {
    let mut caller = Caller::new(2);
    for _ in 0..2 {
        caller.repeat(0, MethodError, true);
        assert_eq!((0..20).filter(|_| caller.with(Health::Deferred) == [0]).count(), 16);
        caller.now += 30 * SECOND;
    }
}

#[test]
fn canary_or_unreachable_node_does_not_justify_ejecting_all_others() {
    let mut caller = Caller::new(3);
    caller.nodes[1].exceeds_share = true;
    caller.nodes[2].is_unreachable = true;
    caller.eject(0, Lost);
    assert_eq!(caller.with(Health::Ejected), NONE);
}

#[test]
fn without_overload_protection_only_lost_nodes_and_timeouts_count() {
    let caller = Caller::without_overload_protection(2);
    let status = |node| caller.router.status(&caller.id(node), caller.now);
    let early = caller.begin(0);
    assert!(!early.requests_load && !early.is_counted_in_flight);
    caller.eject(0, Lost);
    assert_eq!(caller.with(Health::Ejected), [0]);
    assert!(caller.ejected().is_empty());
    caller.call(1, Panicked);
    caller.call(1, Rejected(SECOND));
    assert!(!status(1).has_failed && !status(1).is_shedding);

    let counted = caller.begin(1);
    assert_eq!(caller.end(0, early, Succeeded), Some(HealthChange::Recovered));
    caller.routers.tick(caller.now, |_| true);
    caller.end(1, counted, Succeeded);
    assert_eq!(status(1).in_flight, 0);
}

#[test]
fn local_instance_is_suspect_from_its_failure_until_it_recovers() {
    for outcome in [Panicked, Rejected(SECOND)] {
        let mut caller = Caller::new(2);
        caller.nodes[0].is_local = true;
        caller.call(1, outcome);
        assert!(!caller.router.is_local_suspect());
        caller.end(0, Ticket::local(caller.now, true), outcome);
        Route::preview(&caller);
        assert!(caller.router.is_local_suspect());
        caller.now += SECOND;
        caller.end(0, Ticket::local(caller.now, true), Succeeded);
        Route::preview(&caller);
        assert!(!caller.router.is_local_suspect());
    }
}

#[test]
fn ejections_outlive_ticks_and_the_clients_of_their_service() {
    let mut caller = Caller::new(3);
    caller.eject(0, Lost);
    caller.eject(1, Lost);
    caller.router = caller.routers.get("Stock", "count");
    caller.routers.tick(caller.now, |_| true);
    caller.router = caller.routers.get("Users", "find");
    assert_eq!(caller.router.service_name(), "Users");
    assert_eq!(caller.with(Health::Ejected), [0, 1]);
}

#[test]
fn state_of_a_service_without_instances_is_kept_only_while_it_is_used() {
    let Caller { routers, router, now, .. } = Caller::new(0);
    while router.retries().withdraw() {}
    routers.tick(now, |_| true);
    assert!(Arc::ptr_eq(&router, &routers.get("Users", "find")));
    assert!(!routers.get("Users", "rename").retries().withdraw());
    drop(router);
    routers.tick(now, |_| true);
    assert!(routers.get("Users", "find").retries().withdraw());
}

#[test]
fn panic_mode_prefers_a_slow_node_to_broken_ones() {
    let mut caller = Caller::new(3);
    caller.eject(0, Panicked);
    caller.eject(1, Panicked);
    caller.now += 500 * MS;
    caller.eject(2, TimedOut);
    assert_eq!(caller.with(Health::Ejected), [0, 1]);
    assert_eq!(caller.call(2, Succeeded), Some(HealthChange::Recovered));
    assert_eq!(caller.with(Health::Ejected), [0, 1]);

    // A node that was just as broken does not get all calls.
    caller.eject(2, Panicked);
    caller.call(2, Succeeded);
    assert_eq!(caller.with(Health::Ejected).len(), 1);
}
