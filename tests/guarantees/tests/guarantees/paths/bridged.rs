//! A caller in another cluster, with bridges on each side.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use nebula::{Node, NodeBuilder};
use nebula_federation::{Bridge, BridgeBuilder};
use tokio::sync::Mutex;

use super::Path;
use crate::history::Outcome;
use crate::options::Effect;
use crate::workload::{Caller, Ticket};
use crate::world::{Host, REALM, Running, World};

/// Each side has one bridge, and the providers' side has a spare.
pub(super) const BRIDGED: Path = Path {
    service_suffix: "@hq",
    has_intermediaries: true,
    ..Path::new("bridged", |world| open(world, 1, 1).boxed())
};

/// Each side has two bridges, so that any one of them can restart.
pub(super) const BRIDGED_TWICE: Path =
    Path { name: "bridged_twice", open: |world| open(world, 2, 2).boxed(), ..BRIDGED };

/// The caller's side has two bridges. That of the providers has no sibling to hand over to.
pub(super) const BRIDGED_TO_ONE: Path =
    Path { name: "bridged_to_one", open: |world| open(world, 2, 1).boxed(), ..BRIDGED };

/// Four clusters take turns to publish, and one bridge imports from all. It carries only events.
pub(super) const MANY_SHOPS: Path = Path {
    name: "many_shops",
    open: |world| open_many(world).boxed(),
    send: |caller, ticket| send_in_turn(caller, ticket).boxed(),
    ..BRIDGED
};

const OTHER_SHOPS: [&str; 3] = ["kiosk", "outlet", "stall"];

/// The calling node of each cluster.
#[derive(Clone)]
struct Tills(Vec<Node>);

/// The bridges of the caller's cluster. Those of the providers are the world's intermediaries.
#[derive(Clone)]
pub(crate) struct Shop {
    caller: SocketAddr,
    /// The inner and the outer machine of each bridge.
    hosts: Vec<[Host; 2]>,
    bridges: Arc<Mutex<Vec<Bridge>>>,
    /// The outer addresses of the providers' bridges.
    pub(crate) peers: Vec<SocketAddr>,
}

impl Shop {
    pub(crate) fn outer_addrs(&self) -> Vec<SocketAddr> {
        self.hosts.iter().map(|[_, outer]| outer.addr()).collect()
    }

    pub(crate) async fn restart_bridge(&self, world: &World, index: usize) {
        let mut bridges = self.bridges.lock().await;
        // An error means that calls were interrupted, which the history shows.
        let _ = bridges[index].shutdown().await;
        self.hosts[index].iter().for_each(|host| world.network.unplug(host.addr()));
        bridges[index] = self.start_bridge(world, index).await;
    }

    async fn start_bridge(&self, world: &World, index: usize) -> Bridge {
        let [inner, outer] = self.hosts[index].map(|host| world.node_on(host));
        let inner = inner.seed(self.caller.to_string());
        let mut shop = Bridge::builder("shop", inner, seed_outer(world, outer));
        for name in world.workloads.iter().map(|it| it.operation.name) {
            shop = match (name, event_to_providers(name)) {
                (_, Some(event)) => shop.export_events([event]),
                ("feed", _) => shop.import_events(["Update@hq"]),
                (service, _) => shop.import([format!("{service}@hq")]),
            };
        }
        configure(world, shop).start().await.unwrap()
    }
}

async fn open(world: Arc<World>, near_bridges: usize, far_bridges: usize) -> Node {
    let caller = world.launch(world.host("shop", "member", "caller").0).await;
    let mut peers = Vec::new();
    for index in 0..2 {
        let inner = world.add_host(REALM, "member", "bridge");
        let outer = world.add_host("world", "member", "hq");
        peers.push(outer.addr());
        let start = move |world: Arc<World>| {
            start_hq(world.node_on(inner), world.node_on(outer), world).boxed()
        };
        world.add_intermediary(index >= far_bridges, start).await;
    }
    let machines =
        |_| [world.add_host("shop", "member", "bridge"), world.add_host("world", "member", "shop")];
    let hosts = (0..near_bridges).map(machines).collect();
    let shop = Shop { caller: caller.local_addr(), hosts, bridges: Arc::default(), peers };
    for index in 0..near_bridges {
        let bridge = shop.start_bridge(&world, index).await;
        shop.bridges.lock().await.push(bridge);
    }
    world.set(shop.clone());
    world.on_stop(async move {
        let bridges = std::mem::take(&mut *shop.bridges.lock().await);
        join_all(bridges.iter().map(Bridge::shutdown)).await.into_iter().for_each(Result::unwrap);
    });
    caller
}

async fn open_many(world: Arc<World>) -> Node {
    let first = open(world.clone(), 1, 1).await;
    let mut tills = vec![first.clone()];
    for shop in OTHER_SHOPS {
        let till = world.launch(world.host(shop, "member", "caller").0).await;
        let inner = world.host(shop, "member", "bridge").0.seed(till.local_addr().to_string());
        let outer = seed_outer(&world, world.host("world", "member", shop).0);
        let bridge = Bridge::builder(shop, inner, outer).export_events(
            world.workloads.iter().filter_map(|it| event_to_providers(it.operation.name)),
        );
        let bridge = configure(&world, bridge).start().await.unwrap();
        world.on_stop(async move { bridge.shutdown().await.unwrap() });
        tills.push(till);
    }
    world.set(Tills(tills));
    first
}

async fn send_in_turn(caller: Caller, ticket: Ticket) -> Outcome {
    let Tills(tills) = caller.world.get().unwrap();
    let node = tills[ticket.request().unwrap_or(0) % tills.len()].clone();
    Caller { node, ..caller }.request(ticket).await
}

async fn start_hq(inner: NodeBuilder, outer: NodeBuilder, world: Arc<World>) -> Running {
    let mut hq = Bridge::builder("hq", world.join_providers(inner), seed_outer(&world, outer));
    let shops = if world.path.name == "many_shops" { "*" } else { "shop" };
    for workload in &world.workloads {
        hq = match (workload.operation.name, event_to_providers(workload.operation.name)) {
            (_, Some(event)) => hq.import_events([format!("{event}@{shops}")]),
            ("feed", _) => hq.export_events(["Update"]),
            (service, _) => hq.export([service]),
        };
    }
    configure(&world, hq).start().await.unwrap().into()
}

fn configure(world: &World, bridge: BridgeBuilder) -> BridgeBuilder {
    world.effects().fold(bridge, |bridge, effect| match effect {
        Effect::Bridge(apply) => apply(bridge),
        _ => bridge,
    })
}

fn seed_outer(world: &World, node: NodeBuilder) -> NodeBuilder {
    let seeds = world.intermediaries().into_iter().map(|bridge| bridge.nodes[1].local_addr());
    seeds.fold(node, |node, seed| node.seed(seed.to_string()))
}

fn event_to_providers(operation: &str) -> Option<&'static str> {
    match operation {
        "event" | "lagging_event" => Some("Notice"),
        "group" => Some("Chore"),
        "idempotent_group" => Some("Invoice"),
        "bulky_group" | "coarse_group" => Some("Scan"),
        "lone_group" => Some("Parcel"),
        "nested_group" => Some("Errand"),
        _ => None,
    }
}
