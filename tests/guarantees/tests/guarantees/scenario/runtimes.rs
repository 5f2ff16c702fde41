//! The runtimes on which a scenario runs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nebula::testing::{Cluster, ms};
use tokio::runtime::{Builder, Runtime};

use super::{Scenario, Step};
use crate::conditions::{Subject, scripted};
use crate::history::{DETECTION_TIME, Fault, FaultKind, History, PROVIDERS};
use crate::world::Platform;

/// Nodes suspect each other after twice this time.
const MAX_SCHEDULING_DELAY: Duration = ms(250);

impl Scenario {
    pub(super) fn record_on_runtime(&self, steps: &[Step]) -> Vec<History> {
        if self.has(Subject::Threads) { self.on_threads(steps) } else { self.simulate(steps) }
    }

    fn simulate(&self, steps: &[Step]) -> Vec<History> {
        let mut builder = Builder::new_current_thread();
        builder.max_blocking_threads(1).on_thread_park(scripted::on_idle);
        builder.enable_all().start_paused(true).build().unwrap().block_on(async {
            let cluster = Cluster::new(self.seed);
            cluster.everywhere().delay(self.latency);
            self.record(cluster.into(), steps).await
        })
    }

    /// If the machine freezes the process, that is a fault of the requests that it touches.
    fn on_threads(&self, steps: &[Step]) -> Vec<History> {
        let (providers, others) = (multi_threaded(4), multi_threaded(2));
        let platform = Platform::loopback(self.seed, providers.handle().clone());
        let is_done = AtomicBool::new(false);
        let (histories, freezes) = thread::scope(|scope| {
            let freezes = scope.spawn(|| watch_for_freezes(&is_done));
            let run = scope.spawn(|| others.block_on(self.record(platform, steps))).join();
            is_done.store(true, Ordering::Relaxed);
            (run, freezes.join().unwrap())
        });
        let mut histories = histories.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        freezes.iter().for_each(|fault| print!("the process was frozen: {fault}"));
        histories.iter_mut().for_each(|history| history.faults.extend_from_slice(&freezes));
        histories
    }
}

fn multi_threaded(workers: usize) -> Runtime {
    // Unoptimised futures are large.
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(workers).thread_stack_size(16 << 20).enable_all().build().unwrap()
}

fn watch_for_freezes(is_done: &AtomicBool) -> Vec<Fault> {
    let began = Instant::now();
    let mut freezes = Vec::new();
    while !is_done.load(Ordering::Relaxed) {
        let from = began.elapsed();
        thread::sleep(ms(10));
        let until = began.elapsed();
        if until - from > MAX_SCHEDULING_DELAY {
            let fault = Fault::new(FaultKind::Partition, (0..PROVIDERS).collect(), from);
            freezes.push(Fault {
                ended: Some(until),
                overcome: Some(until + DETECTION_TIME),
                ..fault
            });
        }
    }
    freezes
}
