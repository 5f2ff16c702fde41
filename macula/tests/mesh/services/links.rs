//! TCP and Unix links: when they open and close, and that calls never notice a migration.

use std::future::poll_fn;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::task::{Poll, Waker};

use futures_util::future::join_all;
use macula::{Faults, IncidentKind, Limits, Transport};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::*;
use crate::fixture::Site;

const MS: Duration = Duration::from_millis(1);

/// Echoes each request, and records the number in its first eight bytes.
#[derive(Default)]
struct Recorder(Mutex<Vec<u64>>);

impl Handler for Recorder {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        let number = call.body.first_chunk().map(|number| u64::from_le_bytes(*number));
        self.0.lock().unwrap().extend(number);
        Box::pin(async move { Ok(call.body.into()) })
    }
}

fn recording() -> (Service, Arc<Recorder>) {
    let (method, recorder) = (Method::new("echo", 1, KEY, Gate::new(1000, 0)), Arc::default());
    (Service::new("Echo", [method], Arc::<Recorder>::clone(&recorder)), recorder)
}

/// A body that starts with `number`, and in which misplaced bytes are noticed.
pub(super) fn numbered(number: u64, length: usize) -> Bytes {
    let pattern: Vec<_> = (0..251).map(|at: u8| at ^ number as u8).collect();
    [&number.to_le_bytes()[..], &pattern.repeat(length / 251)].concat().into()
}

/// Makes calls until `holds` is true. The calls need not succeed.
async fn call_until(client: &Mesh, server: &Mesh, holds: impl Fn() -> bool) {
    let calls = async {
        while !holds() {
            join_all((0..4).map(|_| ask(client, server, 1))).await;
            sleep(5 * MS).await;
        }
    };
    timeout(2 * PATIENCE, calls).await.expect("timed out");
}

/// Makes calls until both nodes use this transport.
pub(super) async fn call_until_on(transport: Transport, client: &Mesh, server: &Mesh) {
    let transports = || [client.transport(&server.id()), server.transport(&client.id())];
    call_until(client, server, || transports() == [Some(transport); 2]).await;
}

/// Makes calls for this long, and asserts that no link was opened.
async fn assert_no_link(client: &Mesh, server: &Mesh, time: Duration) {
    let end = Instant::now() + time;
    call_until(client, server, || Instant::now() > end).await;
    assert_eq!(client.traffic().links + server.traffic().links, 0);
    assert_eq!(ask(client, server, 1).await.unwrap(), "hello");
}

