//! How each policy distributes a constant load over identical servers.

use crate::client::sim::call::{CallMode, Plan};
use crate::client::sim::cluster::Cluster;
use crate::client::sim::figures::{at_most, permille};
use crate::client::sim::seeds;
use crate::client::sim::world::{MS, SECOND, Time};
use crate::contract::policy::Policy;

/// Runs for `time`, and then until all calls have finished.
fn steady(seed: u64, plan: Plan, time: Time) -> Result<Cluster, String> {
    let mut all = Cluster::new(seed, plan);
    all.run(time)?;
    all.finish()?;
    match all.succeeded(0, Time::MAX) {
        (ok, calls) if ok == calls => Ok(all),
        (ok, calls) => Err(format!("{ok} of {calls} calls succeeded")),
    }
}

#[test]
fn round_robin_counts_differ_by_one_at_most() {
    seeds::each("scenarios::spread::round_robin_counts_differ_by_one_at_most", 50, |seed| {
        let all = steady(seed, Plan::baseline(CallMode::Unicast(Policy::RoundRobin)), SECOND / 2)?;
        for caller in 0..all.plan.callers {
            let mut firsts = all.firsts(0, Time::MAX, Some(caller));
            firsts.sort_unstable();
            if firsts[3] - firsts[0] > 1 {
                return Err(format!("caller {caller} has uneven first attempts: {firsts:?}"));
            }
        }
        Ok(())
    });
}

#[test]
fn random_spreads_calls_evenly() {
    seeds::each("scenarios::spread::random_spreads_calls_evenly", 50, |seed| {
        let all = steady(seed, Plan::baseline(CallMode::Unicast(Policy::Random)), SECOND / 2)?;
        let firsts = all.firsts(0, Time::MAX, None);
        let most = at_most(all.call_states.len(), 0.25);
        // If one server gets too few calls, the others get too many, so the upper bound also
        // implies a lower bound.
        let least = (all.call_states.len() / 2).saturating_sub(most);
        if firsts.iter().any(|count| *count > most || *count < least) {
            return Err(format!("{firsts:?} of {}, {most} at most", all.call_states.len()));
        }
        Ok(())
    });
}

#[test]
fn local_first_and_closest_prefer_the_local_node() {
    seeds::each("scenarios::spread::local_first_and_closest_prefer_the_local_node", 20, |seed| {
        for policy in [Policy::LocalFirst, Policy::Closest] {
            let plan = Plan {
                callers_serve: true,
                call_interval: 8 * MS,
                ..Plan::baseline(CallMode::Unicast(policy))
            };
            let all = steady(seed, plan, SECOND / 2)?;
            let elsewhere =
                all.runs.iter().filter(|run| all.call_states[run.call].caller != run.server);
            let elsewhere = elsewhere.count();
            if elsewhere > 0 {
                return Err(format!(
                    "{elsewhere} of {} calls went to a remote node",
                    all.call_states.len()
                ));
            }
        }
        Ok(())
    });
}

/// The measurements of a run: the sum of the durations of all calls, the 99th percentile, and the
/// highest load of one server.
#[derive(Clone, Copy, Debug)]
struct LoadSpread {
    calls: usize,
    sum: Time,
    p99: Time,
    longest: usize,
}

/// Load-based and latency-based policies are no slower than the random policy.
#[test]
fn policies_by_load_and_distance_are_not_slower_than_random() {
    let name = "scenarios::spread::policies_by_load_and_distance_are_not_slower_than_random";
    let policies = [Policy::Random, Policy::LeastLoaded, Policy::LocalFirst, Policy::Closest];
    let figures = seeds::each(name, 50, |seed| {
        let mut figures = [LoadSpread { calls: 0, sum: 0, p99: 0, longest: 0 }; 4];
        for (figure, policy) in figures.iter_mut().zip(policies) {
            let all = steady(seed, Plan::baseline(CallMode::Unicast(policy)), SECOND / 2)?;
            // Skip the warm-up, during which no loads are known.
            let times = all.times(SECOND / 5, Time::MAX);
            let longest = all.longest;
            *figure = LoadSpread {
                longest,
                calls: times.len(),
                sum: times.iter().sum(),
                p99: permille(&times, 990),
            };
        }
        Ok(figures)
    });
    let sums = |of: fn(&LoadSpread) -> Time| -> Vec<Time> {
        (0..4).map(|at| figures.iter().map(|seed| of(&seed[at])).sum()).collect()
    };
    let calls = sums(|one| one.calls as Time);
    let mean: Vec<_> = sums(|one| one.sum).iter().zip(&calls).map(|(sum, n)| sum / n).collect();
    let p99: Vec<_> = sums(|one| one.p99).iter().map(|sum| sum / figures.len() as Time).collect();
    let longest = sums(|one| one.longest as Time);
    println!(
        "{policies:?}: total peak load {longest:?}, mean {mean:?} us, p99 {p99:?} us, {calls:?} calls"
    );
    if seeds::are_many() {
        for at in 1..4 {
            let worse = mean[at] > mean[0] || p99[at] > p99[0] || longest[at] > longest[0];
            assert!(!worse, "{:?} is worse than random", policies[at]);
        }
    }
}

/// Even with stale load reports, the least loaded server is one of the two compared candidates in
/// 2/n of the calls, which bounds its share.
#[test]
fn least_loaded_spreads_calls_when_loads_are_outdated() {
    let name = "scenarios::spread::least_loaded_spreads_calls_when_loads_are_outdated";
    let figures = seeds::each(name, 50, |seed| {
        const LOAD_INTERVAL: Time = 250 * MS;
        let mode = CallMode::Unicast(Policy::LeastLoaded);
        let plan = Plan {
            load_interval: Some(LOAD_INTERVAL),
            call_interval: 12 * 1200,
            servers: 6,
            callers: 12,
            ..Plan::baseline(mode)
        };
        let all = steady(seed, plan, 4 * LOAD_INTERVAL)?;
        let mut worst = 0.0_f64;
        for period in 0..4 {
            let (from, to) = (period * LOAD_INTERVAL, (period + 1) * LOAD_INTERVAL);
            let firsts = all.firsts(from, to, None);
            let calls = firsts.iter().sum();
            let most = firsts.iter().copied().max().unwrap_or_default();
            if most > at_most(calls, 2.0 / 6.0) {
                return Err(format!("{most} of {calls} calls in one period went to one server"));
            }
            worst = worst.max(most as f64 / calls as f64);
        }
        Ok(worst)
    });
    let worst = figures.into_iter().fold(0.0_f64, f64::max);
    println!("largest share in one period: {worst:.2}, expected at most 0.33");
}
