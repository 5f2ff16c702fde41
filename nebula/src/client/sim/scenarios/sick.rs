//! One of four servers fails and recovers.

use rand::RngExt;

use crate::client::error::attempt::Executed;
use crate::client::sim::call::{CallMode, CallState, Plan};
use crate::client::sim::cluster::Cluster;
use crate::client::sim::figures::at_most;
use crate::client::sim::seeds;
use crate::client::sim::server::Health;
use crate::client::sim::world::{MS, SECOND, Time};
use crate::contract::policy::Policy;

/// The start and the duration of the fault.
const FAULT_START: Time = SECOND;
const FAULT_DURATION: Time = 5 * SECOND;
const FAULT_END: Time = FAULT_START + FAULT_DURATION;
/// The longest ejection after the fault. Ejections back off exponentially (doubling, with ± 10 %
/// jitter), so the last one is at most as long as the time since the fault began plus the first
/// ejection.
const MAX_EJECTION_AFTER_FAULT: Time = FAULT_DURATION * 11 / 9 + 2200 * MS;
/// Time for each caller to retry a given server out of four: the probability that 80 calls all miss
/// it is 1 in 10^10.
const REVISIT_TIME: Time = 4 * SECOND;

/// A low load, so that only the fault has an effect.
fn plan(seed: u64) -> Plan {
    let policies = [Policy::LeastLoaded, Policy::Random];
    let mode = CallMode::Unicast(policies[(seed % 2) as usize]);
    Plan { call_interval: 50 * MS, idempotent: seed.is_multiple_of(3), ..Plan::baseline(mode) }
}

/// Runs a simulation in which server 0 has a fault for some time.
fn run_with_fault(seed: u64, plan: Plan, health: Health) -> Result<Cluster, String> {
    let mut all = Cluster::new(seed, plan);
    all.run(FAULT_START)?;
    all.set_health(0, health)?;
    all.run(FAULT_DURATION)?;
    all.set_health(0, Health::Fine)?;
    all.run(MAX_EJECTION_AFTER_FAULT + REVISIT_TIME)?;
    all.finish()?;
    for caller in 0..all.plan.callers {
        let back = |run: &&_| is_back(&all, run, caller);
        if !all.runs.iter().any(|run| back(&run)) {
            return Err(format!("caller {caller} never returned to the recovered server"));
        }
    }
    Ok(all)
}

fn is_back(all: &Cluster, run: &super::super::cluster::Run, caller: usize) -> bool {
    run.server == 0 && run.at >= FAULT_END && all.call_states[run.call].caller == caller
}

/// Attempts of a caller on server 0 that began in `[from, to)`.
fn attempts(all: &Cluster, caller: usize, from: Time, to: Time) -> usize {
    let its = all.attempts.iter().filter(|one| {
        one.server == 0
            && (from..to).contains(&one.began)
            && all.call_states[one.call].caller == caller
    });
    its.count()
}

fn failed(all: &Cluster) -> impl Iterator<Item = &CallState> {
    all.call_states.iter().filter(|call| call.outcome.is_some_and(|outcome| !outcome.ok))
}

/// Only non-idempotent calls that were running when the server went down fail, and their errors say
/// that they may have run.
#[test]
fn server_that_is_down_gets_few_attempts_and_fails_no_new_call() {
    seeds::each(
        "scenarios::sick::server_that_is_down_gets_few_attempts_and_fails_no_new_call",
        50,
        |seed| {
            let all = run_with_fault(seed, plan(seed), Health::Down)?;
            for call in failed(&all) {
                let may_have =
                    call.outcome.is_some_and(|outcome| outcome.executed == Executed::Unknown);
                if call.idempotent || call.began >= FAULT_START || !may_have {
                    return Err(format!(
                        "the call started at {} returned {:?}",
                        call.began, call.outcome
                    ));
                }
            }
            for caller in 0..all.plan.callers {
                // At most six attempts: two failures, a probe after two seconds, another after four
                // more, and two attempts that started concurrently with one of these.
                let tries = attempts(&all, caller, FAULT_START, FAULT_END);
                if tries > 6 {
                    return Err(format!("caller {caller} tried the faulty server {tries} times"));
                }
            }
            Ok(())
        },
    );
}

/// Callers abandon an unresponsive server after half a second, or at the deadline if the call is
/// not idempotent. After that the server gets no calls.
#[test]
fn frozen_server_gets_no_calls_after_its_detection() {
    const DETECTED_AT: Time = FAULT_START + 3500 * MS;
    seeds::each("scenarios::sick::frozen_server_gets_no_calls_after_its_detection", 50, |seed| {
        let all = run_with_fault(seed, plan(seed), Health::Silent)?;
        for call in failed(&all) {
            let may_have =
                call.outcome.is_some_and(|outcome| outcome.executed == Executed::Unknown);
            if call.idempotent || call.began >= DETECTED_AT || !may_have {
                return Err(format!(
                    "the call started at {} returned {:?}",
                    call.began, call.outcome
                ));
            }
        }
        for caller in 0..all.plan.callers {
            match attempts(&all, caller, DETECTED_AT, FAULT_END) {
                0 => {}
                tries => {
                    return Err(format!("caller {caller} tried the faulty server {tries} times"));
                }
            }
        }
        Ok(())
    });
}

