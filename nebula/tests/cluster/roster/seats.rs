//! A replica count is a number of seats, however many names come and go.

use nebula::testing::run;
use tokio::time::sleep;

use super::*;

fn three(node: NodeBuilder) -> NodeBuilder {
    node.replicas(3)
}

/// Starts replicas under new names, each of which crashes after `lifetime`.
async fn crash_loop(cluster: &mut Cluster, lifetime: Duration, pause: Duration) {
    for attempt in 0..6 {
        let pod = cluster.node(format!("pod-{attempt}")).tag("store").with(three).serve(Empty);
        let pod = pod.start().await;
        sleep(lifetime).await;
        cluster.kill(&pod);
        sleep(pause).await;
    }
    sleep(20 * SECOND).await;
}

#[test]
fn crash_loop_under_new_names_costs_one_seat() {
    for lifetime in [2, 12, 40] {
        run(1, async |mut cluster| {
            let healthy = start_replicas(&mut cluster, &["a", "b"], three).await;
            let crashes = crash_loop(&mut cluster, lifetime * SECOND, 15 * SECOND);
            assert_writes_succeed_during(&healthy[0], crashes).await;
            assert_all_callers_get(&mut cluster, &healthy[0], Ok((2, 3)), &["pod-5"]).await;
        });
    }
}

#[test]
fn crash_loop_faster_than_the_failure_detector_leaves_one_lost_member() {
    run(1, async |mut cluster| {
        let healthy = start_replicas(&mut cluster, &["a", "b"], three).await;
        crash_loop(&mut cluster, 4 * SECOND, Duration::ZERO).await;
        assert_eq!(majority_of(&healthy[0]).await, Ok((2, 3)));
    });
}

#[test]
fn surge_replica_in_a_crash_loop_fails_no_write() {
    run(1, async |mut cluster| {
        let healthy = start_replicas(&mut cluster, &["a", "b", "c"], three).await;
        sleep(10 * SECOND).await;
        // A crashed pod counts until it is declared dead, and three of them would block a majority.
        let crashes = crash_loop(&mut cluster, 7 * SECOND, Duration::ZERO);
        assert_writes_succeed_during(&healthy[0], crashes).await;
        assert_all_callers_get(&mut cluster, &healthy[0], Ok((2, 3)), &[]).await;
    });
}

#[test]
fn surge_replica_and_its_side_of_a_partition_count_all_members() {
    for (age, surge_after) in [(0, 0), (0, 10), (5, 10), (60, 10)] {
        run(1, async |mut cluster| {
            let old = start_replicas(&mut cluster, &["a", "b", "c"], three).await;
            sleep(surge_after * SECOND).await;
            let new = start_replicas(&mut cluster, &["d"], three).await;
            sleep(age * SECOND).await;
            cluster.partition(&[&old[0], &new[0]], &[&old[1], &old[2]]);
            sleep(60 * SECOND).await;
            for caller in [&old[0], &new[0]] {
                let error = StoreClient::new(caller).put().quorum(majority()).await.unwrap_err();
                assert!(error.to_string().contains("counts 4 members"), "{error}");
            }
        });
    }
}

#[test]
fn late_news_of_a_loss_does_not_undo_a_replacement() {
    run(1, async |mut cluster| {
        let nodes = start_replicas(&mut cluster, &["a", "b", "c"], three).await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        cluster.partition(&[&nodes[2], &web], &[&nodes[0], &nodes[1]]);
        let next_machine = (std::net::Ipv4Addr::new(10, 0, 0, 5), web.local_addr().port()).into();
        for far in [&nodes[2], &web] {
            cluster.network().partition(far.local_addr(), next_machine);
        }
        sleep(10 * SECOND).await;
        let new = cluster.node("d").tag("store").with(three).serve(Empty).start().await;
        assert_eq!(new.local_addr(), next_machine);
        sleep(70 * SECOND).await;
        nodes[1..].iter().for_each(|node| cluster.kill(node));
        sleep(15 * SECOND).await;
        cluster.heal();
        assert_writes_succeed_during(&nodes[0], sleep(60 * SECOND)).await;
        assert_eq!(majority_of(&web).await, Ok((2, 3)));
    });
}
