//! The routing table of running clusters.

use std::time::Duration;

use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::{NodeState, RouteCell, Routes};
use nebula::prelude::*;
use tokio::time::{Instant, sleep};

use super::fixture::*;

/// Returns the node's first table that satisfies the condition, which must hold within 10 s.
async fn wanted(node: &Node, holds: impl Fn(&Routes) -> bool) -> Routes {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let map = node.diagnostics().routes();
        if holds(&map) {
            return map;
        }
        assert!(Instant::now() < deadline, "{map}");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn routes_are_displayed_as_a_table() {
    let mut cluster = Cluster::new();
    let builder = cluster.builder("self@h1").tags(["db", "cache"]).topology(topology());
    let itself = builder.serve_as::<ShopClient>(Counter).serve_as::<PrivateClient>(Counter);
    let itself = itself.start().await.unwrap();
    let db3 = cluster.builder("db3@h3").tag("db").topology(topology());
    let _db3 = db3.start().await.unwrap();
    let stranger = cluster.builder("stranger").serve_as::<other::ShopClient>(other::Counter);
    let _stranger = stranger.start().await.unwrap();
    wait_for_nodes(&itself, 3).await;
    assert_eq!(
        itself.diagnostics().routes().to_string(),
        "Routes, live
4 methods on 5 nodes, as seen by self@h1

┌ db2  &db  (down)
│ ┌ db3  &db
│ │ ┌ self  &cache &db  (this node)
│ │ │ ┌ stranger  (not in the topology)
│ │ │ │ ┌ web  &web  (down)
│ │ │ │ │
│ │ ◉ │ │  Private.look
│ │ ◉ ≠ │  Shop.any
✗ │ ◉ │ │  Shop.pin  @db2
✗ ○ ◉ │ │  Shop.put  &db

◉ served here  ✗ node down  ○ node up but not serving  ≠ incompatible signature  │ not served
"
    );
}

#[tokio::test(start_paused = true)]
async fn routes_follow_each_change() {
    let mut cluster = Cluster::new();
    let web = cluster.builder("web@h4").tag("web").topology(topology()).start().await.unwrap();
    ShopClient::new(&web);
    assert_eq!(web.diagnostics().routes().cell("Shop", "put", "db2@h2"), Some(RouteCell::Down));

    let db2 = cluster.builder("db2@h2").tag("db").topology(topology());
    let db2 = db2.serve_as::<ShopClient>(Counter).start().await.unwrap();
    let put = |map: &Routes| map.cell("Shop", "put", "db2@h2");
    let before = wanted(&web, |map| put(map) == Some(RouteCell::Available)).await;
    let state = |map: &Routes, name: &str| {
        map.nodes.iter().find(|node| node.name == name).map(|node| node.state)
    };
    assert_eq!(state(&before, "db2@h2"), Some(NodeState::Up));

    // The node becomes unresponsive, which alone does not change membership, and is then declared
    // dead.
    cluster.0.partition(web.local_addr(), db2.local_addr());
    let silent = |map: &Routes| state(map, "db2@h2") == Some(NodeState::Silent);
    let dead = |map: &Routes| state(map, "db2@h2") == Some(NodeState::Down);
    let shop = ShopClient::new(&web);
    let call = tokio::spawn(async move { shop.put().await.is_err() });
    let map = wanted(&web, |map| silent(map) || dead(map)).await;
    assert!(silent(&map) && put(&map) == Some(RouteCell::Available), "{map}");
    let map = wanted(&web, dead).await;
    assert_eq!(put(&map), Some(RouteCell::Down));
    assert!(call.await.unwrap());
    // The node is also shown as down for methods without a selector.
    assert_eq!(map.cell("Shop", "any", "db2@h2"), Some(RouteCell::Down));

    PrivateClient::new(&web);
    let map = wanted(&web, |map| map.cell("Private", "look", "web@h4").is_some()).await;
    assert_eq!(map.cell("Private", "look", "db2@h2"), Some(RouteCell::NotServed));
}

#[tokio::test(start_paused = true)]
async fn gracefully_stopped_node_is_not_shown_as_down_in_routes() {
    let mut cluster = Cluster::new();
    let web = cluster.builder("web@h4").tag("web").topology(topology()).start().await.unwrap();
    let db2 = cluster.builder("db2@h2").tag("db").topology(topology());
    let db2 = db2.serve_as::<ShopClient>(Counter).start().await.unwrap();
    // This node does not know the method's attributes, but does know its providers.
    let any = |map: &Routes| map.cell("Shop", "any", "db2@h2");
    wanted(&web, |map| any(map) == Some(RouteCell::Available)).await;
    db2.shutdown().await.unwrap();
    let map = wanted(&web, |map| any(map) != Some(RouteCell::Available)).await;
    assert_ne!(any(&map), Some(RouteCell::Down), "{map}");
}

#[tokio::test(start_paused = true)]
async fn routes_show_other_nodes_as_unknown_before_the_join() {
    // MAP-07
    let mut cluster = Cluster::with_unreachable_seed();
    let builder = cluster.builder("web@h4").tag("web").topology(topology());
    let builder = builder.join_timeout(Duration::from_millis(1));
    let lost = builder.serve_as::<PrivateClient>(Counter).start().await.unwrap();
    ShopClient::new(&lost);
    let map = lost.diagnostics().routes();
    assert!(!map.joined);
    assert_eq!(map.cell("Shop", "put", "db2@h2"), Some(RouteCell::Unknown));
    assert_eq!(map.cell("Private", "look", "web@h4"), Some(RouteCell::Local));
    assert!(map.to_string().contains("│ unknown: this node has not joined"), "{map}");
}

#[tokio::test(start_paused = true)]
async fn routes_serialize_ids_as_strings() {
    let mut cluster = Cluster::new();
    let builder = cluster.builder("self@h1").tags(["db", "cache"]).topology(topology());
    let itself = builder.serve_as::<ShopClient>(Counter).start().await.unwrap();
    let map = itself.diagnostics().routes();
    let read = serde_json::to_value(&map).unwrap();
    assert_eq!(read["node"], "self@h1");
    assert_eq!(read["nodes"][2]["ids"][0], itself.id().to_string());
}
