use std::future::poll_fn;

use tokio::time::Instant;

use super::*;
use crate::transport::tunnel::{TunnelListener, TunnelTarget};

const RELAY: ([u8; 4], u16) = ([10, 0, 0, 1], 7000);
const PORT: u16 = 443;

fn socket(network: &MemoryNetwork, addr: impl Into<SocketAddr>) -> Arc<TunnelSocket> {
    let udp = network.bind(addr.into()).unwrap();
    Arc::new(TunnelSocket::new(udp, Some(network.clone()), Limits::default()))
}

/// A relay that accepts tunnels, and a node.
fn pair(network: &MemoryNetwork) -> (Arc<TunnelSocket>, Arc<TunnelSocket>) {
    let relay = socket(network, RELAY);
    let mut listener = TunnelListener::bind(&relay, (RELAY.0, PORT).into()).unwrap();
    tokio::spawn(async move {
        loop {
            drop(listener.accept().await.map(tokio::spawn));
        }
    });
    (relay, socket(network, ([10, 0, 0, 2], 7000)))
}

async fn dial(node: &Arc<TunnelSocket>) -> io::Result<SocketAddr> {
    let (addr, run) =
        node.dial(&TunnelTarget::from_ip(RELAY.0.into(), PORT)).await.map_err(io::Error::other)?;
    tokio::spawn(run);
    Ok(addr)
}

fn send(socket: &TunnelSocket, destination: SocketAddr, contents: &[u8], size: usize) {
    let segment_size = Some(size);
    let transmit = Transmit { destination, ecn: None, contents, segment_size, src_ip: None };
    socket.try_send(&transmit).unwrap();
}

/// Receives datagrams and their senders until the socket has been idle for a second.
async fn receive(socket: &TunnelSocket) -> Vec<(SocketAddr, Vec<u8>)> {
    let (mut room, mut datagrams) = (vec![0; 4000], Vec::new());
    loop {
        let (mut bufs, mut meta) = ([IoSliceMut::new(&mut room)], [RecvMeta::default()]);
        let read = poll_fn(|cx| socket.poll_recv(cx, &mut bufs, &mut meta));
        if timeout(Duration::from_secs(1), read).await.is_err() {
            return datagrams;
        }
        let [RecvMeta { addr, len, stride, .. }] = meta;
        datagrams.extend(room[..len].chunks(stride).map(|datagram| (addr, datagram.to_vec())));
    }
}

#[tokio::test(start_paused = true)]
async fn datagrams_arrive_whole_and_in_order_when_their_lengths_differ() {
    let (relay, node) = pair(&MemoryNetwork::new(1));
    let addr = dial(&node).await.unwrap();
    node.admit(addr);
    let contents: Vec<u8> = (0..40_000_u32).map(|number| (number % 251) as u8).collect();
    let mut sent = Vec::new();
    for size in [1200, 7, 3999] {
        send(&node, addr, &contents, size);
        sent.extend(contents.chunks(size).map(|datagram| (addr, datagram.to_vec())));
    }
    assert!(receive(&relay).await == sent);
    send(&relay, addr, b"back", 4);
    assert_eq!(receive(&node).await, [(addr, b"back".to_vec())]);
}

#[tokio::test(start_paused = true)]
async fn busy_tunnel_does_not_starve_udp() {
    let (relay, node) = pair(&MemoryNetwork::new(1));
    let addr = dial(&node).await.unwrap();
    send(&node, addr, &[1; 15_000], 3000);
    sleep(Duration::from_secs(1)).await;
    send(&node, RELAY.into(), b"udp", 3);
    assert_eq!(receive(&relay).await[1].1, b"udp");
}

#[tokio::test(start_paused = true)]
async fn datagrams_are_lost_when_the_queue_is_full() {
    let (relay, node) = pair(&MemoryNetwork::new(1));
    let addr = dial(&node).await.unwrap();
    for room in [SHORT_TUNNEL_QUEUE_BYTES, TUNNEL_QUEUE_BYTES] {
        send(&relay, addr, &vec![1; 2 * TUNNEL_QUEUE_BYTES], 1022);
        assert_eq!(receive(&node).await.len(), room / 1024);
        relay.admit(addr);
    }
}

#[tokio::test(start_paused = true)]
async fn tunnel_closes_when_no_peer_is_admitted_or_its_connection_closes() {
    let (relay, node) = pair(&MemoryNetwork::new(1));
    let limits = Limits::default();
    let started_at = Instant::now();
    let [stranger, member] = [dial(&node).await.unwrap(), dial(&node).await.unwrap()];
    node.admit(member);
    relay.admit(member);
    let are_open = |addr| [&relay, &node].map(|socket| socket.peer_at(addr).is_some());
    while started_at.elapsed() < 3 * limits.idle_timeout {
        send(&node, stranger, b"ping", 4);
        sleep(limits.admission_timeout + Duration::from_secs(1)).await;
        assert_eq!((are_open(stranger), are_open(member)), ([false; 2], [true; 2]));
    }
    node.end(member);
    relay.end(member);
    sleep(2 * CLOSE_GRACE_PERIOD).await;
    assert_eq!(are_open(member), [false; 2]);
}

#[tokio::test(start_paused = true)]
async fn relay_rejects_connections_above_its_limit_until_idle_ones_close() {
    let network = MemoryNetwork::new(1);
    let (_relay, node) = pair(&network);
    let mut silent = Vec::new();
    for _ in 0..crate::limits::MAX_TUNNELS {
        let (from, to) = (node.local_addr().unwrap(), (RELAY.0, PORT).into());
        silent.push(network.connect_stream(from, to).await.unwrap());
    }
    assert!(dial(&node).await.is_err());
    sleep(Limits::default().admission_timeout + Duration::from_secs(1)).await;
    dial(&node).await.unwrap();
}
