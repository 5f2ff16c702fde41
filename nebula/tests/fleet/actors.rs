//! The calls of a leaf to an actor keep their order, whichever hub forwards them.

use futures_util::future::join_all;
use nebula::Service;
use nebula::prelude::*;
use nebula::testing::{TestNode, ms};
use tokio::time::{Instant, sleep};

use crate::fleet::fixture::*;

#[service(global, keyed, timeout = "30s")]
trait Tape {
    #[api]
    async fn append(&mut self, number: u32, millis: u64);
    #[api]
    async fn read(&self) -> Vec<u32>;
}

struct Numbers(Vec<u32>);

impl Tape for Numbers {
    async fn append(&mut self, number: u32, millis: u64) {
        sleep(ms(millis)).await;
        self.0.push(number);
    }

    async fn read(&self) -> Vec<u32> {
        self.0.clone()
    }
}

/// The node of the actors keeps only one unused connection.
async fn start(hubs: usize) -> (Fleet, TestNode, TapeClient) {
    let mut fleet = Fleet::new(1);
    for _ in 0..hubs {
        fleet.add_hub(|hub| hub).await;
    }
    let limits = limits(|it| (it.kept_connections, it.unused_connection_time) = (1, 3 * SECOND));
    let web = fleet.node("admin", "web", "ops").with(|it| it.limits(limits)).start().await;
    fleet.add_leaf().await;
    let tapes = Service::keyed(async |key: String| match &*key {
        "broken" => Err("the database is down"),
        _ => Ok(Numbers(Vec::new())),
    });
    web.serve(tapes.open_to_leaves()).await.unwrap();
    fleet.cluster.settle().await;
    let tapes = TapeClient::new(&fleet.leaves[0]);
    (fleet, web, tapes)
}

#[tokio::test(start_paused = true)]
async fn casts_keep_their_order_when_the_leaf_changes_its_hub() {
    let (fleet, web, tapes) = start(2).await;
    let tape = tapes.key("ada");
    tape.read().await.unwrap();
    let hub = fleet.hub_of(&fleet.leaves[0]);
    // A cast through the other hub would overtake those in flight.
    fleet.cluster.link(&hub, &web).delay(ms(100));
    let send = async {
        for number in 0..300 {
            tape.append(number, 0).cast().await.unwrap();
            sleep(ms(20)).await;
        }
        assert_ne!(fleet.leaves[0].mesh().hub(), Some(hub.id()));
    };
    let stop = async {
        sleep(SECOND).await;
        fleet.cluster.shutdown(&hub).await.unwrap();
    };
    tokio::join!(send, stop);
    assert_eq!(tape.read().await.unwrap(), Vec::from_iter(0..300));
}

#[tokio::test(start_paused = true)]
async fn calls_keep_their_order_while_the_hub_dials() {
    let (mut fleet, web, tapes) = start(1).await;
    let other = fleet.node("member", "other", "ops").start().await;
    fleet.cluster.settle().await;
    let tape = tapes.key("ada");
    tape.read().await.unwrap();
    fleet.cluster.link(&fleet.hubs[0], &web).delay(ms(20));
    let began = Instant::now();
    while fleet.hubs[0].mesh().peer(&web.id()).connected {
        assert!(began.elapsed() < 25 * SECOND, "the connection to the hub stays open");
        TapeClient::new(&other).key("bob").read().await.unwrap();
        sleep(ms(20)).await;
    }
    let calls = (0..100).map(async |number| {
        sleep(ms(2 * u64::from(number))).await;
        tape.append(number, 0).await.unwrap();
    });
    join_all(calls).await;
    assert_eq!(tape.read().await.unwrap(), Vec::from_iter(0..100));
}

#[tokio::test(start_paused = true)]
async fn slow_or_broken_actor_affects_no_other_call_of_the_leaf() {
    let (_fleet, _web, tapes) = start(1).await;
    tapes.key("slow").append(0, 10_000).cast().await.unwrap();
    let began = Instant::now();
    tapes.key("fast").append(0, 0).await.unwrap();
    let error = tapes.key("broken").read().await.unwrap_err();
    assert_eq!(error.activation_failure(), Some("the database is down"), "{error:#}");
    assert!(began.elapsed() < SECOND);
}
