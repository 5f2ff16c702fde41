//! The `NodeInfo` that each node reports for its peers.

use std::time::Duration;

use bytes::Bytes;
use nebula::Selector;
use nebula::nodes::{NodeFacts, NodeInfo, Nodes, node as named};
use nebula::prelude::*;
use tokio::time::{Instant, sleep};

use super::fixture::*;

/// Starts two nodes. The first one is `web`, and the second one `db`.
async fn two() -> (Cluster, Node, Node) {
    let mut cluster = Cluster::new();
    let web = cluster.builder("web@h1").tags(["web", "edge"]).start().await.unwrap();
    let db = cluster.builder("db@h2").tag("db").serve_as::<ShopClient>(Counter);
    let db = db.start().await.unwrap();
    wait_for_nodes(&web, 2).await;
    until("a sample arrives", || entry(&web, &db).is_some_and(|db| db.runtime().is_some())).await;
    (cluster, web, db)
}

fn entry(node: &Node, of: &Node) -> Option<NodeInfo> {
    node.nodes().get(of.id())
}

#[tokio::test(start_paused = true)]
async fn node_info_contains_the_name_tags_services_and_runtime_sample() {
    let (_cluster, web, db) = two().await;
    // NOD-02
    let own = entry(&web, &web).unwrap();
    assert_eq!((own.name(), own.short_name()), ("web@h1", "web"));
    assert_eq!(own.tags().iter().map(String::as_str).collect::<Vec<_>>(), ["edge", "web"]);
    assert!(own.connected() && own.is_self() && !own.draining());
    let other = entry(&web, &db).unwrap();
    assert_eq!((other.name(), other.short_name()), ("db@h2", "db"));
    assert!(other.has_tag("db") && other.connected() && !other.is_self());
    assert_eq!(other.services().collect::<Vec<_>>(), ["Shop"]);
    // NOD-01
    for info in [own, other] {
        assert!(info.last_seen().unwrap() <= Duration::from_secs(2), "{info:?}");
        let runtime = info.runtime().unwrap();
        assert!(runtime.memory_total > 0 && runtime.memory_used <= runtime.memory_total);
        assert!(info.memory_permille() <= 1000 && info.cpu_permille() <= 1000);
        assert!(runtime.tasks > 0 && runtime.workers > 0 && runtime.parallelism > 0, "{info:?}");
        assert_eq!(&*runtime.version, env!("CARGO_PKG_VERSION"));
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_of_nodes_stays_unchanged_when_a_node_drains() {
    let (_cluster, web, db) = two().await;
    // NOD-08
    let (one, same) = (web.nodes(), web.nodes());
    assert_eq!(format!("{one:?}"), format!("{same:?}"));
    // NOD-03
    assert!(one.get(macula::identity::NodeId::from_bytes([7; 32])).is_none());
    assert!(one.by_name("nobody").is_none());
    assert_eq!(one.by_name("db@h2").unwrap().id(), db.id());
    // NOD-04
    assert_eq!((one.len(), one.iter().len(), one.is_empty()), (2, 2, false));
    assert_eq!(one.matching(&tag("edge")).count(), 1);
    assert_eq!(one.matching(&(Selector::any() & !named("db"))).count(), 1);
    // A later snapshot is a new value, and the first one stays valid.
    let begun = Instant::now();
    db.mesh().drain();
    until("told", || web.nodes().by_name("db@h2").is_some_and(|db| db.draining())).await;
    assert!(!one.by_name("db@h2").unwrap().draining());
    assert!(begun.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn runtime_sample_is_replaced_by_a_new_one_and_removed_by_an_invalid_one() {
    let mut cluster = Cluster::new();
    let web = cluster.builder("web@h1").start().await.unwrap();
    // A plain macula node can gossip arbitrary bytes as its load report.
    let mut bare = macula::Settings::new("bare@h2");
    bare.tags.push("odd".into());
    bare.trust.cookie = Some(macula::identity::Cookie::new("of these tests".as_bytes()).unwrap());
    bare.memory = Some(cluster.0.clone());
    bare.listen = Some("10.0.0.9:9".parse().unwrap());
    bare.seeds.push(web.local_addr().to_string());
    let bare = macula::Mesh::start(bare, Vec::new()).await.unwrap();
    let found = || web.nodes().get(bare.id());
    // A node without a load sample is still listed with its name and tags.
    wait_for_nodes(&web, 2).await;
    until("known", || found().is_some()).await;
    let newcomer = found().unwrap();
    assert!(newcomer.name().ends_with("@h2") && newcomer.has_tag("odd"));
    assert!(newcomer.runtime().is_none() && newcomer.last_seen().is_none());
    assert_eq!((newcomer.memory_permille(), newcomer.cpu_permille()), (1001, 1001));

    let share = |runtime: &nebula::nodes::Runtime| {
        bare.share_fact(runtime.encode().into()).unwrap();
    };
    let tasks = || found().and_then(|info| info.runtime().map(|runtime| runtime.tasks));
    let mut runtime = nebula::nodes::Runtime::default();
    // NOD-03
    for wanted in [1, 2] {
        runtime.tasks = wanted;
        share(&runtime);
        until("the sample is applied", || tasks() == Some(wanted)).await;
    }
    // NOD-11: the entry stays, and shows that an invalid sample arrived.
    bare.share_fact(Bytes::from_static(&[255; 64])).unwrap();
    until("dropped", || tasks().is_none()).await;
    let info = found().unwrap();
    assert!(info.last_seen().is_some() && info.has_tag("odd") && info.connected());
    share(&runtime);
    until("the next sample is applied", || tasks() == Some(2)).await;
}

#[tokio::test(start_paused = true)]
async fn unresponsive_node_keeps_its_tags_and_last_sample_until_it_is_declared_dead() {
    let (cluster, web, db) = two().await;
    let before = entry(&web, &db).unwrap();
    cluster.0.partition(web.local_addr(), db.local_addr());
    let call = tokio::spawn({
        let shop = ShopClient::new(&web);
        async move { shop.any().await.is_err() }
    });
    until("db is unresponsive", || entry(&web, &db).is_some_and(|db| !db.connected())).await;
    let after = entry(&web, &db).unwrap();
    assert_eq!((after.tags(), after.name()), (before.tags(), before.name()));
    assert!(after.runtime().is_some());
    sleep(Duration::from_secs(2)).await;
    if let Some(later) = entry(&web, &db) {
        assert!(later.last_seen() >= after.last_seen(), "{later:?} after {after:?}");
        assert_eq!(web.nodes().connected().count(), 1);
    }
    assert!(call.await.unwrap());
    // The entry of a node is removed when the node is declared dead.
    until("db is removed", || entry(&web, &db).is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn pick_closure_receives_a_serving_node_as_soon_as_it_is_available() {
    let mut cluster = Cluster::new();
    let web = cluster.builder("web@h1").start().await.unwrap();
    let shop = ShopClient::new(&web);
    let db = cluster.builder("db@h2").tag("db").serve_as::<ShopClient>(Counter);
    let _db = db.start().await.unwrap();
    // A node is in the list as soon as it is available, with or without a sample.
    let mut news = web.mesh().watch_view();
    while shop.any().available_nodes().is_empty() {
        news.changed().await.unwrap();
    }
    let picked = shop.any().pick(|nodes: Nodes| {
        let names: Vec<_> = nodes.iter().map(|node| node.name().to_owned()).collect();
        assert_eq!(names, ["db@h2"]);
        nodes.matching(&tag("db")).next()
    });
    assert_eq!(picked.await.unwrap(), 3);
    // Programs can build the same types to test their closures.
    let facts = NodeFacts::new(macula::identity::NodeId::from_bytes([1; 32]), "fake@h9");
    let fake = Nodes::new(vec![NodeInfo::new(facts)]);
    assert_eq!(fake.connected().next().unwrap().short_name(), "fake");
}
