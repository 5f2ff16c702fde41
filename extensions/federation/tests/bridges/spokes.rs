//! Hub and spoke: an open headquarters, and shops whose only seed is its first bridge.

use std::net::SocketAddr;

use macula::{MemoryNetwork, NatMapping, Reach, RelayLimits};
use nebula::NodeBuilder;
use nebula::prelude::*;
use nebula_federation::{Bridge, BridgeBuilder};
use tokio::time::{Instant, sleep};

use crate::fixture::{SECOND, Shelf, StockClient, offered, until};

/// The first bridge of the headquarters, or the relay.
const SEED: Site = Site(0);

/// A machine with a bridge and a server, which form a cluster.
#[derive(Clone, Copy)]
struct Site(u8);

impl Site {
    fn addr(self, host: u8) -> SocketAddr {
        SocketAddr::from(([10, self.0, 0, host], 7000))
    }

    fn outer(self) -> SocketAddr {
        self.addr(1)
    }
}

struct Realm(MemoryNetwork);

impl Realm {
    fn new() -> Self {
        let network = MemoryNetwork::new(70);
        network.delay(SECOND / 200);
        Self(network)
    }

    fn node(&self, realm: &str, name: &str, addr: SocketAddr) -> NodeBuilder {
        let node = Node::builder(name).realm(realm).cookie(format!("the secret of {realm}"));
        node.memory(self.0.clone(), addr)
    }

    fn bridge(&self, cluster: &str, site: Site) -> BridgeBuilder {
        let outer = self.node("world", &format!("bridge-{}", site.0), site.outer());
        let outer = outer.seed(SEED.outer().to_string()).reach(Reach::Auto);
        Bridge::builder(cluster, self.node(cluster, "bridge", site.addr(2)), outer)
    }

    async fn hq(&self, site: Site) -> Bridge {
        self.bridge("hq", site).export(["Stock"]).start().await.unwrap()
    }

    fn shop(&self, number: u8, has_nat: bool) -> BridgeBuilder {
        let site = Site(10 + number);
        if has_nat {
            let public = [203, 0, 113, number].into();
            self.0.add_nat(public, &[site.outer()], NatMapping::EndpointIndependent);
        }
        self.bridge(&format!("shop-{number}"), site)
    }

    /// Starts shops behind NATs that import `Stock@hq`.
    async fn shops(&self, count: u8) -> Vec<Bridge> {
        let mut shops = Vec::new();
        for number in 0..count {
            shops.push(self.shop(number, true).import(["Stock@hq"]).start().await.unwrap());
        }
        shops
    }

    /// Starts a node in the bridge's cluster that serves `Stock`.
    async fn server(&self, cluster: &'static str, bridge: &Bridge) -> Node {
        let seed = bridge.inner().local_addr();
        let node = self.node(cluster, "server", SocketAddr::new(seed.ip(), 7001));
        node.seed(seed.to_string()).serve(Shelf::new(cluster)).start().await.unwrap()
    }

    fn kill(&self, bridge: &Bridge) {
        for node in [bridge.inner(), bridge.outer()] {
            self.0.unplug(node.local_addr());
            node.mesh().abort();
        }
    }
}

async fn call(from: &Node, cluster: &str) {
    let service = format!("Stock@{cluster}");
    offered(from, &service, 1).await;
    let reply = StockClient::named(from, &service).unwrap().left(0).await;
    assert_eq!(reply.unwrap_or_else(|error| format!("{error:#}")), cluster);
}

fn members(bridge: &Bridge) -> usize {
    bridge.outer().nodes().len()
}

fn dials(bridges: &[Bridge]) -> Vec<u64> {
    bridges.iter().map(|bridge| bridge.outer().mesh().traffic().dials).collect()
}

