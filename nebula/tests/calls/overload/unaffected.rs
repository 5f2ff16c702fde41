//! Workloads that resemble overload but must not be throttled by the adaptive limit.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::prelude::*;
use nebula::testing::{Cluster, ms, run};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Barrier;
use tokio::time::sleep;

use super::fixture::*;

#[service(global)]
trait Work {
    #[api]
    async fn wait(&self, time: Duration);
    /// Returns when 200 calls have arrived.
    #[api]
    async fn meet(&self);
    #[api]
    async fn recurse(&self, depth: u8, time: Duration) -> bool;
}

struct Worker {
    barrier: Barrier,
    client: OnceLock<WorkClient>,
}

impl Work for Worker {
    async fn wait(&self, time: Duration) {
        sleep(time).await;
    }

    async fn meet(&self) {
        self.barrier.wait().await;
    }

    async fn recurse(&self, depth: u8, time: Duration) -> bool {
        sleep(time).await;
        depth == 0 || self.client.get().unwrap().recurse(depth - 1, time).await.unwrap_or(false)
    }
}

async fn worker(cluster: &mut Cluster) -> WorkClient {
    let worker = Arc::new(Worker { barrier: Barrier::new(200), client: OnceLock::new() });
    let node = cluster.node("worker").serve(worker.clone()).start().await;
    worker.client.get_or_init(|| WorkClient::new(&node)).clone()
}

/// Returns whether the call took no longer than its handler, or timed out because the handler is
/// slower than the timeout.
fn is_undisturbed(work: &WorkClient, time: Duration) -> impl Future<Output = bool> + use<> {
    let work = work.clone();
    async move {
        let began = tokio::time::Instant::now();
        match work.wait(time).await {
            Ok(()) => began.elapsed() <= time + ms(5),
            Err(error) => time >= ms(4995) && matches!(error, CallError::Deadline(_)),
        }
    }
}

#[test]
fn burst_that_fits_its_deadlines_succeeds() {
    run(1, async |mut cluster| {
        let (_nodes, _, web) = start(&mut cluster, 1, Shape::USUAL).await;
        let store = StoreClient::new(&web);
        for _ in 0..3 {
            assert!(join_all((0..240).map(|_| query(&store))).await.into_iter().all(|ok| ok));
        }
    });
}

#[test]
fn thousand_long_polls_of_which_many_time_out_are_never_delayed() {
    run(1, async |mut cluster| {
        let work = worker(&mut cluster).await;
        let poller = async |seed| {
            let mut rng = StdRng::seed_from_u64(seed);
            for _ in 0..10 {
                assert!(is_undisturbed(&work, ms(rng.random_range(0..12_000))).await);
            }
        };
        join_all((0..1000).map(|seed| Box::pin(poller(seed)))).await;
    });
}

#[test]
fn handlers_that_wait_for_each_other_succeed_after_some_timed_out() {
    run(1, async |mut cluster| {
        let work = worker(&mut cluster).await;
        for _ in 0..3 {
            let late = join_all((0..20).map(|_| work.wait(ms(9000)).into_future()));
            let met = join_all((0..200).map(|_| work.meet().into_future()));
            let (late, met) = tokio::join!(late, met);
            assert!(late.iter().all(Result::is_err) && met.iter().all(Result::is_ok));
        }
    });
}

#[test]
fn recursive_calls_succeed_beside_some_that_time_out() {
    run(1, async |mut cluster| {
        let work = worker(&mut cluster).await;
        let call = |time| {
            let work = work.clone();
            async move { work.recurse(8, time).await.unwrap_or(false) }
        };
        let (calls, _) = tokio::join!(
            offer(1, 30.0, 40.0, || call(ms(100))),
            offer(2, 1.0, 40.0, || call(ms(900)))
        );
        assert_eq!(calls.success_rate(0.0), 1.0);
    });
}

#[test]
fn latencies_from_a_millisecond_to_three_seconds_are_not_limited() {
    run(1, async |mut cluster| {
        let (work, rng) =
            (worker(&mut cluster).await, std::sync::Mutex::new(StdRng::seed_from_u64(1)));
        let time = || ms(3000_f64.powf(rng.lock().unwrap().random()) as u64);
        let calls = offer(1, 200.0, 30.0, || is_undisturbed(&work, time())).await;
        assert_eq!(calls.success_rate(0.0), 1.0);
    });
}

#[test]
fn dependency_that_becomes_slower_without_saturation_is_not_limited() {
    run(1, async |mut cluster| {
        let work = worker(&mut cluster).await;
        for (seed, millis) in [(1, 20), (2, 4000)] {
            let calls = offer(seed, 100.0, 30.0, || is_undisturbed(&work, ms(millis))).await;
            assert_eq!(calls.success_rate(0.0), 1.0);
        }
    });
}
