//! Calls to one node by its name.

use std::assert_matches;
use std::time::Duration;

use nebula::prelude::*;
use nebula::testing::Cluster;
use tokio::time::sleep;

#[service(global)]
trait Peer {
    #[api]
    async fn number(&self) -> u32;
}

impl Peer for u32 {
    async fn number(&self) -> u32 {
        *self
    }
}

#[tokio::test(start_paused = true)]
async fn name_addresses_one_node_on_calls_and_clients() {
    let mut cluster = Cluster::new(1);
    let one = cluster.node("one").serve(1_u32).start().await;
    let two = cluster.node("two").serve(2_u32).start().await;
    cluster.settle().await;
    let any = PeerClient::new(&one);
    assert_eq!(any.number().to("two").await, Ok(2));
    assert_eq!(any.number().to(String::from("one")).await, Ok(1));
    assert_matches!(any.number().to("three").await, Err(CallError::NoProvider(_)));

    for peer in [any.with(|it| it.to("two")), any.with(|it| it.on(sel!(@one)).to(two.id()))] {
        assert_eq!(peer.number().await, Ok(2));
        assert_eq!(peer.number().to("one").await, Ok(1));
        assert_eq!(peer.number().on(sel!(@one)).await, Ok(1));
        assert_eq!(peer.with(|it| it.on(sel!(@one))).number().await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn name_of_two_processes_addresses_the_newer() {
    let mut cluster = Cluster::new(1);
    let web = cluster.node("web").start().await;
    for number in [1_u32, 2] {
        cluster.node("raft-1").serve(number).start().await;
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    }
    let peer = PeerClient::new(&web).with(|it| it.to("raft-1"));
    for _ in 0..20 {
        assert_eq!(peer.number().await, Ok(2));
    }
}

/// The method before it got an optional argument.
#[service(global, name = "Prices")]
trait OldPrices {
    #[api(idempotent)]
    async fn quote(&self, seconds: u64);
}

#[service(global)]
trait Prices {
    #[api(idempotent)]
    async fn quote(&self, seconds: u64, currency: Option<String>);
}

struct OldShop;
struct Shop;

impl OldPrices for OldShop {
    async fn quote(&self, _: u64) {}
}

impl Prices for Shop {
    async fn quote(&self, seconds: u64, _: Option<String>) {
        sleep(Duration::from_secs(seconds)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn retried_raw_call_hides_no_older_provider_from_typed_calls() {
    let mut cluster = Cluster::new(1);
    let old = cluster.node("old").serve(OldShop).start().await;
    cluster.node("new").serve(Shop).start().await;
    let canary = cluster.node("canary").serve(Shop).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let prices = PricesClient::new(&web);
    prices.quote(0, None).to(old.id()).await.unwrap();

    let raw = web.call_raw("Prices", "quote", serde_json::json!([3, null]));
    let crash = async {
        sleep(Duration::from_millis(100)).await;
        cluster.kill(&canary);
    };
    let (raw, ()) = tokio::join!(raw.to(canary.id()).timeout(Duration::from_secs(30)), crash);
    raw.unwrap_err();

    assert_eq!(prices.quote(0, None).to(old.id()).await, Ok(()));
}
