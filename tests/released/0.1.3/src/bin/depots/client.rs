//! Uses each new feature of the protocol on the server's nodes, and panics if one fails.

use futures_util::StreamExt as _;
use macula::IncidentKind;
use nebula::BehaviorVersion::V0_1_3;
use nebula::call::QuorumError;
use nebula::nodes::LeafEvent;
use nebula::prelude::*;
use nebula::pubsub::PublishError;
use nebula::{Limits, NodeBuilder, Selector};
use nebula_federation::Bridge;
use released_bc74c0e6::{
    CASTS, Device, FilesClient, PATIENCE, Price, SECOND, Samples, Sold, StockClient, flood, next,
    open_many_streams, price, until,
};
use tokio::time::timeout;

use crate::{ControlClient, bridge_node};

/// The server's cluster.
struct Site<'a> {
    samples: Samples,
    seed: &'a str,
}

impl Site<'_> {
    fn node(&self, name: &str, certs: &str) -> NodeBuilder {
        self.samples.node(name, certs).behavior_version(V0_1_3).seed(self.seed)
    }
}

async fn join(node: NodeBuilder) -> Node {
    let node = node.start().await.unwrap();
    node.wait_for_services(["Control"], PATIENCE).await.unwrap();
    node
}

pub async fn run(seed: &str) -> nebula::Result<()> {
    let site = Site { samples: Samples::copy(), seed };
    // First, while only the server's nodes can announce a policy.
    missing_policy(&site).await;
    let web = join(site.node("web-1", "web")).await;
    item_limit(&site).await;
    open_many_streams(&web).await;
    assert!(flood(&web).await.into_iter().eq(0..CASTS));
    rosters(&site, &web).await;
    claims(&site, &web).await;
    annotated_keys(&web).await;
    leaves(&site, &web).await;
    web.shutdown().await
}

/// A node without the file learns from the fingerprints that its peers have a policy.
async fn missing_policy(site: &Site<'_>) {
    std::fs::remove_file(site.samples.path("guest/policy.toml")).unwrap();
    let guest = join(site.node("guest-1", "guest")).await;
    assert!(StockClient::new(&guest).count().await.unwrap_err().is_denied_by_policy());
    let is_reported = |it: &macula::Incident| it.kind == IncidentKind::PolicyMissing;
    until("the incident", async || guest.mesh().incidents().iter().any(is_reported)).await;
    guest.shutdown().await.unwrap();
}

/// The sender may truncate only an item that exceeds the receiver's limit.
async fn item_limit(site: &Site<'_>) {
    let mut limits = Limits::default();
    limits.max_body = 4 << 20;
    let node = join(site.node("web-2", "web").limits(limits)).await;
    let files = FilesClient::new(&node);
    let fitting = (4 << 20) - 100;
    for (length, expected) in [(1, Some(1)), (5 << 20, None), (fitting, Some(fitting))] {
        let chunk = files.download(length).await.unwrap().next().await.unwrap();
        assert_eq!(chunk.ok().map(|it| it.len()), expected);
    }
    node.shutdown().await.unwrap();
}

/// Only the server's records have the replica count, and the standing of a drained replica.
async fn rosters(site: &Site<'_>, web: &Node) {
    let has_replicas = |count| async move || web.nodes().serving("Stock").count() == count;
    until("both replicas", has_replicas(2)).await;
    let votes = StockClient::new(web).count().quorum(majority()).await.unwrap();
    assert_eq!((votes.required(), votes.total()), (2, 3));

    let ops = join(site.node("ops", "ops")).await;
    let second = web.nodes().by_name("db-2").unwrap().id();
    until("the replica", async || ops.nodes().get(second).is_some()).await;
    ops.cluster().drain(second, PATIENCE).await.unwrap();
    until("the drain", has_replicas(1)).await;
    let late = join(site.node("web-3", "web")).await;
    let stock = StockClient::new(&late);
    let is_missed = async || stock.count().missing_nodes().await.contains(&"db-2".to_owned());
    until("the standing", is_missed).await;
    let error = stock.count().quorum(majority()).await.unwrap_err();
    assert!(matches!(error, QuorumError::NoTarget(_)), "{error:?}");
    ops.cluster().resume(second).await.unwrap();
    late.shutdown().await.unwrap();
    ops.shutdown().await.unwrap();
}

