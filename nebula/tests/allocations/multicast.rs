//! A call allocates per call, and not per target or per provider that it skips.

use std::future::poll_fn;
use std::pin::pin;

use nebula::prelude::*;
use nebula::testing::run;
use stats_alloc::Region;

use crate::ALLOCATOR;

#[service(global)]
trait Replica {
    #[api]
    async fn put(&self, value: u64) -> u64;
}

struct Echo;

impl Replica for Echo {
    async fn put(&self, value: u64) -> u64 {
        value
    }
}

/// Counts the allocations in the polls of a call, which leaves out the tasks of all nodes.
async fn allocations(call: impl Future<Output = ()>) -> usize {
    let mut call = pin!(call);
    let mut count = 0;
    poll_fn(|cx| {
        let region = Region::new(ALLOCATOR);
        let polled = call.as_mut().poll(cx);
        count += region.change().allocations;
        polled
    })
    .await;
    count
}

#[test]
fn allocations_of_all_do_not_grow_with_its_targets() {
    test_support::isolate!();
    run(1, async |mut cluster| {
        let caller = cluster.node("caller").start().await;
        let client = ReplicaClient::new(&caller);
        let mut counts = [usize::MAX; 2];
        for (count, names) in counts.iter_mut().zip([["a", "b", "c"], ["d", "e", "f"]]) {
            for name in names {
                cluster.node(name).serve(Echo).start().await;
            }
            cluster.settle().await;
            // The first calls fill the caches.
            for _ in 0..5 {
                let all = async { assert!(client.put(7).all().await.unwrap().is_complete()) };
                *count = allocations(all).await.min(*count);
            }
        }
        assert!(counts[0] == counts[1] && counts[0] <= 16, "{counts:?}");
    });
}

#[test]
fn selector_and_node_id_allocate_no_more_than_a_plain_call() {
    test_support::isolate!();
    run(1, async |mut cluster| {
        let caller = cluster.node("caller").start().await;
        let chosen = cluster.node("chosen").tag("chosen").serve(Echo).start().await;
        for number in 0..5 {
            cluster.node(format!("other-{number}")).serve(Echo).start().await;
        }
        cluster.settle().await;

        let client = ReplicaClient::new(&caller);
        let selecting = client.with(|options| options.on(tag("chosen")));
        let mut counts = [usize::MAX; 3];
        for _ in 0..20 {
            let calls = [
                client.put(7).into_future(),
                selecting.put(7).into_future(),
                client.put(7).to(chosen.id()).into_future(),
            ];
            for (count, call) in counts.iter_mut().zip(calls) {
                *count =
                    allocations(async { assert_eq!(call.await.unwrap(), 7) }).await.min(*count);
            }
        }
        assert!(counts[1] <= counts[0] && counts[2] <= counts[0], "{counts:?}");
    });
}
