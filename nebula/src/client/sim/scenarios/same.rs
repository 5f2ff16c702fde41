//! All kinds of calls under random faults; and a check that runs are deterministic.

use rand::RngExt;

use super::votes::random_faults;
use crate::client::sim::call::{CallMode, Plan};
use crate::client::sim::cluster::Cluster;
use crate::client::sim::seeds;
use crate::client::sim::world::{MS, SECOND, Time};
use crate::contract::policy::Policy;

fn plan(seed: u64, traced: bool) -> Plan {
    let modes = [
        CallMode::Unicast(Policy::LocalFirst),
        CallMode::Unicast(Policy::RoundRobin),
        CallMode::Unicast(Policy::Random),
        CallMode::Unicast(Policy::LeastLoaded),
        CallMode::Unicast(Policy::Closest),
        CallMode::Keys(20),
        CallMode::Hedged(Policy::LeastLoaded),
        CallMode::Quorum(2),
    ];
    let mode = modes[(seed % 8) as usize];
    // Only idempotent calls are hedged.
    let idempotent = matches!(mode, CallMode::Hedged(_)) || seed.is_multiple_of(3);
    let callers_serve = matches!(mode, CallMode::Unicast(_)) && seed.is_multiple_of(4);
    Plan {
        call_interval: 5 * MS,
        queue_size: 4,
        timeout: 400 * MS,
        idempotent,
        callers_serve,
        twice: 50,
        traced,
        ..Plan::baseline(mode)
    }
}

fn any(seed: u64, traced: bool) -> Result<Cluster, String> {
    let mut all = Cluster::new(seed, plan(seed, traced));
    for _ in 0..3 {
        random_faults(&mut all, 6)?;
        all.plan.call_interval = all.world.rng.random_range(2..20) * MS;
    }
    // Use a call rate so low that no queue fills by chance, and no quorum call loses two servers.
    all.plan.call_interval = 40 * MS;
    all.run(SECOND)?;
    let healed = all.world.now();
    all.run(SECOND / 2)?;
    all.finish()?;
    match all.succeeded(healed, Time::MAX) {
        (ok, calls) if ok == calls => Ok(all),
        (ok, calls) => Err(format!("only {ok} of {calls} calls succeeded after recovery")),
    }
}

#[test]
fn callers_receive_correct_results_under_random_faults() {
    let name = "scenarios::same::callers_receive_correct_results_under_random_faults";
    let figures = seeds::each(name, 50, |seed| {
        let all = any(seed, false)?;
        Ok((all.call_states.len(), all.attempts.len(), all.runs.len()))
    });
    let sum = |of: fn(&(usize, usize, usize)) -> usize| figures.iter().map(of).sum::<usize>();
    println!("{} calls, {} attempts, {} handler runs", sum(|f| f.0), sum(|f| f.1), sum(|f| f.2));
}

#[test]
fn simulations_have_equal_traces_only_with_equal_seeds() {
    let trace = |seed| {
        seeds::in_paused_time(|| any(seed, true).map(|all| all.world.trace().to_owned())).unwrap()
    };
    for seed in [1, 6] {
        let first = trace(seed);
        assert!(first.lines().count() > 1000, "{}", first.lines().count());
        assert!(first == trace(seed), "the same seed produced different traces");
        assert!(first != trace(seed + 8), "different seeds produced the same trace");
    }
}
