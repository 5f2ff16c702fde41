//! Nodes behind NATs, in virtual time.

mod filtered;
mod tcp;

use std::assert_matches;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use crate::builder::MeshBuilder;
use macula::identity::Cookie;
use macula::rpc::admission::Gate;
use macula::rpc::{Answer, Handler, HandlerError, Headers, Incoming, Method, Service};
use macula::{Limits, MemoryNetwork, Mesh, NatMapping, PeerPath, Reach, RelayLimits};
use tokio::time::{Instant, sleep};

use crate::fixture::{KEY, PATIENCE, request, until};

const ECHO: u64 = 1;
const LENGTH: u64 = 2;
const SECOND: Duration = Duration::from_secs(1);
/// One-way latency between two nodes.
const DELAY: Duration = Duration::from_millis(5);

struct Echo;

impl Handler for Echo {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        let body = match call.method {
            1 => call.body.len().to_string().into(),
            _ => call.body,
        };
        Box::pin(async move { Ok(Answer { body, headers: Headers::new() }) })
    }
}

fn echo() -> Service {
    Service::new(
        "echo",
        vec![
            Method::new("echo", ECHO, KEY, Gate::new(64, 64)),
            Method::new("length", LENGTH, KEY, Gate::new(64, 64)),
        ],
        Arc::new(Echo),
    )
}

/// A network with relays, and two nodes that are each behind a separate NAT.
struct World {
    network: MemoryNetwork,
    cookie: Cookie,
    relays: Vec<Mesh>,
    seeds: Vec<String>,
    limits: Limits,
}

