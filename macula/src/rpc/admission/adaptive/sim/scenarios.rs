//! Tests each guarantee of the adaptive limit across many service time distributions, pool sizes
//! and timeouts.

use std::fmt::Debug;

use rand::RngExt;
use rand::rngs::StdRng;

use super::super::super::flow::{Flow, Priority};
use super::model::{Request, Scenario, Shape, Summary};

const FLOW: Flow = Flow { priority: Priority::Normal, method: 0, caller: 0 };

/// A service whose handlers wait for a pool. Times are in seconds.
#[derive(Clone, Copy, Debug)]
struct Service {
    shape: Shape,
    pool: usize,
    service_time: f64,
    timeout: f64,
    seed: u64,
}

impl Service {
    fn capacity(&self) -> f64 {
        self.pool as f64 / self.service_time
    }

    /// Whether this load costs most of the goodput without a limit. With a long tail it does not,
    /// because timeouts cut off the slowest calls.
    fn collapses(&self, load: f64) -> bool {
        load >= 2.0 && matches!(self.shape, Shape::Fixed | Shape::Uniform)
    }

    /// Runs the service for `timeouts` timeout periods. Each flow's load is a fraction of the
    /// service's capacity.
    fn run(
        &self,
        timeouts: f64,
        load: &[(Flow, &dyn Fn(f64) -> f64)],
        change: impl Fn(&mut Scenario<'_>),
    ) -> Vec<Request> {
        let rates = Vec::from_iter(load.iter().map(|(_, share)| |at| share(at) * self.capacity()));
        let load = load.iter().zip(&rates).map(|((flow, _), rate)| (*flow, rate as _));
        let mut scenario = Scenario {
            seed: self.seed,
            duration: timeouts * self.timeout,
            timeout: self.timeout,
            pool: self.pool,
            replicas: 1,
            bottleneck_until: f64::INFINITY,
            load: &Vec::from_iter(load),
            work: &|_, rng| Some(self.service_time * self.shape.draw(rng)),
            attempts: 1,
            stall: 0.0..0.0,
            has_limiter: true,
        };
        change(&mut scenario);
        scenario.run()
    }

    fn summary(&self, requests: &[Request], from: f64, to: f64) -> Summary {
        Summary::new(requests, from * self.timeout..to * self.timeout)
    }
}

fn seeds() -> u64 {
    test_support::by_profile(1, 1, 5)
}

fn services() -> impl Iterator<Item = Service> {
    let sizes = [(1, 0.02, 5.0), (2, 0.05, 5.0), (10, 0.2, 5.0), (4, 0.02, 1.0), (40, 0.25, 5.0)];
    let shapes = Shape::ALL.into_iter().flat_map(move |shape| sizes.map(|size| (shape, size)));
    shapes.step_by(test_support::by_profile(6, 6, 1)).flat_map(
        |(shape, (pool, service_time, timeout))| {
            (0..seeds()).map(move |seed| Service { shape, pool, service_time, timeout, seed })
        },
    )
}

#[track_caller]
fn assert_all<C: Debug>(cases: impl IntoIterator<Item = C>, check: impl Fn(&C) -> (bool, Summary)) {
    assert_share(100, cases, check);
}

/// Asserts that this percentage of the cases meets its target, and prints those that do not.
#[track_caller]
fn assert_share<C: Debug>(
    percent: usize,
    cases: impl IntoIterator<Item = C>,
    check: impl Fn(&C) -> (bool, Summary),
) {
    let checked = Vec::from_iter(cases.into_iter().map(|case| (check(&case), case)));
    let failed = checked.iter().filter(|((is_ok, _), _)| !is_ok);
    let failed =
        Vec::from_iter(failed.map(|((_, summary), case)| format!("{case:?}: {summary:.3?}")));
    let (misses, allowed) = (failed.len(), checked.len() * (100 - percent) / 100);
    println!("{misses} of {} cases miss the target, and {allowed} may", checked.len());
    println!("{}", failed.join("\n"));
    assert!(misses <= allowed);
}

fn with_each<T: Copy, const N: usize>(values: [T; N]) -> impl Iterator<Item = (Service, T)> {
    services().flat_map(move |service| values.map(|value| (service, value)))
}

#[test]
fn without_the_limiter_overload_collapses_goodput() {
    let service =
        Service { shape: Shape::Fixed, pool: 10, service_time: 0.2, timeout: 5.0, seed: 0 };
    let requests = service.run(8.0, &[(FLOW, &|_| 2.0)], |it| it.has_limiter = false);
    assert!(service.summary(&requests, 4.0, 7.0).goodput < 0.1 * service.capacity());
}

#[test]
fn goodput_and_latency_hold_from_mild_to_tenfold_overload() {
    assert_share(98, with_each([1.1, 2.0, 10.0]), |(service, load)| {
        // At mild overload, the queue takes ten timeouts to reach the deadline.
        let (from, to) = if *load < 2.0 { (30.0, 70.0) } else { (8.0, 28.0) };
        let steady = service.summary(&service.run(to, &[(FLOW, &|_| *load)], |_| {}), from, to);
        let unloaded = service.service_time * service.shape.median();
        // A limit must raise goodput, and only a limit lowers latency.
        let is_fast = !service.collapses(*load) || steady.median_latency <= 5.0 * unloaded;
        (steady.goodput >= 0.9 * service.capacity() && is_fast, steady)
    });
}

#[test]
fn goodput_recovers_from_a_stall_despite_retries() {
    assert_all(with_each([0.5, 2.0, 5.5]), |(service, timeouts)| {
        let start = 4.0 * service.timeout;
        let end = (4.0 + timeouts) * service.timeout;
        let change = |it: &mut Scenario<'_>| {
            it.attempts = 3;
            it.stall = start..end;
        };
        let requests = service.run(timeouts + 31.0, &[(FLOW, &|_| 0.7)], change);
        let after = Summary::new(&requests, end + 20.0..end + 25.0);
        (after.success >= 0.95, after)
    });
}

