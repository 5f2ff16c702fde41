//! Clusters on one network, and the service that they share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use macula::MemoryNetwork;
use macula::rpc::admission::Gate;
use macula::rpc::{self, Handler, HandlerFuture, Method};
use nebula::NodeBuilder;
use nebula::extend::bridging::method_id;
use nebula::prelude::*;
use nebula::stream::{self, StreamExt as _};
use nebula_federation::{Bridge, BridgeBuilder};
use tokio::time::{sleep, timeout};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const OUTER: &str = "world";

#[service(global, version = "1.2.0")]
pub(crate) trait Stock {
    /// Returns the name of the serving node after `millis` milliseconds.
    #[api(idempotent)]
    async fn left(&self, millis: u64) -> String;
    /// Like `left`, but not idempotent.
    #[api(max_extensions = 1)]
    async fn take(&self, cx: &Context, millis: u64, extends: bool) -> String;
    /// Returns the caller's name and the clusters on the call's path.
    #[api]
    async fn origin(&self, cx: &Context) -> (String, Option<String>);
    /// Streams `count` pieces of this length, then finishes if `ends` is set, or else hangs.
    #[api(idempotent)]
    async fn pieces(&self, count: u32, length: usize, ends: bool) -> impl Stream<Item = String>;
    /// Sums at most `most` numbers.
    #[api]
    async fn sum(&self, most: usize, numbers: Incoming<u64>) -> u64;
    #[api]
    async fn double(&self, numbers: Incoming<u64>) -> impl Stream<Item = u64>;
}

#[derive(Clone)]
pub(crate) struct Shelf {
    name: &'static str,
    /// The number of calls started, or of pieces produced.
    runs: Arc<AtomicU32>,
}

impl Shelf {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, runs: Arc::default() }
    }

    pub(crate) fn runs(&self) -> u32 {
        self.runs.load(Ordering::SeqCst)
    }
}

impl Stock for Shelf {
    async fn left(&self, millis: u64) -> String {
        self.runs.fetch_add(1, Ordering::SeqCst);
        sleep(Duration::from_millis(millis)).await;
        self.name.to_owned()
    }

    async fn take(&self, cx: &Context, millis: u64, extends: bool) -> String {
        if extends {
            cx.extend(Duration::from_millis(millis)).unwrap();
        }
        self.left(millis).await
    }

    async fn origin(&self, cx: &Context) -> (String, Option<String>) {
        (cx.caller().unwrap().name.to_string(), cx.header("nebula-via").map(str::to_owned))
    }

    async fn pieces(&self, count: u32, length: usize, ends: bool) -> impl Stream<Item = String> {
        let pieces = stream::iter(0..count).map(move |number| {
            self.runs.fetch_add(1, Ordering::SeqCst);
            number.to_string() + &" ".repeat(length)
        });
        pieces.chain(stream::pending().take(usize::from(!ends)))
    }

    async fn sum(&self, most: usize, numbers: Incoming<u64>) -> u64 {
        let sum = numbers.take(most).fold(0, async |sum, number| sum + number).await;
        self.runs.fetch_add(1, Ordering::SeqCst);
        sum
    }

    async fn double(&self, numbers: Incoming<u64>) -> impl Stream<Item = u64> {
        numbers.map(|number| 2 * number)
    }
}

fn address(number: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, u8::try_from(number).unwrap()], 7000))
}

pub(crate) struct World {
    pub(crate) network: MemoryNetwork,
    /// The addresses of the nodes of each realm.
    realms: BTreeMap<String, Vec<SocketAddr>>,
}

impl World {
    pub(crate) fn new() -> Self {
        let network = MemoryNetwork::new(49);
        network.delay(Duration::from_millis(1));
        Self { network, realms: BTreeMap::new() }
    }

    pub(crate) fn node(&mut self, realm: &str, name: &str) -> NodeBuilder {
        let count = self.realms.values().flatten().count();
        let addr = address(count + 1);
        let builder = Node::builder(name).realm(realm).cookie(format!("the secret of {realm}"));
        let builder = builder.memory(self.network.clone(), addr).random_seed(count as u64);
        let others = self.realms.entry(realm.to_owned()).or_default();
        let builder = others.iter().fold(builder, |builder, seed| builder.seed(seed.to_string()));
        others.push(addr);
        builder
    }

    /// The address of the node that was built last.
    pub(crate) fn last_addr(&self) -> SocketAddr {
        address(self.realms.values().flatten().count())
    }

