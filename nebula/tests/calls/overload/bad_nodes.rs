//! Calls avoid a node on which their service is broken.

use std::time::Duration;

use nebula::nodes::Policy;
use nebula::prelude::*;
use nebula::testing::{Cluster, ms, run};
use tokio::time::sleep;

use super::fixture::*;
use crate::calls::open_loop::Calls;

const FAULTS: [Fault; 4] = [Fault::Hung, Fault::FailsFast, Fault::Panics, Fault::TenTimesSlower];

#[derive(Clone, Copy, Debug)]
struct Case {
    fault: Fault,
    nodes: usize,
    policy: Policy,
    /// Whether the bad node is the caller.
    is_local: bool,
    timeout: Duration,
}

/// The success rate, measured from 10 s after the fault.
async fn success_rate(cluster: Cluster, case: Case) -> f64 {
    offer_with_fault(cluster, case).await.success_rate(12.0)
}

/// Offers 70 % of the healthy nodes' capacity. The fault begins after 2 s.
async fn offer_with_fault(mut cluster: Cluster, case: Case) -> Calls {
    let (nodes, databases, web) = start(&mut cluster, case.nodes, Shape::USUAL).await;
    let caller = if case.is_local { &nodes[0] } else { &web };
    let store = StoreClient::new(caller).with(|it| it.policy(case.policy).timeout(case.timeout));
    let rate = Shape::USUAL.capacity() * (case.nodes - 1) as f64 * 0.7;
    let fault = async {
        sleep(ms(2000)).await;
        databases[0].set_fault(Some(case.fault));
    };
    let (calls, ()) = tokio::join!(offer(cluster.seed(), rate, 32.0, || query(&store)), fault);
    calls
}

#[test]
fn calls_avoid_one_bad_node_of_two() {
    for (fault, is_local) in FAULTS.into_iter().flat_map(|fault| [(fault, false), (fault, true)]) {
        let case =
            Case { fault, nodes: 2, policy: Policy::LocalFirst, is_local, timeout: ms(5000) };
        let rate = run(1, async |cluster| success_rate(cluster, case).await);
        assert!(rate >= 0.98, "{case:?}: {rate}");
    }
}

#[test]
fn round_robin_avoids_a_slow_node_and_closest_does_not_overload_the_next_one() {
    for (fault, nodes, policy, timeout) in [
        (Fault::TenTimesSlower, 2, Policy::RoundRobin, ms(5000)),
        (Fault::FailsFast, 4, Policy::Closest, ms(1000)),
    ] {
        let case = Case { fault, nodes, policy, is_local: false, timeout };
        let rate = run(1, async |cluster| success_rate(cluster, case).await);
        assert!(rate >= 0.98, "{case:?}: {rate}");
    }
}

#[test]
fn timeouts_do_not_cascade_to_the_next_closest_node() {
    let (fault, policy) = (Fault::TenTimesSlower, Policy::Closest);
    let case = Case { fault, nodes: 4, policy, is_local: true, timeout: ms(1000) };
    for seed in 0..test_support::by_profile(2, 2, 20) {
        let calls = run(seed, async |cluster| offer_with_fault(cluster, case).await);
        // The calls of the first timeout after the fault are lost in any case.
        assert!(calls.success_rate(3.0) >= 0.98, "seed {seed}: {}", calls.success_rate(3.0));
    }
}

#[test]
#[ignore = "slow"]
fn nightly_calls_avoid_one_bad_node_of_two_to_five() {
    let (mut misses, mut cases) = (Vec::new(), 0);
    for policy in [Policy::LocalFirst, Policy::RoundRobin, Policy::Closest] {
        for (fault, is_local) in FAULTS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            for (nodes, timeout) in [(2, 5000), (2, 1000), (3, 5000), (4, 1000), (5, 5000)] {
                let case = Case { fault, nodes, policy, is_local, timeout: ms(timeout) };
                let rate = run(cases, async |cluster| success_rate(cluster, case).await);
                cases += 1;
                misses.extend((rate < 0.98).then(|| format!("{case:?}: {rate:.3}")));
            }
        }
    }
    assert_none_missed(&misses, cases as usize);
}

#[test]
fn errors_that_all_nodes_return_change_nothing() {
    for fault in [Fault::HalfErrors, Fault::FailsFast] {
        run(1, async |mut cluster| {
            let (nodes, databases, web) = start(&mut cluster, 3, Shape::USUAL).await;
            databases.iter().for_each(|database| database.set_fault(Some(fault)));
            let calls = || [0, 1, 2].map(|at| databases[at].take_calls());
            let store = StoreClient::new(&web).with(|options| options.policy(Policy::RoundRobin));
            offer(1, 30.0, 10.0, || query(&store)).await;
            let [a, b, c] = calls();
            assert!(a.abs_diff(b) <= 1 && b.abs_diff(c) <= 1, "{fault:?}: {a}, {b}, {c}");
            let store = StoreClient::new(&nodes[0]);
            offer(1, 30.0, 20.0, || query(&store)).await;
            let [_, b, c] = calls();
            let samples = if fault == Fault::FailsFast { 16 } else { 0 };
            assert!(b + c <= samples, "{fault:?}: {b} and {c} calls left the local node");
        });
    }
}

