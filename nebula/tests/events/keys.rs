//! Subscriptions filtered by key.

use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};

use nebula::event;
use nebula::pubsub::SubscribeError;
use nebula::testing::Cluster;
use serde::{Deserialize, Serialize};

use super::{Message, is_quiet, message, next};

#[event(key = sensor)]
#[derive(Debug, Deserialize, Serialize)]
struct Reading {
    sensor: u32,
    value: f64,
}

#[tokio::test(start_paused = true)]
async fn subscription_gets_only_events_with_its_keys() {
    let mut cluster = Cluster::new(1);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let mut one = subscriber.subscribe::<Reading>().key(7).await.unwrap();
    let mut several = subscriber.subscribe::<Reading>().keys([7, 8]).key(9).await.unwrap();
    let lobby = "lobby".to_owned();
    let _borrowed = subscriber.subscribe::<Message>().key(&lobby).await.unwrap();
    let mut none = subscriber.subscribe::<Reading>().keys([0_u32; 0]).await.unwrap();
    cluster.settle().await;
    for sensor in 0..10 {
        publisher.publish(Reading { sensor, value: 0.5 }).await.unwrap();
    }
    assert_eq!(next(&mut one).await.unwrap().sensor, 7);
    for sensor in 7..10 {
        assert_eq!(next(&mut several).await.unwrap().sensor, sensor);
    }
    assert!(is_quiet(&mut one).await && is_quiet(&mut several).await && is_quiet(&mut none).await);
}

#[tokio::test(start_paused = true)]
async fn pattern_selects_events_by_their_string_key() {
    let mut cluster = Cluster::new(2);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let orders = subscriber.subscribe::<Message>().matching("eu.*.orders").key("us.orders");
    let mut orders = orders.await.unwrap();
    let mut here = publisher.subscribe::<Message>().matching("eu.#").await.unwrap();
    cluster.settle().await;
    for room in ["eu.de.orders", "eu.orders", "us.orders", "us.de.orders", "eu.fr.orders"] {
        publisher.publish(message(room, "")).await.unwrap();
    }
    for room in ["eu.de.orders", "us.orders", "eu.fr.orders"] {
        assert_eq!(next(&mut orders).await.unwrap().room, room);
    }
    for room in ["eu.de.orders", "eu.orders", "eu.fr.orders"] {
        assert_eq!(next(&mut here).await.unwrap().room, room);
    }
    let error = subscriber.subscribe::<Message>().matching("eu.a*").await.unwrap_err();
    assert_matches!(error, SubscribeError::Pattern(_), "{error}");
}

#[tokio::test(start_paused = true)]
async fn events_travel_only_to_nodes_that_want_their_keys() {
    static DECODED: AtomicUsize = AtomicUsize::new(0);
    #[event(key = room)]
    #[derive(Serialize)]
    struct Counted {
        room: String,
    }
    impl<'de> Deserialize<'de> for Counted {
        fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            DECODED.fetch_add(1, Ordering::Relaxed);
            Ok(Self { room: String::deserialize(from)? })
        }
    }
    let mut cluster = Cluster::new(3);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    cluster.settle().await;
    publisher.publish(Counted { room: String::new() }).await.unwrap();
    let mut lobby = subscriber.subscribe::<Counted>().key("lobby").await.unwrap();
    cluster.settle().await;
    let wanted = publisher.publish(Counted { room: "lobby".into() }).await.unwrap();
    assert_eq!(wanted.nodes, 1);
    assert_eq!(next(&mut lobby).await.unwrap().room, "lobby");
    DECODED.store(0, Ordering::Relaxed);
    for number in 0..100 {
        let unwanted = publisher.publish(Counted { room: number.to_string() }).await.unwrap();
        assert_eq!(unwanted.nodes, 0);
    }
    // The publisher learns of a new key before `subscribe` returns.
    let mut other = subscriber.subscribe::<Counted>().key("other").await.unwrap();
    let wanted = publisher.publish(Counted { room: "other".into() }).await.unwrap();
    assert_eq!((wanted.nodes, &*next(&mut other).await.unwrap().room), (1, "other"));
    assert_eq!(DECODED.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn string_topics_carry_json_between_nodes() {
    let mut cluster = Cluster::new(4);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let mut sensors = subscriber.subscribe_raw("sensors.#").await.unwrap();
    let mut kitchen = subscriber.subscribe_raw("sensors.kitchen").await.unwrap();
    cluster.settle().await;
    let value = serde_json::json!({ "celsius": 21.5, "at": [1, null, "x"] });
    for topic in ["sensors.kitchen", "doors.kitchen", "sensors"] {
        publisher.publish_raw(topic, value.clone()).await.unwrap();
    }
    for topic in ["sensors.kitchen", "sensors"] {
        let event = next(&mut sensors).await.unwrap();
        assert_eq!((&*event.topic, &event.value), (topic, &value));
    }
    assert_eq!(next(&mut kitchen).await.unwrap().topic, "sensors.kitchen");
    assert!(is_quiet(&mut sensors).await && is_quiet(&mut kitchen).await);
    for (topic, says) in [("a..b", "segment"), ("sensors.*", "wildcards"), ("", "empty")] {
        let error = publisher.publish_raw(topic, value.clone()).await.unwrap_err().to_string();
        assert!(error.contains(says), "{error}");
    }
}
