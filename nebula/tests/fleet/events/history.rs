//! Catching up at hubs that were not there when the events were published.

use std::time::Duration;

use nebula::Selector;
use nebula::pubsub::MissedReason;
use nebula::testing::TestNode;
use tokio::time::Instant;

use super::*;

/// A new hub can tell that a member is older than a subscription if they are this far apart.
const UPTIME_ACCURACY: Duration = Duration::from_secs(3);

fn disconnect_leaves(fleet: &Fleet, web: &TestNode) {
    let members = Vec::from_iter(fleet.hubs.iter().chain([web]));
    fleet.cluster.partition(&Vec::from_iter(&fleet.leaves), &members);
}

async fn reconnect_leaves(fleet: &Fleet) {
    fleet.cluster.heal();
    let is_attached =
        |leaf: &TestNode| fleet.hubs.iter().any(|hub| hub.mesh().leaf(&leaf.id()).is_some());
    within(120 * SECOND, || fleet.leaves.iter().all(is_attached)).await;
    sleep(12 * SECOND).await;
}

async fn redeploy(fleet: &Fleet, node: &TestNode) -> TestNode {
    fleet.cluster.shutdown(node).await.unwrap();
    fleet.cluster.restart_as_new(node).await
}

#[tokio::test(start_paused = true)]
async fn events_of_a_departed_publisher_survive_a_rolling_restart_of_the_hubs() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(2, 1).await;
    let mut prices = fleet.leaves[0].subscribe::<Price>().await.unwrap();
    disconnect_leaves(&fleet, &web);
    web.publish(Price("tea".into(), 1)).await.unwrap();
    redeploy(&fleet, &web).await;
    for index in 0..2 {
        fleet.hubs[index] = redeploy(&fleet, &fleet.hubs[index]).await;
    }
    reconnect_leaves(&fleet).await;
    assert_eq!(drain(&mut prices).await, [Ok(1)]);
}

#[tokio::test(start_paused = true)]
async fn hub_hands_its_history_to_a_successor_that_it_has_not_seen_yet() {
    for has_events in [true, false] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(1, 1).await;
        let mut prices = fleet.leaves[0].subscribe::<Price>().await.unwrap();
        let publisher = fleet.cluster.node("publisher").start().await;
        fleet.cluster.settle().await;
        if has_events {
            publisher.publish(Price("tea".into(), 1)).await.unwrap();
            assert_eq!(drain(&mut prices).await, [Ok(1)]);
        }
        // A member leaves in the leaf's absence, so only the old hub knows that nothing was missed.
        disconnect_leaves(&fleet, &web);
        sleep(UPTIME_ACCURACY).await;
        fleet.cluster.shutdown(&publisher).await.unwrap();
        sleep(UPTIME_ACCURACY).await;

        // The links fail before the start, because each running member is a seed.
        let old = fleet.hubs.remove(0);
        let new = fleet.node("member", "successor", "nebula.hub");
        fleet.cluster.around(&old).loss(1.0);
        let new = new.start().await;
        within(SECOND, || web.mesh().record(&new.id()).is_some()).await;
        assert!(old.mesh().record(&new.id()).is_none());
        fleet.cluster.around(&old).clear();
        // The periodic replication cannot finish unless the shutdown waits.
        fleet.cluster.link(&old, &new).delay(ms(250));
        fleet.cluster.shutdown(&old).await.unwrap();

        fleet.hubs.push(new);
        reconnect_leaves(&fleet).await;
        web.publish(Price("tea".into(), 2)).await.unwrap();
        assert_eq!(drain(&mut prices).await, [Ok(2)], "has_events: {has_events}");
    }
}

