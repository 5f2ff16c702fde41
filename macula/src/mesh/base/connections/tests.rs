use std::assert_matches;
use std::future::poll_fn;
use std::io::IoSliceMut;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quinn::udp::{RecvMeta, Transmit};

use super::*;
use crate::builder::MeshBuilder;
use crate::identity::Cookie;
use crate::membership::MembershipOutput;
use crate::rpc::admission::Gate;
use crate::rpc::{
    Answer, DeadlineBudget, Executed, Handler, HandlerError, Headers, Incoming, Method, Request,
    Service,
};
use crate::transport::authentication::AdmissionError;
use crate::{MemoryNetwork, Mesh};

const MS: Duration = Duration::from_millis(1);
const KEY: [u8; 8] = *b"a shape!";
/// The one-way delay of a datagram.
const ONE_WAY_DELAY: Duration = Duration::from_millis(20);

/// An echo handler that counts its calls.
#[derive(Default)]
struct Echo(AtomicU64);

impl Handler for Echo {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Box::pin(async move {
            // Some calls finish immediately, and some take time.
            let time = call.body.first().map_or(0, |byte| u32::from(*byte));
            tokio::time::sleep(MS * time).await;
            Ok(call.body.into())
        })
    }
}

impl Echo {
    fn service(self: &Arc<Self>) -> Service {
        Service::new("Echo", [Method::new("echo", 1, KEY, Gate::new(64, 64))], self.clone())
    }
}

fn node(network: &MemoryNetwork, name: &str, host: u8) -> MeshBuilder {
    let addr = SocketAddr::from(([10, 0, 0, host], 7000));
    let cookie = Cookie::new(&b"of a test"[..]).unwrap();
    MeshBuilder::new(name).realm("test").cookie(cookie).memory(network.clone(), addr)
}

async fn call_echo(
    mesh: &Mesh,
    node: NodeId,
    body: Vec<u8>,
) -> Result<Bytes, crate::rpc::RpcError> {
    let request = Request {
        method: 1,
        key: KEY,
        body: body.into(),
        term: DeadlineBudget::fixed(Instant::now() + Duration::from_secs(20)),
        headers: Headers::new(),
        moved: None,
        sent: None,
        leave_if_silent: false,
        is_paced: false,
    };
    mesh.call_to(node, request).await.result
}

