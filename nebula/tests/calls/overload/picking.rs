//! `pick` closures see the caller's own load, and health.

use nebula::nodes::{NodeInfo, Nodes};
use nebula::testing::{ms, run};
use tokio::time::sleep;

use super::fixture::*;

fn least_loaded(nodes: Nodes) -> Option<NodeInfo> {
    nodes.iter().min_by_key(NodeInfo::load)
}

fn first_by_name(nodes: Nodes) -> Option<NodeInfo> {
    nodes.iter().min_by_key(|node| node.name().to_owned())
}

type Choose = fn(Nodes) -> Option<NodeInfo>;

fn picked(store: &StoreClient, choose: Choose) -> impl Future<Output = bool> + use<> {
    let store = store.clone();
    async move { store.read().pick(choose).await.is_ok() }
}

#[test]
fn burst_of_picks_spreads_over_unconnected_nodes() {
    run(1, async |mut cluster| {
        let (_nodes, databases, web) = start(&mut cluster, 4, Shape::USUAL).await;
        let store = StoreClient::new(&web);
        futures_util::future::join_all((0..40).map(|_| picked(&store, least_loaded))).await;
        assert_eq!(Vec::from_iter(databases.iter().map(|it| it.take_calls())), [10; 4]);
    });
}

#[test]
fn node_that_hangs_or_fails_fast_does_not_look_idle() {
    for fault in [Fault::Hung, Fault::FailsFast] {
        run(1, async |mut cluster| {
            let (_nodes, databases, web) = start(&mut cluster, 3, Shape::USUAL).await;
            databases[0].set_fault(Some(fault));
            let store = StoreClient::new(&web);
            let calls = offer(1, 30.0, 25.0, || picked(&store, least_loaded)).await;
            assert!(calls.success_rate(10.0) >= 0.98, "{fault:?}: {}", calls.success_rate(10.0));
        });
    }
}

#[test]
fn snapshot_shows_the_load_of_a_node_that_never_replies() {
    run(1, async |mut cluster| {
        let (_nodes, databases, web) = start(&mut cluster, 1, Shape::USUAL).await;
        let other = cluster.node("other").start().await;
        cluster.settle().await;
        StoreClient::new(&other).ping().await.unwrap();
        databases[0].set_fault(Some(Fault::Hung));
        for _ in 0..30 {
            StoreClient::new(&web).query().timeout(ms(60_000)).cast().await.unwrap();
        }
        sleep(ms(8000)).await;
        for node in [&web, &other] {
            assert_eq!(node.nodes().by_name("db-0").unwrap().load(), Some(30));
        }
    });
}

#[test]
fn pick_loses_no_call_in_a_crash() {
    run(1, async |mut cluster| {
        let (nodes, _, web) = start(&mut cluster, 3, Shape::USUAL).await;
        let store = StoreClient::new(&web);
        let crash = async {
            sleep(ms(2000)).await;
            cluster.kill(&nodes[0]);
        };
        let (calls, ()) =
            tokio::join!(offer(2, 20.0, 10.0, || picked(&store, first_by_name)), crash);
        assert_eq!(calls.success_rate(0.0), 1.0);
    });
}

#[test]
fn ejected_node_is_offered_only_if_the_closure_takes_no_other() {
    run(1, async |mut cluster| {
        let (_nodes, databases, web) = start(&mut cluster, 2, Shape::USUAL).await;
        let store = StoreClient::new(&web);
        let needs_first: Choose = |nodes| nodes.iter().find(|node| node.name() == "db-0");
        databases[0].set_fault(Some(Fault::Panics));
        assert!(!picked(&store, first_by_name).await && !picked(&store, first_by_name).await);
        assert!(picked(&store, first_by_name).await);
        assert_eq!([0, 1].map(|at| databases[at].take_calls()), [2, 1]);
        assert!(!picked(&store, needs_first).await && !picked(&store, needs_first).await);
        assert_eq!([0, 1].map(|at| databases[at].take_calls()), [2, 0]);
    });
}
