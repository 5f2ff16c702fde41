//! Bridges and remote nodes that are lost, partitioned or stopped.

use std::assert_matches;
use std::cell::Cell;

use futures_util::future::join_all;
use nebula::extend::diagnostics::IncidentKind;
use nebula::prelude::*;
use tokio::time::{Instant, sleep};

use crate::fixture::{SECOND, Shop, offered, until};

/// Makes calls in 16 concurrent loops until three seconds after `change` completes. No call may
/// fail.
async fn under_load(shop: &Shop, is_idempotent: bool, change: impl Future<Output = ()>) -> u32 {
    let (is_over, count) = (Cell::new(false), Cell::new(0));
    let calls = (0..16).map(async |_| {
        while !is_over.get() {
            let result = if is_idempotent {
                shop.stock.left(200).await
            } else {
                shop.stock.take(200, false).await
            };
            result.unwrap_or_else(|error| panic!("{error:#}"));
            count.set(count.get() + 1);
        }
    });
    let change = async {
        until(|| shop.far.runs() > 32).await;
        change.await;
        sleep(3 * SECOND).await;
        is_over.set(true);
    };
    tokio::join!(join_all(calls), change);
    count.get()
}

#[tokio::test(start_paused = true)]
async fn no_idempotent_call_is_lost_when_one_of_two_bridges_is_killed() {
    for side in ["shop", "hq", "both"] {
        let shop = Shop::start(2).await;
        let kill = async {
            if side != "hq" {
                shop.world.kill_bridge(&shop.shop_bridges[0]);
            }
            if side != "shop" {
                shop.world.kill_bridge(&shop.hq_bridges[0]);
            }
        };
        let calls = under_load(&shop, true, kill).await;
        assert!(shop.far.runs() > calls, "{side}: no call was in flight on the killed bridge");
    }
}

#[tokio::test(start_paused = true)]
async fn no_idempotent_call_is_lost_when_a_bridge_is_partitioned_from_the_outer_realm() {
    let shop = Shop::start(2).await;
    let cut = async { shop.world.network.unplug(shop.shop_bridges[0].outer().local_addr()) };
    under_load(&shop, true, cut).await;
    offered(&shop.till, "Stock@hq", 1).await;
}

#[tokio::test(start_paused = true)]
async fn each_call_runs_once_when_bridges_stop_gracefully() {
    let shop = Shop::start(2).await;
    let stop = async {
        shop.shop_bridges[0].shutdown().await.unwrap();
        shop.hq_bridges[1].shutdown().await.unwrap();
    };
    let calls = under_load(&shop, false, stop).await;
    assert_eq!(shop.far.runs(), calls);
}

#[tokio::test(start_paused = true)]
async fn caller_learns_that_the_method_may_have_run_when_a_node_behind_the_bridge_is_lost() {
    for (kills_bridge, place) in [(true, "en route to cluster `hq`"), (false, "in cluster `hq`")] {
        let shop = Shop::start(2).await;
        let kill = async {
            until(|| shop.far.runs() == 1).await;
            let used = shop.hq_bridges.iter().find(|bridge| bridge.outer().mesh().serving() > 0);
            if kills_bridge {
                shop.world.kill_bridge(used.unwrap())
            } else {
                shop.world.kill(&shop.far_node)
            }
        };
        let (result, ()) = tokio::join!(shop.stock.take(1000, false).timeout(600 * SECOND), kill);
        let error = result.unwrap_err();
        assert_eq!((error.executed(), shop.far.runs()), (Executed::Unknown, 1), "{error:#}");
        assert_matches!(error, CallError::Disconnected(_), "{error:#}");
        let attempt = error.attempts()[0].to_string();
        assert!(attempt.contains(" → hq") && attempt.contains(place), "{attempt}");
    }
}