#[tokio::test(start_paused = true)]
async fn healed_partition_leaves_one_connection_per_pair() {
    for seed in 0..4 {
        let network = MemoryNetwork::new(seed);
        network.delay(3 * MS);
        let mut nodes = vec![node(&network, "n1", 1).start().await.unwrap()];
        for host in 2..=5 {
            let node = node(&network, &format!("n{host}"), host).seed(nodes[0].addr().to_string());
            nodes.push(node.start().await.unwrap());
        }
        for near in &nodes[..2] {
            nodes[2..].iter().for_each(|far| network.partition(near.addr(), far.addr()));
        }
        tokio::time::sleep(20_000 * MS).await;
        network.heal();
        tokio::time::sleep(60_000 * MS).await;
        let counts =
            Vec::from_iter(nodes.iter().map(|node| node.0.core.connections.pool().all().count()));
        assert_eq!(counts, [4; 5], "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn live_node_declared_dead_learns_which_calls_did_not_run() {
    let network = MemoryNetwork::new(1);
    let echo = Arc::new(Echo::default());
    let server = node(&network, "server", 1).service(echo.service()).start().await.unwrap();
    let client = node(&network, "client", 2).seed(server.addr().to_string());
    let client = client.start().await.unwrap();
    network.delay(ONE_WAY_DELAY);
    let member = loop {
        let known = server.0.core.cluster.member(&client.id());
        match known {
            Some(member) => break member,
            None => tokio::time::sleep(MS).await,
        }
    };
    let (mut ran, mut refused) = (0, 0);
    // Send calls before and after the update, both on the lane and on dedicated streams.
    for round in 0..40_u32 {
        let length = if round % 2 == 0 { 10 } else { 50_000 };
        let first = [0, 0, 30, 200][round as usize / 2 % 4];
        // Wait until a new connection has replaced the previous one.
        while let Err(failure) = call_echo(&client, server.id(), vec![0; 10]).await {
            assert_eq!(failure.executed(), Executed::No, "{round}: {failure}");
            tokio::time::sleep(MS).await;
        }
        let before = echo.0.load(Ordering::SeqCst);
        let (client, id) = (client.clone(), server.id());
        let call = tokio::spawn(async move {
            tokio::time::sleep(MS * 2 * round).await;
            call_echo(&client, id, vec![first; length]).await
        });
        tokio::time::sleep(ONE_WAY_DELAY * 2).await;
        server.0.members.on_membership(MembershipOutput::Down(member));
        let result = call.await.unwrap();
        let began = echo.0.load(Ordering::SeqCst) - before;
        match result {
            Ok(_) => assert_eq!(began, 1, "{round}"),
            Err(failure) => {
                assert_eq!(failure.executed(), Executed::No, "{round}: {failure}");
                assert_eq!(began, 0, "{round}: {failure}");
                assert_ne!(
                    failure,
                    crate::rpc::RpcError::Draining,
                    "{round}: the server is not draining"
                );
                refused += 1;
            }
        }
        ran += began;
        server.0.members.on_membership(MembershipOutput::Up(member));
    }
    assert!(ran >= 10 && refused >= 5, "{ran} ran, {refused} did not");
}

/// In-flight calls keep the connection open briefly, and no new call starts on it.
#[tokio::test(start_paused = true)]
async fn new_calls_of_a_live_node_declared_dead_fail_with_that_reason() {
    let network = MemoryNetwork::new(1);
    let echo = Arc::new(Echo::default());
    let server = node(&network, "server", 1).service(echo.service()).start().await.unwrap();
    let client = node(&network, "client", 2).seed(server.addr().to_string());
    let client = client.start().await.unwrap();
    while call_echo(&client, server.id(), vec![0]).await.is_err() {
        tokio::time::sleep(MS).await;
    }
    let (first, id) = (client.clone(), server.id());
    let first = tokio::spawn(async move { call_echo(&first, id, vec![200]).await });
    tokio::time::sleep(50 * MS).await;
    let member = server.0.core.cluster.state().members()[&client.id()];
    server.0.members.on_membership(MembershipOutput::Down(member));
    tokio::time::sleep(MS).await;
    for length in [1, 50_000] {
        let failure = call_echo(&client, server.id(), vec![0; length]).await.unwrap_err();
        assert_eq!(failure, crate::rpc::RpcError::Parted { held_for_dead: true });
        assert_eq!(failure.executed(), Executed::No);
        assert!(failure.to_string().contains("considered this node dead"), "{failure}");
    }
    assert!(first.await.unwrap().is_ok());
    // The next connection is opened as soon as this one has closed.
    let began = Instant::now();
    while call_echo(&client, server.id(), vec![0]).await.is_err() {
        tokio::time::sleep(MS).await;
    }
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn connection_with_an_unanswered_call_closes_without_the_done_message() {
    let network = MemoryNetwork::new(1);
    let echo = Arc::new(Echo::default());
    let server = node(&network, "server", 1).service(echo.service()).start().await.unwrap();
    let client = node(&network, "client", 2).seed(server.addr().to_string());
    let client = client.start().await.unwrap();
    while server.0.core.connections.channel(&client.id()).is_none() {
        tokio::time::sleep(MS).await;
    }
    let channel = server.0.core.connections.channel(&client.id()).unwrap();
    let theirs = client.0.core.connections.channel(&server.id()).unwrap();
    channel.record_unanswered(Instant::now() + 60_000 * MS);
    channel.go_away(false);
    channel.finish();
    theirs.link.closed.cancelled().await;
    assert!(!theirs.is_done());
}

/// Two nodes joined through a third node that has since gone, and were then partitioned for a
/// while. No other node can tell either one that its peer is alive.
#[tokio::test(start_paused = true)]
async fn last_two_nodes_reconnect_after_a_partition_without_a_third_node() {
    let network = MemoryNetwork::new(1);
    let gone = node(&network, "gone", 3).start().await.unwrap();
    let seed = gone.addr().to_string();
    let one = node(&network, "one", 1).seed(seed.clone()).start().await.unwrap();
    let other = node(&network, "other", 2).seed(seed).start().await.unwrap();
    let second = Duration::from_secs(1);
    let knows = |of: &Mesh, node: &Mesh| of.0.core.cluster.is_member(&node.id());
    while !knows(&one, &other) || !knows(&other, &one) {
        tokio::time::sleep(second).await;
    }
    gone.shutdown(second).await;
    tokio::time::sleep(10 * second).await;
    assert!(knows(&one, &other) && knows(&other, &one));
    network.partition(one.addr(), other.addr());
    for _ in 0..60 {
        tokio::time::sleep(second).await;
    }
    assert!(!knows(&one, &other) && !knows(&other, &one));
    network.heal();
    for _ in 0..300 {
        tokio::time::sleep(second).await;
        if knows(&one, &other) && knows(&other, &one) {
            return;
        }
    }
    panic!("the nodes never reconnected");
}

/// A connection is in use from the first byte of a request, not only after the whole request has
/// arrived.
#[tokio::test(start_paused = true)]
async fn connection_is_not_closed_as_unused_while_a_long_request_arrives() {
    let network = MemoryNetwork::new(1);
    let echo = Arc::new(Echo::default());
    let limits = crate::Limits {
        kept_connections: 0,
        unused_connection_time: Duration::from_secs(3),
        ..crate::Limits::default()
    };
    let server =
        node(&network, "server", 1).limits(limits).service(echo.service()).start().await.unwrap();
    let client = node(&network, "client", 2).seed(server.addr().to_string());
    let client = client.start().await.unwrap();
    while call_echo(&client, server.id(), vec![0]).await.is_err() {
        tokio::time::sleep(MS).await;
    }
    // The transfer takes about 8 s of the call's 20 s timeout.
    network.faults(|_| crate::Faults::none().delay(10 * MS).bandwidth(125_000));
    let began = Instant::now();
    let result = call_echo(&client, server.id(), vec![0; 1_000_000]).await;
    assert!(result.is_ok(), "after {:?}: {:?}", began.elapsed(), result.map(|body| body.len()));
}

/// The call's deadline may be minutes away when the connection is no longer needed. If the
/// connection were then closed with `Done`, the caller would treat the call as not executed.
#[tokio::test(start_paused = true)]
async fn call_whose_reply_arrived_only_in_part_is_not_reported_as_not_executed() {
    let network = MemoryNetwork::new(1);
    let echo = Arc::new(Echo::default());
    let second = Duration::from_secs(1);
    let limits = |kept| crate::Limits {
        kept_connections: kept,
        idle_timeout: 120 * second,
        ..crate::Limits::default()
    };
    let server = node(&network, "server", 1).limits(limits(0)).service(echo.service());
    let server = server.start().await.unwrap();
    let client = node(&network, "client", 2).limits(limits(9)).seed(server.addr().to_string());
    let client = client.start().await.unwrap();
    let other = node(&network, "other", 3).limits(limits(9)).seed(server.addr().to_string());
    let other = other.start().await.unwrap();
    while call_echo(&client, server.id(), vec![0]).await.is_err() {
        tokio::time::sleep(MS).await;
    }
    tokio::time::sleep(2 * second).await;
    assert!(client.0.core.cluster.is_member(&other.id()));
    network.faults(|_| crate::Faults::none().delay(10 * MS));
    let request = Request {
        method: 1,
        key: KEY,
        body: vec![100; 1_000_000].into(),
        term: DeadlineBudget::fixed(Instant::now() + 300 * second),
        headers: Headers::new(),
        moved: None,
        sent: None,
        leave_if_silent: false,
        is_paced: false,
    };
    let (caller, id) = (client.clone(), server.id());
    let call = tokio::spawn(async move { caller.call_to(id, request).await.result });
    while echo.0.load(Ordering::SeqCst) < 2 {
        tokio::time::sleep(MS).await;
    }
    // Part of the reply arrives. Then the two nodes are disconnected for a while, but neither
    // declares the other dead, and the connection survives.
    tokio::time::sleep(125 * MS).await;
    network.partition(server.addr(), client.addr());
    tokio::time::sleep(33 * second).await;
    network.heal();
    network.faults(|_| crate::Faults::none().delay(10 * MS));
    let result = call.await.unwrap();
    assert_eq!(echo.0.load(Ordering::SeqCst), 2, "the handler ran");
    match result {
        Ok(_) => panic!("test setup did not lose the reply"),
        Err(failure) => assert_ne!(failure.executed(), Executed::No, "{failure}"),
    }
}

/// A goodbye on the connection of an earlier generation does not apply to the current generation.
#[tokio::test(start_paused = true)]
async fn goodbye_of_an_earlier_generation_does_not_end_the_current_one() {
    let network = MemoryNetwork::new(1);
    let server = node(&network, "server", 1).start().await.unwrap();
    let key = crate::identity::SecretKey::generate();
    let build = |host| node(&network, "client", host).identity(key.clone());
    let earlier = build(2).seed(server.addr().to_string()).start().await.unwrap();
    let id = earlier.id();
    let alive = || server.0.core.cluster.member(&id);
    while alive().is_none() || server.0.core.connections.channel(&id).is_none() {
        tokio::time::sleep(MS).await;
    }
    let (channel, before) =
        (earlier.0.core.connections.channel(&server.id()).unwrap(), alive().unwrap());
    tokio::time::sleep(100 * MS).await;
    let _later = build(3).seed(server.addr().to_string()).start().await.unwrap();
    while alive().is_none_or(|now| now.generation == before.generation) {
        tokio::time::sleep(MS).await;
    }
    let now = alive().unwrap();
    channel.link.lane.push(&Message::Goodbye).unwrap();
    for _ in 0..200 {
        tokio::time::sleep(MS).await;
        assert_eq!(alive().map(|member| member.generation), Some(now.generation));
    }
}

/// Passes the first packet of a connection attempt through `change` to a node, and no further
/// packet. Returns the reasons of the rejections that the node records.
async fn rejections_after_first_packet(change: fn(&mut [u8])) -> Vec<String> {
    let network = MemoryNetwork::new(1);
    let server = node(&network, "server", 1).start().await.unwrap();
    let forwarder = network.bind(SocketAddr::from(([10, 0, 0, 3], 7000))).unwrap();
    let client = node(&network, "client", 2).seed("10.0.0.3:7000").join_timeout(Duration::ZERO);
    let _client = client.start().await.unwrap();

    let (mut packet, mut meta) = ([0; 2048], [RecvMeta::default()]);
    let received =
        poll_fn(|cx| forwarder.poll_recv(cx, &mut [IoSliceMut::new(&mut packet)], &mut meta));
    received.await.unwrap();
    let contents = &mut packet[..meta[0].len];
    change(contents);
    let destination = server.addr();
    let transmit = Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None };
    forwarder.try_send(&transmit).unwrap();

    tokio::time::sleep(2 * server.0.core.local.limits.admission_timeout).await;
    server.refusals().into_iter().map(|refusal| refusal.reason).collect()
}

#[tokio::test(start_paused = true)]
async fn undecryptable_first_packet_is_not_a_rejected_peer() {
    let reasons = rejections_after_first_packet(|packet| *packet.last_mut().unwrap() ^= 1).await;
    assert!(reasons.is_empty(), "{reasons:?}");
}

#[tokio::test(start_paused = true)]
async fn abandoned_handshake_is_not_reported_as_failed_authentication() {
    let reasons = rejections_after_first_packet(|_| ()).await;
    assert_eq!(reasons, [AdmissionError::HandshakeTimeout.to_string()]);
}

/// `met` is set even if a peer joins and leaves between two membership checks.
#[tokio::test(start_paused = true)]
async fn member_that_joins_and_leaves_between_two_checks_counts_as_met() {
    let alone = node(&MemoryNetwork::new(1), "alone", 1).start().await.unwrap();
    tokio::time::sleep(10_000 * MS).await;
    assert!(!alone.joining().borrow().met);
    let (mut events, mut joining) = (alone.watch_members(), alone.joining());
    let other = Member {
        id: NodeId::from_bytes([2; 32]),
        addr: ([10, 0, 0, 2], 7000).into(),
        generation: 1,
    };
    alone.0.members.on_membership(MembershipOutput::Up(other));
    alone.0.members.on_membership(MembershipOutput::Down(other));
    alone.0.core.cluster.publish();
    assert_eq!(alone.view().nodes().len(), 1);
    assert_matches!(events.try_recv(), Ok(crate::MemberEvent::Up(id)) if id == other.id);
    let met = timeout(10_000 * MS, joining.wait_for(|joining| joining.met)).await;
    assert!(met.is_ok());
}
