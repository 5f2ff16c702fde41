//! The runtimes on which a scenario runs.

use nebula::testing::Cluster;
use tokio::runtime::{Builder, Runtime};

use super::{Injection, Scenario};
use crate::conditions::{Subject, scripted};
use crate::history::{History, PROVIDERS};
use crate::world::Platform;

impl Scenario {
    pub(super) fn record_on_runtime(&self, injections: &[Injection]) -> Vec<History> {
        if self.has(Subject::Threads) {
            self.on_threads(injections)
        } else {
            self.simulate(injections)
        }
    }

    fn simulate(&self, injections: &[Injection]) -> Vec<History> {
        let mut builder = Builder::new_current_thread();
        builder.max_blocking_threads(1).on_thread_park(scripted::on_idle);
        builder.enable_all().start_paused(true).build().unwrap().block_on(async {
            let cluster = Cluster::new(self.seed);
            cluster.everywhere().delay(self.latency);
            self.record(cluster.into(), injections).await
        })
    }

    fn on_threads(&self, injections: &[Injection]) -> Vec<History> {
        let providers = [(); PROVIDERS].map(|()| multi_threaded(3));
        let handles = providers.iter().map(|it| it.handle().clone()).collect();
        let platform = Platform::loopback(self.seed, handles);
        multi_threaded(2).block_on(Box::pin(self.record(platform, injections)))
    }
}

fn multi_threaded(workers: usize) -> Runtime {
    // Unoptimised futures are large.
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(workers).thread_stack_size(16 << 20).enable_all().build().unwrap()
}