/// A server that accepts calls and never responds. After two lost calls, a caller sends only
/// probes: one after two seconds, and the next four seconds after the first has finished.
#[test]
fn unresponsive_server_gets_one_probe_per_caller_after_two_lost_calls() {
    let name =
        "scenarios::sick::unresponsive_server_gets_one_probe_per_caller_after_two_lost_calls";
    let lost = seeds::each(name, 50, |seed| {
        let plan = Plan { timeout: 500 * MS, ..plan(seed) };
        let all = run_with_fault(seed, plan, Health::Slow(100_000))?;
        for caller in 0..all.plan.callers {
            let its = failed(&all).filter(|call| call.caller == caller);
            let mut ends: Vec<_> = its.filter_map(|call| Some(call.outcome?.at)).collect();
            ends.sort_unstable();
            let Some(ejected) = ends.get(1) else {
                return Err("the caller did not lose two calls".into());
            };
            let tries = attempts(&all, caller, *ejected, FAULT_END);
            if tries > 1 {
                return Err(format!(
                    "caller {caller} tried the server {tries} times after {ejected}"
                ));
            }
        }
        for call in failed(&all) {
            if call.began >= FAULT_END
                || call.outcome.is_some_and(|outcome| outcome.executed == Executed::Yes)
            {
                return Err(format!(
                    "the call started at {} returned {:?}",
                    call.began, call.outcome
                ));
            }
        }
        Ok((failed(&all).count(), all.begun(FAULT_START, FAULT_END).count()))
    });
    let (lost, calls) = lost.iter().fold((0, 0), |(a, b), (c, d)| (a + c, b + d));
    println!("{lost} of {calls} calls were lost on the unresponsive server");
}

/// A server that fails immediately with application errors has a low load, and is not ejected. With
/// a load-based policy it is one of the two compared candidates in 2/n of the calls, which bounds
/// its share; with a random policy it gets 1/n. With two servers the bound is trivial.
#[test]
fn failing_server_gets_two_of_n_calls_at_most() {
    let name = "scenarios::sick::failing_server_gets_two_of_n_calls_at_most";
    let shares = seeds::each(name, 50, |seed| {
        let servers = [2, 4, 8][(seed % 3) as usize];
        let plan = Plan { call_interval: 14_000 / servers as Time, servers, ..plan(seed) };
        let mut all = Cluster::new(seed, plan);
        all.set_health(0, Health::Failing)?;
        all.run(SECOND / 2)?;
        let sick = all.world.now();
        all.set_health(0, Health::Fine)?;
        all.run(SECOND / 4)?;
        all.finish()?;
        let firsts = all.firsts(0, sick, None);
        let calls: usize = firsts.iter().sum();
        let loaded = all.plan.mode_is_by_load();
        let due = if loaded { 2.0 } else { 1.0 } / servers as f64;
        if firsts[0] > at_most(calls, due) {
            return Err(format!("{firsts:?}"));
        }
        match failed(&all).filter(|call| call.began >= sick).count() {
            0 => Ok(((servers, loaded), firsts[0], calls)),
            failed => Err(format!("{failed} calls failed after the server recovered")),
        }
    });
    for which in [2, 4, 8].into_iter().flat_map(|n| [(n, true), (n, false)]) {
        let its = || shares.iter().filter(|(of, ..)| *of == which);
        let got: usize = its().map(|(_, got, _)| got).sum();
        let calls: usize = its().map(|(.., calls)| calls).sum();
        println!("(servers, by load) = {which:?}: the failing server got {got} of {calls} calls");
    }
}

/// A server that restarts repeatedly for six seconds causes no failure of idempotent calls.
#[test]
fn restarting_server_fails_no_idempotent_call() {
    let name = "scenarios::sick::restarting_server_fails_no_idempotent_call";
    seeds::each(name, 50, |seed| {
        let mut all = Cluster::new(seed, Plan { call_interval: 25 * MS, ..plan(seed) });
        all.plan.idempotent = seed.is_multiple_of(2);
        let end = 6 * SECOND;
        while all.world.now() < end {
            let down = all.servers[0].health == Health::Down;
            all.set_health(0, if down { Health::Fine } else { Health::Down })?;
            let time = all.world.rng.random_range(50..2000) * MS;
            all.run(time)?;
        }
        all.set_health(0, Health::Fine)?;
        let healed = all.world.now();
        all.run(SECOND)?;
        all.finish()?;
        for call in failed(&all) {
            let may_have =
                call.outcome.is_some_and(|outcome| outcome.executed == Executed::Unknown);
            if call.idempotent || call.began >= healed || !may_have {
                return Err(format!(
                    "the call started at {} returned {:?}",
                    call.began, call.outcome
                ));
            }
        }
        Ok(())
    });
}

/// Three of four servers are down. At most two are ejected, so one call in two tries a failed
/// server first, which exceeds the retry budget of one in five. Once the budget is exhausted, calls
/// fail without having run; after the fault no call fails.
#[test]
fn fewer_than_half_of_the_calls_fail_when_three_of_four_servers_are_down() {
    let name =
        "scenarios::sick::fewer_than_half_of_the_calls_fail_when_three_of_four_servers_are_down";
    let shares = seeds::each(name, 50, |seed| {
        let mut all =
            Cluster::new(seed, Plan { idempotent: true, budget: (200, 10), ..plan(seed) });
        all.run(SECOND)?;
        (0..3).try_for_each(|server| all.set_health(server, Health::Down))?;
        all.run(4 * SECOND)?;
        (0..3).try_for_each(|server| all.set_health(server, Health::Fine))?;
        let healed = all.world.now();
        all.run(SECOND)?;
        all.finish()?;
        for call in failed(&all) {
            if call.began >= healed
                || call.outcome.is_some_and(|outcome| outcome.executed == Executed::Yes)
            {
                return Err(format!(
                    "the call started at {} returned {:?}",
                    call.began, call.outcome
                ));
            }
        }
        Ok((failed(&all).count(), all.begun(SECOND, healed).count()))
    });
    let (failed, calls) = shares.iter().fold((0, 0), |(a, b), (c, d)| (a + c, b + d));
    println!("{failed} of {calls} calls failed while three of four servers were down");
    assert!(failed * 2 < calls, "no better than without retries");
}