#[test]
fn goodput_recovers_from_a_spike_despite_retries() {
    assert_share(97, with_each([0.2, 1.0, 4.0]), |(service, timeouts)| {
        let spike = 4.0 * service.timeout..(4.0 + timeouts) * service.timeout;
        let load = |at| if spike.contains(&at) { 10.0 } else { 0.7 };
        let requests = service.run(timeouts + 21.0, &[(FLOW, &load)], |it| it.attempts = 3);
        let after = Summary::new(&requests, spike.end + 10.0..spike.end + 15.0);
        (after.success >= 0.95, after)
    });
}

/// Whether goodput is back ten timeouts after an overload, when calls take `later` without a pool.
fn recovers(service: Service, later: f64, load: f64) -> (bool, Summary) {
    let end = 20.0 * service.timeout;
    let work = |at, rng: &mut StdRng| {
        Some(if at < end { service.service_time } else { later } * service.shape.draw(rng))
    };
    let run = |has_limiter| {
        let rate = |at| service.capacity() * if at < end { 3.0 } else { load };
        let scenario = Scenario {
            seed: service.seed,
            duration: 2.0 * end,
            timeout: service.timeout,
            pool: service.pool,
            replicas: 1,
            bottleneck_until: end,
            load: &[(FLOW, &rate)],
            work: &work,
            attempts: 1,
            stall: 0.0..0.0,
            has_limiter,
        };
        service.summary(&scenario.run(), 30.0, 40.0)
    };
    let with = run(true);
    (with.success >= 0.97 || with.success >= 0.97 * run(false).success, with)
}

#[test]
fn limit_does_not_outlive_its_bottleneck() {
    // Afterwards, calls take this multiple of their former time, or this share of the timeout.
    let latencies = [(1.0, 0.0), (2.0, 0.0), (2.5, 0.0), (3.2, 0.0), (0.0, 0.3), (0.0, 0.45)];
    let cases = with_each(latencies).flat_map(|case| [1.3, 3.0].map(|load| (case, load)));
    assert_all(
        cases.step_by(test_support::by_profile(7, 7, 1)),
        |&((service, (factor, share)), load)| {
            let later = factor * service.service_time + share * service.timeout;
            recovers(service, later, load)
        },
    );
}

