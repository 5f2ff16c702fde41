//! The life cycle of a member, as callers see it that joined before and after each change.

use nebula::Service;
use nebula::testing::run;
use tokio::time::sleep;

use super::*;

const ABC: [&str; 3] = ["a", "b", "c"];

#[test]
fn drained_and_paused_members_count() {
    run(1, async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &ABC[..2], |it| it.replicas(3)).await;
        let web = cluster.node("web").start().await;
        let c = cluster.node("c").with(|it| it.replicas(3)).start().await;
        let service = c.serve(Service::new(Empty)).await.unwrap();
        service.pause("maintenance").await.unwrap();
        web.cluster().drain(nodes[1].id(), SECOND).await.unwrap();
        cluster.settle().await;
        assert_all_callers_get(&mut cluster, &web, Err((1, 2)), &["b", "c"]).await;

        web.cluster().resume(nodes[1].id()).await.unwrap();
        cluster.kill(&c);
        cluster.settle().await;
        assert_all_callers_get(&mut cluster, &web, Ok((2, 3)), &["c"]).await;
    });
}

#[test]
fn lost_members_count_until_they_are_forgotten() {
    run(2, async |mut cluster| {
        // The survivor does not fill the count, so it replaces no lost member.
        let names = ["a", "b", "c", "d", "e"];
        let nodes = start_replicas(&mut cluster, &names, |it| it.replicas(2)).await;
        nodes[1..].iter().for_each(|node| cluster.kill(node));
        cluster.settle().await;
        assert_all_callers_get(&mut cluster, &nodes[0], Err((1, 3)), &["b", "c", "d", "e"]).await;

        for name in ["c", "d", "e"] {
            assert!(nodes[0].cluster().forget(name).await);
        }
        assert_all_callers_get(&mut cluster, &nodes[0], Err((1, 2)), &["b"]).await;
        cluster.restart(&nodes[1]).await;
        cluster.settle().await;
        assert_all_callers_get(&mut cluster, &nodes[0], Ok((2, 2)), &[]).await;
    });
}

#[test]
fn caller_that_joins_through_a_new_member_counts_the_lost_ones() {
    run(10, async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &ABC, |it| it.replicas(3)).await;
        nodes[1..].iter().for_each(|node| cluster.kill(node));
        cluster.settle().await;
        let new = cluster.node("d").with(|it| it.replicas(3)).serve(Empty).start().await;
        let seed = new.local_addr().to_string();
        let caller = cluster.node("web").with(|it| it.hidden(true).seed(seed));
        let caller = caller.start().await;
        assert_eq!(majority_of(&caller).await, Err((2, 3)));
    });
}

#[test]
fn member_that_leaves_stops_counting_down_to_the_replica_count() {
    for (count, expected) in [(1, Ok((1, 1))), (3, Err((1, 2)))] {
        run(3, async |mut cluster| {
            let nodes = start_replicas(&mut cluster, &ABC, |it| it.replicas(count)).await;
            for node in &nodes[1..] {
                cluster.shutdown(node).await.unwrap();
            }
            cluster.settle().await;
            let missing = if count > 1 { &ABC[1..] } else { &[] };
            assert_all_callers_get(&mut cluster, &nodes[0], expected, missing).await;
            let replies = StoreClient::new(&nodes[0]).put().all().await.unwrap();
            assert_eq!(replies.is_complete(), count == 1);
        });
    }
}

#[test]
fn count_holds_for_a_side_that_has_never_seen_the_other() {
    run(4, async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &ABC[..1], |it| it.replicas(3)).await;
        assert_eq!(majority_of(&nodes[0]).await, Err((1, 2)));
        start_replicas(&mut cluster, &ABC[1..2], |it| it.replicas(3)).await;
        assert_eq!(majority_of(&nodes[0]).await, Ok((2, 3)));
    });
}

#[test]
fn minority_does_not_replace_the_members_beyond_a_partition() {
    run(5, async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &ABC, |it| it.replicas(3)).await;
        cluster.partition(&[&nodes[0]], &[&nodes[1], &nodes[2]]);
        sleep(120 * SECOND).await;
        assert_eq!(majority_of(&nodes[0]).await, Err((1, 2)));
        assert_eq!(majority_of(&nodes[1]).await, Ok((2, 3)));
    });
}

#[test]
fn pods_that_return_under_new_names_replace_the_lost_ones() {
    run(6, async |mut cluster| {
        let web = cluster.node("web").start().await;
        let old = start_replicas(&mut cluster, &ABC, |it| it.replicas(3)).await;
        old.iter().for_each(|node| cluster.kill(node));
        start_replicas(&mut cluster, &["d", "e", "f"], |it| it.replicas(3)).await;
        assert_eq!(majority_of(&web).await, Err((3, 4)));
        sleep(15 * SECOND).await;
        assert_all_callers_get(&mut cluster, &web, Ok((2, 3)), &[]).await;
    });
}

mod previous {
    use nebula::prelude::*;

    #[service(global)]
    pub(super) trait Store {
        #[api(idempotent)]
        async fn get(&self) -> Option<u64>;
    }

    pub(super) struct Empty;

    impl Store for Empty {
        async fn get(&self) -> Option<u64> {
            None
        }
    }
}

#[test]
fn members_without_the_method_count() {
    run(7, async |mut cluster| {
        for name in &ABC[1..] {
            cluster.node(*name).serve(previous::Empty).start().await;
        }
        let nodes = start_replicas(&mut cluster, &ABC[..1], |it| it.replicas(1)).await;
        assert_all_callers_get(&mut cluster, &nodes[0], Err((1, 2)), &["b", "c"]).await;
    });
}

#[test]
fn lookup_does_not_return_none_while_a_member_is_absent() {
    run(8, async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &ABC, |it| it).await;
        let store = StoreClient::new(&nodes[0]);
        assert_eq!(store.get().failover_if(Option::is_none).await.unwrap(), None);
        let seed = nodes[0].local_addr().to_string();
        let new = cluster.node("new").with(|it| it.hidden(true).seed(seed)).start().await;
        assert_eq!(StoreClient::new(&new).get().failover_if(Option::is_none).await.unwrap(), None);
        cluster.shutdown(&new).await.unwrap();

        cluster.kill(&nodes[2]);
        cluster.settle().await;
        store.get().failover_if(Option::is_none).await.unwrap_err();
        store.get().on(sel!(@a | @c)).failover_if(Option::is_none).await.unwrap_err();
        assert_eq!(store.get().on(sel!(@a | @b)).failover_if(Option::is_none).await.unwrap(), None);
    });
}

#[test]
fn rolling_call_with_a_rejected_value_is_not_complete() {
    run(9, async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &ABC, |it| it).await;
        let store = StoreClient::new(&nodes[0]);
        let rolling = || store.get().all().rolling(1).max_failures(3);
        assert!(rolling().success(Option::is_none).await.unwrap().is_complete());
        assert!(!rolling().success(Option::is_some).await.unwrap().is_complete());
    });
}
