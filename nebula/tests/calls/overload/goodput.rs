//! Goodput and latency beyond capacity, and recovery.

use std::time::Duration;

use futures_util::FutureExt;
use nebula::call::Executed;
use nebula::plugins::{ConcurrencyLimit, RateLimit, Timeout};
use nebula::testing::{Cluster, ms, run};
use tokio::time::sleep;

use super::fixture::*;

#[derive(Clone, Copy, Debug)]
struct Case {
    shape: Shape,
    nodes: usize,
    timeout: Duration,
    /// The offered load as a multiple of the capacity.
    load: f64,
}

const USUAL: Case = Case { shape: Shape::USUAL, nodes: 1, timeout: ms(5000), load: 2.0 };

/// Returns the steady-state goodput as a fraction of the capacity, and the median latency as a
/// multiple of the unloaded latency.
async fn steady(mut cluster: Cluster, case: Case, is_local: bool) -> (f64, f64) {
    let (nodes, _, web) = start(&mut cluster, case.nodes, case.shape).await;
    let caller = if is_local { &nodes[0] } else { &web };
    let store = StoreClient::new(caller).with(|options| options.timeout(case.timeout));
    let capacity = case.shape.capacity() * case.nodes as f64;
    // Under a slight overload, the queue takes a long time to grow enough that calls miss their
    // deadlines.
    let from = case.timeout.as_secs_f64() * (5.0 + 1.5 / (case.load - 1.0)) + 5.0;
    let calls = offer(cluster.seed(), capacity * case.load, from + 20.0, || query(&store)).await;
    let latency = calls.latency(from, 50).div_duration_f64(ms(case.shape.millis));
    (calls.goodput(from..from + 20.0) / capacity, latency)
}

#[test]
fn twice_the_capacity_keeps_goodput_high_and_latency_low() {
    for is_local in [false, true] {
        let (goodput, latency) = run(1, async |cluster| steady(cluster, USUAL, is_local).await);
        assert!(goodput >= 0.9 && latency <= 5.0, "local: {is_local}: {goodput}, {latency}");
    }
}

#[test]
fn excess_calls_are_rejected_early_and_have_not_run() {
    run(1, async |mut cluster| {
        let (nodes, _, _web) = start(&mut cluster, 1, Shape::USUAL).await;
        let store = StoreClient::new(&nodes[0]);
        let call = || {
            let store = store.clone();
            async move { store.query().await.map_err(|error| error.executed()) }
        };
        offer(1, 100.0, 40.0, || query(&store)).await;
        let calls = offer(2, 100.0, 30.0, || call().map(|ended| ended != Err(Executed::No))).await;
        let accepted = calls.goodput(0.0..30.0) * 30.0;
        assert!(calls.time_to_fail(0.0) < ms(1000), "{:?}", calls.time_to_fail(0.0));
        assert!((1400.0..1600.0).contains(&accepted), "{accepted}");
    });
}

#[test]
fn without_overload_protection_twice_the_capacity_collapses() {
    run(1, async |mut cluster| {
        let node = cluster.node("db").with(|node| node.overload_protection(false));
        let node = node.serve(Database::new(Shape::USUAL)).start().await;
        let store = StoreClient::new(&node);
        assert!(offer(1, 100.0, 40.0, || query(&store)).await.goodput(20.0..35.0) < 10.0);
    });
}

#[test]
fn service_recovers_from_a_stall_although_callers_retry() {
    run(1, async |mut cluster| {
        let (_nodes, databases, web) = start(&mut cluster, 1, Shape::USUAL).await;
        let store = StoreClient::new(&web);
        let calls = offer(1, 35.0, 45.0, || {
            let store = store.clone();
            async move { query(&store).await || query(&store).await || query(&store).await }
        });
        let stall = async {
            sleep(ms(10_000)).await;
            let _all = databases[0].pool.acquire_many(10).await;
            sleep(ms(10_000)).await;
        };
        let (calls, ()) = tokio::join!(calls, stall);
        assert!(calls.success_rate(30.0) >= 0.95, "{}", calls.success_rate(30.0));
    });
}

fn shapes() -> impl Iterator<Item = (Shape, usize, Duration)> {
    let shapes =
        [(10, 200, false, 5000), (4, 100, true, 1000), (2, 50, true, 2000), (30, 600, true, 5000)];
    shapes.into_iter().flat_map(|(pool, millis, varies, timeout)| {
        [1, 3].map(|nodes| (Shape { pool, millis, varies }, nodes, ms(timeout)))
    })
}

#[test]
#[ignore = "slow"]
fn nightly_goodput_holds_up_to_ten_times_the_capacity() {
    let (mut misses, mut cases) = (Vec::new(), 0);
    for (shape, nodes, timeout) in shapes() {
        for load in [1.1, 2.0, 5.0, 10.0] {
            let case = Case { shape, nodes, timeout, load };
            let (goodput, latency) = run(cases, async |cluster| steady(cluster, case, false).await);
            cases += 1;
            let result = format!("{case:?}: goodput {goodput:.2}, latency {latency:.1}");
            println!("{result}");
            // Only a limit lowers latency, and a limit must raise goodput. With varying service
            // times, a slight overload may cost too little goodput for that.
            let collapses = load >= 2.0 || !shape.varies;
            misses.extend((goodput < 0.9 || (collapses && latency > 5.0)).then_some(result));
        }
    }
    assert_none_missed(&misses, cases as usize);
}

#[test]
#[ignore = "slow"]
fn nightly_no_call_fails_below_four_fifths_of_the_capacity() {
    for (seed, (shape, nodes, timeout)) in (0..).zip(shapes()) {
        run(seed, async |mut cluster| {
            let (_nodes, _, web) = start(&mut cluster, nodes, shape).await;
            let store = StoreClient::new(&web).with(|options| options.timeout(timeout));
            let calls = offer(seed, shape.capacity() * nodes as f64 * 0.79, 60.0, || query(&store));
            assert_eq!(calls.await.success_rate(0.0), 1.0, "{shape:?} on {nodes} nodes");
        });
    }
}

#[test]
fn overload_is_recognised_behind_the_timeout_plugin() {
    run(1, async |mut cluster| {
        let service =
            || nebula::Service::new(Database::new(Shape::USUAL)).plugin(Timeout::new(ms(2000)));
        let node = cluster.node("db").serve_fresh(service).start().await;
        let store = StoreClient::new(&node);
        let goodput = offer(1, 100.0, 25.0, || query(&store)).await.goodput(15.0..25.0);
        assert!(goodput >= 45.0, "{goodput}");
    });
}

#[test]
fn adaptive_limit_works_behind_plugins() {
    run(1, async |mut cluster| {
        let service = || {
            let service = nebula::Service::new(Database::new(Shape::USUAL));
            service.plugin(RateLimit::per_second(90)).plugin(ConcurrencyLimit::new(900))
        };
        let node = cluster.node("db").serve_fresh(service).start().await;
        let store = StoreClient::new(&node);
        let goodput = offer(1, 100.0, 60.0, || query(&store)).await.goodput(35.0..55.0);
        assert!(goodput >= 45.0, "{goodput}");
    });
}