#[tokio::test(start_paused = true)]
async fn hub_without_events_does_not_wait_for_an_unresponsive_hub() {
    let mut fleet = Fleet::new(1);
    fleet.start(2, 0).await;
    let (hub, frozen) = (&fleet.hubs[0], &fleet.hubs[1]);
    fleet.cluster.pause(frozen);
    hub.cluster().leaves(Selector::any()).await.unwrap();
    assert!(hub.mesh().peer(&frozen.id()).suspect && hub.mesh().record(&frozen.id()).is_some());
    let began = Instant::now();
    fleet.cluster.shutdown(hub).await.unwrap();
    assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn restart_of_the_only_hub_is_reported_only_if_a_publisher_is_gone_too() {
    for is_redeployed in [false, true] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(1, 1).await;
        sleep(UPTIME_ACCURACY).await;
        let mut prices = fleet.leaves[0].subscribe::<Price>().await.unwrap();
        disconnect_leaves(&fleet, &web);
        sleep(SECOND).await;
        web.publish(Price("tea".into(), 1)).await.unwrap();
        if is_redeployed {
            redeploy(&fleet, &web).await;
        }
        fleet.hubs[0] = redeploy(&fleet, &fleet.hubs[0]).await;
        reconnect_leaves(&fleet).await;
        let first = timeout(SECOND, prices.next()).await.unwrap().unwrap();
        let expected = if is_redeployed { Err(MissedReason::HistoryLost) } else { Ok(1) };
        assert_eq!(first.map(|it| it.1).map_err(|it| it.reason), expected);
        assert_eq!(drain(&mut prices).await, []);
    }
}

#[tokio::test(start_paused = true)]
async fn new_hub_reports_losses_only_for_the_keys_that_had_any() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    sleep(UPTIME_ACCURACY).await;
    let leaf = fleet.leaves[0].clone();
    let mut eu = leaf.subscribe::<Price>().matching("eu.#").await.unwrap();
    let mut us = leaf.subscribe::<Price>().matching("us.*").await.unwrap();
    let mut tea = leaf.subscribe::<Price>().matching("*.tea").await.unwrap();
    let mut configs = leaf.subscribe::<Config>().await.unwrap();
    disconnect_leaves(&fleet, &web);
    web.publish(Price("eu".into(), 1)).await.unwrap();
    for (key, number) in [("till-00", 1), ("till-00", 2), ("till-0/tax", 3)] {
        web.publish(Config(key.into(), number)).await.unwrap();
    }
    sleep(310 * SECOND).await;
    fleet.hubs[0] = redeploy(&fleet, &fleet.hubs[0]).await;
    reconnect_leaves(&fleet).await;
    assert_eq!(drain(&mut eu).await, [Err(1)]);
    assert_eq!((drain(&mut us).await, drain(&mut tea).await), (vec![], vec![]));
    assert_eq!(drain(&mut configs).await, [Ok(3)]);
}

#[tokio::test(start_paused = true)]
async fn value_of_a_departed_publisher_reaches_only_older_subscriptions() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    let mut older = fleet.leaves[0].subscribe::<Config>().await.unwrap();
    disconnect_leaves(&fleet, &web);
    sleep(SECOND).await;
    web.publish(Config("till-0".into(), 1)).await.unwrap();
    fleet.cluster.shutdown(&web).await.unwrap();
    sleep(310 * SECOND).await;
    reconnect_leaves(&fleet).await;
    let mut newer = fleet.leaves[0].subscribe::<Config>().await.unwrap();
    assert_eq!((drain(&mut older).await, drain(&mut newer).await), (vec![Ok(1)], vec![]));
}

#[tokio::test(start_paused = true)]
async fn each_device_of_a_large_fleet_has_a_retained_value_also_at_a_new_hub() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    let devices = test_support::env_number("DEVICES").unwrap_or(by_profile(2500, 2500, 100_000));
    // Together they exceed both the send queue and the recent events.
    let width = (3_000_000 / devices).min(1000) as usize;
    for number in 0..devices {
        web.publish(Config(format!("till-{number}/{number:width$}"), number)).await.unwrap();
    }
    for _ in 0..2 {
        reconnect_leaves(&fleet).await;
        let mut configs = fleet.leaves[0].subscribe::<Config>().await.unwrap();
        assert_eq!(drain(&mut configs).await, [Ok(0)]);
        fleet.hubs[0] = redeploy(&fleet, &fleet.hubs[0]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failure_to_replicate_history_is_an_incident() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 0).await;
    for number in 0..100 {
        web.publish(Price("x".repeat(1000), number)).await.unwrap();
    }
    fleet.cluster.shutdown(&web).await.unwrap();
    fleet.add_hub(|hub| hub.limits(limits(|it| it.max_body = 16 << 10))).await;
    let is_reported = |it: &macula::Incident| {
        it.kind == macula::IncidentKind::HistoryNotReplicated && it.subject == "hub-1"
    };
    within(60 * SECOND, || fleet.hubs[0].mesh().incidents().iter().any(is_reported)).await;
}

