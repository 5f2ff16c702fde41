//! Events from and to leaves.

mod backlog;
mod catch_up;
mod clones;
mod handover;
mod history;
mod outcomes;
mod receivers;
mod retained;
mod schedules;

use std::sync::{Arc, Mutex};

use nebula::event;
use nebula::extend::NodeExt as _;
use nebula::pubsub::{Event, EventInfo, Received, Subscription};
use nebula::testing::ms;
use serde::{Deserialize, Serialize};
use test_support::{by_profile, write_private};
use tokio::time::{sleep, timeout};

use crate::fleet::fixture::*;

trait Numbered: Event {
    fn number(&self) -> u64;
}

macro_rules! events {
    ($($name:ident($($option:tt)*);)*) => {$(
        #[event($($option)*)]
        #[derive(Debug, Deserialize, Serialize)]
        struct $name(String, u64);

        impl Numbered for $name {
            fn number(&self) -> u64 {
                self.1
            }
        }
    )*};
}

events! {
    Price(key = 0, to_leaves);
    PriceByNumber(name = "Price", key = 1, to_leaves);
    Config(key = 0, to_leaves, own_keys, keep_last);
    AnyConfig(name = "Config", key = 0, to_leaves);
    Sold(key = 0, from_leaves, own_keys);
    Command(key = 0, to_leaves, own_keys);
    Reading(key = 0, from_leaves, idempotent);
    Secret(key = 0);
    StolenSecret(name = "Secret", key = 0, to_leaves, from_leaves);
}

/// Claims a key that its body lacks.
#[derive(Deserialize, Serialize)]
struct ForgedSold(String, u64, #[serde(skip)] String);

impl Event for ForgedSold {
    const INFO: EventInfo = Sold::INFO;
    type Key = String;

    fn key(&self) -> &String {
        &self.2
    }
}

/// The numbers of the events and the counts of the losses, until none arrives for 3 s.
async fn drain<E: Numbered>(events: &mut Subscription<E>) -> Vec<Result<u64, u64>> {
    let mut all = Vec::new();
    while let Ok(Some(next)) = timeout(3 * SECOND, events.next()).await {
        all.push(next.map(|it| it.number()).map_err(|it| it.count));
    }
    all
}

#[tokio::test(start_paused = true)]
async fn event_crosses_the_cluster_once_per_hub() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(3, by_profile(12, 12, 10_000)).await;
    web.publish(Price("early".into(), 0)).await.unwrap();
    sleep(SECOND).await;
    let mut subscriptions = Vec::new();
    for leaf in &fleet.leaves {
        subscriptions.push(leaf.subscribe::<Price>().await.unwrap());
    }
    let appends = || {
        let served = fleet.hubs.iter().flat_map(|hub| hub.mesh().served_calls());
        served.filter(|it| it.method == "append").map(|it| it.counts.ended).sum::<u64>()
    };
    let before = appends();
    web.publish(Price("tea".into(), 1)).await.unwrap();
    for subscription in &mut subscriptions {
        let price = subscription.next().await.unwrap().unwrap();
        assert_eq!((price.1, &*Received::publisher(&price).name), (1, "web"));
    }
    sleep(SECOND).await;
    assert_eq!(appends() - before, 3);
}

#[tokio::test(start_paused = true)]
async fn leaf_gets_its_keys_even_if_its_key_type_differs() {
    let mut fleet = Fleet::new(1);
    fleet.start(1, 2).await;
    let mut tea = fleet.leaves[0].subscribe::<Price>().key("tea").await.unwrap();
    let mut eu = fleet.leaves[0].subscribe::<Price>().matching("eu.*").await.unwrap();
    let mut two = fleet.leaves[1].subscribe::<PriceByNumber>().key(2).await.unwrap();
    for (key, number) in ["tea", "eu.milk", "us.milk", "tea"].into_iter().zip(0..) {
        fleet.hubs[0].publish(Price(key.into(), number)).await.unwrap();
        sleep(SECOND).await;
    }
    assert_eq!(drain(&mut tea).await, [Ok(0), Ok(3)]);
    assert_eq!(drain(&mut eu).await, [Ok(1)]);
    assert_eq!(drain(&mut two).await, [Ok(2)]);
}

