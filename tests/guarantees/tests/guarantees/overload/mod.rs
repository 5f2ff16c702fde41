//! Differential test of overload protection: each generated [workload] runs on real nodes with
//! protection on and off.

mod nodes;
mod run;
mod shapes;
mod workload;

use test_support::isolate;

use self::run::{harm, successes};
use self::workload::Workload;
use crate::tiers::seeds;

#[test]
#[ignore = "slow"]
fn protection_does_no_harm() {
    isolate!();
    compare(seeds(3));
}

#[test]
#[ignore = "nightly: 1,000 workloads, or that of SEED"]
fn nightly_protection_does_no_harm() {
    isolate!();
    compare(seeds(1000));
}

/// In these workloads, a trial is a false alarm or the load changes under the limit.
#[test]
#[ignore = "slow"]
fn wrong_limit_does_no_harm() {
    isolate!();
    compare([188, 628, 723, 1911, 2800].into_iter());
}

fn compare(seeds: impl Iterator<Item = u64>) {
    let mut harmed = Vec::new();
    for seed in seeds {
        let workload = Workload::generate(seed);
        let [on, off] = [true, false].map(|is_protected| nodes::run(&workload, is_protected));
        println!("seed {seed}: {} on, {} off, of {}", successes(&on), successes(&off), on.len());
        if let Some(harm) = harm(&workload, &on, &off) {
            println!("SEED={seed}: {harm}\n{workload:.2?}");
            harmed.push(seed);
        }
    }
    assert!(harmed.is_empty(), "protection did harm with the seeds {harmed:?}");
}
