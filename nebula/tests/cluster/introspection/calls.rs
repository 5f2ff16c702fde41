//! Tests `available_nodes` and `why`, which examine a call without making it.

use std::time::Duration;

use nebula::Selector;
use nebula::call::CandidateReport;
use nebula::call::NodeRef;
use nebula::nodes::node as named;
use nebula::prelude::*;
use tokio::time::Instant;

use super::fixture::*;

fn names(nodes: Vec<NodeRef>) -> Vec<String> {
    nodes.iter().map(|node| node.name.to_string()).collect()
}

fn reasons(why: &CandidateReport) -> Vec<(&str, &str)> {
    why.nodes().collect()
}

/// The first three nodes of the topology are providers, and the fourth is the caller.
async fn shop() -> (Node, [Node; 3]) {
    let mut cluster = Cluster::new();
    let mut start = async |name: &str, tags: &[&str]| {
        let builder = cluster.builder(name).tags(tags.iter().copied()).topology(topology());
        if name.starts_with("web") {
            builder.start().await.unwrap()
        } else {
            builder.serve_as::<ShopClient>(Counter).start().await.unwrap()
        }
    };
    let serving = [
        start("self@h1", &["db", "cache"]).await,
        start("db2@h2", &["db"]).await,
        start("db3@h3", &["db"]).await,
    ];
    let web = start("web@h4", &["web"]).await;
    wait_for_nodes(&web, 4).await;
    (web, serving)
}