/// Returns a subscription that has missed the only event of a publisher, which has left since.
async fn miss_departed_publisher(fleet: &mut Fleet, web: &TestNode) -> Subscription<Price> {
    let prices = fleet.leaves[0].subscribe::<Price>().await.unwrap();
    let publisher = fleet.node("member", "publisher", "ops").start().await;
    fleet.cluster.settle().await;
    disconnect_leaves(fleet, web);
    sleep(UPTIME_ACCURACY).await;
    publisher.publish(Price("tea".into(), 1)).await.unwrap();
    fleet.cluster.shutdown(&publisher).await.unwrap();
    sleep(UPTIME_ACCURACY).await;
    prices
}

async fn first_item(prices: &mut Subscription<Price>) -> Option<Result<u64, MissedReason>> {
    let first = timeout(SECOND, prices.next()).await.ok()??;
    Some(first.map(|it| it.1).map_err(|it| it.reason))
}

#[tokio::test(start_paused = true)]
async fn history_that_a_policy_withholds_is_reported_or_arrives_with_the_grant() {
    for (denier, denied) in [("hub-1", "hub-0"), ("hub-0", "hub-1")] {
        for is_granted_later in [false, true] {
            let mut fleet = Fleet::certified(1);
            let (web, _) = fleet.start(1, 1).await;
            let mut prices = miss_departed_publisher(&mut fleet, &web).await;
            let new = fleet.node("member", "hub-1", "nebula.hub");
            let path = fleet.certs.as_ref().unwrap().1.path().join(denier).join("policy.toml");
            let rules = format!("publish = ['allow *']\nsubscribe = ['deny @{denied}', 'allow *']");
            write_private(&path, format!("mode = 'deny'\n[events.Price]\n{rules}"));
            sleep(5 * SECOND).await;
            let old = std::mem::replace(&mut fleet.hubs[0], new.start().await);
            sleep(10 * SECOND).await;
            let expected = if is_granted_later {
                write_private(&path, "mode = 'audit'");
                sleep(40 * SECOND).await;
                fleet.cluster.kill(&old);
                Ok(1)
            } else {
                assert_error(fleet.cluster.shutdown(&old).await, "over to another hub");
                Err(MissedReason::HistoryLost)
            };
            reconnect_leaves(&fleet).await;
            assert_eq!(first_item(&mut prices).await, Some(expected), "{denier}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn withheld_type_makes_the_history_of_others_incomplete() {
    let mut fleet = Fleet::certified(1);
    let (web, _) = fleet.start(1, 1).await;
    let mut prices = miss_departed_publisher(&mut fleet, &web).await;
    web.publish(Command("reboot".into(), 1)).await.unwrap();
    let path = fleet.certs.as_ref().unwrap().1.path().join("hub-0").join("policy.toml");
    let rules = |denied| format!("publish = ['allow *']\nsubscribe = [{denied}'allow *']");
    let (price, command) = (rules(""), rules("'deny @hub-1', "));
    write_private(
        &path,
        format!("mode = 'deny'\n[events.Price]\n{price}\n[events.Command]\n{command}"),
    );
    sleep(5 * SECOND).await;

    let new = fleet.node("member", "hub-1", "nebula.hub").start().await;
    let old = std::mem::replace(&mut fleet.hubs[0], new);
    sleep(10 * SECOND).await;
    assert_error(fleet.cluster.shutdown(&old).await, "over to another hub");
    reconnect_leaves(&fleet).await;

    assert_eq!(first_item(&mut prices).await, Some(Err(MissedReason::HistoryLost)));
    assert_eq!(first_item(&mut prices).await, Some(Ok(1)));
    assert_eq!(first_item(&mut prices).await, None);
}

#[tokio::test(start_paused = true)]
async fn drained_hub_does_not_vouch_for_the_events_that_it_has_not_received() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(2, 1).await;
    web.cluster().drain(fleet.hubs[0].id(), 10 * SECOND).await.unwrap();
    let mut prices = miss_departed_publisher(&mut fleet, &web).await;
    fleet.hubs[1] = redeploy(&fleet, &fleet.hubs[1]).await;
    reconnect_leaves(&fleet).await;
    assert_eq!(first_item(&mut prices).await, Some(Err(MissedReason::HistoryLost)));
}
