//! Replica sets, and the additions to multicast calls.

use futures_util::StreamExt as _;
use nebula::call::{QuorumError, RollingError, scatter_each};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use released_93d7a749::{REPLICAS, SECOND, Shelf, StockClient, sorted, topology};
use tokio::time::{Instant, sleep};

/// Starts a replica for each count, and returns a caller that has no topology.
async fn start(cluster: &mut Cluster, counts: &[Option<u32>]) -> TestNode {
    for (name, count) in REPLICAS.into_iter().zip(counts) {
        let replica = cluster.node(name).tag("db").serve(Shelf(*count));
        replica.with(|node| node.topology(topology())).start().await;
    }
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    web
}

#[test]
fn replica_set_is_tried_in_order() {
    run(1, async |mut cluster| {
        let web = start(&mut cluster, &[None, Some(2), Some(3)]).await;
        let stock = StockClient::new(&web);
        assert_eq!(stock.count().among(["db-9", "db-3", "db-2"]).await, Ok(Some(3)));
        assert_eq!(stock.count().among(REPLICAS).failover_if(Option::is_none).await, Ok(Some(2)));
        assert_eq!(stock.count().among(["db-1"]).failover_if(Option::is_none).await, Ok(None));
        assert!(stock.count().among(["db-1", "db-9"]).failover_if(Option::is_none).await.is_err());

        let results = scatter_each(0..3, 2, |&shard| stock.count().among([REPLICAS[shard]]));
        let results = results.map(|(shard, count)| (shard, count.unwrap()));
        let results = sorted(results.collect::<Vec<_>>().await);
        assert_eq!(results, [(0, None), (1, Some(2)), (2, Some(3))]);
    });
}

#[test]
fn results_name_the_declared_replica_that_is_absent() {
    run(1, async |mut cluster| {
        let web = start(&mut cluster, &[Some(7), Some(7)]).await;
        let stock = StockClient::new(&web);
        let replies = stock.count().all().await.unwrap();
        assert!(replies.all_ok() && !replies.is_complete());
        let votes = stock.count().quorum(majority()).await.unwrap();
        let agreement = stock.count().agreed(majority()).await.unwrap();
        let answers = agreement.answers();
        assert_eq!([replies.total(), votes.total(), answers.total()], [3; 3]);
        assert_eq!([replies.missing(), votes.missing(), answers.missing()], [["db-3"]; 3]);
        assert_eq!(stock.count().missing_nodes().await, ["db-3"]);
    });
}

#[test]
fn quorums_are_hedged_or_joint_and_yield_their_stragglers() {
    run(1, async |mut cluster| {
        let web = start(&mut cluster, &[Some(0), Some(0), Some(5)]).await;
        let stock = StockClient::new(&web)
            .with(|options| options.straggler_budget(usize::MAX).deadline_margin(ms(10)));
        let votes = stock.recount().among(REPLICAS).quorum(majority()).await.unwrap();
        let late: Vec<_> = votes.stragglers().collect().await;
        let [entry] = &late[..] else { panic!("{late:?}") };
        assert_eq!((&*entry.node.name, &entry.result), ("db-3", &Ok(Some(5))));

        let slow_first = ["db-3", "db-1", "db-2"];
        let votes = stock.recount().among(slow_first).quorum(majority()).hedge().await.unwrap();
        assert_eq!(sorted(votes.successes().iter().map(|it| &*it.node.name)), ["db-1", "db-2"]);

        let joint = |next| stock.count().among(REPLICAS).quorum(majority()).and_among(next);
        assert!(joint(["db-1", "db-2", "db-8"]).await.is_ok());
        let error = joint(["db-1", "db-8", "db-9"]).await.unwrap_err();
        assert!(matches!(error, QuorumError::Unreachable { .. }), "{error:?}");
    });
}

#[test]
fn rolling_call_pauses_and_stops_on_a_signal() {
    run(1, async |mut cluster| {
        let web = start(&mut cluster, &[None; 3]).await;
        let stock = StockClient::new(&web);
        let rolling = || stock.purge().all().rolling(1).pause(10 * SECOND);
        let started = Instant::now();
        assert!(rolling().await.unwrap().is_complete());
        assert!(started.elapsed() >= 20 * SECOND);
        let Err(RollingError::Stopped(replies)) = rolling().stop_on(sleep(15 * SECOND)).await
        else {
            panic!("the rollout did not stop");
        };
        assert_eq!(replies.ok().count(), 2);
    });
}
