//! When a preferred node cannot keep up, calls spill over to other nodes, within the retry budget.

use nebula::nodes::Policy;
use nebula::prelude::*;
use nebula::testing::{ms, run};
use tokio::time::sleep;

use super::fixture::*;

#[test]
fn local_instance_gets_all_calls_while_it_keeps_up_and_spills_the_excess() {
    run(1, async |mut cluster| {
        let (nodes, databases, _web) = start(&mut cluster, 4, Shape::USUAL).await;
        let store = StoreClient::new(&nodes[0]);
        let remote = || databases[1..].iter().map(|it| it.take_calls()).sum::<usize>();
        offer(1, 35.0, 10.0, || query(&store)).await;
        assert_eq!(remote(), 0);
        let calls = offer(2, 100.0, 15.0, || query(&store)).await;
        assert_eq!(calls.success_rate(0.0), 1.0);
        assert!(remote() > 600);
        offer(3, 35.0, 5.0, || query(&store)).await;
        remote();
        offer(4, 35.0, 5.0, || query(&store)).await;
        assert_eq!(remote(), 0, "calls must return to the local instance");
    });
}

#[test]
fn closest_node_spills_its_excess() {
    run(1, async |mut cluster| {
        let (nodes, databases, web) = start(&mut cluster, 3, Shape::USUAL).await;
        for far in &nodes[1..] {
            cluster.link(&web, far).delay(ms(20));
        }
        let store = StoreClient::new(&web).with(|options| options.policy(Policy::Closest));
        for _ in 0..20 {
            assert!(store.ping().all().await.unwrap().is_complete());
        }
        offer(1, 20.0, 5.0, || query(&store)).await;
        assert_eq!(databases[1].take_calls() + databases[2].take_calls(), 0);
        let calls = offer(2, 90.0, 15.0, || query(&store)).await;
        assert_eq!(calls.success_rate(0.0), 1.0);
    });
}

#[test]
fn hot_key_spills_over_only_with_bounded_load() {
    for (policy, nodes_used) in [(Policy::sticky("hot"), 1), (Policy::sticky_bounded("hot"), 3)] {
        run(1, async |mut cluster| {
            let (_nodes, databases, web) = start(&mut cluster, 3, Shape::USUAL).await;
            let store = StoreClient::new(&web).with(|options| options.policy(policy));
            let used = || databases.iter().filter(|it| it.take_calls() > 0).count();
            for _ in 0..10 {
                assert!(query(&store).await);
            }
            assert_eq!(used(), 1);
            offer(1, 100.0, 3.0, || query(&store)).await;
            assert_eq!(used(), nodes_used, "{policy:?}");
        });
    }
}

#[test]
fn without_overload_protection_calls_stay_on_a_failing_local_instance() {
    run(1, async |mut cluster| {
        let (_nodes, _, _web) = start(&mut cluster, 1, Shape::USUAL).await;
        let broken = Database::new(Shape::USUAL);
        broken.set_fault(Some(Fault::Panics));
        let node = cluster.node("app").with(|node| node.overload_protection(false));
        let node = node.serve(broken).start().await;
        cluster.settle().await;
        let store = StoreClient::new(&node);
        assert_eq!(offer(1, 20.0, 5.0, || query(&store)).await.success_rate(0.0), 0.0);
    });
}

#[service(global, max_concurrent = 1, queue = 0)]
trait Single {
    #[api]
    async fn run(&self);
}

struct Busy;

impl Single for Busy {
    async fn run(&self) {
        sleep(ms(2000)).await;
    }
}

#[test]
fn overload_of_one_service_leaves_the_retry_budget_of_another() {
    run(1, async |mut cluster| {
        let (nodes, _, web) = start(&mut cluster, 3, Shape::USUAL).await;
        for node in &nodes {
            node.serve(Busy).await.unwrap();
        }
        cluster.settle().await;
        let (single, store) = (SingleClient::new(&web), StoreClient::new(&web));
        let overload = offer(1, 200.0, 6.0, || {
            let single = single.clone();
            async move { single.run().await.is_ok() }
        });
        let reads = offer(2, 60.0, 6.0, || {
            let store = store.clone();
            async move { store.read().await.is_ok() }
        });
        let crash = async {
            sleep(ms(4500)).await;
            cluster.kill(&nodes[0]);
        };
        let (_, reads, ()) = tokio::join!(overload, reads, crash);
        assert_eq!(reads.success_rate(0.0), 1.0);
    });
}

#[test]
fn successful_failover_does_not_drain_the_retry_budget() {
    struct Instant;
    impl Single for Instant {
        async fn run(&self) {}
    }

    run(1, async |mut cluster| {
        let full = cluster.node("full").serve(Busy).start().await;
        let _idle = cluster.node("idle").serve(Instant).start().await;
        cluster.settle().await;
        let single = SingleClient::new(&full);
        // A sticky call always tries its key's node first, even if that node keeps rejecting calls.
        let mut key = 0;
        while single.run().policy(Policy::sticky(key)).reply().await.unwrap().node.id != full.id() {
            key += 1;
        }
        single.run().to(full.id()).cast().await.unwrap();
        for _ in 0..15 {
            for _ in 0..100 {
                single.run().policy(Policy::sticky(key)).await.unwrap();
            }
            // Rejected while the instance is still occupied.
            let _ = single.run().to(full.id()).cast().await;
        }
    });
}