/// Services that are fast, barely fast enough to cruise, and too slow for that.
fn small_services() -> impl Iterator<Item = Service> {
    let shapes = [Shape::Fixed, Shape::Uniform].into_iter();
    let sizes =
        shapes.flat_map(|shape| [(1, 0.03), (8, 0.15), (8, 0.22)].map(|size| (shape, size)));
    sizes.flat_map(|(shape, (pool, service_time))| {
        (0..seeds()).map(move |seed| Service { shape, pool, service_time, timeout: 1.0, seed })
    })
}

#[test]
fn slow_calls_are_not_mistaken_for_a_queue() {
    let times = [0.5, 0.55, 0.6, 0.65, 0.7, 0.8];
    let cases = small_services().flat_map(|service| times.map(|later| (service, later)));
    assert_all(cases.step_by(test_support::by_profile(5, 5, 1)), |&(service, later)| {
        recovers(service, later, 3.0)
    });
}

#[test]
fn shared_queue_is_not_mistaken_for_slow_calls() {
    let cases = (0..seeds()).flat_map(|seed| [1, 2, 5].map(|replicas| (seed, replicas)));
    assert_all(cases, |&(seed, replicas)| {
        let pool = 8 * replicas;
        let service =
            Service { shape: Shape::Uniform, pool, service_time: 0.2, timeout: 1.0, seed };
        let requests = service.run(30.0, &[(FLOW, &|_| 2.0)], |it| it.replicas = replicas);
        let steady = service.summary(&requests, 10.0, 30.0);
        (steady.goodput >= 0.9 * service.capacity(), steady)
    });
}

#[test]
fn light_flow_is_isolated_from_a_heavy_flow() {
    let quiet_caller = Flow { caller: 1, ..FLOW };
    assert_share(
        97,
        with_each([quiet_caller, Flow { priority: Priority::High, ..FLOW }])
            .filter(|(it, _)| it.collapses(5.0)),
        |(it, light)| {
            let requests = it.run(20.0, &[(FLOW, &|_| 5.0), (*light, &|_| 0.15)], |_| {});
            let light = requests.iter().filter(|request| request.flow == *light);
            let steady = Summary::new(light, 4.0 * it.timeout..20.0 * it.timeout);
            (steady.success >= 0.99, steady)
        },
    );
}

#[test]
fn no_call_is_rejected_below_capacity() {
    assert_all(with_each([0.5, 0.8]), |(service, load)| {
        let all = service.summary(&service.run(40.0, &[(FLOW, &|_| *load)], |_| {}), 0.0, 40.0);
        (all.rejected == 0, all)
    });
}

#[test]
fn burst_that_fits_its_deadlines_succeeds() {
    assert_all(services().filter(|it| !matches!(it.shape, Shape::Bimodal)), |service| {
        let burst = 2.0 * service.timeout..2.02 * service.timeout;
        let load = |at| if burst.contains(&at) { 25.0 } else { 0.2 };
        let all = service.summary(&service.run(5.0, &[(FLOW, &load)], |_| {}), 0.0, 5.0);
        (all.success == 1.0, all)
    });
}

/// Runs a method with a 5 s timeout for two minutes.
fn run_method(
    seed: u64,
    (pool, rate): (usize, f64),
    work: &dyn Fn(f64, &mut StdRng) -> Option<f64>,
    has_limiter: bool,
) -> Vec<Request> {
    let load = &[(FLOW, &(|_| rate) as _)];
    let duration = 120.0;
    let timeout = 5.0;
    let stall = 0.0..0.0;
    let bottleneck_until = f64::INFINITY;
    Scenario {
        seed,
        duration,
        timeout,
        pool,
        replicas: 1,
        bottleneck_until,
        load,
        work,
        attempts: 1,
        stall,
        has_limiter,
    }
    .run()
}

