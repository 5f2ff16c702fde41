//! `filter` with the other steps of routing.

use std::assert_matches;

use nebula::Score;
use nebula::nodes::NodeInfo;
use nebula::prelude::*;
use nebula::testing::{ms, run};
use tokio::time::sleep;

use super::fixture::*;

fn is_even(node: &NodeInfo) -> bool {
    node.name().ends_with(['0', '2', '4'])
}

/// Makes 40 calls, and returns the numbers of the nodes that got any.
async fn called<F: IntoFuture<Output = Result<u64, CallError<String>>>>(
    fleet: &Fleet,
    call: impl Fn() -> F,
) -> Vec<usize> {
    for _ in 0..40 {
        call().await.unwrap();
    }
    let counts = fleet.take_calls().into_iter().enumerate();
    counts.filter(|(_, calls)| *calls > 0).map(|(at, _)| at).collect()
}

#[test]
fn filter_composes_with_selectors_preferences_and_scores() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1; 5]).await;
        let even = || fleet.admin.value().filter(is_even);
        for (node, free) in fleet.nodes.iter().zip([1.0, 9.0, 2.0, 9.0, 3.0]) {
            node.gauge("free").unwrap().set(free);
        }
        sleep(ms(2000)).await;

        assert_eq!(called(&fleet, even).await, [0, 2, 4]);
        assert_eq!(called(&fleet, || even().on(sel!(!&eu))).await, [2, 4]);
        assert_eq!(called(&fleet, || even().prefer(sel!(&eu))).await, [0]);
        assert_eq!(called(&fleet, || even().balance_by(Score::highest("free"))).await, [2, 4]);

        let admin = fleet.admin.with(|options| options.filter(is_even));
        let has_room = |node: &NodeInfo| node.gauge("free") >= Some(3.0);
        assert_eq!(called(&fleet, || admin.value().filter(has_room)).await, [4]);
    });
}

#[test]
fn filter_excludes_the_local_node_too() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
        let admin = AdminClient::new(&fleet.nodes[1]);
        assert_eq!(admin.value().await, Ok(2));
        assert_eq!(admin.value().filter(is_even).await, Ok(1));
        fleet.take_calls();

        admin.value().filter(is_even).cast().await.unwrap();
        sleep(ms(100)).await;
        assert_eq!(fleet.take_calls(), [1, 0]);
    });
}

#[test]
fn failover_stays_within_the_filter() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1; 4]).await;
        cluster.kill(&fleet.nodes[0]);
        assert_eq!(called(&fleet, || fleet.admin.value().filter(is_even)).await, [2]);

        cluster.kill(&fleet.nodes[2]);
        fleet.admin.value().filter(is_even).await.unwrap_err();
        assert_eq!(fleet.take_calls(), [0; 4]);
    });
}

#[test]
fn call_waits_until_the_filter_accepts_a_node() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
        let call = || fleet.admin.value().filter(|node| node.gauge("ready").is_some());
        let error = call().await.unwrap_err();
        assert!(error.to_string().contains("is excluded by the filter"), "{error}");

        let waiting = || call().wait_for_provider().timeout(ms(30_000));
        let prepare = async {
            sleep(ms(10_000)).await;
            fleet.nodes[1].gauge("ready").unwrap().set(1.0);
        };
        let (one, votes, ()) = tokio::join!(waiting(), waiting().quorum(at_least(1)), prepare);
        assert_eq!((one, votes.unwrap().successes()[0].value), (Ok(2), 2));
    });
}

#[test]
fn each_multicast_strategy_calls_only_the_accepted_nodes() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start_replicas(&mut cluster, &[7; 5]).await;
        let even = || fleet.admin.value().filter(is_even);
        let assert_called = async |expected: [usize; 5]| {
            sleep(ms(100)).await;
            assert_eq!(fleet.take_calls(), expected);
        };

        let replies = even().all().await.unwrap();
        assert_eq!((replies.is_complete(), replies.total()), (true, 3));
        assert_called([1, 0, 1, 0, 1]).await;
        even().first().await.unwrap();
        assert_called([1, 0, 1, 0, 1]).await;
        assert_eq!(even().quorum(majority()).await.unwrap().total(), 5);
        assert_called([1, 0, 1, 0, 1]).await;
        even().agreed(at_least(3)).await.unwrap();
        assert_called([1, 0, 1, 0, 1]).await;
        assert!(even().all().rolling(1).await.unwrap().is_complete());
        assert_called([1, 0, 1, 0, 1]).await;
        assert!(even().among(names([0, 1, 2])).all().await.unwrap().is_complete());
        assert_called([1, 0, 1, 0, 0]).await;
    });
}

#[test]
fn node_that_cannot_be_judged_is_missing() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start_replicas(&mut cluster, &[7; 4]).await;
        let broken = |node: &NodeInfo| node.name() != "app-001" || panic!("no idea");
        let replies = fleet.admin.value().filter(broken).all().await.unwrap();
        assert_eq!(replies.missing(), names([1]));
        assert_matches!(
            fleet.admin.value().to("app-001").filter(broken).await,
            Err(CallError::NoProvider(report)) if report.to_string().contains("no idea")
        );

        cluster.kill(&fleet.nodes[3]);
        cluster.settle().await;
        let replies = fleet.admin.value().filter(is_even).all().await.unwrap();
        assert_eq!(replies.missing(), names([3]));
    });
}

#[test]
fn pick_follows_the_targets_of_its_call_and_overrides_those_of_its_client() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3]).await;
        let last = |nodes: nebula::nodes::Nodes| nodes.iter().next_back();
        let pinned = fleet.admin.with(|options| options.to("app-000"));
        assert_eq!(pinned.value().pick(last).await, Ok(3));

        let call = || fleet.admin.value().among(names([0, 1]));
        assert_eq!(call().pick(last).await, Ok(2));
        assert_eq!(call().pick(last).failover_if(|_| true).await, Ok(1));
    });
}

#[test]
fn rolling_call_does_not_replace_a_target_by_an_excluded_namesake() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1]).await;
        let apps = [2, 3].map(|value| App::new(value, &fleet.in_flight));
        let target = cluster.node("twin").serve(apps[0].clone()).start().await;
        cluster.node("twin").serve(apps[1].clone()).start().await;
        let _held = [&fleet.nodes[0], &target].map(|node| node.label("model", "x").unwrap());
        cluster.settle().await;

        let rolling = fleet.admin.value().on(label("model", "x")).all().rolling(1);
        let crash = async {
            sleep(ms(5)).await;
            cluster.kill(&target);
        };
        tokio::join!(rolling, crash).0.unwrap_err();
        assert_eq!(apps[1].calls.load(std::sync::atomic::Ordering::SeqCst), 0);
    });
}
