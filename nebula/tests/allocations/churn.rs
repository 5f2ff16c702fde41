//! The memory of a node that outlives many short-lived providers.

use std::time::Duration;

use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use tokio::time::sleep;

use crate::ALLOCATOR;

#[service(global)]
trait Worker {
    #[api(idempotent)]
    async fn ping(&self);
}

struct Pod;

impl Worker for Pod {
    async fn ping(&self) {}
}

/// The bytes that are freed when the node stops. The simulation itself grows with each machine.
async fn memory_of(cluster: &Cluster, node: TestNode) -> usize {
    let in_use = || ALLOCATOR.stats().bytes_allocated - ALLOCATOR.stats().bytes_deallocated;
    let before = in_use();
    cluster.kill(&node);
    drop(node);
    sleep(Duration::from_secs(1)).await;
    before.saturating_sub(in_use())
}

#[tokio::test(start_paused = true)]
#[ignore = "nightly: starts 20,000 nodes"]
async fn nightly_roster_is_right_and_flat_after_many_short_lived_names() {
    test_support::isolate!();
    let mut cluster = Cluster::new(1);
    let observers = [cluster.node("early").start().await, cluster.node("late").start().await];
    let mut started = 0;
    let mut sizes = Vec::new();
    for (observer, names) in observers.into_iter().zip([4000, 20_000]) {
        while started < names {
            started += 1;
            let pod = cluster.node(format!("pod-{started}")).serve(Pod).start().await;
            sleep(Duration::from_millis(200)).await;
            cluster.shutdown(&pod).await.unwrap();
        }
        let mut pods = Vec::new();
        for name in ["a", "b", "c"] {
            pods.push(cluster.node(format!("{name}-{names}")).serve(Pod).start().await);
        }
        cluster.settle().await;
        cluster.kill(&pods[2]);
        cluster.settle().await;
        let votes = WorkerClient::new(&observer).ping().quorum(majority()).await.unwrap();
        assert_eq!((votes.total(), votes.missing()), (3, &[pods[2].name().to_owned()][..]));

        assert!(observer.cluster().forget(pods[2].name()).await);
        for pod in &pods[..2] {
            cluster.shutdown(pod).await.unwrap();
        }
        sleep(Duration::from_secs(60)).await;
        drop(votes);
        sizes.push(memory_of(&cluster, observer).await);
    }
    println!("bytes after 4,000 and 20,000 names: {sizes:?}");
    assert!(sizes[0] > 100_000 && sizes[1] < sizes[0] * 5 / 4, "{sizes:?}");
}
