//! Event keys whose type differs between two programs, as in a rolling update.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt::Debug;

use nebula::event;
use nebula::pubsub::{KeyedEvent, MissedReason, SubscribeError};
use nebula::testing::Cluster;
use serde::{Deserialize, Serialize};

use super::{is_quiet, next};

/// Declares an event in two versions, and how each version maps a number to a key value.
macro_rules! versions {
    ($($change:ident: $old:ty = $make_old:expr, $new:ty = $make_new:expr;)*) => {$(
        mod $change {
            use super::*;

            #[event(name = "changed", key = key)]
            #[derive(Debug, Deserialize, Serialize)]
            pub(super) struct Old {
                pub key: $old,
                pub number: u8,
            }

            #[event(name = "changed", key = key)]
            #[derive(Debug, Deserialize, Serialize)]
            pub(super) struct New {
                pub number: u8,
                pub key: $new,
            }

            #[event(name = "kept", key = key, keep_last)]
            #[derive(Debug, Deserialize, Serialize)]
            pub(super) struct OldKept {
                pub key: $old,
                pub number: u8,
            }

            #[event(name = "kept", key = key, keep_last)]
            #[derive(Debug, Deserialize, Serialize)]
            pub(super) struct NewKept {
                pub key: $new,
                pub number: u8,
            }

            #[tokio::test(start_paused = true)]
            async fn subscribers_get_the_events_of_their_key() {
                let (old, new): (fn(u8) -> $old, fn(u8) -> $new) = ($make_old, $make_new);
                check(
                    Version {
                        key: old,
                        event: Box::new(move |number| Old { key: old(number), number }),
                        number: |event| event.number,
                    },
                    Version {
                        key: new,
                        event: Box::new(move |number| New { key: new(number), number }),
                        number: |event| event.number,
                    },
                )
                .await;
                check_kept(
                    |number| OldKept { key: old(number), number },
                    |node| node.subscribe::<NewKept>().key(new(7)),
                    |event| event.number,
                )
                .await;
                check_kept(
                    |number| NewKept { key: new(number), number },
                    |node| node.subscribe::<OldKept>().key(old(7)),
                    |event| event.number,
                )
                .await;
            }
        }
    )*};
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Id(u32);

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct OldPlace {
    floor: u8,
    house: String,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct NewPlace {
    house: String,
    #[serde(default)]
    town: Option<String>,
    floor: u64,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum OldRegion {
    Us,
    Eu,
    Other(u8),
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum NewRegion {
    Asia,
    Eu,
    Other(i32),
    Us,
}

versions! {
    unsigned_becomes_signed: u32 = u32::from, i64 = i64::from;
    signed_becomes_unsigned: i32 = i32::from, u64 = u64::from;
    byte_becomes_wider: u8 = |n| n, u16 = u16::from;
    number_becomes_float: f32 = f32::from, f64 = f64::from;
    text_becomes_optional: String = |n| n.to_string(), Option<String> = |n| Some(n.to_string());
    number_becomes_optional: u32 = u32::from, Option<u32> = |n| Some(n.into());
    number_becomes_newtype: i64 = i64::from, Id = |n| Id(n.into());
    struct_gets_a_field_and_another_order:
        OldPlace = |n| OldPlace { floor: n, house: "a".into() },
        NewPlace = |n| NewPlace { floor: n.into(), house: "a".into(), town: None };
    enum_gets_a_first_variant:
        OldRegion = |n| match n { 7 => OldRegion::Us, 14 => OldRegion::Eu, n => OldRegion::Other(n) },
        NewRegion = |n| match n { 7 => NewRegion::Us, 14 => NewRegion::Eu, n => NewRegion::Other(n.into()) };
    list_has_other_numbers: Vec<u16> = |n| vec![n.into(), 1], Vec<i16> = |n| vec![n.into(), 1];
}

/// Constructors for an event and its key in one version, given a number.
struct Version<E: KeyedEvent> {
    key: fn(u8) -> E::Key,
    event: Box<dyn Fn(u8) -> E>,
    number: fn(&E) -> u8,
}

async fn check<Old, New>(in_old: Version<Old>, in_new: Version<New>)
where
    Old: KeyedEvent + Debug,
    New: KeyedEvent + Debug,
{
    let mut cluster = Cluster::new(1);
    let (old, new) = (cluster.node("old").start().await, cluster.node("new").start().await);
    cluster.settle().await;
    // Each node publishes before and after the other subscribes.
    old.publish((in_old.event)(1)).await.unwrap();
    let mut at_old = old.subscribe::<Old>().key((in_old.key)(7)).await.unwrap();
    let mut at_new = new.subscribe::<New>().key((in_new.key)(7)).await.unwrap();
    for round in 0..2 {
        for number in [3, 7, 14, 28] {
            old.publish((in_old.event)(number)).acknowledged().await.unwrap();
            new.publish((in_new.event)(number)).acknowledged().await.unwrap();
        }
        for _ in 0..2 {
            assert_eq!((in_old.number)(&next(&mut at_old).await.unwrap()), 7, "round {round}");
            assert_eq!((in_new.number)(&next(&mut at_new).await.unwrap()), 7, "round {round}");
        }
        assert!(is_quiet(&mut at_old).await && is_quiet(&mut at_new).await);
        cluster.settle().await;
    }
}

async fn check_kept<P, S: KeyedEvent + Debug>(
    event: impl Fn(u8) -> P,
    subscribe: impl for<'n> Fn(
        &'n nebula::Node,
    ) -> nebula::pubsub::Subscribe<'n, S, nebula::pubsub::SomeKeys>,
    number: fn(&S) -> u8,
) where
    P: KeyedEvent,
{
    let mut cluster = Cluster::new(2);
    let (publisher, node) = (cluster.node("a").start().await, cluster.node("b").start().await);
    cluster.settle().await;
    for number in [3, 7, 14, 28] {
        publisher.publish(event(number)).await.unwrap();
    }
    cluster.settle().await;
    let mut kept = subscribe(&node).await.unwrap();
    assert_eq!(number(&next(&mut kept).await.unwrap()), 7);
    assert!(is_quiet(&mut kept).await);
}

/// The event has no key in the old version, and gains a key in the new version.
mod key_is_new {
    use super::*;

    #[event(name = "said")]
    #[derive(Debug, Deserialize, Serialize)]
    pub(super) struct Old {
        pub room: String,
    }

    #[event(name = "said", key = room)]
    #[derive(Debug, Deserialize, Serialize)]
    pub(super) struct New {
        pub room: String,
    }

    #[tokio::test(start_paused = true)]
    async fn subscribers_get_the_events_of_their_key() {
        let mut cluster = Cluster::new(3);
        let (old, new) = (cluster.node("old").start().await, cluster.node("new").start().await);
        cluster.settle().await;
        let mut lobby = new.subscribe::<New>().key("lobby").await.unwrap();
        let mut patterns = new.subscribe::<New>().matching("*").await.unwrap();
        let mut all = old.subscribe::<Old>().await.unwrap();
        for room in ["kitchen", "lobby"] {
            old.publish(Old { room: room.into() }).acknowledged().await.unwrap();
            new.publish(New { room: room.into() }).acknowledged().await.unwrap();
            for _ in 0..2 {
                assert_eq!(next(&mut all).await.unwrap().room, room);
            }
        }
        for room in ["kitchen", "kitchen", "lobby", "lobby"] {
            assert_eq!(next(&mut patterns).await.unwrap().room, room);
        }
        for _ in 0..2 {
            assert_eq!(next(&mut lobby).await.unwrap().room, "lobby");
        }
        assert!(is_quiet(&mut lobby).await && is_quiet(&mut patterns).await);
    }
}

/// A different field of the same type is the key, or the key field is renamed.
mod key_is_another_field {
    use super::*;

    #[event(name = "sent", key = from)]
    #[derive(Debug, Deserialize, Serialize)]
    pub(super) struct Old {
        pub(super) from: u32,
        pub(super) to: u32,
    }

    #[event(name = "sent", key = to)]
    #[derive(Debug, Deserialize, Serialize)]
    pub(super) struct New {
        pub(super) from: u32,
        pub(super) to: u32,
    }

    #[event(name = "sent", key = receiver)]
    #[derive(Debug, Deserialize, Serialize)]
    pub(super) struct Renamed {
        pub(super) from: u32,
        #[serde(rename = "to")]
        pub(super) receiver: u32,
    }

    #[tokio::test(start_paused = true)]
    async fn subscribers_get_the_events_of_their_key() {
        let mut cluster = Cluster::new(6);
        let (old, new) = (cluster.node("old").start().await, cluster.node("new").start().await);
        let third = cluster.node("third").start().await;
        cluster.settle().await;
        let mut from_seven = old.subscribe::<Old>().key(7).await.unwrap();
        let mut to_seven = new.subscribe::<New>().key(7).await.unwrap();
        let mut received = third.subscribe::<Renamed>().key(7).await.unwrap();
        for _ in 0..2 {
            for (from, to) in [(7, 8), (8, 7), (8, 9)] {
                old.publish(Old { from, to }).acknowledged().await.unwrap();
                new.publish(New { from, to }).acknowledged().await.unwrap();
                third.publish(Renamed { from, receiver: to }).acknowledged().await.unwrap();
            }
            for _ in 0..3 {
                assert_eq!(next(&mut from_seven).await.unwrap().to, 8);
                assert_eq!(next(&mut to_seven).await.unwrap().from, 8);
                assert_eq!(next(&mut received).await.unwrap().from, 8);
            }
            cluster.settle().await;
        }
        assert!(is_quiet(&mut from_seven).await && is_quiet(&mut to_seven).await);
        assert!(is_quiet(&mut received).await);
    }
}

#[event(name = "moved", key = to)]
#[derive(Debug, Deserialize, Serialize)]
struct OldMove {
    to: i64,
}

#[event(name = "moved", key = to)]
#[derive(Debug, Deserialize, Serialize)]
struct NewMove {
    to: u8,
}

#[tokio::test(start_paused = true)]
async fn key_that_does_not_fit_is_reported_and_never_taken_for_another_one() {
    let mut cluster = Cluster::new(4);
    let (old, new) = (cluster.node("old").start().await, cluster.node("new").start().await);
    cluster.settle().await;
    let mut seven = new.subscribe::<NewMove>().key(7).await.unwrap();
    for to in [-7, 263, 7] {
        assert_eq!(old.publish(OldMove { to }).acknowledged().await.is_ok(), to == 7);
    }
    let missed = next(&mut seven).await.unwrap_err();
    assert_eq!((missed.count, missed.reason), (2, MissedReason::Unreadable));
    assert_eq!(next(&mut seven).await.unwrap().to, 7);
}

#[event(key = place)]
#[derive(Debug, Deserialize, Serialize)]
struct Measured {
    place: (f64, Vec<f32>),
}

#[event(key = tags)]
#[derive(Debug, Deserialize, Serialize)]
struct Tagged {
    tags: HashSet<String>,
}

#[event(key = tags)]
#[derive(Debug, Deserialize, Serialize)]
struct Sorted {
    tags: BTreeMap<String, BTreeSet<u8>>,
}

#[tokio::test(start_paused = true)]
async fn equal_keys_are_one_key_when_their_encodings_could_differ() {
    let mut cluster = Cluster::new(5);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    let mut zero = b.subscribe::<Measured>().key((0.0, vec![-0.0, 1.0])).await.unwrap();
    for place in [(-0.0, vec![0.0, 1.0]), (0.0, vec![-0.0, 1.0])] {
        a.publish(Measured { place }).at_least(1).acknowledged().await.unwrap();
        next(&mut zero).await.unwrap();
    }
    let tags = |tags: [&str; 2]| tags.map(ToOwned::to_owned);
    let error = b.subscribe::<Tagged>().key(HashSet::from(tags(["x", "y"]))).await.unwrap_err();
    assert_matches!(error, SubscribeError::UnorderedKey { event: "Tagged", .. }, "{error}");
    assert!(error.to_string().contains("HashSet"), "{error}");
    // Subscriptions work without a key, or with a key of sorted collections.
    let mut tagged = b.subscribe::<Tagged>().await.unwrap();
    a.publish(Tagged { tags: tags(["x", "y"]).into() }).at_least(1).await.unwrap();
    assert_eq!(next(&mut tagged).await.unwrap().tags.len(), 2);
    let sorted =
        |tags: [&str; 2]| BTreeMap::from(tags.map(|tag| (tag.to_owned(), BTreeSet::from([1, 2]))));
    let mut events = b.subscribe::<Sorted>().key(sorted(["x", "y"])).await.unwrap();
    a.publish(Sorted { tags: sorted(["y", "x"]) }).at_least(1).await.unwrap();
    next(&mut events).await.unwrap();
}
