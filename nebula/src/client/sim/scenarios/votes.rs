//! Multicast calls to nodes that go down, hang, fail, are slow, and respond twice.
//!
//! The module `fanout` compares each decision and its entries with the responses.

use rand::RngExt;

use crate::client::sim::call::{CallMode, Plan};
use crate::client::sim::cluster::Cluster;
use crate::client::sim::seeds;
use crate::client::sim::server::Health;
use crate::client::sim::world::{MS, SECOND, Time};

pub(super) fn plan(seed: u64, idempotent: bool) -> Plan {
    let modes = [
        CallMode::All,
        CallMode::First,
        CallMode::Quorum(1),
        CallMode::Quorum(3),
        CallMode::Quorum(5),
    ];
    let mode = modes[(seed % 5) as usize];
    Plan {
        servers: 5,
        callers: 1,
        call_interval: 12 * MS,
        timeout: 300 * MS,
        idempotent,
        twice: 100,
        ..Plan::baseline(mode)
    }
}

/// Applies random faults to random servers, and removes all of them at the end.
pub(super) fn random_faults(all: &mut Cluster, count: usize) -> Result<(), String> {
    for _ in 0..count {
        let server = all.world.rng.random_range(0..all.plan.servers);
        let health = match all.world.rng.random_range(0..7) {
            0 | 1 => Health::Down,
            2 => Health::Silent,
            3 => Health::Failing,
            4 => Health::Slow(all.world.rng.random_range(2..60)),
            _ => Health::Fine,
        };
        all.set_health(server, health)?;
        let time = all.world.rng.random_range(1..120) * MS;
        all.run(time)?;
    }
    (0..all.plan.servers).try_for_each(|server| all.set_health(server, Health::Fine))
}

#[test]
fn fan_out_decisions_match_the_received_responses_under_random_faults() {
    let figures = seeds::each(
        "scenarios::votes::fan_out_decisions_match_the_received_responses_under_random_faults",
        50,
        |seed| {
            let mut all = Cluster::new(seed, plan(seed, seed.is_multiple_of(2)));
            random_faults(&mut all, 25)?;
            // Slow handlers that are already running continue until their deadlines, after which
            // the admission gates measure normal durations again.
            all.run(all.plan.timeout + 100 * MS)?;
            let healed = all.world.now();
            all.run(SECOND / 4)?;
            all.finish()?;
            match all.succeeded(healed, Time::MAX) {
                (ok, calls) if ok == calls => {}
                (ok, calls) => {
                    return Err(format!("only {ok} of {calls} calls succeeded after recovery"));
                }
            }
            Ok((all.succeeded(0, healed), all.runs.len()))
        },
    );
    let ok: usize = figures.iter().map(|((ok, _), _)| ok).sum();
    let calls: usize = figures.iter().map(|((_, calls), _)| calls).sum();
    let runs: usize = figures.iter().map(|(_, runs)| runs).sum();
    println!("{ok} of {calls} calls succeeded under faults; {runs} handler runs in total");
    assert!(
        !seeds::are_many() || (ok * 10 > calls && ok * 10 < calls * 9),
        "the faults must fail some calls, but not all"
    );
}
