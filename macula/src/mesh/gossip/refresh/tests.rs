use std::net::SocketAddr;
use std::pin::Pin;

use futures_util::future::join_all;

use super::*;
use crate::builder::MeshBuilder;
use crate::identity::Cookie;
use crate::rpc::admission::Gate;
use crate::rpc::{Answer, Handler, HandlerError, Incoming, Method, Service};
use crate::{Limits, MemoryNetwork};

const MS: Duration = Duration::from_millis(1);
const TEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The one-way delay of a datagram.
const ONE_WAY_DELAY: Duration = Duration::from_millis(20);

struct Idle;

impl Handler for Idle {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        Box::pin(async move { Ok(call.body.into()) })
    }
}

fn service(name: &str) -> Service {
    let id = name.bytes().fold(1, |id, byte| id * 31 + u64::from(byte));
    Service::new(name, [Method::new("idle", id, [1; 8], Gate::new(1, 1))], Arc::new(Idle))
}

fn build(network: &MemoryNetwork, host: u8) -> MeshBuilder {
    let addr = SocketAddr::from(([10, 0, 0, host], 7000));
    let cookie = Cookie::new(&b"of a test"[..]).unwrap();
    let limits = Limits { kept_connections: 2, ..Limits::default() };
    let builder = MeshBuilder::new(format!("n{host}")).realm("test").cookie(cookie).limits(limits);
    builder.memory(network.clone(), addr).join_timeout(TEST_TIMEOUT)
}

/// Starts a converged cluster.
async fn cluster(network: &MemoryNetwork, nodes: u8) -> Vec<Mesh> {
    let mut all: Vec<Mesh> = Vec::new();
    for host in 1..=nodes {
        let builder = build(network, host);
        all.push(match all.first() {
            Some(first) => builder.seed(first.addr().to_string()).start().await.unwrap(),
            None => builder.start().await.unwrap(),
        });
    }
    for node in &all {
        while node.view().nodes().len() < all.len() || !node.view().is_complete() {
            sleep(MS).await;
        }
    }
    network.delay(ONE_WAY_DELAY);
    all
}

fn knows(node: &Mesh, other: &Mesh, service: &str) -> bool {
    let view = node.view();
    let record = view.node(&other.id()).and_then(|node| node.record.as_ref());
    record.is_some_and(|record| record.services.iter().any(|known| known.name == service))
}

#[tokio::test(start_paused = true)]
async fn refreshed_node_knows_what_each_member_had_published() {
    let network = MemoryNetwork::new(1);
    let nodes = cluster(&network, 6).await;
    let (first, others) = nodes.split_first().unwrap();
    // Covers new connections, old connections, and connections closed as surplus.
    for (round, pause) in [0, 1, 30, 200].into_iter().enumerate() {
        sleep(Duration::from_secs(pause)).await;
        let name = format!("s{round}");
        for other in others {
            other.serve(service(&name)).unwrap();
            assert!(!knows(first, other, &name));
        }
        first.serve(service(&name)).unwrap();
        assert_eq!(first.refresh(TEST_TIMEOUT).await, []);
        assert!(others.iter().all(|other| knows(first, other, &name)), "{round}");
        assert!(others.iter().all(|other| knows(other, first, &name)), "{round}");
    }
}

#[tokio::test(start_paused = true)]
async fn refresh_does_not_wait_long_for_dead_members() {
    let network = MemoryNetwork::new(2);
    let nodes = cluster(&network, 3).await;
    sleep(TEST_TIMEOUT).await;
    let [first, second, dead] = &nodes[..] else { panic!() };
    assert_eq!(first.refresh(TEST_TIMEOUT).await, []);
    network.unplug(dead.addr());
    dead.abort();
    second.serve(service("late")).unwrap();
    let began = Instant::now();
    assert_eq!(first.refresh(TEST_TIMEOUT).await, [dead.id()]);
    assert!(began.elapsed() < 700 * MS, "{:?}", began.elapsed());
    assert!(knows(first, second, "late"));
    // Shorter than a round trip.
    assert!(first.refresh(ONE_WAY_DELAY).await.contains(&second.id()));
}

#[tokio::test(start_paused = true)]
async fn refresh_is_not_delayed_by_members_that_leave() {
    for after in [0, 10, 30, 60, 100, 200, 1000] {
        let network = MemoryNetwork::new(2);
        let nodes = cluster(&network, 3).await;
        let [first, second, leaving] = &nodes[..] else { panic!() };
        second.serve(service("late")).unwrap();
        let leave = leaving.shutdown(Duration::ZERO);
        let refresh = async {
            sleep(after * MS).await;
            let began = Instant::now();
            assert_eq!(first.refresh(TEST_TIMEOUT).await, [], "{after}");
            began.elapsed()
        };
        let (took, ()) = tokio::join!(refresh, leave);
        assert!(took < 700 * MS, "{after}: {took:?}");
        assert!(knows(first, second, "late"));
    }
}

#[tokio::test(start_paused = true)]
async fn refresh_reports_that_the_node_has_not_joined() {
    let network = MemoryNetwork::new(3);
    let alone = build(&network, 1).seed("10.0.0.2:7000").join_timeout(MS).start().await.unwrap();
    assert_eq!(alone.refresh(TEST_TIMEOUT / 10).await, [alone.id()]);
    let (missing, other) = tokio::join!(alone.refresh(TEST_TIMEOUT), build(&network, 2).start());
    assert_eq!(missing, []);
    assert!(alone.view().node(&other.unwrap().id()).is_some_and(|node| node.record.is_some()));
}

#[tokio::test(start_paused = true)]
async fn concurrent_refreshes_are_coalesced() {
    let network = MemoryNetwork::new(4);
    let nodes = cluster(&network, 3).await;
    let (first, second) = (&nodes[0], &nodes[1]);
    let refresh = async |after: u32| {
        sleep(after * MS).await;
        let name = format!("s{after}");
        second.serve(service(&name)).unwrap();
        // The first refresh times out, and its result must not be reused for the others.
        let within = if after == 0 { MS } else { TEST_TIMEOUT };
        let missing = first.refresh(within).await;
        assert_eq!((missing.is_empty(), knows(first, second, &name)), (after > 0, after > 0));
    };
    join_all((0..100).map(refresh)).await;
    let rounds = first.0.refresher.started_rounds.load(Ordering::SeqCst);
    assert!(rounds < 10, "{rounds}");
}

#[tokio::test(start_paused = true)]
async fn refreshed_hidden_node_knows_what_each_member_had_published() {
    let network = MemoryNetwork::new(5);
    let nodes = cluster(&network, 3).await;
    let hidden = build(&network, 9).hidden(true).seed(nodes[0].addr().to_string());
    let hidden = hidden.start().await.unwrap();
    for round in 0..3 {
        let name = format!("s{round}");
        nodes.iter().for_each(|node| node.serve(service(&name)).unwrap());
        assert_eq!(hidden.refresh(TEST_TIMEOUT).await, []);
        assert!(nodes.iter().all(|node| knows(&hidden, node, &name)));
    }
}
