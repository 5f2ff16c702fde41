//! Drives the whole engine with scripted outcomes.

mod attempts;
mod ejection;
mod load;
mod race;

use std::assert_matches;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;
use macula::rpc::{Executed, RpcError};
use proptest::prelude::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::candidate::{Candidate, Health, Providers};
use super::failover::{RetryDecision, RetryInfo};
use super::health::{HealthChange, Ticket};
use super::outcome::Outcome::{self, *};
use super::route::Route;
use super::router::{Router, Routers};
use crate::contract::fields::LoadReport;
use crate::contract::info::policy::Policy;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const NONE: [usize; 0] = [];

struct Caller {
    routers: Arc<Routers>,
    router: Arc<Router>,
    nodes: Vec<Candidate>,
    policy: Policy,
    is_proxied: bool,
    now: Instant,
    /// How many candidates the engine has asked for.
    described: Cell<usize>,
}

impl Providers for Caller {
    fn router(&self) -> &Router {
        &self.router
    }

    fn policy(&self) -> Policy {
        self.policy
    }

    fn now(&self) -> Instant {
        self.now
    }

    fn count(&self) -> usize {
        self.nodes.len()
    }

    fn id(&self, index: usize) -> NodeId {
        self.nodes[index].node
    }

    fn describe(&self, index: usize) -> Candidate {
        self.described.update(|count| count + 1);
        self.nodes[index]
    }

    fn has_rules(&self) -> bool {
        self.nodes.iter().any(|node| node.preference > 0 || node.exceeds_share)
    }

    fn is_proxied(&self) -> bool {
        self.is_proxied
    }

    fn local(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.is_local)
    }

    fn can_batch(&self, index: usize) -> bool {
        !self.nodes[index].is_unreachable
    }
}

impl Caller {
    #[expect(clippy::disallowed_methods, reason = "the tests work with any start time")]
    fn new(count: u8) -> Self {
        let now = Instant::now();
        let routers = Routers::new(true, 7, now);
        let nodes = (0..count).map(|at| Candidate::new(at.into(), NodeId::from_bytes([at; 32])));
        let router = routers.get("Users", "find");
        let caller = Self {
            routers,
            router,
            nodes: nodes.collect(),
            policy: Policy::LocalFirst,
            is_proxied: false,
            now,
            described: Cell::new(0),
        };
        // All nodes are equally old.
        Route::preview(&caller);
        caller
    }

    fn without_overload_protection(count: u8) -> Self {
        let caller = Self::new(count);
        let routers = Routers::new(false, 7, caller.now);
        Self { router: routers.get("Users", "find"), routers, ..caller }
    }

    fn begin(&self, node: usize) -> Ticket {
        self.router.begin(&self.id(node), Ticket::remote(self.now, true, true))
    }

    fn end(&self, node: usize, ticket: Ticket, outcome: Outcome) -> Option<HealthChange> {
        self.router.end(&self.id(node), ticket, self.now + SECOND, outcome, || self.now)
    }

    fn call(&self, node: usize, outcome: Outcome) -> Option<HealthChange> {
        self.end(node, self.begin(node), outcome)
    }

    fn eject(&self, node: usize, outcome: Outcome) {
        assert_eq!(self.call(node, outcome), None);
        assert_matches!(self.call(node, outcome), Some(HealthChange::Ejected(..)));
    }

    fn assessed(&self) -> Vec<Candidate> {
        let mut all = Route::preview(self);
        all.sort_by_key(|candidate| candidate.index);
        all
    }

    fn with(&self, health: Health) -> Vec<usize> {
        self.assessed()
            .iter()
            .filter(|candidate| candidate.health == health)
            .map(|candidate| candidate.index)
            .collect()
    }

    fn route(&self) -> Route {
        let mut route = Route::new(true);
        route.begin_round(self, self.now);
        route
    }
}

