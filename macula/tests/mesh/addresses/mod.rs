//! Dead flows, and addresses that change, are reused or are virtual, in virtual time.

#[cfg(target_os = "linux")]
mod kernel;
mod without_udp;

use std::future::poll_fn;
use std::io::IoSliceMut;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::builder::MeshBuilder;
use macula::rpc::{Executed, RpcError};
use macula::{MemoryNetwork, Mesh, PeerPath};
use quinn::udp::{RecvMeta, Transmit};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{PATIENCE, Site, request, until};
use crate::{ECHO, LATER};

const SECOND: Duration = Duration::from_secs(1);

struct World {
    site: Site,
    network: MemoryNetwork,
    /// Each permit answers a call of [`start_long_call`].
    replies: Arc<Semaphore>,
}

impl World {
    fn new() -> Self {
        let network = MemoryNetwork::new(1);
        network.delay(Duration::from_millis(2));
        Self { site: Site::new(), network, replies: Arc::new(Semaphore::new(0)) }
    }

    fn node(&self, host: u8, seed: u8) -> MeshBuilder {
        let (node, _) = self.site.server_until(&format!("n{host}"), self.replies.clone());
        node.memory(self.network.clone(), addr(host)).seed(addr(seed).to_string())
    }

    fn hidden(&self, host: u8) -> MeshBuilder {
        let node = self.site.builder("tool").hidden(true);
        node.memory(self.network.clone(), addr(host)).seed(addr(1).to_string())
    }

    /// Starts hosts 1 to 3, and lets their connections settle.
    async fn three(&self, configure: fn(MeshBuilder) -> MeshBuilder) -> [Mesh; 3] {
        let start = async |host| configure(self.node(host, 1)).start().await.unwrap();
        let nodes = [start(1).await, start(2).await, start(3).await];
        sleep(10 * SECOND).await;
        nodes
    }

    /// Runs a load balancer at `host` between one client and one backend.
    fn balance(&self, host: u8, client: u8, backend: u8) -> JoinHandle<()> {
        let socket = self.network.bind(addr(host)).unwrap();
        tokio::spawn(async move {
            let mut packet = [0; 2048];
            let mut meta = [RecvMeta::default()];
            loop {
                poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut packet)], &mut meta))
                    .await
                    .unwrap();
                let destination = addr(if meta[0].addr == addr(client) { backend } else { client });
                let contents = &packet[..meta[0].len];
                let transmit =
                    Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None };
                socket.try_send(&transmit).unwrap();
            }
        })
    }
}

fn addr(host: u8) -> SocketAddr {
    ([10, 0, 0, host], 7000).into()
}

async fn call(from: &Mesh, to: &Mesh) -> Result<(), RpcError> {
    from.call_to(to.id(), request(ECHO, "")).await.result.map(drop)
}

fn start_long_call(from: &Mesh, to: &Mesh) -> JoinHandle<Result<(), RpcError>> {
    let response = from.call_to(to.id(), request(LATER, ""));
    tokio::spawn(async move { response.await.result.map(drop) })
}