/// The bytes per second that all nodes send while idle.
async fn idle_traffic(count: u8, seconds: u32) -> u64 {
    let realm = Realm::new();
    let hq = [realm.hq(SEED).await, realm.hq(Site(1)).await];
    let servers = [realm.server("hq", &hq[0]).await, realm.server("hq", &hq[1]).await];
    let shops = realm.shops(count).await;
    until(|| shops.iter().chain(&hq).all(|it| members(it) == usize::from(count) + 2)).await;
    sleep(8 * SECOND).await;
    let before = realm.0.sent().bytes;
    sleep(seconds * SECOND).await;
    let bytes = (realm.0.sent().bytes - before) / u64::from(seconds);
    assert!(dials(&shops).iter().all(|dials| *dials <= 3), "{:?}", dials(&shops));
    assert!(shops.iter().all(|shop| shop.outer().mesh().connections() == 2));
    assert!(hq.iter().all(|hq| members(hq) == usize::from(count) + 2));
    shops.iter().chain(&hq).for_each(|bridge| realm.kill(bridge));
    servers.iter().for_each(|server| server.mesh().abort());
    bytes
}

#[tokio::test(start_paused = true)]
async fn idle_traffic_of_a_spoke_does_not_grow_with_their_number() {
    compare_idle_traffic(2, 8, 5).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "nightly: 100 bridges"]
async fn nightly_idle_traffic_of_a_spoke_is_the_same_with_100_spokes_as_with_10() {
    compare_idle_traffic(10, 100, 20).await;
}

async fn compare_idle_traffic(few: u8, many: u8, seconds: u32) {
    // The headquarters' own traffic would otherwise favour the larger realm.
    let base = idle_traffic(0, seconds).await;
    let with_few = (idle_traffic(few, seconds).await - base) / u64::from(few);
    let with_many = (idle_traffic(many, seconds).await - base) / u64::from(many);
    println!("bytes per second and spoke: {with_few} with {few}, {with_many} with {many}");
    assert!(2 * with_many <= 3 * with_few);
}

#[tokio::test(start_paused = true)]
async fn spokes_connect_only_if_one_imports_from_the_other() {
    // The exporter or the importer is behind a NAT, or both are and the seed is a relay.
    for nats in [[true, false], [false, true], [true, true]] {
        let realm = Realm::new();
        let seed = realm.node("world", "seed", SEED.outer());
        let seed = if nats == [true, true] {
            seed.relay(RelayLimits::default())
        } else {
            seed.partial_mesh(true)
        };
        let seed = seed.start().await.unwrap();
        let exporter = realm.shop(0, nats[0]).export(["Stock"]).start().await.unwrap();
        let importer = realm.shop(1, nats[1]).import(["Stock@shop-0"]).start().await.unwrap();
        let other = realm.shop(2, false).export(["Stock"]).import(["Till@*"]);
        let other = other.start().await.unwrap();
        let server = realm.server("shop-0", &exporter).await;
        let till = realm.server("shop-1", &importer).await;
        until(|| importer.outer().mesh().path(&exporter.outer().id()).is_some()).await;
        call(&till, "shop-0").await;
        sleep(12 * SECOND).await;
        call(&till, "shop-0").await;
        assert_eq!((members(&other), other.outer().mesh().connections()), (4, 1), "{nats:?}");
        [exporter, importer, other].iter().for_each(|bridge| realm.kill(bridge));
        [seed, server, till].iter().for_each(|node| node.mesh().abort());
    }
}

#[tokio::test(start_paused = true)]
async fn second_hub_bridge_calls_a_spoke_behind_a_nat_after_an_outage() {
    call_spoke_after_outages([false, false], &[15]).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "nightly: long outages"]
async fn nightly_second_hub_bridge_calls_a_spoke_after_outages_with_full_meshes_and_no_seed() {
    for full_mesh in [[false, false], [true, false], [false, true]] {
        call_spoke_after_outages(full_mesh, &[20, 60]).await;
    }
}

