//! The routing table of running clusters.

use std::time::Duration;

use futures_util::StreamExt;
use nebula::nodes::{NodeState, RouteCell, RouteMethod, RouteOrder, Routes, RoutesWatch};
use nebula::prelude::*;
use tokio::time::{Instant, timeout};

use super::fixture::*;

/// Returns the next table, which must arrive within ten seconds.
async fn next(maps: &mut RoutesWatch) -> Option<Routes> {
    timeout(Duration::from_secs(10), maps.next()).await.expect("no routing map within ten seconds")
}

/// Returns the first table that satisfies the condition.
async fn wanted(maps: &mut RoutesWatch, holds: impl Fn(&Routes) -> bool) -> Routes {
    loop {
        let map = next(maps).await.expect("the routes watch closed");
        if holds(&map) {
            return map;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn live_and_configured_routes_are_displayed_as_tables() {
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
        itself.cluster().routes().to_string(),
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
    assert_eq!(
        itself.cluster().configured_routes().sorted(RouteOrder::Locality).to_string(),
        "Routes, as configured
3 methods on 4 nodes, as seen by self@h1

┌ db2  &db
│ ┌ db3  &db
│ │ ┌ self  &cache &db  (this node)
│ │ │ ┌ web  &web
│ │ │ │
● ● ● ●  Shop.any
● ● ● │  Shop.put  &db
● │ │ │  Shop.pin  @db2

● served  │ not served
"
    );
}

#[tokio::test(start_paused = true)]
async fn routes_watch_yields_the_current_table_and_each_change() {
    let mut cluster = Cluster::new();
    let web = cluster.builder("web@h4").tag("web").topology(topology()).start().await.unwrap();
    ShopClient::new(&web);
    let mut maps = web.cluster().watch_routes();
    let begun = Instant::now();
    let first = next(&mut maps).await.unwrap();
    assert_eq!((&first, begun.elapsed()), (&web.cluster().routes(), Duration::ZERO));
    assert_eq!(first.cell("Shop", "put", "db2@h2"), Some(RouteCell::Down));
    // Without changes the watch yields nothing, although nodes exchange samples.
    assert!(timeout(Duration::from_secs(60), StreamExt::next(&mut maps)).await.is_err());

    let db2 = cluster.builder("db2@h2").tag("db").topology(topology());
    let db2 = db2.serve_as::<ShopClient>(Counter).start().await.unwrap();
    let put = |map: &Routes| map.cell("Shop", "put", "db2@h2");
    let mut before = first;
    loop {
        let map = next(&mut maps).await.unwrap();
        assert_ne!(map, before, "the watch must not repeat a map");
        before = map;
        if put(&before) == Some(RouteCell::Available) {
            break;
        }
    }
    let state = |map: &Routes, name: &str| {
        map.nodes().iter().find(|node| node.name == name).map(|node| node.state)
    };
    assert_eq!(state(&before, "db2@h2"), Some(NodeState::Up));

    // The node becomes unresponsive, which alone does not change membership, and is then declared
    // dead.
    cluster.0.partition(web.local_addr(), db2.local_addr());
    let silent = |map: &Routes| state(map, "db2@h2") == Some(NodeState::Silent);
    let dead = |map: &Routes| state(map, "db2@h2") == Some(NodeState::Down);
    let shop = ShopClient::new(&web);
    let call = tokio::spawn(async move { shop.put().await.is_err() });
    let map = wanted(&mut maps, |map| silent(map) || dead(map)).await;
    assert!(silent(&map) && put(&map) == Some(RouteCell::Available), "{map}");
    let map = wanted(&mut maps, dead).await;
    assert_eq!(put(&map), Some(RouteCell::Down));
    assert!(call.await.unwrap());
    // The node is also shown as down for methods without a selector.
    assert_eq!(map.cell("Shop", "any", "db2@h2"), Some(RouteCell::Down));

    // Creating a client does not wake the watch; the periodic refresh picks up the change.
    PrivateClient::new(&web);
    let map = wanted(&mut maps, |map| map.cell("Private", "look", "web@h4").is_some()).await;
    assert_eq!(map.cell("Private", "look", "db2@h2"), Some(RouteCell::NotServed));

    web.shutdown().await.unwrap();
    while next(&mut maps).await.is_some() {}
}

#[tokio::test(start_paused = true)]
async fn gracefully_stopped_node_is_not_shown_as_down_in_routes() {
    let mut cluster = Cluster::new();
    let web = cluster.builder("web@h4").tag("web").topology(topology()).start().await.unwrap();
    let db2 = cluster.builder("db2@h2").tag("db").topology(topology());
    let db2 = db2.serve_as::<ShopClient>(Counter).start().await.unwrap();
    let mut maps = web.cluster().watch_routes();
    // This node does not know the method's attributes, but does know its providers.
    let any = |map: &Routes| map.cell("Shop", "any", "db2@h2");
    wanted(&mut maps, |map| any(map) == Some(RouteCell::Available)).await;
    db2.shutdown().await.unwrap();
    let map = wanted(&mut maps, |map| any(map) != Some(RouteCell::Available)).await;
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
    let map = lost.cluster().routes();
    assert!(!map.joined());
    assert_eq!(map.cell("Shop", "put", "db2@h2"), Some(RouteCell::Unknown));
    assert_eq!(map.cell("Private", "look", "web@h4"), Some(RouteCell::Local));
    assert!(map.to_string().contains("│ unknown: this node has not joined"), "{map}");
}

#[test]
fn json_of_configured_routes_equals_their_serialization() {
    let topology = topology().node("x@h5", ["eu"]).unwrap();
    let methods = [
        RouteMethod::new("S", "quoted \"\\ \u{7}\u{9b}\u{e0001}").on(tag("db")),
        RouteMethod::new("S", "ünïcode ✓"),
    ];
    let map = Routes::configured(&topology, methods);
    let text = map.to_json();
    assert!(text.chars().all(|c| !c.is_control()), "{text}");
    let read: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(read, serde_json::to_value(&map).unwrap());
    assert_eq!(read["methods"][0]["method"], "quoted \"\\ \u{7}\u{9b}\u{e0001}");
    assert_eq!(read["methods"][0]["cells"][0], "expected");
}

#[tokio::test(start_paused = true)]
async fn json_of_live_routes_equals_their_serialization() {
    let mut cluster = Cluster::new();
    let builder = cluster.builder("self@h1").tags(["db", "cache"]).topology(topology());
    let itself = builder.serve_as::<ShopClient>(Counter).start().await.unwrap();
    let map = itself.cluster().routes();
    let read: serde_json::Value = serde_json::from_str(&map.to_json()).unwrap();
    assert_eq!(read, serde_json::to_value(&map).unwrap());
    assert_eq!(read["node"], "self@h1");
    assert_eq!(read["nodes"][2]["ids"][0], itself.id().to_string());
}