#[tokio::test(start_paused = true)]
async fn events_of_other_keys_cost_a_leaf_no_traffic_and_no_loss() {
    let mut fleet = Fleet::new(1);
    fleet.add_hub(|hub| hub).await;
    fleet.add_leaf().await;
    let mut tea = fleet.leaves[0].subscribe::<Price>().key("tea").await.unwrap();
    sleep(10 * SECOND).await;
    let before = fleet.cluster.network().sent();
    // More than the hub's log holds.
    for number in 0..3000 {
        fleet.hubs[0].publish(Price("x".repeat(1000), number)).await.unwrap();
        sleep(ms(100)).await;
    }
    let sent = fleet.cluster.network().sent();
    assert!(sent.bytes - before.bytes + 28 * (sent.messages - before.messages) <= 20 * 300);
    fleet.hubs[0].publish(Price("tea".into(), 7)).await.unwrap();
    assert_eq!(drain(&mut tea).await, [Ok(7)]);
}

#[tokio::test(start_paused = true)]
async fn only_members_decide_what_leaves_receive_and_publish() {
    let mut fleet = Fleet::certified(1);
    let (web, _) = fleet.start(1, 2).await;
    let (leaf, thief) = (&fleet.leaves[0], &fleet.leaves[1]);
    assert_error(leaf.subscribe::<Secret>().await, "add `#[event(to_leaves)]`");
    assert_error(leaf.publish(Secret("a".into(), 0)).await, "add `#[event(from_leaves)]`");
    assert_error(leaf.publish(Sold("till-1".into(), 0)).await, "the key must be `till-0`");
    assert_error(leaf.subscribe::<Config>().key("till-1").await, "the key must be `till-0`");
    assert_error(leaf.subscribe::<Price>().lossless().await, "remove `.lossless()`");

    let mut secrets = web.subscribe::<Secret>().from_others().await.unwrap();
    let mut stolen = thief.subscribe::<StolenSecret>().from_others().await.unwrap();
    let mut configs = thief.subscribe::<AnyConfig>().await.unwrap();
    web.publish(Secret("a".into(), 1)).await.unwrap();
    assert_error(
        thief.publish(StolenSecret("a".into(), 2)).acknowledged().await,
        "no node subscribes",
    );
    for (key, number) in ["till-0", "till-1", "till-10", "till-1/tax"].into_iter().zip(0..) {
        web.publish(Config(key.into(), number)).await.unwrap();
    }
    assert_eq!((drain(&mut secrets).await, drain(&mut stolen).await), (vec![], vec![]));
    assert_eq!(drain(&mut configs).await, [Ok(1), Ok(3)]);

    let forged =
        |key: &str| thief.publish(ForgedSold(key.into(), 3, "till-1".into())).acknowledged();
    let worker = web.subscribe::<Sold>().group("billing").each(async |_| ()).await.unwrap();
    assert_error(forged("till-0").await, "the key must be `till-1`");
    forged("till-1").await.unwrap();
    let mut sales = web.subscribe::<Sold>().await.unwrap();
    forged("till-0").await.unwrap_err();
    assert_eq!(drain(&mut sales).await, [Err(1)]);
    worker.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn hub_applies_its_policy_to_open_subscriptions() {
    let mut fleet = Fleet::certified(1);
    let (web, _) = fleet.start(1, 2).await;
    let _sales = web.subscribe::<Sold>().await.unwrap();
    let mut granted = fleet.leaves[0].subscribe::<Price>().await.unwrap();
    let mut denied = fleet.leaves[1].subscribe::<Price>().await.unwrap();
    let policy = "mode = 'deny'\n[events.'*']\npublish = ['deny &us', 'allow *']\nsubscribe = ['deny &us', 'allow *']";
    write_private(&fleet.certs.as_ref().unwrap().1.path().join("hub-0/policy.toml"), policy);
    within(10 * SECOND, || fleet.hubs[0].mesh().trust_status().policy.is_some()).await;
    web.publish(Price("tea".into(), 1)).await.unwrap();
    assert_eq!((drain(&mut granted).await, drain(&mut denied).await), (vec![Ok(1)], vec![]));
    assert_error(fleet.leaves[1].subscribe::<Price>().await, "subscribe to `Price`");
    fleet.leaves[0].publish(Sold("till-0".into(), 1)).acknowledged().await.unwrap();
    assert_error(
        fleet.leaves[1].publish(Sold("till-1".into(), 1)).acknowledged().await,
        "publish `Sold`",
    );
}

#[tokio::test(start_paused = true)]
async fn subscribers_and_workers_see_the_leaf_as_the_publisher() {
    let mut fleet = Fleet::certified(1);
    let (web, _) = fleet.start(1, 1).await;
    let (hub, leaf) = (&fleet.hubs[0], &fleet.leaves[0]);
    let handled = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&handled);
    let worker = web.subscribe::<Sold>().group("billing").each(move |sold| {
        log.lock().unwrap().push(Received::publisher(&sold).id);
        async move { if sold.1 == 2 { Err("no such product") } else { Ok(()) } }
    });
    worker.await.unwrap();
    let subscriptions = [web.subscribe::<Sold>().await, hub.subscribe::<Sold>().await];
    leaf.publish(Sold("till-0".into(), 0)).acknowledged().await.unwrap();
    hub.publish(Sold("online".into(), 1)).acknowledged().await.unwrap();
    assert_error(leaf.publish(Sold("till-0/a".into(), 2)).acknowledged().await, "no such product");
    let publishers = [leaf.id(), hub.id(), leaf.id()];
    assert_eq!(*handled.lock().unwrap(), publishers);
    for mut sales in subscriptions.map(Result::unwrap) {
        for publisher in publishers {
            assert_eq!(Received::publisher(&sales.next().await.unwrap().unwrap()).id, publisher);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_event_is_lost_or_repeated_when_a_hub_stops_or_crashes() {
    for seed in 0..by_profile(2, 6, 200) {
        let mut fleet = Fleet::new(seed);
        let (web, _) = fleet.start(2, 1).await;
        fleet.cluster.everywhere().delay(ms(7));
        let leaf = &fleet.leaves[0];
        let mut prices = leaf.subscribe::<Price>().await.unwrap();
        let mut sales = web.subscribe::<Sold>().await.unwrap();
        let publish = async {
            for number in 0..200 {
                web.publish(Price("tea".into(), number)).await.unwrap();
                leaf.publish(Sold("till-0".into(), number)).await.unwrap();
                sleep(ms(20)).await;
            }
        };
        let stop = async {
            sleep(ms(500 + 5 * seed)).await;
            let hub = fleet.hub_of(leaf);
            if seed % 2 == 0 {
                fleet.cluster.kill(&hub)
            } else {
                fleet.cluster.shutdown(&hub).await.unwrap()
            }
        };
        tokio::join!(publish, stop);
        sleep(30 * SECOND).await;
        let all = Vec::from_iter((0..200).map(Ok));
        assert_eq!(drain(&mut prices).await, all, "seed {seed}");
        assert_eq!(drain(&mut sales).await, all, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn long_outage_is_counted_in_both_directions_and_retained_events_catch_up() {
    let mut fleet = Fleet::new(1);
    fleet.add_hub(|hub| hub).await;
    fleet.add_leaf().await;
    let (hub, leaf) = (&fleet.hubs[0], &fleet.leaves[0]);
    let configure = async |number| hub.publish(Config("till-0".into(), number)).await.unwrap();
    configure(0).await;
    configure(1).await;
    sleep(SECOND).await;
    let mut configs = leaf.subscribe::<Config>().await.unwrap();
    let mut sales = hub.subscribe::<Sold>().buffer(3000).lossless().await.unwrap();
    assert_eq!(drain(&mut configs).await, [Ok(1)]);

    fleet.cluster.partition(&[leaf], &[hub]);
    within(90 * SECOND, || leaf.mesh().hub().is_none()).await;
    for number in 2..5 {
        configure(number).await;
    }
    let mut dropped = 0;
    for number in 0..2200 {
        dropped +=
            leaf.publish(Sold(format!("till-0/{number:1000}"), number)).await.unwrap().dropped;
    }
    sleep(310 * SECOND).await;
    fleet.cluster.heal();
    within(90 * SECOND, || leaf.mesh().hub().is_some()).await;
    let expected = Vec::from_iter([Err(dropped)].into_iter().chain((dropped..2200).map(Ok)));
    assert_eq!(drain(&mut sales).await, expected);
    assert_eq!(drain(&mut configs).await, [Err(2), Ok(4)]);
}

#[cfg(feature = "json")]
#[tokio::test(start_paused = true)]
async fn operator_tails_the_events_of_one_leaf() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 2).await;
    let _sales = web.subscribe::<Sold>().await.unwrap();
    let mut tail = web.diagnostics().watch_events("Sold", Some("till-1"));
    let publish = async {
        for leaf in fleet.leaves.iter().cycle().take(20) {
            leaf.publish(Sold(leaf.name().into(), 7)).await.unwrap();
            sleep(SECOND).await;
        }
    };
    let (event, ()) = tokio::join!(timeout(20 * SECOND, tail.next()), publish);
    assert_eq!(event.unwrap().unwrap().json, r#"["till-1",7]"#);
}
