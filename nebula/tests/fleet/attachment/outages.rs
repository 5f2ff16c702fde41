//! Hubs that lose their cluster, and leaves that return after a long time or over a bad link.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use nebula::event;
use nebula::testing::ms;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::fleet::fixture::*;

#[event(key = 0, to_leaves, own_keys)]
#[derive(Debug, Deserialize, Serialize)]
struct Command(String, String);

#[event(key = 0, to_leaves, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Rate(String, u32);

#[event(key = 0, from_leaves, idempotent)]
#[derive(Debug, Deserialize, Serialize)]
struct Reading(String, String);

#[tokio::test(start_paused = true)]
async fn leaf_leaves_a_hub_that_has_lost_its_cluster() {
    let mut fleet = Fleet::new(1);
    let (web, till) = fleet.start(2, 1).await;
    let isolated = fleet.hub_of(&fleet.leaves[0]);
    let other = fleet.hubs.iter().find(|hub| hub.id() != isolated.id()).unwrap();
    fleet.cluster.partition(&[&isolated], &[other, &web]);
    sleep(30 * SECOND).await;
    assert_eq!(till.name().await.unwrap(), "till-0");
}

#[tokio::test(start_paused = true)]
async fn leaf_keeps_its_events_while_its_only_hub_is_isolated() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    let mut readings = web.subscribe::<Reading>().await.unwrap();
    fleet.cluster.partition(&[&fleet.hubs[0]], &[&web]);
    sleep(30 * SECOND).await;
    fleet.leaves[0].publish(Reading("till-0".into(), "kept".into())).await.unwrap();
    sleep(30 * SECOND).await;
    assert!(fleet.leaves[0].mesh().hub().is_some());
    fleet.cluster.heal();
    let reading = timeout(90 * SECOND, readings.next()).await.unwrap().unwrap();
    assert_eq!(reading.unwrap().1, "kept");
}

#[tokio::test(start_paused = true)]
async fn backlog_of_one_leaf_costs_another_no_event() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 2).await;
    let handled = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&handled);
    let worker = web.subscribe::<Reading>().group("database").each(move |reading| {
        count.fetch_add(u32::from(reading.0 == "quiet"), SeqCst);
        sleep(ms(100))
    });
    let _worker = worker.await.unwrap();
    sleep(2 * SECOND).await;
    for _ in 0..15 {
        fleet.leaves[0].publish(Reading("quiet".into(), String::new())).await.unwrap();
        for _ in 0..80 {
            fleet.leaves[1].publish(Reading("noisy".into(), "x".repeat(8000))).await.unwrap();
        }
        sleep(SECOND).await;
    }
    sleep(60 * SECOND).await;
    assert_eq!(handled.load(SeqCst), 15);
}