/// The spoke's seed is killed before the second outage.
async fn call_spoke_after_outages([hub_is_full, spoke_is_full]: [bool; 2], outages: &[u32]) {
    let realm = Realm::new();
    let hq = |site| realm.bridge("hq", site).import(["Stock@*"]).full_mesh(hub_is_full).start();
    let (first, second) = (hq(SEED).await.unwrap(), hq(Site(1)).await.unwrap());
    let office = realm.server("hq", &second).await;
    let shop = realm.shop(0, true).export(["Stock"]).full_mesh(spoke_is_full);
    let shop = shop.start().await.unwrap();
    let server = realm.server("shop-0", &shop).await;
    let is_connected = || second.outer().mesh().path(&shop.outer().id()).is_some();
    until(is_connected).await;
    call(&office, "shop-0").await;
    for outage in outages {
        realm.0.block_udp(Site(10).outer());
        sleep(*outage * SECOND).await;
        realm.0.heal();
        until(is_connected).await;
        sleep(5 * SECOND).await;
        let mut changes = second.outer().mesh().watch_members();
        call(&office, "shop-0").await;
        sleep(12 * SECOND).await;
        call(&office, "shop-0").await;
        assert!(changes.try_recv().is_err(), "{hub_is_full} {spoke_is_full} {outage}");
        realm.kill(&first);
    }
    [second, shop].iter().for_each(|bridge| realm.kill(bridge));
    [office, server].iter().for_each(|node| node.mesh().abort());
}

#[tokio::test(start_paused = true)]
async fn spokes_learn_of_a_dead_spoke_without_dialling_it() {
    let realm = Realm::new();
    let hq = realm.hq(SEED).await;
    let mut shops = realm.shops(3).await;
    until(|| shops.iter().all(|shop| members(shop) == 4)).await;
    realm.kill(&shops.pop().unwrap());
    until(|| shops.iter().chain([&hq]).all(|it| members(it) == 3)).await;
    sleep(5 * SECOND).await;
    assert_eq!(dials(&shops), [1; 2]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn spoke_forgets_a_spoke_that_died_while_it_was_partitioned() {
    let realm = Realm::new();
    realm.hq(SEED).await;
    let shops = realm.shops(3).await;
    until(|| members(&shops[0]) == 4).await;
    realm.0.block_udp(Site(10).outer());
    realm.kill(&shops[2]);
    sleep(60 * SECOND).await;
    realm.0.heal();
    let knows = |at: usize| shops[0].outer().nodes().get(shops[at].outer().id()).is_some();
    until(|| members(&shops[0]) == 3 && knows(1) && !knows(2)).await;
}

#[tokio::test(start_paused = true)]
async fn spokes_return_promptly_to_a_hub_that_restarts_with_a_new_key() {
    let realm = Realm::new();
    let hq = realm.hq(SEED).await;
    realm.server("hq", &hq).await;
    let shops = realm.shops(3).await;
    let till = realm.server("shop-0", &shops[0]).await;
    call(&till, "hq").await;
    realm.kill(&hq);
    sleep(SECOND).await;
    let (hq, began) = (realm.hq(SEED).await, Instant::now());
    until(|| hq.outer().mesh().connections() == 3).await;
    assert!(began.elapsed() < 4 * SECOND, "{:?}", began.elapsed());
    until(|| shops.iter().chain([&hq]).all(|it| members(it) == 4)).await;
    offered(shops[0].outer(), "Stock@hq", 1).await;
    call(&till, "hq").await;
}

#[tokio::test(start_paused = true)]
async fn spokes_stay_members_when_full_mesh_spokes_cannot_reach_them() {
    let realm = Realm::new();
    let hq = realm.hq(SEED).await;
    realm.server("hq", &hq).await;
    let shops = realm.shops(3).await;
    for number in 3..6 {
        realm.shop(number, true).import(["Stock@hq"]).full_mesh(true).start().await.unwrap();
    }
    let till = realm.server("shop-0", &shops[0]).await;
    until(|| members(&hq) == 7).await;
    for _ in 0..25 {
        call(&till, "hq").await;
        assert!(shops.iter().all(|shop| hq.outer().nodes().get(shop.outer().id()).is_some()));
        sleep(SECOND).await;
    }
    assert!(shops.iter().all(|shop| shop.outer().mesh().connections() == 1));
}
