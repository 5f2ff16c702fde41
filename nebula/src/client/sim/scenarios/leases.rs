//! Slow handlers that extend their deadline before it expires, and handlers that hang.

use rand::RngExt;

use super::votes::random_faults;
use crate::client::sim::call::{CallMode, Plan};
use crate::client::sim::cluster::Cluster;
use crate::client::sim::seeds;
use crate::client::sim::server::Health;
use crate::client::sim::world::{MS, SECOND, Time};
use crate::contract::policy::Policy;

/// Calls with a timeout of 60 ms that can be extended by 300 ms. The invariants check that the
/// caller waits for extended calls and receives their responses while the server is up, and that
/// calls without an extension terminate.
fn plan(seed: u64) -> Plan {
    let policies = [Policy::LeastLoaded, Policy::Random, Policy::RoundRobin];
    let steps = 1 + (seed % 7) as u32;
    Plan {
        call_interval: 20 * MS,
        queue_size: 4,
        timeout: 60 * MS,
        room: (300 * MS, steps),
        step: 50 * MS,
        hang: 20,
        idempotent: seed.is_multiple_of(2),
        ..Plan::baseline(CallMode::Unicast(policies[(seed % 3) as usize]))
    }
}

#[test]
fn extended_calls_are_awaited_and_hanging_ones_stopped() {
    let name = "scenarios::leases::extended_calls_are_awaited_and_hanging_ones_stopped";
    let figures = seeds::each(name, 50, |seed| {
        let mut all = Cluster::new(seed, plan(seed));
        // Most calls outlast their timeout, and some also outlast the maximum extension.
        for server in 0..all.plan.servers {
            let times = all.world.rng.random_range(2..30);
            all.set_health(server, Health::Slow(times))?;
        }
        all.run(SECOND)?;
        // Random faults, each round followed by slow handlers on all servers.
        for _ in 0..3 {
            random_faults(&mut all, 4)?;
            for server in 0..all.plan.servers {
                let times = all.world.rng.random_range(2..15);
                all.set_health(server, Health::Slow(times))?;
            }
            all.run(SECOND / 2)?;
        }
        (0..all.plan.servers).try_for_each(|server| all.set_health(server, Health::Fine))?;
        all.finish()?;
        Ok((all.call_states.len(), all.extended, all.expected_successes.len(), all.expired))
    });
    let sum =
        |of: fn(&(usize, usize, usize, usize)) -> usize| figures.iter().map(of).sum::<usize>();
    let (calls, extended) = (sum(|f| f.0), sum(|f| f.1));
    let (in_time, expired) = (sum(|f| f.2), sum(|f| f.3));
    println!(
        "{calls} calls, extended {extended} times; {in_time} finished in time, {expired} were aborted"
    );
    assert!(
        !seeds::are_many() || (extended > calls / 4 && expired > calls / 100),
        "too few extensions or expirations to check"
    );
    assert!(!seeds::are_many() || in_time > calls / 2, "{in_time} of {calls} finished in time");
}

/// Without faults, no call fails as long as it finishes within the maximum extension.
#[test]
fn an_extended_call_is_not_lost_while_its_server_lives() {
    let name = "scenarios::leases::an_extended_call_is_not_lost_while_its_server_lives";
    let lost = seeds::each(name, 20, |seed| {
        // Handlers of 40 to 120 ms, in calls with a timeout of 60 ms; all are admitted immediately.
        let plan =
            Plan { concurrency: 64, body: 80 * MS, hang: 0, room: (300 * MS, 6), ..plan(seed) };
        let mut all = Cluster::new(seed, plan);
        all.run(SECOND)?;
        all.finish()?;
        match all.succeeded(0, Time::MAX) {
            (ok, calls) if ok == calls => Ok((all.extended, calls)),
            (ok, calls) => Err(format!("only {ok} of {calls} calls succeeded without faults")),
        }
    });
    let (extended, calls) = lost.iter().fold((0, 0), |(a, b), (c, d)| (a + c, b + d));
    assert!(!seeds::are_many() || extended > calls / 3, "{extended} of {calls}");
}