#[tokio::test(start_paused = true)]
async fn node_queries_by_method_name_follow_its_attributes_once_the_contract_is_known() {
    let (web, [itself, ..]) = shop().await;
    let db = ["db2@h2", "db3@h3", "self@h1"];
    // No client or service of the contract exists here yet, so the attributes are unknown.
    assert_eq!(names(web.cluster().available_nodes("Shop", "pin")), db);
    ShopClient::new(&web);
    for node in [&web, &itself] {
        // INT-04
        assert_eq!(names(node.cluster().available_nodes("Shop", "pin")), ["db2@h2"]);
        assert_eq!(names(node.cluster().available_nodes("Shop", "any")), db);
        // INT-07
        for (service, method) in [("Shop", "shut"), ("Shot", "put"), ("", ""), ("Shop/put", "")] {
            assert_eq!(node.cluster().available_nodes(service, method), []);
            let why = node.why(service, method);
            assert_eq!((why.askable(), why.nodes().len()), (0, 4), "{why:#}");
        }
    }
    // INT-05: calls and tools read the same list.
    let call = ShopClient::new(&web);
    let call = call.put();
    assert_eq!(call.available_nodes(), web.cluster().available_nodes("Shop", "put"));
    assert_eq!(call.why(), web.why("Shop", "put"));
    assert_eq!(
        reasons(&call.why()),
        [
            ("db2@h2", "can be asked"),
            ("db3@h3", "can be asked"),
            ("self@h1", "can be asked"),
            ("web@h4", "lacks &db")
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn available_nodes_follow_the_most_specific_selector_of_a_call() {
    let (web, [itself, db2, _]) = shop().await;
    let shop = ShopClient::new(&web);
    let available = |nodes| names(nodes).join(" ");
    // The order is attributes, client, call; the most specific selector wins.
    let db = "db2@h2 db3@h3 self@h1";
    assert_eq!(available(shop.put().available_nodes()), db);
    let cached = shop.with(|options| options.on(tag("cache")));
    assert_eq!(available(cached.put().available_nodes()), "self@h1");
    assert_eq!(available(cached.put().on(named("db3")).available_nodes()), "db3@h3");
    assert_eq!(available(shop.any().on(!tag("db")).available_nodes()), "");
    assert_eq!(available(shop.any().on(Selector::any()).available_nodes()), db);
    // A call to one node by its id.
    assert_eq!(available(shop.put().to(db2.id()).available_nodes()), "db2@h2");
    assert_eq!(available(shop.put().to(web.id()).available_nodes()), "");
    // With `pick`, these nodes are the closure's candidates. The closure is not called.
    assert_eq!(available(shop.put().pick(|_| panic!("must not run")).available_nodes()), db);
    // An invalid selector selects no node, as when the call is made.
    let senseless = shop.any().on(!tag("cahce"));
    assert_eq!(senseless.available_nodes(), []);
    assert_eq!((senseless.why().askable(), senseless.why().nodes().len()), (0, 4));
    let said = senseless.why();
    let CallError::NoProvider(why) = senseless.await.unwrap_err() else { panic!("{said}") };
    assert_eq!(said.to_string(), why.to_string());
    assert!(said.to_string().contains("did you mean `cache`?"), "{said}");

    // `why` returns the same report as the call's error.
    let nobody = shop.any().on(tag("web")).no_wait();
    let said = nobody.why();
    let CallError::NoProvider(why) = nobody.await.unwrap_err() else { panic!("{said}") };
    assert_eq!(said, why);
    assert_eq!(reasons(&said)[3], ("web@h4", "does not serve it"));
    let gone = shop.put().to(macula::identity::NodeId::from_bytes([7; 32]));
    let said = gone.why();
    let CallError::NoProvider(why) = gone.await.unwrap_err() else { panic!("{said}") };
    assert_eq!((said.nodes().len(), &said), (5, &why));

    // A node that leaves is no longer available.
    db2.mesh().drain();
    until("drained", || shop.pin().available_nodes().is_empty()).await;
    assert_eq!(reasons(&shop.pin().why())[0], ("db2@h2", "is shutting down"));
    drop(itself);
}

#[tokio::test(start_paused = true)]
async fn method_is_unavailable_until_a_node_serves_it() {
    let mut cluster = Cluster::new();
    let web = cluster.builder("web").start().await.unwrap();
    let shop = ShopClient::new(&web);
    // INT-06
    assert_eq!(shop.any().available_nodes(), []);
    assert_eq!(reasons(&shop.any().why()), [("web", "does not serve it")]);
    let itself = cluster.builder("self@h1");
    let itself = itself.serve_as::<ShopClient>(Counter).start().await.unwrap();
    assert_eq!(names(ShopClient::new(&itself).any().available_nodes()), ["self@h1"]);
    assert_eq!(names(itself.cluster().available_nodes("Shop", "any")), ["self@h1"]);
    wait_for_nodes(&web, 2).await;
    assert_eq!(names(shop.any().available_nodes()), ["self@h1"]);
    assert_eq!(
        shop.any().why().to_string(),
        "1 of 2 known nodes eligible for `Shop.any`: self@h1 (eligible), web (does not serve it)"
    );
}

#[tokio::test(start_paused = true)]
async fn why_distinguishes_nodes_that_serve_another_signature_or_another_contract() {
    let mut cluster = Cluster::new();
    let new = cluster.builder("new").serve_as::<other::ShopClient>(other::Counter);
    let new = new.start().await.unwrap();
    let old = cluster.builder("old").serve_as::<ShopClient>(Counter).start().await.unwrap();
    wait_for_nodes(&old, 2).await;
    wait_for_nodes(&new, 2).await;
    assert_eq!(names(ShopClient::new(&old).any().available_nodes()), ["old"]);
    let why = ShopClient::new(&old).any().why();
    assert_eq!(reasons(&why)[0], ("old", "can be asked"));
    let shape = reasons(&why)[1].1;
    assert!(
        shape.starts_with("serves only signature ") && shape.ends_with(" of the method"),
        "{shape}"
    );
    // The client uses one contract, while its node serves the other.
    let why = ShopClient::new(&new).any().why();
    assert_eq!(
        reasons(&why),
        [("old", "can be asked"), ("new", "serves a different contract with this name")]
    );
    // For queries by name, a node uses the contract that it serves.
    assert_eq!(names(new.cluster().available_nodes("Shop", "any")), ["new"]);
    assert_eq!(names(new.cluster().available_nodes("Shop", "put")), ["old"]);
    // A node that knows neither contract lists both nodes.
    let third = cluster.builder("third").start().await.unwrap();
    wait_for_nodes(&third, 3).await;
    assert_eq!(names(third.cluster().available_nodes("Shop", "any")), ["new", "old"]);
}

#[tokio::test(start_paused = true)]
async fn non_global_service_is_available_only_locally() {
    let mut cluster = Cluster::new();
    let itself = cluster.builder("self@h1").serve_as::<PrivateClient>(Counter);
    let itself = itself.start().await.unwrap();
    let web = cluster.builder("web").start().await.unwrap();
    wait_for_nodes(&web, 2).await;
    assert_eq!(names(itself.cluster().available_nodes("Private", "look")), ["self@h1"]);
    assert_eq!(web.cluster().available_nodes("Private", "look"), []);
    assert_eq!(PrivateClient::new(&web).look().available_nodes(), []);

    let alone = PrivateClient::local(Counter);
    let call = alone.look();
    assert_eq!(names(call.available_nodes()), ["local"]);
    assert_eq!(reasons(&call.why()), [("local", "can be asked")]);
    assert_eq!(call.await.unwrap(), 4);
}

#[tokio::test(start_paused = true)]
async fn why_reports_immediately_that_the_node_is_still_joining() {
    let mut cluster = Cluster::with_unreachable_seed();
    let builder = cluster.builder("lost").join_timeout(Duration::from_millis(1));
    let lost = builder.serve_as::<PrivateClient>(Counter).start().await.unwrap();
    let shop = ShopClient::new(&lost);
    let begun = Instant::now();
    let why = shop.any().why();
    assert_eq!(shop.any().available_nodes(), []);
    assert!(why.to_string().contains("this node is still joining the cluster"), "{why}");
    assert_eq!((why.tried().len(), begun.elapsed()), (1, Duration::ZERO), "{why:#}");
    // The node can call its own services already.
    let why = lost.why("Private", "look");
    assert_eq!((why.askable(), why.tried().len()), (1, 0), "{why:#}");
}
