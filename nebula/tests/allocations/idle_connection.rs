//! Measures what a declared stream limit costs a connection that has no streams.

use std::time::Duration;

use nebula::prelude::*;
use nebula::stream;
use nebula::testing::Cluster;
use stats_alloc::Region;
use tokio::time::sleep;

use crate::ALLOCATOR;

const PAUSE: Duration = Duration::from_secs(20);

#[service(global)]
trait Feeds {
    #[api(max_concurrent = 100)]
    async fn narrow(&self) -> impl Stream<Item = u8>;
    #[api(max_concurrent = 10_000)]
    async fn wide(&self) -> impl Stream<Item = u8>;
}

struct Source;

impl Feeds for Source {
    async fn narrow(&self) -> impl Stream<Item = u8> {
        stream::pending()
    }

    async fn wide(&self) -> impl Stream<Item = u8> {
        stream::pending()
    }
}

/// The heap of two idle nodes in bytes, after the client has been used.
async fn idle_heap(use_client: impl AsyncFnOnce(FeedsClient)) -> isize {
    // The previous cluster's tasks exit.
    sleep(3 * PAUSE).await;
    let region = Region::new(ALLOCATOR);
    let mut cluster = Cluster::new(1);
    let _server = cluster.node("server").serve(Source).start().await;
    let client = cluster.node("client").start().await;
    cluster.settle().await;
    use_client(FeedsClient::new(&client)).await;
    sleep(PAUSE).await;
    region.change().bytes_allocated as isize - region.change().bytes_deallocated as isize
}

#[tokio::test(start_paused = true)]
async fn idle_connection_does_not_pay_for_a_declared_stream_limit() {
    test_support::isolate!();
    let use_narrow = async |feeds: FeedsClient| drop(feeds.narrow().await.unwrap());
    // The first cluster also initializes process-wide state.
    idle_heap(use_narrow).await;
    let narrow = idle_heap(use_narrow).await;
    let wide = idle_heap(async |feeds| drop(feeds.wide().await.unwrap())).await;
    println!("heap: {narrow} B with a limit of 100, {wide} B with 10,000");
    // QUIC would reserve about 100 bytes for each stream that it permits.
    assert!(wide < narrow + 10_000);
}