fn addr(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

impl World {
    async fn new(relays: u8, mappings: [NatMapping; 2]) -> Self {
        Self::with_limits(relays, &mappings, RelayLimits::default()).await
    }

    async fn with_limits(relays: u8, mappings: &[NatMapping], limits: RelayLimits) -> Self {
        Self::on(MemoryNetwork::new(1), relays, mappings, limits).await
    }

    async fn on(
        network: MemoryNetwork,
        relays: u8,
        mappings: &[NatMapping],
        limits: RelayLimits,
    ) -> Self {
        network.delay(DELAY);
        for (number, mapping) in mappings.iter().enumerate() {
            let outside = format!("203.0.113.{number}").parse().unwrap();
            network.add_nat(outside, &[home(number)], *mapping);
        }
        let mut world = Self {
            network,
            cookie: Cookie::generate(),
            relays: Vec::new(),
            seeds: Vec::new(),
            limits: Limits::default(),
        };
        for number in 0..relays {
            let relay = world.builder(&format!("relay-{number}"), relay_addr(number));
            let relay = relay.relay(limits).start().await.unwrap();
            world.seeds.push(relay.addr().to_string());
            world.relays.push(relay);
        }
        world
    }

    fn builder(&self, name: &str, addr: SocketAddr) -> MeshBuilder {
        let builder = MeshBuilder::new(name).realm("test").cookie(self.cookie.clone());
        let builder = builder.memory(self.network.clone(), addr).join_timeout(PATIENCE);
        self.seeds.iter().fold(builder, MeshBuilder::seed)
    }

    /// Starts the node behind one of the NATs.
    async fn start_home(&self, number: usize) -> Mesh {
        let builder = self.builder(&format!("home-{number}"), home(number));
        let builder = builder.limits(self.limits.clone()).reach(Reach::Auto);
        builder.service(echo()).start().await.unwrap()
    }
}

/// The private address of a node.
fn home(number: usize) -> SocketAddr {
    addr(&format!("192.168.{number}.2:7000"))
}

fn relay_addr(number: u8) -> SocketAddr {
    addr(&format!("198.51.100.{number}:7000"))
}

fn is_direct(from: &Mesh, to: &Mesh) -> bool {
    matches!(from.path(&to.id()), Some(PeerPath::Direct(_)))
}

/// Calls a node repeatedly for `time`. Calls that may have run are retried, and each must
/// eventually succeed. Returns the longest gap between results.
async fn call_for(time: Duration, from: &Mesh, to: &Mesh) -> Duration {
    let (began, mut last, mut longest) = (Instant::now(), Instant::now(), Duration::ZERO);
    while began.elapsed() < time {
        let mut request = request(ECHO, "hello");
        request.leave_if_silent = true;
        if from.call_to(to.id(), request).await.result.is_ok() {
            longest = longest.max(last.elapsed());
            last = Instant::now();
        }
        sleep(DELAY).await;
    }
    longest.max(last.elapsed())
}

#[tokio::test(start_paused = true)]
async fn nodes_behind_nats_call_each_other_through_a_relay_and_then_directly() {
    let world = World::new(1, [NatMapping::EndpointIndependent; 2]).await;
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    let began = Instant::now();
    until(&b, PATIENCE, "the service", |b| !b.view().providers(ECHO).is_empty()).await;
    let reply = b.call_to(a.id(), request(ECHO, "hello")).await;
    assert_eq!(&reply.result.unwrap()[..], b"hello");
    assert!(began.elapsed() < 20 * DELAY, "{:?}", began.elapsed());
    while !is_direct(&b, &a) || !is_direct(&a, &b) {
        assert!(began.elapsed() < SECOND, "{:?} {:?}", a.path(&b.id()), b.path(&a.id()));
        sleep(DELAY).await;
    }
    assert!(call_for(10 * SECOND, &a, &b).await < 10 * DELAY);
    assert!(is_direct(&a, &b));
}

/// An IPv6 firewall translates no addresses, but admits only return traffic.
#[tokio::test(start_paused = true)]
async fn nodes_behind_firewalls_without_nat_call_each_other() {
    let world = World::with_limits(1, &[], RelayLimits::default()).await;
    for number in 0..2 {
        world.network.add_firewall(home(number));
    }
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    until(&a, PATIENCE, "the other node", |a| a.view().nodes().len() == 3).await;
    assert_eq!(b.addr(), home(1), "the node advertises its own address");
    assert!(call_for(10 * SECOND, &a, &b).await < 2 * SECOND);
    assert!(is_direct(&a, &b));
}

#[tokio::test(start_paused = true)]
async fn node_is_reached_through_a_relay_that_has_joined_later() {
    let mut world = World::new(0, [NatMapping::EndpointIndependent; 2]).await;
    let first = world.builder("first", addr("198.51.100.9:7000")).reach(Reach::Auto);
    let first = first.start().await.unwrap();
    world.seeds.push(first.addr().to_string());
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    until(&a, PATIENCE, "the other node", |a| a.view().nodes().len() == 3).await;
    assert!(a.call_to(b.id(), request(ECHO, "hello")).await.result.is_err(), "no relay yet");
    let relay = world.builder("relay", relay_addr(0)).relay(RelayLimits::default());
    let relay = relay.start().await.unwrap();
    // The nodes are already connected to the relay when they discover that they need it.
    for _ in 0..50 {
        sleep(SECOND / 10).await;
        for node in [&a, &b] {
            if relay.path(&node.id()).is_some() {
                let began = Instant::now();
                assert!(relay.call_to(node.id(), request(ECHO, "hello")).await.result.is_ok());
                assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
            }
        }
    }
    assert!(relay.path(&a.id()).is_some() && relay.path(&b.id()).is_some());
    assert!(call_for(5 * SECOND, &a, &b).await < 20 * DELAY);
    assert!(is_direct(&a, &b));
}

#[tokio::test(start_paused = true)]
async fn nodes_stay_relayed_when_their_nats_allow_no_direct_path() {
    let world = World::new(1, [NatMapping::AddressAndPortDependent; 2]).await;
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    until(&a, PATIENCE, "the other node", |a| a.view().nodes().len() == 3).await;
    let silence = call_for(60 * SECOND, &a, &b).await;
    assert!(silence < 20 * DELAY, "{silence:?}");
    assert_eq!(a.path(&b.id()), Some(PeerPath::Relayed(Some(world.relays[0].id()))));
}

#[tokio::test(start_paused = true)]
async fn hole_punching_is_rare_while_idle_and_prompt_after_calls() {
    for makes_calls in [false, true] {
        let world = World::new(1, [NatMapping::EndpointIndependent; 2]).await;
        world.network.partition(home(0), home(1));
        let (a, b) = (world.start_home(0).await, world.start_home(1).await);
        sleep(5 * SECOND).await;
        world.network.heal();
        sleep(100 * SECOND).await;
        assert_matches!(a.path(&b.id()), Some(PeerPath::Relayed(_)));
        if makes_calls {
            call_for(7 * SECOND, &a, &b).await;
        } else {
            sleep(210 * SECOND).await;
        }
        assert!(is_direct(&a, &b), "{makes_calls}");
        [&a, &b, &world.relays[0]].into_iter().for_each(Mesh::abort);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_fall_back_to_the_relay_while_the_direct_path_is_cut() {
    let world = World::new(1, [NatMapping::EndpointIndependent; 2]).await;
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    until(&a, PATIENCE, "the other node", |a| a.view().nodes().len() == 3).await;
    call_for(5 * SECOND, &a, &b).await;
    assert!(is_direct(&a, &b));
    world.network.partition(home(0), home(1));
    assert!(call_for(20 * SECOND, &a, &b).await < SECOND);
    assert!(!is_direct(&a, &b));
    world.network.heal();
    assert!(call_for(30 * SECOND, &a, &b).await < SECOND);
    assert!(is_direct(&a, &b));
}

#[tokio::test(start_paused = true)]
async fn calls_take_another_relay_when_theirs_crashes() {
    let world = World::new(2, [NatMapping::AddressAndPortDependent; 2]).await;
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    until(&a, PATIENCE, "the other node", |a| a.view().nodes().len() == 4).await;
    call_for(5 * SECOND, &a, &b).await;
    let Some(PeerPath::Relayed(Some(relay))) = a.path(&b.id()) else {
        panic!("{:?}", a.path(&b.id()))
    };
    let relay = world.relays.iter().find(|other| other.id() == relay).unwrap();
    world.network.unplug(relay.addr());
    relay.abort();
    assert!(call_for(30 * SECOND, &a, &b).await < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn calls_continue_when_a_nat_restarts() {
    let world = World::new(1, [NatMapping::EndpointIndependent; 2]).await;
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    until(&a, PATIENCE, "the other node", |a| a.view().nodes().len() == 3).await;
    call_for(5 * SECOND, &a, &b).await;
    // A restart of the callee's NAT is detected when the callee next initiates traffic.
    for (nat, limit) in [("203.0.113.0", SECOND), ("203.0.113.1", 10 * SECOND)] {
        world.network.restart_nat(nat.parse().unwrap());
        let silence = call_for(30 * SECOND, &a, &b).await;
        assert!(silence < limit, "{nat}: {silence:?}");
        assert!(is_direct(&a, &b), "{nat}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_rate_limits_a_node_without_affecting_others() {
    const RATE: u64 = 1 << 20;
    let mut limits = RelayLimits::default();
    limits.bytes_per_second = RATE;
    let world = World::with_limits(1, &[NatMapping::AddressAndPortDependent; 4], limits).await;
    let mut homes = Vec::new();
    for number in 0..4 {
        homes.push(world.start_home(number).await);
    }
    until(&homes[3], PATIENCE, "the other nodes", |home| home.view().nodes().len() == 5).await;
    let (calm_before, began) = (call_for(SECOND, &homes[2], &homes[3]).await, Instant::now());
    let (from, to, body) = (homes[0].clone(), homes[1].id(), vec![7; 100_000]);
    let mut sent = 0;
    let many = async {
        while began.elapsed() < 20 * SECOND {
            // The reply is short.
            from.call_to(to, request(LENGTH, body.clone())).await.result.unwrap();
            sent += body.len();
        }
    };
    let (_, calm) = tokio::join!(many, call_for(20 * SECOND, &homes[2], &homes[3]));
    let rate = sent as f64 / began.elapsed().as_secs_f64() / RATE as f64;
    assert!((0.5..1.1).contains(&rate), "{rate}");
    assert!(calm < calm_before * 2, "{calm:?} {calm_before:?}");
    assert!(world.relays[0].traffic().relayed.bytes > sent as u64);
}

/// Slow: simulating a hundred nodes takes several seconds of real time.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn hundred_nodes_behind_ten_nats_find_each_other_through_two_relays() {
    let world = World::with_limits(2, &[], RelayLimits::default()).await;
    let homes: Vec<_> = (0..100).map(home).collect();
    for (number, homes) in homes.chunks(10).enumerate() {
        let outside = format!("203.0.113.{number}").parse().unwrap();
        world.network.add_nat(outside, homes, NatMapping::EndpointIndependent);
    }
    let began = Instant::now();
    let nodes =
        futures_util::future::join_all((0..100).map(|number| world.start_home(number))).await;
    for node in &nodes {
        until(node, PATIENCE, "all nodes", |node| node.view().nodes().len() == 102).await;
    }
    let (took, relays) =
        (began.elapsed(), world.relays.iter().map(|relay| relay.traffic().relayed));
    let bytes: Vec<_> = relays.map(|relayed| relayed.bytes).collect();
    println!(
        "100 nodes discovered each other after {took:?}; the relays forwarded {bytes:?} bytes"
    );
    assert!(took < 10 * SECOND, "{took:?}");
    assert!(bytes.iter().sum::<u64>() < 13_000_000, "{bytes:?}");
}

#[tokio::test(start_paused = true)]
async fn nodes_in_one_network_call_each_other_when_no_relay_is_left() {
    let mut world = World::with_limits(1, &[], RelayLimits::default()).await;
    // Connections close quickly, so the nodes have to redial each other repeatedly.
    (world.limits.kept_connections, world.limits.unused_connection_time) = (0, 3 * SECOND);
    let outside = "203.0.113.7".parse().unwrap();
    world.network.add_nat(outside, &[home(0), home(1)], NatMapping::AddressAndPortDependent);
    let (a, b) = (world.start_home(0).await, world.start_home(1).await);
    until(&a, PATIENCE, "the other node", |a| a.view().nodes().len() == 3).await;
    until(&b, PATIENCE, "the other node", |b| b.view().nodes().len() == 3).await;
    world.network.unplug(world.relays[0].addr());
    world.relays[0].abort();
    for _ in 0..30 {
        sleep(5 * SECOND).await;
        assert!(a.call_to(b.id(), request(ECHO, "hello")).await.result.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn relay_still_calls_a_node_that_has_moved_behind_a_nat() {
    let world = World::with_limits(1, &[], RelayLimits::default()).await;
    let (a, relay) = (world.start_home(0).await, &world.relays[0]);
    until(relay, PATIENCE, "the other node", |relay| relay.view().nodes().len() == 2).await;
    assert_eq!(a.addr(), home(0));
    let outside = "203.0.113.7".parse().unwrap();
    world.network.add_nat(outside, &[home(0)], NatMapping::EndpointIndependent);
    let silence = call_for(60 * SECOND, relay, &a).await;
    assert!(silence < 5 * SECOND, "{silence:?}");
    assert_ne!(a.addr(), home(0), "the node has detected the NAT");
}

#[tokio::test(start_paused = true)]
async fn relay_keeps_other_connections_however_many_nodes_need_it() {
    let mappings = [NatMapping::EndpointIndependent; 3];
    let mut world = World::with_limits(0, &mappings, RelayLimits::default()).await;
    let mut limits = Limits::default();
    (limits.kept_connections, limits.unused_connection_time) = (1, 3 * SECOND);
    let relay = world.builder("relay", relay_addr(0)).limits(limits);
    let relay = relay.relay(RelayLimits::default()).start().await.unwrap();
    world.seeds.push(relay.addr().to_string());
    let _ordinary = world.builder("ordinary", relay_addr(9)).start().await.unwrap();
    let mut homes = Vec::new();
    for number in 0..3 {
        homes.push(world.start_home(number).await);
    }
    sleep(30 * SECOND).await;
    assert_eq!((relay.connections(), relay.traffic().unused), (4, 0));
}
