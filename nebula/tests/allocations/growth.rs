//! Measures the marginal cost of one more node, service or entry when there are already many.

use nebula::prelude::*;
use nebula::shared::{Key, Presence};
use nebula::testing::Cluster;
use stats_alloc::Region;

use crate::ALLOCATOR;

/// Returns the minimum allocation count over several runs, because other threads can only inflate
/// the count.
fn allocations(mut work: impl FnMut()) -> usize {
    let count = |_| {
        let region = Region::new(ALLOCATOR);
        work();
        region.change().allocations
    };
    (0..10).map(count).min().unwrap()
}

#[tokio::test(start_paused = true)]
async fn node_dials_some_of_many_seeds_and_knows_all() {
    test_support::isolate!();
    let mut cluster = Cluster::new(1);
    for number in 0..24 {
        cluster.node(format!("n{number}")).start().await;
    }
    cluster.settle().await;
    let last = cluster.node("last").start().await;
    // Gossip also opens connections while the first ones are still being established.
    assert!(last.mesh().connections() < 24, "{}", last.mesh().connections());
    cluster.settle().await;
    assert_eq!(last.nodes().len(), 25);
}

#[tokio::test(start_paused = true)]
async fn node_joins_through_the_last_of_many_seeds_if_the_others_are_unresponsive() {
    test_support::isolate!();
    let mut cluster = Cluster::new(2);
    let first = cluster.node("first").start().await;
    let silent = (100..140).map(|host| format!("10.0.0.{host}:7000"));
    let with_seeds = |node| silent.fold(node, nebula::NodeBuilder::seed);
    let began = tokio::time::Instant::now();
    let second = cluster.node("second").with(with_seeds).start().await;
    assert!(second.mesh().view().node(&first.id()).is_some());
    assert!(began.elapsed().as_millis() < 500, "{:?}", began.elapsed());
}

/// A no-op service.
#[service(global)]
pub(crate) trait Idle {
    /// Does nothing.
    #[api]
    async fn ping(&self);
}

struct Nothing;

impl Idle for Nothing {
    async fn ping(&self) {}
}

#[tokio::test(start_paused = true)]
async fn change_of_a_service_that_is_not_advertised_copies_no_other_service() {
    test_support::isolate!();
    const SERVICES: usize = 200;
    let node = Cluster::new(3).node("a").start().await;
    for number in 0..SERVICES {
        node.serve(nebula::Service::new(Nothing).name(format!("s{number}"))).await.unwrap();
    }
    let count = allocations(|| node.mesh().set_advertised("s0", false).unwrap());
    assert!(count < SERVICES, "{count}");
}

#[tokio::test(start_paused = true)]
async fn queries_about_a_key_do_not_read_all_its_entries() {
    test_support::isolate!();
    const ROOM: Key<Presence<String, String>> = Key::new("room");
    let room = Cluster::new(4).node("a").start().await.shared(ROOM);
    let visit = || room.track("lobby", "ada".to_owned()).unwrap();
    let _visitors: Vec<_> = (0..10_000).map(|_| visit()).collect();
    let bytes = |_| {
        let region = Region::new(ALLOCATOR);
        let _visitor = visit();
        assert_eq!((room.contains("lobby"), room.len(), room.nodes("lobby").len()), (true, 1, 1));
        region.change().bytes_allocated
    };
    let bytes = (0..10).map(bytes).min().unwrap();
    assert!(bytes < 10_000, "{bytes}");
}
