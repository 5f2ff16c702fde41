//! The memory and the throughput of quorum writes beside a replica that does not reply.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use nebula::prelude::*;
use nebula::testing::{Cluster, ms, run};
use tokio::time::{Instant, sleep};

use crate::ALLOCATOR;

const MIB: usize = 1 << 20;

#[service(global, timeout = "5m")]
trait Blocks {
    #[api(idempotent)]
    async fn put(&self, block: Bytes);
}

struct Disk(Arc<AtomicBool>);

impl Blocks for Disk {
    async fn put(&self, block: Bytes) {
        // All nodes share the heap, and only the writer's part is of interest.
        drop(block);
        sleep(ms(if self.0.load(SeqCst) { 3_600_000 } else { 5 })).await;
    }
}

/// Returns the peak of the heap in MiB, and the virtual time per block.
async fn write(client: &BlocksClient, blocks: u32) -> (usize, Duration) {
    let began = Instant::now();
    let mut peak = 0;
    for _ in 0..blocks {
        client.put(vec![7; MIB].into()).quorum(majority()).await.unwrap();
        let heap = ALLOCATOR.stats();
        peak = peak.max(heap.bytes_allocated - heap.bytes_deallocated);
    }
    (peak / MIB, began.elapsed() / blocks)
}

async fn check(mut cluster: Cluster, blocks: u32, is_frozen: bool) {
    let hangs = Arc::new(AtomicBool::new(false));
    for name in ["a", "b"] {
        cluster.node(name).with(|node| node.replicas(3)).serve(Disk(Arc::default())).start().await;
    }
    let bad = cluster
        .node("c")
        .with(|node| node.replicas(3))
        .serve(Disk(Arc::clone(&hangs)))
        .start()
        .await;
    let writer = cluster.node("writer").start().await;
    cluster.settle().await;
    let client = BlocksClient::new(&writer);
    write(&client, 3).await;
    let (baseline, usual) = write(&client, 8).await;
    if is_frozen {
        cluster.pause(&bad);
    } else {
        hangs.store(true, SeqCst);
    }
    let (peak, time) = write(&client, blocks).await;
    println!("frozen: {is_frozen}; {baseline} to {peak} MiB; {usual:?} to {time:?} per block");
    assert!(peak <= baseline + 64 && time * 9 <= usual * 10);
    if blocks > 100 && !is_frozen {
        let unlimited = client.with(|options| options.straggler_budget(usize::MAX));
        let (peak, time) = write(&unlimited, 100).await;
        println!("100 more without a budget: {peak} MiB; {time:?} per block");
        assert!(peak > baseline + 100);
    }
}

#[test]
fn writer_keeps_its_memory_and_throughput_beside_a_hung_replica() {
    test_support::isolate!();
    run(1, async |cluster| check(cluster, 80, false).await);
}

#[test]
#[ignore = "slow"]
fn nightly_writer_keeps_its_memory_and_throughput_beside_a_hung_or_frozen_replica() {
    test_support::isolate!();
    for is_frozen in [false, true] {
        run(1, async |cluster| check(cluster, 200, is_frozen).await);
    }
}
