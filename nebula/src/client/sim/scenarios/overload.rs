//! Load at twice the servers' capacity, then at four fifths of it: the servers must recover when
//! the load drops.
//!
//! The scenarios cover a maximum queueing delay below and above the callers' timeout. With a deep
//! queue, calls would start so late that they miss their deadlines while running. Deadline-aware
//! load shedding rejects those calls instead, so goodput is as high as with a shallow queue.

use crate::client::sim::call::{CallMode, Plan};
use crate::client::sim::cluster::Cluster;
use crate::client::sim::seeds;
use crate::client::sim::world::{MS, SECOND, Time};
use crate::contract::policy::Policy;

const OVERLOAD_DURATION: Time = SECOND;
/// Time for all calls that are queued at the end of the overload to finish or expire.
const RECOVERY_TIME: Time = TIMEOUT + 100 * MS;
const TIMEOUT: Time = 250 * MS;

fn plan(seed: u64) -> Plan {
    let policies = [Policy::LeastLoaded, Policy::Random, Policy::RoundRobin, Policy::Closest];
    let mode = match seed % 5 {
        4 => CallMode::Hedged(Policy::LeastLoaded),
        one => CallMode::Unicast(policies[one as usize]),
    };
    Plan {
        servers: 3,
        concurrency: 1,
        // Queue length as drain time: 640 ms or 10 s (both longer than the timeout), or 120 ms.
        queue_size: match seed % 4 {
            0 => 64,
            2 => 1024,
            _ => 12,
        },
        // The servers can run 300 calls a second, and 600 arrive.
        call_interval: 3333,
        timeout: TIMEOUT,
        // Only idempotent calls are hedged.
        idempotent: matches!(mode, CallMode::Hedged(_)) || !seed.is_multiple_of(3),
        budget: (200, if seed.is_multiple_of(7) { 1000 } else { 10 }),
        ..Plan::baseline(mode)
    }
}

#[test]
fn overload_ends_when_the_load_drops() {
    let name = "scenarios::overload::overload_ends_when_the_load_drops";
    let figures = seeds::each(name, 50, |seed| {
        let mut all = Cluster::new(seed, plan(seed));
        all.run(OVERLOAD_DURATION)?;
        all.plan.call_interval = 8333;
        all.run(RECOVERY_TIME)?;
        let healed = all.world.now();
        all.run(SECOND)?;
        all.finish()?;
        // Skip the ramp-up, during which the queues fill.
        let (done, _) = all.succeeded(OVERLOAD_DURATION / 4, OVERLOAD_DURATION);
        let (ok, calls) = all.succeeded(healed, Time::MAX);
        let (attempts, made) =
            all.callers.iter().fold((0, 0), |(a, c), one| (a + one.attempts, c + one.calls));
        let reserve = u64::from(all.plan.budget.1) * all.callers.len() as u64;
        if attempts > made * 12 / 10 + reserve {
            return Err(format!("{attempts} attempts for {made} calls"));
        }
        // A queue may still be full or slow by chance; a lasting overload would lose most calls.
        let lost = calls - ok;
        if lost * 5 > calls {
            return Err(format!("{lost} of {calls} calls still fail"));
        }
        let all_done = all
            .runs
            .iter()
            .filter(|run| (OVERLOAD_DURATION / 4..OVERLOAD_DURATION).contains(&run.at))
            .count();
        Ok((all.plan.queue_size, [done, all_done, ok, calls, attempts as usize, made as usize]))
    });
    for queue_size in [12, 64, 1024] {
        let its = || figures.iter().filter(|(of, _)| *of == queue_size).map(|(_, figures)| figures);
        let sum = |at: usize| its().map(|figures| figures[at]).sum::<usize>();
        let can = its().count() * 300 * 3 / 4;
        println!(
            "queue size {queue_size}: {} of {can} finished in time, {} started; then {} of {}; {} attempts for {}",
            sum(0),
            sum(1),
            sum(2),
            sum(3),
            sum(4),
            sum(5),
        );
        if seeds::are_many() {
            assert!(sum(0) * 10 > can * 9, "queue size {queue_size}: {} of {can}", sum(0));
            assert!(
                sum(2) * 200 > sum(3) * 199,
                "queue size {queue_size}: {} of {}",
                sum(2),
                sum(3)
            );
        }
    }
}
