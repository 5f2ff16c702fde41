//! The nine options of `V0_1_3`. Each probe returns whether its nodes behave as with the option, and
//! panics if they show neither that behaviour nor the one of 0.1.2.

use std::fs;
use std::future::ready;

use futures_util::{StreamExt as _, stream};
use nebula::BehaviorVersion::{V0_1_2, V0_1_3};
use nebula::NodeBuilder;
use nebula::call::QuorumError;
use nebula::prelude::*;
use nebula::shared::{Key, Set, SharedError};
use nebula::testing::{Cluster, run};
use nebula_gateway::probes;
use nebula_voter::Voter;
use released_bc74c0e6::{
    CASTS, Disk, FilesClient, PATIENCE, SECOND, Samples, Shelf, Sold, StockClient, flood, journals,
    next,
};
use tokio::time::{sleep, timeout};

use crate::fixture::{Bridged, get};

pub type Configure<'a> = &'a dyn Fn(NodeBuilder) -> NodeBuilder;

/// Runs the probe with each way to turn an option on or off.
fn check(
    key: &str,
    set: fn(NodeBuilder, bool) -> NodeBuilder,
    probe: impl AsyncFn(Cluster, Configure<'_>) -> bool,
) {
    let dir = tempfile::tempdir().unwrap();
    let file = |is_on: bool| {
        let path = dir.path().join(format!("{is_on}.toml"));
        fs::write(&path, format!("{key} = {is_on}")).unwrap();
        path
    };
    let cases: [(&str, Configure<'_>, bool); 7] = [
        ("no version", &|it| it, false),
        ("0.1.2", &|it| it.behavior_version(V0_1_2), false),
        ("0.1.3", &|it| it.behavior_version(V0_1_3), true),
        ("the method", &|it| set(it, true), true),
        ("the method against 0.1.3", &|it| set(it, false).behavior_version(V0_1_3), false),
        ("the key against the method", &|it| set(it.config_file(file(true)), false), true),
        (
            "the key against 0.1.3",
            &|it| it.config_file(file(false)).behavior_version(V0_1_3),
            false,
        ),
    ];
    for (case, configure, expected) in cases {
        let is_on = run(1, async |cluster| probe(cluster, configure).await);
        assert_eq!(is_on, expected, "{key} with {case}");
    }
}

/// Declares a test for each probe.
macro_rules! options {
    ($($test:ident: $option:ident, $probe:ident;)*) => {$(
        #[test]
        fn $test() {
            check(stringify!($option), |node, is_on| node.$option(is_on), $probe);
        }
    )*};
}

options! {
    pick_sees_only_selected_nodes: pick_within_selector, narrows_pick;
    cast_waits_for_capacity: cast_backpressure, delivers_all_casts;
    local_handler_runs_in_a_task: spawn_local_handlers, spawns_handler;
    input_restarts_the_idle_timeout: input_resets_idle, survives_slow_input;
    lone_node_is_no_majority: require_defined_total, rejects_lone_majority;
    lost_majority_has_no_target: detailed_quorum_errors, details_lost_majority;
    imported_integer_key_matches: import_event_keys, matches_imported_key;
    shadowed_rule_is_invalid: strict_policy, rejects_shadowed_rule;
    deleted_policy_stays: strict_policy, keeps_deleted_policy;
    isolated_node_is_not_synced: strict_readiness, fails_isolated_sync;
    late_subscription_with_a_key_gets_missed: strict_readiness, reports_unknown_gap;
    voter_without_its_data_is_not_ready: strict_readiness, holds_back_broken_voter;
}

async fn narrows_pick(mut cluster: Cluster, configure: Configure<'_>) -> bool {
    cluster.node("db").tag("db").serve(Shelf(1)).start().await;
    let web = cluster.node("web").with(configure).serve(Shelf(2)).start().await;
    cluster.settle().await;
    let (stock, mut offered) = (StockClient::new(&web), 0);
    let call = stock.count().pick(|nodes| {
        offered = nodes.iter().count();
        nodes.by_name("db")
    });
    assert_eq!(call.await, Ok(1));
    offered == 1
}

async fn delivers_all_casts(mut cluster: Cluster, configure: Configure<'_>) -> bool {
    cluster.node("db").serve_fresh(journals).start().await;
    let web = cluster.node("web").with(configure).start().await;
    cluster.settle().await;
    let numbers = flood(&web).await;
    assert!(numbers.is_sorted());
    assert_eq!(numbers.len() as u64 + web.cast_counts().failed, u64::from(CASTS));
    numbers.len() == CASTS as usize
}

async fn spawns_handler(mut cluster: Cluster, configure: Configure<'_>) -> bool {
    tokio::task_local!(static CALLER: ());
    let node = cluster.node("db").with(configure).serve(Disk).start().await;
    // The handler polls this stream, so the item passes only in the caller's task.
    let items = stream::once(sleep(SECOND)).filter_map(|()| ready(CALLER.try_with(|()| 7).ok()));
    let call = async { FilesClient::new(&node).tally(items).await.unwrap().next().await };
    CALLER.scope((), call).await.unwrap().unwrap() == 0
}

async fn survives_slow_input(mut cluster: Cluster, configure: Configure<'_>) -> bool {
    cluster.node("db").serve(Disk).start().await;
    let web = cluster.node("web").with(configure).start().await;
    cluster.settle().await;
    let items = stream::iter(0..8).then(|_| sleep(SECOND)).map(|()| 7);
    match FilesClient::new(&web).tally(items).await.unwrap().next().await.unwrap() {
        Ok(8) => true,
        Err(CallError::Deadline(_)) => false,
        other => panic!("{other:?}"),
    }
}

pub async fn rejects_lone_majority(mut cluster: Cluster, configure: Configure<'_>) -> bool {
    let node = cluster.node("db").tag("db").with(configure).serve(Shelf(7)).start().await;
    cluster.settle().await;
    match StockClient::new(&node).count().quorum(majority()).await {
        Err(QuorumError::NoTarget(_)) => true,
        Ok(votes) if votes.total() == 1 => false,
        other => panic!("{other:?}"),
    }
}

async fn details_lost_majority(mut cluster: Cluster, configure: Configure<'_>) -> bool {
    cluster.node("db").tag("db").with(|it| it.replicas(3)).serve(Shelf(7)).start().await;
    let web = cluster.node("web").with(configure).start().await;
    cluster.settle().await;
    match StockClient::new(&web).count().quorum(majority()).await {
        Err(QuorumError::NoTarget(_)) => true,
        Err(QuorumError::Unreachable { workers: 1, required: 2 }) => false,
        other => panic!("{other:?}"),
    }
}

async fn matches_imported_key(_: Cluster, configure: Configure<'_>) -> bool {
    let clusters = Bridged::start(configure).await;
    let mut sales = clusters.shop.subscribe::<Sold>().await.unwrap();
    let mut tap = clusters.shop.cluster().watch_events("Sold", Some("7"));
    // Polling the tap starts it.
    assert!(timeout(5 * SECOND, tap.next()).await.is_err());
    clusters.office.publish(Sold { order: 7 }).await.unwrap();
    assert_eq!(next(&mut sales).await.order, 7);
    timeout(5 * SECOND, tap.next()).await.is_ok_and(|event| event.unwrap().key == 7)
}

async fn rejects_shadowed_rule(mut cluster: Cluster, configure: Configure<'_>) -> bool {
    let samples = Samples::copy();
    let policy = "mode = 'deny'\nservices.Stock.call = ['allow *', 'deny &web']";
    fs::write(samples.path("db/policy.toml"), policy).unwrap();
    cluster.node("db-1").with(|it| configure(samples.certify(it, "db"))).try_start().await.is_err()
}

async fn keeps_deleted_policy(mut cluster: Cluster, configure: Configure<'_>) -> bool {
    let samples = Samples::copy();
    let db = cluster.node("db-1").with(|it| configure(samples.certify(it, "db"))).start().await;
    assert!(db.mesh().trust_status().policy.is_some());
    fs::remove_file(samples.path("db/policy.toml")).unwrap();
    sleep(PATIENCE).await;
    db.mesh().trust_status().policy.is_some()
}

async fn fails_isolated_sync(mut cluster: Cluster, configure: Configure<'_>) -> bool {
    const ADMINS: Key<Set<String>> = Key::new("admins");
    let db = cluster.node("db").start().await;
    db.shared(ADMINS).synced().await.unwrap();
    let web = cluster.node("web").with(configure).start().await;
    cluster.settle().await;
    cluster.partition(&[&db], &[&web]);
    cluster.settle().await;
    let web = cluster.restart(&web).await;
    match web.shared(ADMINS).synced().await {
        Err(SharedError::NotSynced(_)) => true,
        Ok(()) => false,
        other => panic!("{other:?}"),
    }
}

async fn reports_unknown_gap(mut cluster: Cluster, configure: Configure<'_>) -> bool {
    let shop = cluster.node("shop").start().await;
    let web = cluster.node("web").with(configure).start().await;
    shop.publish(Sold { order: 1 }).await.unwrap();
    cluster.settle().await;
    cluster.partition(&[&shop], &[&web]);
    cluster.settle().await;
    let mut sales = web.subscribe::<Sold>().key(2i64).await.unwrap();
    sleep(SECOND).await;
    shop.publish(Sold { order: 1 }).await.unwrap();
    cluster.heal();
    cluster.settle().await;
    timeout(PATIENCE, sales.next()).await.is_ok_and(|item| item.unwrap().unwrap_err().count == 1)
}

async fn holds_back_broken_voter(mut cluster: Cluster, configure: Configure<'_>) -> bool {
    const NAMES: [&str; 3] = ["db-1", "db-2", "db-3"];
    let is_ready = async |node: &Node| get(probes(node), "/ready", "*/*").await.status() == 200;
    let mut nodes = Vec::new();
    for name in NAMES {
        let node = cluster.node(name).with(configure).start().await;
        Voter::in_memory().among(NAMES).start_on(&node).await.unwrap();
        nodes.push(node);
    }
    nodes[0].lock("write").timeout(PATIENCE).await.unwrap().release().await;
    sleep(5 * SECOND).await;
    assert!(is_ready(&nodes[2]).await);
    cluster.shutdown(&nodes[2]).await.unwrap();
    let restarted = cluster.restart(&nodes[2]).await;
    Voter::in_memory().among(NAMES).start_on(&restarted).await.unwrap();
    sleep(15 * SECOND).await;
    !is_ready(&restarted).await
}