/// Makes one call after the other, so a call that hangs also counts against the limit.
async fn assert_calls_work_within(limit: Duration, from: &Mesh, to: &Mesh) {
    let started = Instant::now();
    let works = async {
        while call(from, to).await.is_err() {
            sleep(SECOND / 20).await;
        }
    };
    timeout(limit, works).await.expect("calls still fail");
    println!("calls work after {:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn dead_flow_is_replaced_from_either_end_without_an_eviction() {
    let world = World::new();
    let [a, b, _c] = world.three(|node| node).await;
    let tool = world.hidden(4).start().await.unwrap();
    let mut events = a.watch_members();
    for (from, to) in [(&tool, &a), (&a, &b), (&b, &a)] {
        call(from, to).await.unwrap();
        let in_flight = start_long_call(from, to);
        sleep(SECOND / 10).await;
        assert_eq!(to.serving(), 1);
        let dials = from.traffic().dials;
        world.network.black_hole_connections(from.addr());
        assert_calls_work_within(3 * SECOND, from, to).await;
        assert!(from.traffic().dials > dials);
        assert_eq!(in_flight.await.unwrap(), Err(RpcError::Disconnected));
        sleep(SECOND).await;
        assert_eq!(to.serving(), 0);
        sleep(10 * SECOND).await;
    }
    assert!(events.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn idle_hidden_node_replaces_the_dead_flow_to_its_contact() {
    let world = World::new();
    let _a = world.node(1, 1).start().await.unwrap();
    let tool = world.hidden(4).start().await.unwrap();
    world.network.black_hole_connections(tool.addr());
    let b = world.node(2, 1).start().await.unwrap();
    until(&tool, 5 * SECOND, "the new member", |it| it.record(&b.id()).is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn paused_peer_keeps_its_connection_and_its_calls() {
    let world = World::new();
    let [a, b, _c] = world.three(|node| node).await;
    let in_flight = start_long_call(&a, &b);
    world.network.pause(b.addr());
    sleep(SECOND).await;
    assert!(a.peer(&b.id()).suspect);
    world.network.resume(b.addr());
    sleep(5 * SECOND).await;
    assert_eq!(a.peer(&b.id()).in_flight, 1);
    world.replies.add_permits(1);
    in_flight.await.unwrap().unwrap();
    assert!(b.refusals().is_empty(), "{:?}", b.refusals());
}

#[tokio::test(start_paused = true)]
async fn node_that_was_frozen_for_about_the_idle_timeout_recovers_and_releases_its_port() {
    for millis in [20_000, 29_500, 35_000] {
        let world = World::new();
        let a = world.node(1, 1).start().await.unwrap();
        let tool = world.hidden(4).start().await.unwrap();
        let response = tokio::spawn(tool.call_to(a.id(), request(ECHO, "")));
        // The acknowledgement waits in the socket, and later inflates the RTT estimate.
        sleep(Duration::from_millis(1)).await;
        world.network.pause(tool.addr());
        sleep(Duration::from_millis(millis)).await;
        world.network.resume(tool.addr());
        response.await.unwrap();
        sleep(SECOND / 10).await;
        world.network.black_hole_connections(tool.addr());
        assert_calls_work_within(3 * SECOND, &tool, &a).await;
        tool.shutdown(Duration::ZERO).await;
        drop(tool);
        sleep(2 * SECOND).await;
        world.network.bind(addr(4)).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn connection_moves_from_a_virtual_ip_to_the_advertised_address() {
    let world = World::new();
    let a = world.node(1, 1).start().await.unwrap();
    let balancer = world.balance(80, 2, 1);
    let b = world.node(2, 80).start().await.unwrap();
    assert_eq!(b.path(&a.id()), Some(PeerPath::Direct(addr(80))));
    let in_flight = start_long_call(&b, &a);
    sleep(4 * SECOND).await;
    world.replies.add_permits(1);
    in_flight.await.unwrap().unwrap();
    balancer.abort();
    for (from, to) in [(&a, &b), (&b, &a)] {
        assert_eq!(from.path(&to.id()), Some(PeerPath::Direct(to.addr())));
        call(from, to).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn virtual_ip_that_fails_before_the_move_is_bypassed() {
    let world = World::new();
    let a = world.node(1, 1).start().await.unwrap();
    let balancer = world.balance(80, 2, 1);
    let b = world.node(2, 80).start().await.unwrap();
    balancer.abort();
    assert_calls_work_within(3 * SECOND, &b, &a).await;
    assert_calls_work_within(3 * SECOND, &a, &b).await;
}

#[tokio::test(start_paused = true)]
async fn seed_address_stays_in_use_if_the_advertised_one_is_unreachable() {
    let world = World::new();
    let a = world.node(1, 1).advertise(addr(99)).start().await.unwrap();
    let tool = world.hidden(4).start().await.unwrap();
    sleep(20 * SECOND).await;
    call(&tool, &a).await.unwrap();
    world.network.black_hole_connections(a.addr());
    assert_calls_work_within(3 * SECOND, &tool, &a).await;
}

#[tokio::test(start_paused = true)]
async fn new_addresses_are_announced() {
    // Two nodes move; the seed moves; two nodes swap their addresses.
    for moves in [&[(2, 12), (3, 13)][..], &[(1, 11)], &[(2, 9), (3, 2), (9, 3)]] {
        let world = World::new();
        let nodes = world.three(|node| node).await;
        for (old, new) in moves {
            world.network.change_addr(addr(*old), addr(*new)).unwrap();
        }
        let deadline = Instant::now() + 5 * SECOND;
        for (from, to) in [(2, 1), (1, 2), (0, 1), (2, 0)] {
            assert_calls_work_within(deadline - Instant::now(), &nodes[from], &nodes[to]).await;
        }
        tokio::time::sleep_until(deadline).await;
        let (_, new) = moves[moves.len() - 1];
        let moved = nodes.iter().find(|node| node.addr() == addr(new)).unwrap();
        for node in &nodes {
            assert_eq!(node.view().node(&moved.id()).unwrap().addr, addr(new));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_call_goes_to_a_dead_process_once_its_replacement_has_joined() {
    let world = World::new();
    let [a, dead, c] = world.three(|node| node).await;
    world.network.unplug(dead.addr());
    dead.abort();
    let replacement = world.node(2, 1).start().await.unwrap();
    let check = async |caller: &Mesh| {
        assert!(caller.peer(&dead.id()).suspect);
        assert_eq!(call(caller, &dead).await.unwrap_err().executed(), Executed::No);
        until(caller, SECOND, "the eviction", |it| it.view().node(&dead.id()).is_none()).await;
        call(caller, &replacement).await.unwrap();
    };
    tokio::join!(check(&a), check(&c));
}

#[tokio::test(start_paused = true)]
async fn live_nodes_with_one_address_stay_members_and_are_diagnosed() {
    let world = World::new();
    let a = world.node(1, 1).start().await.unwrap();
    let b = world.node(2, 1).advertise(addr(3)).start().await.unwrap();
    let in_flight = start_long_call(&a, &b);
    let c = world.node(3, 1).start().await.unwrap();
    world.network.partition(addr(2), addr(3));
    until(&c, PATIENCE, "the records", |it| it.record(&b.id()).is_some()).await;
    let error = call(&c, &b).await.unwrap_err().to_string();
    assert!(error.contains("advertises 10.0.0.3:7000, and so does n3"), "{error}");
    sleep(5 * SECOND).await;
    world.replies.add_permits(1);
    in_flight.await.unwrap().unwrap();
}
