//! Chosen workloads: overload that must be recognised, and look-alikes that must be left alone.

use test_support::isolate;

use super::nodes;
use super::run::successes;
use super::workload::{Class, Part, Spread, Workload};

const POOL: usize = 4;
const SERVICE_TIME: f64 = 0.1;

/// Calls with a timeout of one second, from `from` to `to` seconds.
fn class(part: Part, rate: f64, from: f64, to: f64) -> Class {
    Class {
        part,
        time: SERVICE_TIME,
        spread: Spread::Fixed,
        rate,
        active: from..to,
        timeout: 1.0,
        cancels: false,
        method: 0,
        depth: 0,
    }
}

fn workload(classes: impl Into<Vec<Class>>) -> Workload {
    Workload {
        seed: 1,
        replicas: 1,
        is_remote: true,
        pool: POOL,
        stall: 0.0..0.0,
        classes: classes.into(),
    }
}

/// The numbers of successes and of failures among the calls of the first class after `from`.
fn outcomes(workload: &Workload, from: f64) -> (usize, usize) {
    let calls = workload.calls().into_iter().zip(nodes::run(workload, true));
    let calls = calls.filter(|(call, _)| call.class == 0 && call.at.as_secs_f64() >= from);
    let (succeeded, failed): (Vec<_>, Vec<_>) = calls.partition(|(_, is_ok)| *is_ok);
    (succeeded.len(), failed.len())
}

/// The steady goodput of the pool under this load, both as fractions of the capacity.
fn pool_goodput(load: f64, timeouts: f64, spread: Spread, cancels: bool) -> f64 {
    // Exponential times cause no limit, so a call may get its connection with 1 % of its timeout
    // left. Tokio's timers round away the last millisecond of that, which must be a small part.
    let timeout = if matches!(spread, Spread::Exponential) { 10.0 } else { 1.0 };
    let time = SERVICE_TIME * timeout;
    let seconds = timeouts * timeout;
    let capacity = POOL as f64 / time;
    // Under a slight overload, the queue takes long to fill.
    let from = (7.0 + 2.0 / (load - 1.0)) * timeout;
    let calls = class(Part::Pool, load * capacity, 0.0, from + seconds);
    let calls = Class { time, spread, timeout, cancels, ..calls };
    outcomes(&workload([calls]), from).0 as f64 / seconds / capacity
}

#[test]
fn overload_is_recognised_when_callers_cancel() {
    isolate!();
    let goodput = pool_goodput(2.0, 6.0, Spread::Fixed, true);
    assert!(goodput >= 0.8, "{goodput}");
}

#[test]
#[ignore = "nightly"]
fn nightly_goodput_holds_with_one_bottleneck() {
    isolate!();
    let mut misses = 0;
    for (cancels, target) in [(false, 0.9), (true, 0.8)] {
        for spread in [Spread::Fixed, Spread::Uniform, Spread::Exponential] {
            let goodput = [1.1, 2.0, 10.0].map(|load| pool_goodput(load, 20.0, spread, cancels));
            println!("{spread:?}, cancels: {cancels}: {goodput:.2?}");
            misses += goodput.iter().filter(|it| **it < target).count();
        }
    }
    assert_eq!(misses, 0);
}

#[test]
#[ignore = "nightly"]
fn nightly_overload_of_a_pool_that_replicas_share_is_recognised() {
    isolate!();
    let calls = Class { timeout: 5.0, ..class(Part::Pool, 80.0, 0.0, 100.0) };
    for replicas in [5, 12] {
        let (succeeded, _) = outcomes(&Workload { replicas, ..workload([calls.clone()]) }, 50.0);
        println!("{replicas} replicas: {succeeded} of a possible 2,000");
        assert!(succeeded >= 1600);
    }
}

#[test]
#[ignore = "nightly"]
fn nightly_overload_is_recognised_when_callers_disconnect() {
    isolate!();
    // The pool serves 5 calls per second, and is offered 10.
    let calls = Class { time: 1.6, ..class(Part::Pool, 10.0, 0.0, 65.0) };
    let workload = Workload { pool: 8, ..workload([calls]) };
    let [on, off] = [true, false].map(|is_protected| {
        let results = nodes::run_with_disconnects(&workload, 10, 8, is_protected);
        successes(&results[results.len() - 200..])
    });
    println!("{on} calls succeeded with protection and {off} without, of a possible 100");
    assert!(on >= 80 && off < 50);
}

#[test]
fn overload_of_a_worker_behind_a_channel_is_recognised() {
    isolate!();
    let calls = Class { time: 0.04, ..class(Part::Worker, 50.0, 0.0, 22.0) };
    let (succeeded, _) = outcomes(&workload([calls]), 14.0);
    assert!(succeeded >= 180, "{succeeded} of a possible 200");
}

#[test]
fn hot_key_and_dead_endpoint_cost_no_other_call() {
    isolate!();
    let hangs = Class { timeout: 4.0, ..class(Part::Hang, 10.0, 3.0, 12.0) };
    let hot = class(Part::Lock, 50.0, 3.0, 12.0);
    for (part, other) in [(Part::Sleep, hangs), (Part::Sleep, hot.clone()), (Part::Inline, hot)] {
        let workload = workload([class(part, 40.0, 0.0, 12.0), other]);
        assert_eq!(outcomes(&workload, 0.0).1, 0, "{workload:?}");
    }
}

#[test]
fn handlers_meet_again_after_a_stall() {
    isolate!();
    let calls = class(Part::Rendezvous(8), 40.0, 0.0, 12.0);
    let (_, failed) = outcomes(&Workload { stall: 4.0..7.0, ..workload([calls]) }, 7.0);
    assert!(failed < 8, "{failed} calls failed, but only the last meeting can be incomplete");
}