#[tokio::test(start_paused = true)]
async fn remote_service_is_withdrawn_within_three_seconds_when_gone_or_partitioned() {
    for is_cut in [false, true] {
        let shop = Shop::start(1).await;
        let (near, far) = (shop.shop_bridges[0].outer(), shop.hq_bridges[0].outer());
        assert_eq!(shop.stock.left(0).await.unwrap(), "far");
        if is_cut {
            shop.world.network.partition(near.local_addr(), far.local_addr())
        } else {
            shop.world.kill(&shop.far_node)
        }
        let began = Instant::now();
        offered(&shop.till, "Stock@hq", 0).await;
        assert!(began.elapsed() <= 3 * SECOND, "{is_cut}: {:?}", began.elapsed());
        assert_eq!(shop.stock.take(0, false).await.unwrap_err().executed(), Executed::No);

        let reason =
            if is_cut { "`hq` is reachable" } else { "`hq` does not export it, or has no node" };
        until(|| {
            shop.shop_bridges[0].inner().mesh().incidents().iter().any(|it| {
                it.kind == IncidentKind::MissingImport
                    && it.subject == "Stock@hq"
                    && (it.detail.contains(reason)
                        || (is_cut && it.detail.contains("no other node found")))
            })
        })
        .await;
        if is_cut {
            shop.world.network.heal();
            offered(&shop.till, "Stock@hq", 1).await;
            assert_eq!(shop.stock.left(0).await.unwrap(), "far");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn call_waits_for_a_withdrawn_service_only_while_its_providers_are_unresponsive() {
    for stalls_bridge in [true, false] {
        let shop = Shop::start(1).await;
        let stalled = if stalls_bridge { shop.hq_bridges[0].outer() } else { &shop.far_node };
        shop.world.network.pause(stalled.local_addr());
        offered(&shop.till, "Stock@hq", 0).await;
        let resume = async {
            sleep(5 * SECOND / 2).await;
            shop.world.network.resume(stalled.local_addr());
        };
        let (result, ()) = tokio::join!(shop.stock.take(0, false).timeout(60 * SECOND), resume);
        assert_eq!(result.unwrap(), "far", "{stalls_bridge}");

        shop.world.kill(stalled);
        offered(&shop.till, "Stock@hq", 0).await;
        let call = shop.stock.take(0, false).timeout(600 * SECOND);
        let error = tokio::time::timeout(30 * SECOND, call).await.unwrap().unwrap_err();
        assert_matches!(error, CallError::NoProvider(_), "{error:#}");
    }
}

#[tokio::test(start_paused = true)]
async fn bridge_reports_an_export_when_no_node_serves_it() {
    let shop = Shop::start(1).await;
    let is_reported = || {
        let incidents = shop.hq_bridges[0].inner().mesh().incidents();
        incidents
            .iter()
            .any(|it| it.subject == "Stock" && it.detail.contains("exported, but no node"))
    };
    tokio::time::sleep(15 * SECOND).await;
    assert!(!is_reported());
    shop.world.kill(&shop.far_node);
    until(is_reported).await;
}

#[tokio::test(start_paused = true)]
async fn drain_withdraws_the_offers_of_a_bridge_and_waits_for_its_calls() {
    for side in ["shop", "hq"] {
        let shop = Shop::start(1).await;
        let (operator, bridge) = match side {
            "shop" => (shop.till.cluster(), shop.shop_bridges[0].inner().id()),
            _ => (shop.far_node.cluster(), shop.hq_bridges[0].inner().id()),
        };
        let drain = async {
            until(|| shop.far.runs() == 1).await;
            assert_eq!(operator.drain(bridge, 3 * SECOND).await.unwrap(), ["nebula.bridge"]);
            assert!(shop.till.cluster().instances("Stock@hq").is_empty(), "{side}");
            assert!(operator.drain(bridge, 30 * SECOND).await.unwrap().is_empty(), "{side}");
            assert_eq!(shop.far_node.mesh().serving(), 0, "{side}");
        };
        let (result, ()) = tokio::join!(shop.stock.take(10_000, false).timeout(60 * SECOND), drain);
        assert_eq!(result.unwrap(), "far");

        operator.resume(bridge).await.unwrap();
        offered(&shop.till, "Stock@hq", 1).await;
        assert_eq!(shop.stock.left(0).await.unwrap(), "far");
    }
}

#[tokio::test(start_paused = true)]
async fn bridge_cancels_a_call_at_its_deadline_when_the_caller_is_lost() {
    let shop = Shop::start(1).await;
    let bridge = shop.shop_bridges[0].inner().mesh();
    let lose = async {
        until(|| shop.far.runs() == 1).await;
        shop.world.network.unplug(shop.till.local_addr());
        assert_eq!(bridge.serving(), 1);
        sleep(SECOND / 2).await;
        assert_eq!(bridge.serving(), 0);
    };
    let (result, ()) = tokio::join!(shop.stock.take(60_000, false).timeout(SECOND / 4), lose);
    assert_eq!(result.unwrap_err().executed(), Executed::Unknown);
}