    pub(crate) async fn start(&mut self, cluster: &str, name: &str) -> Node {
        self.node(cluster, name).start().await.unwrap()
    }

    pub(crate) async fn stock(&mut self, cluster: &str, name: &'static str) -> (Node, Shelf) {
        let shelf = Shelf::new(name);
        (self.node(cluster, name).serve(shelf.clone()).start().await.unwrap(), shelf)
    }

    pub(crate) fn bridge(&mut self, cluster: &str, name: &str) -> BridgeBuilder {
        self.bridge_in(OUTER, cluster, name)
    }

    pub(crate) fn bridge_in(&mut self, outer: &str, cluster: &str, name: &str) -> BridgeBuilder {
        Bridge::builder(cluster, self.node(cluster, name), self.node(outer, name))
    }

    /// Cuts the wide-area link between two groups of bridges.
    pub(crate) fn cut_link(&self, one: &[Bridge], other: &[Bridge]) {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (a, b))) {
            self.network.partition(a.outer().local_addr(), b.outer().local_addr());
        }
    }

    /// Kills a node as a power loss would, without notifying its peers.
    pub(crate) fn kill(&self, node: &Node) {
        self.network.unplug(node.local_addr());
        node.mesh().abort();
    }

    pub(crate) fn kill_bridge(&self, bridge: &Bridge) {
        self.kill(bridge.inner());
        self.kill(bridge.outer());
    }
}

/// A shop cluster that has no local `Stock` service, and imports it from the headquarters cluster.
pub(crate) struct Shop {
    pub(crate) world: World,
    pub(crate) till: Node,
    pub(crate) stock: StockClient,
    pub(crate) far_node: Node,
    pub(crate) far: Shelf,
    pub(crate) shop_bridges: Vec<Bridge>,
    pub(crate) hq_bridges: Vec<Bridge>,
}

impl Shop {
    /// Starts the clusters with `bridges` bridges on each side.
    pub(crate) async fn start(bridges: usize) -> Self {
        let mut world = World::new();
        let (far_node, far) = world.stock("hq", "far").await;
        let till = world.start("shop", "till").await;
        let (mut shop_bridges, mut hq_bridges) = (Vec::new(), Vec::new());
        for number in 1..=bridges {
            let hq = world.bridge("hq", &format!("hq-{number}")).export(["Stock"]);
            hq_bridges.push(hq.start().await.unwrap());
            let shop = world.bridge("shop", &format!("shop-{number}")).import(["Stock@hq"]);
            shop_bridges.push(shop.start().await.unwrap());
        }
        offered(&till, "Stock@hq", bridges).await;
        for bridge in &shop_bridges {
            offered(bridge.outer(), "Stock@hq", bridges).await;
        }
        let stock = StockClient::new(&till);
        Self { world, till, stock, far_node, far, shop_bridges, hq_bridges }
    }

    /// Starts a `Stock` provider in the shop.
    pub(crate) async fn add_local_provider(&mut self, name: &'static str) -> (Node, Shelf) {
        let before = self.till.cluster().instances("Stock").len();
        let near = self.world.stock("shop", name).await;
        offered(&self.till, "Stock", before + 1).await;
        near
    }
}

#[track_caller]
pub(crate) fn until(is_so: impl Fn() -> bool) -> impl Future<Output = ()> {
    let place = std::panic::Location::caller();
    async move {
        let wait = async {
            while !is_so() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(60 * SECOND, wait)
            .await
            .unwrap_or_else(|_| panic!("timed out waiting for the condition at {place}"));
    }
}

/// Waits until a node knows `count` instances of a service.
#[track_caller]
pub(crate) fn offered(node: &Node, service: &str, count: usize) -> impl Future<Output = ()> {
    until(move || node.cluster().instances(service).len() == count)
}

/// A service whose only method has the wire id of another method, to simulate a hash collision.
pub(crate) fn with_id_of(name: &str, other: &str, method: &str) -> rpc::Service {
    struct HangingHandler;

    impl Handler for HangingHandler {
        fn handle(&self, _: rpc::Incoming) -> HandlerFuture {
            Box::pin(std::future::pending())
        }
    }

    let method = Method::new("same_hash", method_id(other, method), [0; 8], Gate::new(1, 0));
    rpc::Service::new(name, [method], Arc::new(HangingHandler))
}