#[test]
fn repaired_node_gets_its_share_again() {
    run(1, async |mut cluster| {
        let (_nodes, databases, web) = start(&mut cluster, 2, Shape::USUAL).await;
        let store = StoreClient::new(&web);
        databases[0].set_fault(Some(Fault::FailsFast));
        offer(1, 20.0, 8.0, || query(&store)).await;
        databases[0].set_fault(None);
        offer(2, 20.0, 12.0, || query(&store)).await;
        databases[0].take_calls();
        offer(3, 20.0, 10.0, || query(&store)).await;
        assert!(databases[0].take_calls() > 70);
    });
}

#[test]
fn errors_of_one_sticky_key_do_not_move_it() {
    run(1, async |mut cluster| {
        let (_nodes, databases, web) = start(&mut cluster, 2, Shape::USUAL).await;
        let store = StoreClient::new(&web);
        let sticky = store.with(|options| options.policy(Policy::sticky("ada")));
        assert!(query(&sticky).await);
        let owner = databases.iter().position(|database| database.take_calls() == 1).unwrap();
        databases[owner].set_fault(Some(Fault::FailsFast));
        assert!(offer(1, 20.0, 10.0, || query(&store)).await.success_rate(5.0) > 0.9);
        assert_eq!(offer(1, 20.0, 5.0, || query(&sticky)).await.success_rate(0.0), 0.0);
    });
}

#[service(global)]
trait Feed {
    #[api(timeout = "10m")]
    async fn long_poll(&self);
    #[api]
    async fn health(&self);
}

struct Idle;

impl Feed for Idle {
    async fn long_poll(&self) {
        std::future::pending().await
    }

    async fn health(&self) {}
}

#[test]
fn load_of_another_service_does_not_shift_calls() {
    run(1, async |mut cluster| {
        let (nodes, databases, web) = start(&mut cluster, 2, Shape::USUAL).await;
        nodes[0].serve(Idle).await.unwrap();
        cluster.settle().await;
        for caller in [&web, &nodes[1]] {
            for _ in 0..100 {
                let feed = FeedClient::new(caller);
                tokio::spawn(async move { feed.long_poll().await });
            }
        }
        let store = StoreClient::new(&web);
        offer(1, 60.0, 10.0, || query(&store)).await;
        let [a, b] = [0, 1].map(|at| databases[at].take_calls());
        assert!(a.abs_diff(b) < 60, "{a} and {b}");
    });
}

#[test]
fn load_of_other_callers_of_the_service_shifts_calls() {
    run(1, async |mut cluster| {
        let shape = Shape { pool: 100, ..Shape::USUAL };
        let (nodes, databases, web) = start(&mut cluster, 2, shape).await;
        let (local, store) = (StoreClient::new(&nodes[0]), StoreClient::new(&web));
        tokio::join!(
            offer(1, 100.0, 10.0, || query(&local)),
            offer(2, 20.0, 10.0, || query(&store))
        );
        let calls = databases[1].take_calls();
        assert!(calls > 140, "{calls} of about 200");
    });
}

#[test]
fn successes_of_another_service_do_not_hide_a_hung_one() {
    run(1, async |mut cluster| {
        let (nodes, databases, web) = start(&mut cluster, 3, Shape::USUAL).await;
        nodes[0].serve(Idle).await.unwrap();
        cluster.settle().await;
        databases[0].set_fault(Some(Fault::Hung));
        let store =
            StoreClient::new(&web).with(|it| it.policy(Policy::RoundRobin).timeout(ms(1000)));
        let checks = offer(2, 10.0, 25.0, || {
            let feed = FeedClient::new(&web);
            async move { feed.health().await.is_ok() }
        });
        let (calls, _) = tokio::join!(offer(1, 20.0, 25.0, || query(&store)), checks);
        assert!(calls.success_rate(5.0) >= 0.98, "{}", calls.success_rate(5.0));
    });
}

#[test]
fn new_node_gets_its_share_gradually() {
    run(1, async |mut cluster| {
        let (_nodes, _, web) = start(&mut cluster, 1, Shape::USUAL).await;
        let (store, new) = (StoreClient::new(&web), Database::new(Shape::USUAL));
        offer(1, 5.0, 11.0, || query(&store)).await;
        let _node = cluster.node("new").serve(new.clone()).start().await;
        cluster.settle().await;
        let mut calls = Vec::new();
        for (seed, seconds) in [(2, 2.0), (3, 8.0), (4, 2.0)] {
            offer(seed, 40.0, seconds, || query(&store)).await;
            calls.push(new.take_calls());
        }
        assert!((1..25).contains(&calls[0]) && calls[2] > 28, "{calls:?}");
    });
}
