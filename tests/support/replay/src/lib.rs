//! Deterministic replay: [`run`] gives a simulation in virtual time the same inputs for the same
//! seed.
//!
//! # Guarantee
//! | input | in a run |
//! |---|---|
//! | entropy: `RandomState`, `rand`, `ring`, and through them quinn and `select!` | a sequence that depends only on the seed |
//! | the wall clock | stopped at 2030-01-01, except for [`tick_wall_clock`] |
//! | `std::time::Instant` and `/proc/uptime` | stopped, so only tokio's paused clock advances |
//! | `spawn_blocking` | the closure runs until it returns or blocks, and then the caller continues |
//! | statics, such as caches and the counter from which tokio seeds each runtime | as before the first run, because each run has its own process |
//!
//! A cluster also needs `nebula::testing::Cluster::constant_samples`.
//!
//! # Limits
//! - Replay is exact only on x86-64 and AArch64 Linux with glibc. Elsewhere, [`run`] only starts a
//!   thread, and [`IS_EXACT`] is `false`.
//! - Other threads keep real entropy and a real `Instant`.
//! - A seed reproduces a run only with the same code and dependencies.

use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;

use serde::Serialize;
use serde::de::DeserializeOwned;

cfg_select! {
    all(target_os = "linux", target_env = "gnu", any(target_arch = "x86_64", target_arch = "aarch64")) => {
        mod fork;
        mod interpose;

        const IS_SUPPORTED: bool = true;

        fn run_encoded(seed: u64, simulation: impl FnOnce() -> Vec<u8> + Send) -> Vec<u8> {
            fork::in_child(|| {
                on_new_thread(|| {
                    interpose::seed_this_thread(seed);
                    simulation()
                })
            })
        }
    }
    _ => {
        const IS_SUPPORTED: bool = false;

        fn run_encoded(_: u64, simulation: impl FnOnce() -> Vec<u8> + Send) -> Vec<u8> {
            on_new_thread(simulation)
        }
    }
}

/// Whether the same seed gives the same run on this platform.
pub const IS_EXACT: bool = IS_SUPPORTED;

/// Unoptimised futures of a whole cluster are large.
const STACK_BYTES: usize = 16 << 20;

static WALL_CLOCK_TICKS: AtomicI64 = AtomicI64::new(0);

/// Advances the wall clock of a run by a millisecond. Nodes need that to notice the restart of a
/// service under the same identity key, and to order the events of different publishers.
pub fn tick_wall_clock() {
    WALL_CLOCK_TICKS.fetch_add(1, Ordering::Relaxed);
}

/// Runs `simulation` on a new thread of a forked process, and returns its result.
///
/// The test must start with `test_support::isolate!()`, and must neither start threads nor build a
/// tokio runtime outside of `run`. Whatever `simulation` changes in memory is lost, except for its
/// result.
///
/// # Panics
/// If `simulation` panics, or if the test shares its process with other tests.
pub fn run<T: Serialize + DeserializeOwned>(seed: u64, simulation: impl FnOnce() -> T + Send) -> T {
    assert!(test_support::is_isolated(), "start the test with `isolate!()`");
    let encode = || postcard::to_vec(&simulation()).expect("cannot encode the result");
    postcard::from_bytes(&run_encoded(seed, encode)).expect("cannot decode the result")
}

/// A new thread has no generators yet, which std, `rand` and tokio seed on first use.
fn on_new_thread(work: impl FnOnce() -> Vec<u8> + Send) -> Vec<u8> {
    let name = thread::current().name().unwrap_or("replay").to_owned();
    let builder = thread::Builder::new().name(name).stack_size(STACK_BYTES);
    let result = thread::scope(|scope| builder.spawn_scoped(scope, work).unwrap().join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
