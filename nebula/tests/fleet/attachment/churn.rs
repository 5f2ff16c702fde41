//! Capacity, backoff, handover, and the cost of idle nodes.

use std::cell::Cell;

use futures_util::future::join_all;
use macula::IncidentKind;
use nebula::nodes::node;
use nebula::testing::ms;
use test_support::by_profile;
use tokio::time::sleep;

use crate::fleet::fixture::*;

#[nebula::service(global)]
trait Reports {
    #[api]
    async fn build(&self);
}

struct Report;

impl Reports for Report {
    async fn build(&self) {
        sleep(3 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn full_hub_says_so_and_another_hub_adds_capacity() {
    let excess = by_profile(5, 5, 100);
    let mut fleet = Fleet::new(1);
    for _ in 0..3 {
        fleet.add_hub(|hub| hub.limits(limits(|it| it.max_leaves = 1))).await;
    }
    fleet.cluster.settle().await;
    for _ in 0..3 + excess {
        fleet.add_leaf().await;
    }
    assert_eq!(fleet.counts(), [1, 1, 1]);
    assert_error(
        SalesClient::new(&fleet.leaves[7]).caller().await,
        "the hub is full with 1 leaves",
    );
    assert!(fleet.hubs[0].mesh().incidents().iter().any(|it| it.kind == IncidentKind::HubFull));

    let dials = || fleet.leaves.iter().map(|leaf| leaf.mesh().traffic().dials).sum::<u64>();
    let before = dials();
    sleep(300 * SECOND).await;
    // At most one dial in 10 s, for each leaf.
    assert!(dials() - before <= excess as u64 * 30, "{}", dials() - before);
    fleet.add_hub(|hub| hub).await;
    within(130 * SECOND, || fleet.counts() == [1, 1, 1, excess]).await;
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_of_the_hubs_fails_no_call() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(3, 8).await;
    fleet.cluster.everywhere().delay(ms(2));
    let is_done = Cell::new(false);
    let restart = async {
        for hub in &fleet.hubs {
            fleet.cluster.shutdown(hub).await.unwrap();
            fleet.cluster.restart_as_new(hub).await;
            sleep(SECOND).await;
        }
        is_done.set(true);
    };
    let call = async {
        for round in (0..).take_while(|_| !is_done.get()) {
            till.run(ms(5)).on(node(format!("till-{}", round % 8))).await.unwrap();
            let replies = till.run(ms(5)).all().await.unwrap();
            assert!(replies.is_complete() && replies.len() == 8, "{replies:?}");
            assert_eq!(fleet.take_runs().values().sum::<usize>(), 9);
        }
    };
    tokio::join!(restart, call);
}

#[tokio::test(start_paused = true)]
async fn drained_hub_has_no_leaves_until_it_is_resumed() {
    let mut fleet = Fleet::new(1);
    let (web, till) = fleet.start(2, 6).await;
    for (hub, counts) in fleet.hubs.iter().zip([[0, 6], [6, 0]]) {
        assert_eq!(web.cluster().drain(hub.id(), 10 * SECOND).await.unwrap(), [""; 0]);
        assert_eq!(fleet.counts(), counts);
        assert!(till.name().all().await.unwrap().is_complete());
        web.cluster().resume(hub.id()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn unresponsive_leaf_is_not_handed_over_until_it_moves_or_disconnects() {
    for (recovers, counts) in [(true, [0, 2]), (false, [0, 1])] {
        let mut fleet = Fleet::new(1);
        let (web, till) = fleet.start(1, 2).await;
        fleet.add_hub(|hub| hub).await;
        fleet.cluster.settle().await;
        let drain = |within| web.cluster().drain(fleet.hubs[0].id(), within);
        fleet.cluster.pause(&fleet.leaves[0]);
        let busy = drain(5 * SECOND).await.unwrap();
        sleep(SECOND).await;
        assert!(!till.name().all().await.unwrap().is_complete());
        assert_eq!(busy, ["nebula.hub"]);
        if recovers {
            fleet.cluster.resume(&fleet.leaves[0]);
        }
        assert_eq!(drain(40 * SECOND).await.unwrap(), [""; 0]);
        assert_eq!(fleet.counts(), counts);
        assert!(till.name().all().await.unwrap().is_complete());
    }
}

#[tokio::test(start_paused = true)]
async fn offline_leaf_leaves_a_stopping_hub_time_for_its_own_calls() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    fleet.add_hub(|hub| hub).await;
    fleet.hubs[0].serve(Report).await.unwrap();
    fleet.cluster.settle().await;
    fleet.cluster.pause(&fleet.leaves[0]);
    let reports = ReportsClient::new(&web);
    let calls = (0..10).map(async |second| {
        sleep(second * SECOND + ms(900)).await;
        reports.build().await
    });
    let (results, stopped) = tokio::join!(join_all(calls), fleet.cluster.shutdown(&fleet.hubs[0]));
    stopped.unwrap();
    assert!(results[0].is_ok());
    for error in results.into_iter().filter_map(Result::err) {
        assert_eq!(error.executed(), nebula::call::Executed::No, "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn leaf_that_has_just_attached_after_a_long_backoff_is_handed_over() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(2, 0).await;
    for hub in &fleet.hubs {
        web.cluster().drain(hub.id(), SECOND).await.unwrap();
    }
    fleet.add_leaf().await;
    sleep(60 * SECOND).await;
    web.cluster().resume(fleet.hubs[0].id()).await.unwrap();
    within(60 * SECOND, || fleet.counts() == [1, 0]).await;

    web.cluster().resume(fleet.hubs[1].id()).await.unwrap();
    sleep(SECOND).await;
    web.cluster().drain(fleet.hubs[0].id(), 5 * SECOND).await.unwrap();
    assert_eq!(fleet.counts(), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn handover_to_a_busy_hub_has_no_long_tail() {
    let mut fleet = Fleet::new(1);
    fleet.start(1, 30).await;
    fleet.add_hub(|hub| hub.limits(limits(|it| it.max_admissions = 1))).await;
    fleet.cluster.settle().await;
    fleet.cluster.everywhere().delay(ms(100));
    assert!(fleet.hubs[0].mesh().redirect_leaves(SECOND));
    within(30 * SECOND, || fleet.counts()[1] == 30).await;
}

#[tokio::test(start_paused = true)]
async fn leaves_return_after_all_hubs_have_crashed() {
    let count = by_profile(30, 30, 3000);
    let mut fleet = Fleet::new(1);
    for _ in 0..3 {
        fleet.add_hub(|hub| hub.limits(limits(|it| it.max_admissions = count / 10))).await;
    }
    let (_, till) = fleet.start(0, count).await;
    fleet.cluster.everywhere().delay(ms(50));
    fleet.hubs.iter().for_each(|hub| fleet.cluster.kill(hub));
    for hub in &mut fleet.hubs {
        *hub = fleet.cluster.restart_as_new(hub).await;
    }
    within(60 * SECOND, || fleet.counts().iter().sum::<usize>() == count).await;
    fleet.cluster.settle().await;
    assert_eq!(till.name().all().await.unwrap().ok().count(), count);
}

#[tokio::test(start_paused = true)]
#[ignore = "nightly: twenty virtual minutes of 30 leaves"]
async fn nightly_leaves_spread_to_a_new_hub() {
    let mut fleet = Fleet::new(1);
    fleet.start(1, 30).await;
    fleet.add_hub(|hub| hub).await;
    within(1300 * SECOND, || fleet.counts()[1] >= 9).await;
}

#[tokio::test(start_paused = true)]
async fn idle_leaf_and_its_hub_send_at_most_20_bytes_per_second_together() {
    let mut fleet = Fleet::certified(1);
    fleet.add_hub(|hub| hub).await;
    fleet.add_leaf().await;
    sleep(10 * SECOND).await;
    let sent = || {
        let sent = fleet.cluster.network().sent();
        sent.bytes + 28 * sent.messages
    };
    let before = sent();
    sleep(300 * SECOND).await;
    println!("{} B/s", (sent() - before) / 300);
    assert!(sent() - before <= 20 * 300);
    assert_eq!(fleet.leaves[0].mesh().traffic().dials, 1);
}

#[tokio::test(start_paused = true)]
async fn leaf_in_use_replaces_a_dead_flow_within_three_seconds() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(2, 1).await;
    for _ in 0..8 {
        till.name().await.unwrap();
        sleep(ms(250)).await;
    }
    fleet.cluster.network().black_hole_connections(fleet.leaves[0].local_addr());
    sleep(3 * SECOND).await;
    assert!(till.name().all().await.unwrap().is_complete());
}

#[tokio::test(start_paused = true)]
async fn attachments_change_no_record_and_cause_no_gossip() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(2, 0).await;
    let members = [&fleet.hubs[..], std::slice::from_ref(&web)].concat();
    let gossip = || {
        let traffic = members.iter().map(|node| node.mesh().traffic());
        traffic.map(|it| it.membership.bytes + it.directory.bytes).sum::<u64>()
    };
    sleep(60 * SECOND).await;
    let before = gossip();
    sleep(120 * SECOND).await;
    let idle = gossip() - before;

    let views = web.mesh().watch_view();
    let end = sleep(120 * SECOND);
    for _ in 0..by_profile(50, 50, 6000) {
        tokio::join!(fleet.add_leaf(), sleep(ms(20)));
    }
    end.await;
    let busy = gossip() - before - idle;
    println!("{busy} B of gossip, and {idle} B when idle");
    assert!(busy <= idle + idle / 20);
    assert!(!views.has_changed().unwrap());
}

#[tokio::test(start_paused = true)]
async fn hidden_node_downloads_the_member_table_only_when_it_changes() {
    let mut fleet = Fleet::new(1);
    let member = fleet.cluster.node("first").start().await;
    let tool = fleet.cluster.node("tool").with(|it| it.hidden(true)).start().await;
    sleep(3 * SECOND).await;
    let sent = member.mesh().traffic().membership.bytes;
    sleep(100 * SECOND).await;
    assert!(sent > 0 && member.mesh().traffic().membership.bytes == sent);
    assert!(tool.nodes().iter().all(|it| it.last_seen().unwrap() < 7 * SECOND));
    fleet.cluster.node("second").start().await;
    within(3 * SECOND, || tool.nodes().len() == 2).await;
}