#[test]
fn each_stage_outranks_the_later_ones() {
    let mut caller = Caller::new(7);
    caller.nodes[0].is_unreachable = true;
    caller.nodes[1].exceeds_share = true;
    caller.eject(2, Lost);
    caller.call(3, Rejected(SECOND));
    caller.nodes[4].preference = 1;
    caller.begin(5);
    let order = Route::preview(&caller).into_iter().map(|candidate| candidate.index);
    assert_eq!(Vec::from_iter(order), [6, 5, 4, 3, 2, 1, 0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn round_yields_each_candidate_once_and_the_unreachable_last(
        unreachable in prop::collection::vec(any::<bool>(), 0..40),
    ) {
        let mut caller = Caller::new(unreachable.len() as u8);
        caller.nodes.iter_mut().for_each(|node| node.is_unreachable = unreachable[node.index]);
        let mut route = caller.route();
        let mut order = Vec::from_iter(std::iter::from_fn(|| route.next(&caller)));
        prop_assert!(!route.has_next() && order.is_sorted_by_key(|at| unreachable[*at]));
        order.sort_unstable();
        prop_assert_eq!(order, Vec::from_iter(0..unreachable.len()));
    }

    #[test]
    fn some_node_is_never_ejected_and_every_signal_expires(
        events in prop::collection::vec((0..5_usize, 0..6_usize, 0..3000_u32), 0..80),
    ) {
        let mut caller = Caller::new(5);
        let outcomes = [Succeeded, MethodError, Panicked, Lost, TimedOut, Rejected(Duration::MAX)];
        for (node, outcome, millis) in events {
            caller.now += millis * MS;
            caller.call(node, outcomes[outcome]);
            prop_assert!(caller.with(Health::Ejected).len() < 5);
        }
        caller.now += 66 * SECOND;
        prop_assert_eq!(caller.with(Health::Good).len(), 5);
        caller.routers.tick(caller.now + 120 * SECOND, |_| true);
        prop_assert!((0..5).all(|at| !caller.router.status(&caller.id(at), caller.now).has_failed));
    }
}

#[test]
fn slow_dial_is_raced_neither_by_a_canary_nor_by_an_ejected_node() {
    let mut caller = Caller::new(4);
    caller.nodes[1].preference = 1;
    caller.nodes[2].exceeds_share = true;
    caller.eject(3, Lost);
    let mut route = caller.route();
    assert_eq!(route.next(&caller), Some(0));
    assert_eq!(
        Vec::from_iter(route.dial_alternatives().iter().map(|candidate| candidate.index)),
        [1]
    );
    route.switch_to(1);
    assert_eq!(Vec::from_iter(std::iter::from_fn(|| route.next(&caller))), [1, 0, 3, 2]);
}

#[test]
fn ejection_doubles_up_to_a_minute_until_a_success() {
    let mut caller = Caller::new(2);
    for _ in 0..2 {
        assert_eq!(caller.call(0, Lost), None);
        for seconds in [2, 4, 8, 16, 32, 60, 60] {
            let earlier = caller.begin(0);
            caller.now += MS;
            let Some(HealthChange::Ejected(_, time)) = caller.call(0, Lost) else { panic!() };
            assert!((seconds * 900 * MS..=seconds * 1100 * MS).contains(&time), "{time:?}");
            caller.now += time - MS;
            assert_eq!(caller.call(0, Lost), None, "the node is already ejected");
            assert_eq!(caller.with(Health::Ejected), [0]);
            caller.now += MS;
            assert_eq!(caller.end(0, earlier, Lost), None, "the call began before the ejection");
            assert_eq!(caller.with(Health::Ejected), NONE);
        }
        assert_eq!(caller.call(0, Succeeded), Some(HealthChange::Recovered));
    }
}

#[test]
fn probe_blocks_other_probes_for_a_limited_time() {
    for (outcome, limit) in [(TimedOut, 60 * SECOND), (Lost, 3 * SECOND)] {
        let mut caller = Caller::new(2);
        caller.eject(0, outcome);
        caller.now += 3 * SECOND;
        let first = caller.begin(0);
        caller.now += limit / 2;
        assert_eq!(caller.with(Health::Ejected), [0]);
        caller.now += limit / 2;
        assert_eq!(caller.with(Health::Ejected), NONE);
        let second = caller.begin(0);
        caller.end(0, first, Inconclusive);
        assert_eq!(caller.with(Health::Ejected), [0]);
        caller.end(0, second, Inconclusive);
        assert_eq!(caller.with(Health::Ejected), NONE);
    }
}

#[test]
fn more_than_half_are_ejected_only_beside_a_stable_node() {
    let caller = Caller::new(5);
    (0..4).for_each(|node| caller.eject(node, TimedOut));
    assert_eq!(caller.with(Health::Good), [4]);
    caller.eject(4, TimedOut);
    assert_eq!(caller.with(Health::Ejected).len(), 2);
    caller.call(4, Succeeded);
    assert_eq!(caller.with(Health::Ejected).len(), 2, "one success must not attract all calls");
}

#[test]
fn slowness_concerns_one_method_and_failures_the_instance() {
    let mut caller = Caller::new(4);
    caller.eject(0, TimedOut);
    caller.call(1, Rejected(SECOND));
    caller.eject(2, Panicked);
    assert_eq!(caller.with(Health::Good), [3]);
    caller.router = caller.routers.get("Users", "rename");
    assert_eq!(caller.with(Health::Good), [0, 1, 3]);
    caller.routers.tick(caller.now, |node| *node != caller.id(2));
    assert_eq!(caller.with(Health::Ejected), NONE, "a node that has left is forgotten");
}

#[test]
fn deadline_counts_unless_it_is_too_short_or_noticed_late() {
    for (timeout, took, outcome, counts) in [
        (100, 99, Dropped, false),
        (100, 100, Dropped, true),
        (9, 9, TimedOut, false),
        (10, 10, TimedOut, true),
        (9, 1, Lost, true),
        (100, 700, TimedOut, false),
    ] {
        let caller = Caller::new(1);
        let Caller { router, now, .. } = &caller;
        let node = caller.id(0);
        router.end(&node, caller.begin(0), *now + timeout * MS, outcome, || *now + took * MS);
        assert_eq!(router.status(&node, *now).has_failed, counts, "{timeout} {took} {outcome:?}");
    }
}

#[test]
fn frozen_caller_blames_neither_its_providers_nor_the_call() {
    let blames = |caller: &Caller| {
        let lost = RetryInfo::from_error(&RpcError::Disconnected, Executed::Unknown, false);
        let mut route = caller.route();
        let [_, step] = [(); 2].map(|()| {
            route.next(caller);
            caller.call(0, Lost);
            route.after_failure(caller, lost, MS, caller.now + SECOND, false)
        });
        (step == Some(RetryDecision::GiveUp), caller.with(Health::Ejected) == [0])
    };
    let mut caller = Caller::new(3);
    caller.routers.tick(caller.now, |_| true);
    caller.now += 12 * SECOND;
    assert_eq!(blames(&caller), (false, false), "before the next tick");
    caller.routers.tick(caller.now, |_| true);
    assert_eq!(blames(&caller), (false, false));
    caller.now += 2500 * MS;
    assert_eq!(blames(&caller), (true, true));
}

#[test]
fn load_is_own_calls_plus_the_last_report_until_it_expires() {
    let mut caller = Caller::new(2);
    caller.nodes.iter_mut().for_each(|node| node.load = 300);
    let ticket = caller.begin(0);
    assert!(ticket.requests_load && !caller.begin(0).requests_load);
    let report = LoadReport { calls: 12, is_congested: false };
    caller.router.set_report(&caller.id(0), caller.now, report);
    caller.end(0, ticket, Succeeded);
    let loads =
        |caller: &Caller| Vec::from_iter(caller.assessed().iter().map(|candidate| candidate.load));
    assert_eq!(loads(&caller), [11, 0], "the load of the whole node does not count");
    caller.now += 2 * SECOND;
    assert_eq!(loads(&caller), [1, 0]);
}

#[test]
fn rejection_defers_an_instance_until_its_retry_after_except_for_sticky_calls() {
    let mut caller = Caller::new(2);
    caller.call(0, Rejected(SECOND));
    caller.call(1, Rejected(2 * SECOND));
    assert_eq!(caller.with(Health::Deferred), [0, 1]);
    caller.now += SECOND;
    assert_eq!(caller.with(Health::Deferred), [1]);
    caller.policy = Policy::sticky(1);
    assert_eq!(caller.with(Health::Deferred), NONE);
}

#[test]
fn local_instance_is_deferred_only_if_congested_and_more_loaded_than_a_peer() {
    for (load, is_congested, deferred) in [(500, false, 0), (2, true, 0), (3, true, 1)] {
        let mut caller = Caller::new(2);
        caller.nodes[0] = Candidate { is_local: true, load, is_congested, ..caller.nodes[0] };
        assert_eq!(caller.with(Health::Deferred).len(), deferred);
    }
}

#[test]
fn new_instance_is_deferred_less_and_less_for_ten_seconds() {
    let mut caller = Caller::new(1);
    caller.now += 60 * SECOND;
    caller.nodes.push(Candidate::new(1, NodeId::from_bytes([1; 32])));
    for expected in [900, 450, 0] {
        let deferred = (0..1000).filter(|_| caller.with(Health::Deferred) == [1]).count();
        assert!(deferred.abs_diff(expected) < 50, "{deferred} instead of {expected}");
        caller.now += 5 * SECOND;
    }
}

#[test]
fn equal_error_rates_make_no_outlier_and_a_far_higher_one_does() {
    let mut rng = SmallRng::seed_from_u64(7);
    let mut ejected = |rates: [f64; 3], rounds: usize| {
        let caller = Caller::new(3);
        for node in (0..3).cycle().take(3 * rounds) {
            caller.call(node, Outcome::from_reply(rng.random_bool(rates[node])));
        }
        caller.with(Health::Ejected)
    };
    for rate in [0.0, 0.05, 0.3, 0.5, 0.75, 0.9, 1.0] {
        assert_eq!(ejected([rate; 3], 20_000), NONE, "{rate}");
    }
    for (own, others) in [(1.0, 0.0), (1.0, 0.4), (0.5, 0.0), (0.7, 0.1)] {
        assert_eq!(ejected([own, others, others], 100), [0], "{own} against {others}");
    }
    assert_eq!(ejected([1.0, 1.0, 0.0], 10), [0, 1]);
}

#[test]
fn failing_zone_samples_the_others_for_a_bounded_number_of_calls() {
    let mut caller = Caller::new(3);
    caller.nodes[2].preference = 1;
    (0..64).for_each(|call| assert_eq!(caller.call(call % 2, MethodError), None));
    assert_eq!((0..100).filter(|_| caller.route().next(&caller) == Some(2)).count(), 16);
}

#[test]
fn local_successes_counted_in_bulk_weigh_like_single_ones() {
    let caller = Caller::new(2);
    (0..64).for_each(|_| assert_eq!(caller.call(0, MethodError), None));
    (0..8).for_each(|_| caller.router.count_local_success());
    caller.router.begin(&caller.id(1), Ticket::local(caller.now, true));
    assert!(caller.call(0, MethodError).is_some());
}
