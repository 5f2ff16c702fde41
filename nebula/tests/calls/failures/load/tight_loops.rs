//! Calls made in a tight loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use nebula::prelude::*;
use nebula::stream::{self, StreamExt as _};
use nebula::testing::Cluster;

#[service(global)]
trait Clock {
    #[api(idempotent, no_wait)]
    async fn now(&self) -> u64;
    /// Whether another task has run before the last tick.
    #[api]
    async fn count(&self, ticks: Incoming<u64>) -> bool;
}

struct Wall;

impl Clock for Wall {
    async fn now(&self) -> u64 {
        7
    }

    async fn count(&self, mut ticks: Incoming<u64>) -> bool {
        let other = tokio::spawn(async {});
        while ticks.next().await.is_some() && !other.is_finished() {}
        other.is_finished()
    }
}

/// Repeats a call until another task of the same thread has run.
async fn repeat(kind: &str, call: impl AsyncFn()) {
    let has_run = Arc::<AtomicBool>::default();
    let other = Arc::clone(&has_run);
    tokio::spawn(async move { other.store(true, SeqCst) });
    for _ in 0..100_000 {
        if has_run.load(SeqCst) {
            return;
        }
        call().await;
    }
    panic!("`{kind}` in a tight loop starves other tasks");
}

#[tokio::test(start_paused = true)]
async fn other_tasks_run_while_a_call_is_repeated_without_a_pause() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("alone").start().await;
    let clock = ClockClient::new(&node);
    repeat("one", async || drop(clock.now().await.unwrap_err())).await;
    repeat("all", async || drop(clock.now().all().await.unwrap_err())).await;
    repeat("first", async || drop(clock.now().first().await.unwrap_err())).await;
    repeat("quorum", async || drop(clock.now().quorum(majority()).await.unwrap_err())).await;
    repeat("cast", async || drop(clock.now().cast().await.unwrap_err())).await;
    repeat("all as a stream", async || drop(clock.now().all().stream().next().await)).await;
    let local = ClockClient::local(Wall);
    repeat("a call that succeeds", async || assert_eq!(local.now().await, Ok(7))).await;
}

#[tokio::test]
async fn other_tasks_run_while_a_handler_reads_a_source_that_is_always_ready() {
    assert_eq!(ClockClient::local(Wall).count(stream::iter(0..100_000)).await, Ok(true));
}

#[tokio::test]
#[should_panic = "polled after completion"]
async fn call_panics_when_polled_after_completion() {
    let clock = ClockClient::local(Wall);
    let mut call = clock.now().into_future();
    assert_eq!((&mut call).await, Ok(7));
    let _ = futures_util::FutureExt::now_or_never(call);
}

#[tokio::test(start_paused = true)]
async fn report_has_a_cast_that_fails_before_it_begins() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("alone").start().await;
    cluster.settle().await;
    let clock = ClockClient::new(&node);
    clock.now().cast().await.unwrap_err();
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    clock.now().timeout(std::time::Duration::ZERO).cast().await.unwrap_err();
    assert_eq!(node.cluster().report(node.id()).await.unwrap().failed_calls.len(), 2);
}
