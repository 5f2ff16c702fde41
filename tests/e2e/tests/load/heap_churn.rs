//! Nodes that leave and rejoin leak no memory on the other nodes. Uses an in-memory network and a
//! paused clock.

use std::time::Duration;

use nebula::testing::{Cluster, TestNode};
use tokio::time::sleep;

use crate::shop::{ShopClient, ShopHandler};

use crate::HEAP;

/// The number of leave/rejoin cycles before the heap is measured.
const TIMES: usize = 4;
/// Longer than the retention of a dead node's connection and record. Tombstones last ten minutes,
/// and foca's entries for nodes that left permanently last a day; both are small.
const RETENTION_TIME: Duration = Duration::from_secs(90);
/// The normal variation of the heap, since nodes exchange messages all the time. A leaked
/// connection takes 30 KiB.
const NOISE: isize = 4 << 10;

/// Returns the number of bytes in use. A reallocation counts as an allocation or a deallocation of
/// the difference in size.
pub(crate) fn in_use() -> isize {
    let stats = HEAP.stats();
    stats.bytes_allocated as isize - stats.bytes_deallocated as isize
}

/// Returns the heap growth in bytes after a node has left and rejoined `TIMES` times, following a
/// warm-up.
async fn heap_growth(
    go: &mut TestNode,
    client: &TestNode,
    mut again: impl AsyncFnMut(&TestNode) -> TestNode,
) -> isize {
    let mut growth = 0;
    for _ in 0..2 {
        let before = in_use();
        for _ in 0..TIMES {
            *go = again(go).await;
            let shop = ShopClient::new(client);
            assert_eq!(shop.look(4, Duration::ZERO).to(go.id()).await, Ok(8));
        }
        sleep(RETENTION_TIME).await;
        growth = in_use() - before;
    }
    growth
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nodes_that_leave_and_return_leave_no_memory_behind() {
    test_support::isolate!();
    let mut cluster = Cluster::new(1);
    let client = cluster.node("client").start().await;
    let _stay = cluster.node("stay").serve(ShopHandler::default()).start().await;
    let mut go = cluster.node("go").serve(ShopHandler::default()).start().await;
    cluster.settle().await;
    let cluster = &cluster;

    let mut times = 0;
    let back = heap_growth(&mut go, &client, async |go| {
        times += 1;
        if times % 2 == 0 {
            cluster.shutdown(go).await.expect("no call should be in flight");
        }
        // `restart` kills the node first if it is still running.
        let back = cluster.restart(go).await;
        cluster.settle().await;
        back
    });
    let back = back.await;
    let others = heap_growth(&mut go, &client, async |go| {
        let back = cluster.restart_as_new(go).await;
        cluster.settle().await;
        back
    });
    let others = others.await;
    println!(
        "heap growth: {back} bytes after {TIMES} crashes and departures, {others} after as many \
         crashes of nodes that never restart"
    );
    assert!(back < NOISE, "{back}");
    // For a day, the two remaining nodes keep an identity, a number and a timer for each departed
    // node.
    assert!(others < NOISE + 1024 * TIMES as isize, "{others}");
}