#[tokio::test(start_paused = true)]
async fn link_opens_under_load_in_either_direction_and_closes_when_idle() {
    let network = MemoryNetwork::new(1);
    let (server, client) = two(&network, Some(recording().0)).await;
    for (from, to) in [(&client, &server), (&server, &client)] {
        for _ in 0..20 {
            let _ = ask(from, to, 1).await;
            sleep(100 * MS).await;
        }
        assert_eq!(from.transport(&to.id()), Some(Transport::Quic));
        if from.id() == server.id() {
            client.serve(recording().0).unwrap();
        }
        call_until_on(Transport::Tcp, from, to).await;
        sleep(7000 * MS).await;
        assert_eq!(from.transport(&to.id()), Some(Transport::Quic));
        assert_eq!(to.transport(&from.id()), Some(Transport::Quic));
    }
    assert_eq!((server.traffic().links, server.traffic().link_failures), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn link_is_not_opened_on_a_long_path_or_if_either_node_forbids_it() {
    for (delay, allowed) in [(10, [true, true]), (0, [false, true]), (0, [true, false])] {
        let network = MemoryNetwork::new(1);
        network.delay(delay * MS);
        let server = builder(&network, "server", 1).service(recording().0).tcp_links(allowed[0]);
        let server = server.start().await.unwrap();
        let client = builder(&network, "client", 2).seed(server.addr().to_string());
        let client = client.tcp_links(allowed[1]).start().await.unwrap();
        assert_no_link(&client, &server, 1500 * MS).await;
        assert!(client.incidents().iter().all(|it| it.kind != IncidentKind::NoTcpLink));
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_port_is_reported_and_retried_while_calls_stay_on_quic() {
    let network = MemoryNetwork::new(1);
    let (server, client) = two(&network, Some(recording().0)).await;
    network.block_tcp_links(client.addr());
    assert_no_link(&client, &server, 1500 * MS).await;
    let incidents = client.incidents();
    let incident = incidents.iter().find(|it| it.kind == IncidentKind::NoTcpLink).unwrap();
    assert_eq!(incident.subject, "server");
    assert_eq!(incident.detail, "cannot connect to 10.0.0.1:7000 over TCP: timed out");
    network.heal();
    call_until_on(Transport::Tcp, &client, &server).await;
}

/// Resets or black-holes the link at random moments, `faults` times.
pub(super) async fn break_links(network: &MemoryNetwork, nodes: [&Mesh; 2], faults: u32) {
    let (mut rng, [a, b]) = (StdRng::seed_from_u64(faults.into()), nodes);
    for fault in 0..faults {
        while a.transport(&b.id()) != Some(Transport::Tcp) {
            sleep(10 * MS).await;
        }
        // A link that lives for a second resets the backoff.
        sleep(rng.random_range(1000..1100) * MS).await;
        for _ in 0..rng.random_range(0..20) {
            tokio::task::yield_now().await;
        }
        match fault % 4 {
            0 => network.reset_tcp(),
            1 => network.block_tcp_links(a.addr()),
            2 => network.block_tcp_links(b.addr()),
            _ => nodes.iter().for_each(|node| network.block_tcp_links(node.addr())),
        }
        while a.transport(&b.id()) == Some(Transport::Tcp) {
            assert!(!a.peer(&b.id()).suspect && !b.peer(&a.id()).suspect);
            sleep(10 * MS).await;
        }
        network.heal();
    }
}

#[tokio::test(start_paused = true)]
async fn calls_run_once_and_in_order_while_links_are_reset_and_black_holed() {
    const LARGE: u64 = 1 << 32;
    let (network, (service, recorder)) = (MemoryNetwork::new(1), recording());
    let (server, client) = two(&network, Some(service)).await;
    let (is_done, to) = (AtomicBool::new(false), server.id());
    // Small calls are sent without waiting for earlier replies.
    let small = async {
        let (mut calls, mut number) = (JoinSet::new(), 0);
        while !is_done.load(Ordering::SeqCst) {
            let body = numbered(number, [0, 300, 20_000][number as usize % 3]);
            let call = client.call_vectored(
                to,
                request(1, body.clone()),
                Vec::new(),
                Some((Instant::now(), Waker::noop())),
            );
            assert!(call.is_sent());
            calls.spawn(async move { assert!(call.await.result.unwrap() == body) });
            number += 1;
            sleep(10 * MS).await;
        }
        calls.join_all().await;
        number
    };
    let large = async {
        let mut number = LARGE;
        while !is_done.load(Ordering::SeqCst) {
            let body = numbered(number, [60_000, 100_000, 700_000][number as usize % 3]);
            assert!(client.call_to(to, request(1, body.clone())).await.result.unwrap() == body);
            number += 1;
            sleep(100 * MS).await;
        }
        number
    };
    let faults = async {
        break_links(&network, [&client, &server], test_support::by_profile(4, 8, 200)).await;
        is_done.store(true, Ordering::SeqCst);
    };
    let all = timeout(3600 * 1000 * MS, async { tokio::join!(small, large, faults) });
    let (small, large, ()) = all.await.unwrap();
    let ran: (Vec<u64>, Vec<u64>) = recorder.0.lock().unwrap().iter().partition(|it| **it < LARGE);
    assert_eq!(ran, ((0..small).collect(), (LARGE..large).collect()));
    assert!(client.traffic().link_failures + server.traffic().link_failures >= 3);
}

/// The in-memory link's buffer is no multiple of the fragment size, so most writes end within a
/// fragment.
#[tokio::test(start_paused = true)]
async fn body_arrives_intact_when_the_link_is_reset_within_a_fragment() {
    let (network, (service, recorder)) = (MemoryNetwork::new(1), recording());
    let (server, client) = two(&network, Some(service)).await;
    let resets = [300_000, 600_000, 1_300_000, 1_600_000];
    for bytes in resets {
        call_until_on(Transport::Tcp, &client, &server).await;
        let (body, reset_at) = (numbered(bytes, 1 << 20), network.sent().bytes + bytes);
        let network = network.clone();
        // `yield_now` would let the nodes' tasks run until the call has finished.
        tokio::spawn(poll_fn(move |cx| {
            if network.sent().bytes < reset_at {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            network.reset_tcp();
            Poll::Ready(())
        }));
        let response = client.call_to(server.id(), request(1, body.clone())).await;
        assert!(response.result.unwrap() == body, "reset after {bytes} bytes");
        call_until_on(Transport::Quic, &client, &server).await;
    }
    assert_eq!(*recorder.0.lock().unwrap(), resets);
}

#[tokio::test(start_paused = true)]
async fn lane_returns_to_quic_when_udp_is_blocked_or_the_path_gets_faults() {
    let network = MemoryNetwork::new(1);
    let (server, client) = two(&network, Some(recording().0)).await;
    call_until_on(Transport::Tcp, &client, &server).await;
    network.block_udp(client.addr());
    sleep(1100 * MS).await;
    assert_eq!(client.transport(&server.id()), Some(Transport::Quic));
    network.heal();
    call_until_on(Transport::Tcp, &client, &server).await;
    network.faults(|_| Faults::none().loss(0.01));
    call_until_on(Transport::Quic, &client, &server).await;
}

#[tokio::test(start_paused = true)]
async fn oversized_and_abandoned_requests_on_a_link_fail_alone() {
    let (network, (service, recorder)) = (MemoryNetwork::new(1), recording());
    let mut limits = Limits::default();
    limits.max_body = 4 << 20;
    let server = builder(&network, "server", 1).service(service).limits(limits);
    let server = server.start().await.unwrap();
    let client = builder(&network, "client", 2).seed(server.addr().to_string());
    let client = client.start().await.unwrap();
    call_until_on(Transport::Tcp, &client, &server).await;
    let call = |number, length| client.call_to(server.id(), request(1, numbered(number, length)));
    assert_eq!(call(1, 5 << 20).await.result, Err(RpcError::RequestTooLarge { limit: 4 << 20 }));
    // The link's window holds half of this request.
    network.block_tcp_links(server.addr());
    assert!(timeout(50 * MS, call(2, 4_000_000)).await.is_err());
    assert!(call(3, 200_000).await.result.unwrap() == numbered(3, 200_000));
    assert_eq!(*recorder.0.lock().unwrap(), [3]);
    // A partial request would keep the connection busy, and delay the shutdown.
    let began = Instant::now();
    client.shutdown(PATIENCE).await;
    assert!(began.elapsed() < 500 * MS, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn shutdown_leaves_no_outcome_unknown_on_a_link_that_has_just_failed() {
    for is_black_hole in [false, true] {
        let (network, (service, recorder)) = (MemoryNetwork::new(1), recording());
        let (server, client) = two(&network, Some(service)).await;
        call_until_on(Transport::Tcp, &client, &server).await;
        if is_black_hole {
            network.block_tcp_links(server.addr());
        }
        let calls = join_all((0..40).map(async |number| {
            sleep(number * 10 * MS).await;
            let body = numbered(number.into(), [10, 200_000][number as usize % 2]);
            client.call_to(server.id(), request(1, body)).await.result
        }));
        let shutdown = async {
            sleep(45 * MS).await;
            server.shutdown(PATIENCE).await;
        };
        let (results, ()) = tokio::join!(calls, shutdown);
        let ran = recorder.0.lock().unwrap().clone();
        assert_eq!(ran, [0, 1, 2, 3, 4]);
        for (number, result) in (0..).zip(results) {
            match result {
                Ok(_) => assert!(ran.contains(&number)),
                Err(error) => assert_eq!(error.executed(), Executed::No, "{number}: {error}"),
            }
        }
    }
}

/// Starts a server and a client on loopback, whose TCP port was free a moment ago.
async fn two_on_loopback(configure: impl Fn(MeshBuilder) -> MeshBuilder) -> (Mesh, Mesh, Site) {
    let site = Site::new();
    let server = loop {
        let server = configure(site.builder("server")).service(recording().0);
        let server = server.local_discovery(false).start().await.unwrap();
        if std::net::TcpListener::bind(server.addr()).is_ok() {
            break server;
        }
        server.abort();
    };
    let client = site.builder("client").local_discovery(false).seed(server.addr().to_string());
    (server, client.start().await.unwrap(), site)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_of_all_sizes_cross_real_sockets() {
    let unix = cfg!(target_os = "linux").then_some(Transport::Unix);
    for transport in unix.into_iter().chain([Transport::Tcp]) {
        let configure = |node: MeshBuilder| node.unix_links(transport == Transport::Unix);
        let (server, client, _site) = two_on_loopback(configure).await;
        call_until_on(transport, &client, &server).await;
        let next = AtomicU64::new(0);
        let caller = async |_| {
            for length in [0, 5000, 17_000, 96 << 10, 100 << 10, 3 << 20] {
                let body = numbered(next.fetch_add(1, Ordering::Relaxed), length);
                let response = client.call_to(server.id(), request(1, body.clone())).await;
                assert!(response.result.unwrap() == body, "{transport}, {length} bytes");
            }
        };
        join_all((0..4).map(caller)).await;
        tokio::join!(client.shutdown(PATIENCE), server.shutdown(PATIENCE));
    }
}

#[tokio::test]
async fn taken_tcp_port_is_reported_and_calls_stay_on_quic() {
    let (server, client, _site) = two_on_loopback(|node| node.unix_links(false)).await;
    let _taken = std::net::TcpListener::bind(server.addr()).unwrap();
    let is_reported = || server.incidents().iter().any(|it| it.kind == IncidentKind::NoTcpLink);
    call_until(&client, &server, is_reported).await;
    assert_no_link(&client, &server, Duration::ZERO).await;
}