#[test]
fn method_without_a_bottleneck_loses_no_call() {
    type Latency = fn(f64, &mut StdRng) -> f64;
    let methods: [(&str, Latency); 7] = [
        ("long polls", |_, rng| 5.0 * Shape::Exponential.draw(rng)),
        ("long polls that mostly time out", |_, rng| 50.0 * Shape::Exponential.draw(rng)),
        ("long polls that always time out", |_, _| 60.0),
        ("long polls of one broadcast", |at, _| 7.3 - at % 7.3),
        ("a reply or a timeout", |_, rng| if rng.random_ratio(3, 10) { 0.005 } else { 60.0 }),
        ("1 ms to 3 s", |_, rng| 0.001 * 3000_f64.powf(rng.random())),
        ("20 times slower", |at, _| if at < 20.0 { 0.1 } else { 2.0 }),
    ];
    let cases = (0..methods.len()).flat_map(|at| [5.0, 200.0].map(|rate| (at, rate)));
    let cases = cases.flat_map(|(at, rate)| (0..seeds()).map(move |seed| (at, rate, seed)));
    assert_all(cases.map(|(at, rate, seed)| (methods[at].0, at, rate, seed)), |case| {
        let &(_, at, rate, seed) = case;
        let work = |now, rng: &mut StdRng| Some(methods[at].1(now, rng));
        let [with, without] = [true, false].map(|has_limiter| {
            Summary::new(&run_method(seed, (usize::MAX, rate), &work, has_limiter), 0.0..120.0)
        });
        (with.success == without.success && with.rejected == 0, with)
    });
}

#[test]
fn trial_is_abandoned_when_a_dependency_is_slow_but_not_saturated() {
    let ranges = [(2.25, 5.4), (3.5, 5.5), (4.0, 7.0)];
    let cases = ranges.into_iter().flat_map(|range| (0..seeds()).map(move |seed| (range, seed)));
    assert_all(cases, |&((low, high), seed)| {
        let work =
            |at, rng: &mut StdRng| Some(if at < 20.0 { 0.1 } else { rng.random_range(low..high) });
        let [with, without] = [true, false]
            .map(|has_limiter| run_method(seed, (usize::MAX, 100.0), &work, has_limiter));
        let [late, expected] = [&with, &without].map(|all| Summary::new(all, 60.0..120.0));
        let all = Summary::new(&with, 0.0..120.0);
        (late.success >= expected.success - 0.02 && all.rejected == 0, all)
    });
}

#[test]
fn cache_hits_do_not_hide_overload() {
    assert_all(0..seeds(), |seed| {
        // The pool can serve 50 cache misses per second. After 20 s, it receives 100 per second.
        let work = |at, rng: &mut StdRng| {
            rng.random_ratio(if at < 20.0 { 1 } else { 4 }, 20).then_some(0.2)
        };
        let steady = Summary::new(&run_method(*seed, (10, 500.0), &work, true), 50.0..120.0);
        // Shedding cannot tell hits from misses, so only about half of all calls can succeed.
        (steady.success >= 0.45, steady)
    });
}

#[test]
fn limit_follows_a_change_of_capacity() {
    assert_all([0.25, 4.0], |factor| {
        let work = |at, _: &mut StdRng| Some(if at < 50.0 { 0.1 } else { 0.1 * factor });
        let steady = Summary::new(&run_method(0, (10, 500.0), &work, true), 70.0..120.0);
        (steady.goodput >= 90.0 / factor && steady.median_latency <= 0.5 * factor, steady)
    });
}

#[test]
fn hot_row_delays_no_call_that_does_not_need_it() {
    assert_all(0..4 * seeds(), |seed| {
        // One call in twenty does not need the row, which can serve 10 calls per second.
        let work = |_, rng: &mut StdRng| rng.random_ratio(19, 20).then_some(0.1);
        let [with, without] =
            [true, false].map(|has_limiter| run_method(*seed, (1, 50.0), &work, has_limiter));
        let is_prompt = |request: &&Request| request.latency.is_some_and(|it| it < 0.01);
        let [kept, all] = [&with, &without].map(|all| all.iter().filter(is_prompt).count());
        (kept * 100 >= all * 97, Summary::new(&with, 0.0..120.0))
    });
}