/// The server keeps a retained event that a departed publisher has repeated, but not a replaced one.
async fn claims(site: &Site<'_>, web: &Node) {
    let control = ControlClient::new(web);
    control.publish("coffee", 200).await.unwrap();
    control.publish("tea", 100).await.unwrap();
    let publisher = join(site.node("web-4", "web")).await;
    publisher.publish(price("coffee", 220)).await.unwrap();
    publisher.publish(price("tea", 100)).await.unwrap();
    publisher.shutdown().await.unwrap();

    let mut prices = web.subscribe::<Price>().await.unwrap();
    assert_eq!(next(&mut prices).await.product, "tea");
    // A live event follows the retained ones of its publisher.
    control.publish("milk", 90).await.unwrap();
    assert_eq!(next(&mut prices).await.product, "milk");
}

/// A tap can match an integer key only if the server's bridge has annotated it.
async fn annotated_keys(web: &Node) {
    let control = ControlClient::new(web);
    let outer = bridge_node("world", "shop-1").seed(control.start_bridge().await.unwrap());
    let bridge = Bridge::builder("shop", bridge_node("shop", "shop-1"), outer);
    let bridge = bridge.import_events(["Sold@hq"]).start().await.unwrap();
    let viewer = bridge_node("shop", "viewer").seed(bridge.inner().local_addr().to_string());
    let viewer = viewer.start().await.unwrap();
    let mut tap = viewer.cluster().watch_events("Sold", Some("7"));
    let has_arrived = async || {
        control.sell(7).await.unwrap();
        timeout(SECOND / 2, tap.next()).await.is_ok_and(|event| event.unwrap().key == 7)
    };
    until("the imported event", has_arrived).await;
    drop(tap);
    viewer.shutdown().await.unwrap();
    bridge.shutdown().await.unwrap();
}

/// Uses a leaf of the client, first with the server's hub and then with the client's.
async fn leaves(site: &Site<'_>, web: &Node) {
    let control = ControlClient::new(web);
    let mut changes = web.cluster().watch_leaves(Selector::any()).unwrap();
    let mut wait_for = async |what: &str, matches: fn(LeafEvent) -> bool| {
        let search = async { while !matches(changes.next().await.unwrap()) {} };
        timeout(PATIENCE, search).await.expect(what);
    };
    wait_for("the first leaf", |it| matches!(it, LeafEvent::Up(it) if &*it.name == "till-1")).await;
    wait_for("the initial leaves", |it| matches!(it, LeafEvent::Complete)).await;
    let start_till = || site.samples.leaf("till-2").seed(site.seed).serve(Device).start();
    let is_up = |event| matches!(event, LeafEvent::Up(it) if &*it.name == "till-2");
    let till = start_till().await.unwrap();
    wait_for("the new leaf", is_up).await;
    till.shutdown().await.unwrap();
    wait_for("the exit", |it| matches!(it, LeafEvent::Down(it) if &*it.name == "till-2")).await;
    let till = start_till().await.unwrap();
    wait_for("the restart", is_up).await;

    let subscribers = async || {
        let leaves = web.cluster().leaf_subscribers::<Price>(Selector::any()).await.unwrap();
        leaves.missing_hubs.is_empty().then_some(leaves.attached.len())
    };
    let prices = till.subscribe::<Price>().key("sugar").await.unwrap();
    until("the subscription", async || subscribers().await == Some(1)).await;
    drop(prices);
    until("the unsubscription", async || subscribers().await == Some(0)).await;

    let mut prices = till.subscribe::<Price>().key("sugar").await.unwrap();
    let sell = |order, group| till.publish(Sold { order }).acknowledged_by(group);
    sell(1, "billing").await.unwrap();
    let error = sell(2, "shipping").await.unwrap_err();
    assert!(matches!(error, PublishError::NotReceived(_)), "{error:?}");

    // After this publisher has left, the new hub can get its event only from the old hub's log.
    let publisher = join(site.node("web-5", "web")).await;
    publisher.publish(price("sugar", 1)).await.unwrap();
    assert_eq!(next(&mut prices).await.cents, 1);
    publisher.shutdown().await.unwrap();
    let hub = join(site.node("hub-2", "hub")).await;
    control.stop_hub().await.unwrap();
    let has_moved = |event| match event {
        LeafEvent::Up(it) | LeafEvent::Reconnected(it) => {
            (&*it.name, &*it.hub.name) == ("till-2", "hub-2")
        }
        _ => false,
    };
    wait_for("the move", has_moved).await;
    control.publish("sugar", 2).await.unwrap();
    assert_eq!(next(&mut prices).await.cents, 2);
    sell(3, "billing").await.unwrap();
    assert_eq!(control.billed().await.unwrap(), [1, 2, 3]);

    drop(prices);
    till.shutdown().await.unwrap();
    hub.shutdown().await.unwrap();
}