#[tokio::test(start_paused = true)]
async fn returning_leaf_misses_only_its_own_events_even_of_a_departed_publisher() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 2).await;
    let [addressed, other] = [&fleet.leaves[0], &fleet.leaves[1]];
    let mut commands = addressed.subscribe::<Command>().await.unwrap();
    let mut other_commands = other.subscribe::<Command>().await.unwrap();
    fleet.cluster.partition(&[addressed, other], &[&fleet.hubs[0], &web]);
    sleep(40 * SECOND).await;
    web.publish(Command("till-0".into(), "lost".into())).await.unwrap();
    fleet.cluster.shutdown(&web).await.unwrap();
    sleep(330 * SECOND).await;
    fleet.cluster.heal();
    let next = timeout(90 * SECOND, commands.next()).await.unwrap().unwrap();
    assert_eq!(next.unwrap_err().count, 1);
    assert!(timeout(60 * SECOND, other_commands.next()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn leaf_that_catches_up_ends_with_the_newest_values() {
    let mut fleet = Fleet::new(1);
    let (one, _) = fleet.start(1, 1).await;
    let two = fleet.node("member", "web-2", "ops").start().await;
    let mut rates = fleet.leaves[0].subscribe::<Rate>().await.unwrap();
    fleet.cluster.partition(&[&fleet.leaves[0]], &[&fleet.hubs[0], &one, &two]);
    sleep(35 * SECOND).await;
    for (web, key, value) in [(&one, "a", 1), (&two, "b", 1), (&two, "a", 2), (&one, "b", 2)] {
        web.publish(Rate(key.into(), value)).await.unwrap();
        sleep(2 * SECOND).await;
    }
    fleet.cluster.heal();
    let mut table = std::collections::BTreeMap::new();
    while let Ok(Some(Ok(rate))) = timeout(60 * SECOND, rates.next()).await {
        table.insert(rate.0.clone(), rate.1);
    }
    assert_eq!(Vec::from_iter(table.into_values()), [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn leaf_attaches_over_a_link_that_is_slower_than_the_dial_timeout() {
    let mut fleet = Fleet::new(1);
    fleet.start(1, 1).await;
    fleet.cluster.around(&fleet.leaves[0]).delay(ms(800));
    let leaf = fleet.cluster.restart_as_new(&fleet.leaves[0]).await;
    sleep(120 * SECOND).await;
    assert!(leaf.mesh().hub().is_some());
}

#[tokio::test(start_paused = true)]
async fn selected_leaf_without_the_service_is_missing() {
    let mut fleet = Fleet::new(1);
    let (_, till) = fleet.start(1, 1).await;
    fleet.node("leaf", "old", "eu").with(|leaf| leaf.via_hub(true)).start().await;
    fleet.cluster.settle().await;
    let replies = till.name().on(nebula::sel!(&eu)).all().await.unwrap();
    assert_eq!((replies.len(), replies.missing()), (2, &["old".to_owned()][..]));
    assert!(till.name().all().await.unwrap().is_complete());
}

#[tokio::test(start_paused = true)]
async fn first_call_after_a_reboot_goes_to_the_new_hub_although_the_old_one_is_nearer() {
    for hubs in [2, 3] {
        let mut fleet = Fleet::new(1);
        let (web, till) = fleet.start(hubs, 0).await;
        let [near, far] = [0, 1];
        fleet.cluster.link(&web, &fleet.hubs[far]).delay(ms(40));

        let before = fleet.start_at_hub("till", 1, near).await;
        within(5 * SECOND, || before.mesh().hub() == Some(fleet.hubs[near].id())).await;
        till.run(ms(0)).to("till").await.unwrap();
        sleep(3 * SECOND).await;

        fleet.cluster.network().unplug(before.local_addr());
        let after = fleet.start_at_hub("till", 2, far).await;
        within(5 * SECOND, || after.mesh().hub() == Some(fleet.hubs[far].id())).await;
        sleep(SECOND).await;
        assert_eq!(till.run(ms(0)).to("till").await, Ok(()), "{hubs} hubs");
    }
}

#[tokio::test(start_paused = true)]
async fn frozen_hub_hardly_delays_a_call_to_the_other_hubs_leaf() {
    for seed in 1..=6 {
        let mut fleet = Fleet::new(seed);
        let (_web, till) = fleet.start(2, 0).await;
        let leaf = fleet.start_at_hub("till", 1, 0).await;
        within(5 * SECOND, || leaf.mesh().hub() == Some(fleet.hubs[0].id())).await;
        sleep(3 * SECOND).await;

        fleet.cluster.pause(&fleet.hubs[1]);
        assert_eq!(till.run(ms(800)).to("till").timeout(SECOND).await, Ok(()), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn distant_hub_fails_no_short_call_to_a_nearby_leaf() {
    let mut fleet = Fleet::new(1);
    let (web, till) = fleet.start(2, 0).await;
    fleet.cluster.link(&web, &fleet.hubs[1]).delay(ms(100));
    let leaf = fleet.start_at_hub("till", 1, 0).await;
    within(5 * SECOND, || leaf.mesh().hub() == Some(fleet.hubs[0].id())).await;

    for _ in 0..20 {
        sleep(2 * SECOND).await;
        assert_eq!(till.run(ms(300)).to("till").timeout(ms(500)).await, Ok(()));
    }
}
