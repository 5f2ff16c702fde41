//! One slow server.

use crate::client::sim::call::{CallMode, Plan};
use crate::client::sim::cluster::Cluster;
use crate::client::sim::figures::{at_most, permille};
use crate::client::sim::seeds;
use crate::client::sim::server::Health;
use crate::client::sim::world::{MS, SECOND, Time};
use crate::contract::policy::Policy;

/// One server is ten times slower than the other three, and the load is half of the total capacity.
#[test]
fn least_loaded_prefers_faster_servers() {
    let shares = seeds::each("scenarios::slow::least_loaded_prefers_faster_servers", 50, |seed| {
        let mode = CallMode::Unicast(Policy::LeastLoaded);
        let mut all = Cluster::new(seed, Plan { call_interval: 6 * MS, ..Plan::baseline(mode) });
        all.set_health(0, Health::Slow(10))?;
        all.run(SECOND)?;
        all.set_health(0, Health::Fine)?;
        all.finish()?;
        let firsts = all.firsts(SECOND / 5, SECOND, None);
        let calls = firsts.iter().sum();
        if firsts[0] > at_most(calls, 0.25) {
            return Err(format!("{firsts:?}"));
        }
        match all.succeeded(0, Time::MAX) {
            (ok, calls) if ok == calls => Ok((firsts[0], calls)),
            (ok, calls) => Err(format!("{ok} of {calls}")),
        }
    });
    let (slow, calls) = shares.iter().fold((0, 0), |(a, b), (c, d)| (a + c, b + d));
    println!("the slow server got {slow} of {calls} calls");
    assert!(!seeds::are_many() || slow * 8 < calls, "{slow} of {calls}; an even share is 1 in 4");
}

/// One server is twenty times slower than nine others: hedges reduce p99 latency, and stay within
/// the budget of 20% of calls plus the reserve. Without hedges, only calls that the slow server
/// rejected at admission are retried.
#[test]
fn hedges_reduce_latency_within_their_budget() {
    let name = "scenarios::slow::hedges_reduce_latency_within_their_budget";
    let figures = seeds::each(name, 50, |seed| {
        let policy = if seed.is_multiple_of(2) { Policy::Random } else { Policy::LeastLoaded };
        let run = |mode| {
            let plan =
                Plan { servers: 10, callers: 1, call_interval: 5 * MS, ..Plan::baseline(mode) };
            let mut all = Cluster::new(seed, plan);
            all.set_health(0, Health::Slow(20))?;
            all.run(3 * SECOND / 2)?;
            all.finish()?;
            let times = all.times(SECOND / 5, Time::MAX);
            let extra = all.callers[0].attempts - all.callers[0].calls;
            Ok::<_, String>((permille(&times, 990), extra, all.callers[0].calls))
        };
        let ((without, refused, _), (with, extra, calls)) =
            (run(CallMode::Unicast(policy))?, run(CallMode::Hedged(policy))?);
        if refused > calls / 5 || extra > calls / 5 + 50 {
            return Err(format!("{extra} extra attempts for {calls} calls"));
        }
        Ok((policy, without, with, extra, calls))
    });
    for policy in [Policy::Random, Policy::LeastLoaded] {
        let its = || figures.iter().filter(|one| one.0 == policy);
        let seeds = its().count().max(1) as Time;
        let (without, with) =
            (its().map(|one| one.1).sum::<Time>(), its().map(|one| one.2).sum::<Time>());
        let (extra, calls) =
            (its().map(|one| one.3).sum::<u64>(), its().map(|one| one.4).sum::<u64>());
        println!(
            "{policy}: p99 {} us, hedged {} us; {extra} extra attempts for {calls} calls",
            without / seeds,
            with / seeds
        );
        assert!(!seeds::are_many() || with * 2 < without, "{policy}");
    }
}
