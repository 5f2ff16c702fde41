//! Calls to keyed services. Each cluster has its own actors.

use std::sync::{Arc, OnceLock};

use nebula::Service;
use nebula::prelude::*;
use nebula_federation::Bridge;
use tokio::time::sleep;

use crate::fixture::{SECOND, World, offered};

#[service(global, keyed)]
trait Cart {
    /// Returns the actor's cluster name and call count.
    #[api]
    async fn count(&mut self) -> (String, u32);
    /// Calls the first actor in `objects` (service and key pairs), passing it the rest. The last
    /// actor counts the call.
    #[api]
    async fn visit(&mut self, objects: Vec<(String, String)>) -> Result<(String, u32), String>;
}

struct Counter {
    cluster: &'static str,
    node: Node,
    calls: u32,
}

impl Cart for Counter {
    async fn count(&mut self) -> (String, u32) {
        self.calls += 1;
        (self.cluster.to_owned(), self.calls)
    }

    async fn visit(&mut self, mut objects: Vec<(String, String)>) -> Result<(String, u32), String> {
        if objects.is_empty() {
            return Ok(self.count().await);
        }
        let (service, key) = objects.remove(0);
        let next = CartClient::named(&self.node, &service).unwrap().key(key);
        next.visit(objects).await.map_err(|error| error.to_string())
    }
}

async fn serve(world: &mut World, cluster: &'static str, name: &str) -> Node {
    let started = Arc::new(OnceLock::<Node>::new());
    let own = Arc::clone(&started);
    let carts = Service::keyed(move |_: String| {
        let node = own.get().unwrap().clone();
        async move { Ok::<_, String>(Counter { cluster, node, calls: 0 }) }
    });
    let node = world.node(cluster, name).serve(carts).start().await.unwrap();
    started.get_or_init(|| node).clone()
}

/// A shop with one node that serves carts. It also imports the carts of the headquarters.
struct Clusters {
    _world: World,
    _bridges: [Bridge; 2],
    near: Node,
    far: Vec<Node>,
}

async fn start(far_nodes: usize) -> Clusters {
    let (mut world, mut far) = (World::new(), Vec::new());
    for number in 0..far_nodes {
        far.push(serve(&mut world, "hq", &format!("far-{number}")).await);
    }
    let near = serve(&mut world, "shop", "near").await;
    let hq = world.bridge("hq", "hq-1").export(["Cart"]).start().await.unwrap();
    let shop = world.bridge("shop", "shop-1").import(["Cart@hq"]).start().await.unwrap();
    offered(hq.inner(), "Cart", far_nodes).await;
    offered(&near, "Cart@hq", 1).await;
    Clusters { _world: world, _bridges: [hq, shop], near, far }
}

#[tokio::test(start_paused = true)]
async fn call_goes_straight_to_the_remote_actor_when_it_names_the_cluster() {
    let clusters = start(6).await;
    let carts = CartClient::named(&clusters.near, "Cart@hq").unwrap();
    for key in 0..20 {
        assert_eq!(carts.key(key).count().await, Ok(("hq".into(), 1)));
        assert_eq!(CartClient::new(&clusters.far[0]).key(key).count().await, Ok(("hq".into(), 2)));
    }
    let calls = clusters.far.iter().flat_map(|node| node.mesh().served_calls());
    let calls = calls.filter(|it| it.service == "Cart");
    assert_eq!(calls.map(|it| it.counts.failed + it.counts.refused).sum::<u64>(), 0);
}

#[tokio::test(start_paused = true)]
async fn call_does_not_fail_over_to_a_remote_actor() {
    let clusters = start(1).await;
    let ada = CartClient::new(&clusters.near).key("ada");
    assert_eq!(ada.count().await, Ok(("shop".into(), 1)));
    clusters.near.service("Cart").unwrap().pause("for a test").await.unwrap();
    sleep(SECOND).await;
    let error = ada.count().await.unwrap_err();
    assert_eq!(error.executed(), Executed::No);
    assert!(format!("{error:#}").contains("this call stays in the local cluster"), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn call_is_no_cycle_when_it_reaches_the_same_key_in_another_cluster() {
    let clusters = start(1).await;
    let way = vec![("Cart@hq".into(), "bob".into()), ("Cart".into(), "ada".into())];
    assert_eq!(CartClient::new(&clusters.near).key("ada").visit(way).await, Ok(("hq".into(), 1)));
}
