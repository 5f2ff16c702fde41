//! Services that start and stop while their node runs, and headers of their calls. The tests use an
//! in-memory network and virtual time.

mod headers;
mod lane;
mod links;
mod refusals;
mod streams;
mod task_reuse;
mod vectored;
mod workers;

use std::assert_matches;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::builder::MeshBuilder;
use bytes::Bytes;
use macula::directory::RecordError;
use macula::identity::Cookie;
use macula::rpc::admission::Gate;
use macula::rpc::{
    Answer, Executed, Handler, HandlerError, Headers, Incoming, Method, Request, RpcError, Service,
};
use macula::{MemoryNetwork, Mesh, ServeError};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::fixture::{KEY, PATIENCE, request, until};

/// Timeout for a change to reach connected nodes: a round trip plus transmission time.
const PROPAGATION_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns its arguments, once a permit is available.
struct Echo {
    paused: AtomicBool,
    /// Each call waits for a permit before it completes.
    may_end: Semaphore,
}

impl Echo {
    fn new() -> Arc<Self> {
        let (paused, may_end) = (AtomicBool::new(false), Semaphore::new(Semaphore::MAX_PERMITS));
        Arc::new(Self { paused, may_end })
    }

    fn held() -> Arc<Self> {
        Arc::new(Self { paused: AtomicBool::new(false), may_end: Semaphore::new(0) })
    }
}

struct Served(Arc<Echo>);

impl Handler for Served {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        let echo = self.0.clone();
        Box::pin(async move {
            echo.may_end.acquire().await.unwrap().forget();
            Ok(call.body.into())
        })
    }

    fn refuses(&self, method: usize) -> Option<HandlerError> {
        assert_ne!(method, 1, "on purpose");
        self.0.paused.load(Ordering::SeqCst).then_some(HandlerError::Draining)
    }
}

fn service(name: &str, ids: &[u64], echo: &Arc<Echo>) -> Service {
    let method = |id: &u64| Method::new(format!("m{id}"), *id, KEY, Gate::new(16, 0));
    Service::new(name, ids.iter().map(method), Arc::new(Served(echo.clone())))
}

fn builder(network: &MemoryNetwork, name: &str, host: u8) -> MeshBuilder {
    let addr = SocketAddr::from(([10, 0, 0, host], 7000));
    let cookie = Cookie::new(&b"of a test"[..]).unwrap();
    MeshBuilder::new(name).realm("test").cookie(cookie).memory(network.clone(), addr)
}

/// Starts two nodes and waits until they have discovered each other.
async fn two(network: &MemoryNetwork, service: Option<Service>) -> (Mesh, Mesh) {
    let server = builder(network, "server", 1);
    let server = match service {
        Some(service) => server.service(service),
        None => server,
    };
    let server = server.start().await.unwrap();
    let client = builder(network, "client", 2).seed(server.addr().to_string());
    let client = client.start().await.unwrap();
    until(&client, PATIENCE, "the server is known", |mesh| mesh.record(&server.id()).is_some())
        .await;
    (server, client)
}

async fn ask(from: &Mesh, to: &Mesh, method: u64) -> Result<Bytes, RpcError> {
    from.call_to(to.id(), request(method, "hello")).await.result
}

fn version(mesh: &Mesh) -> u64 {
    mesh.record(&mesh.id()).unwrap().version
}

#[tokio::test(start_paused = true)]
async fn service_change_reaches_other_nodes_immediately() {
    let network = MemoryNetwork::new(1);
    let (server, client) = two(&network, Some(service("a", &[10], &Echo::new()))).await;
    assert_eq!(ask(&client, &server, 20).await, Err(RpcError::UnknownMethod));

    let echo = Echo::new();
    for round in 0..3 {
        let before = version(&server);
        server.serve(service("b", &[20, 21], &echo)).unwrap();
        until(&client, PROPAGATION_TIMEOUT, "the service is listed", |mesh| {
            mesh.view().providers(21).len() == 1
        })
        .await;
        assert_eq!(ask(&client, &server, 20).await.unwrap(), "hello", "round {round}");

        assert!(server.remove_service("b"));
        assert_eq!(version(&server), before + 2);
        until(&client, PROPAGATION_TIMEOUT, "the service is removed", |mesh| {
            mesh.view().providers(21).is_empty()
        })
        .await;
        assert_eq!(client.view().providers(10).len(), 1, "the other service stays listed");
        let refused = ask(&client, &server, 20).await.unwrap_err();
        assert_eq!((refused.executed(), refused), (Executed::No, RpcError::UnknownMethod));
    }
    assert_eq!(Arc::strong_count(&echo), 1, "the removed service is dropped");
    assert!(!server.remove_service("b"));
    assert_eq!(ask(&client, &server, 10).await.unwrap(), "hello");
}

#[tokio::test(start_paused = true)]
async fn service_metadata_reaches_other_nodes() {
    let network = MemoryNetwork::new(7);
    let (server, client) = two(&network, Some(service("a", &[10], &Echo::new()))).await;
    let mut said = service("b", &[20], &Echo::new());
    said.version = "1.4.0".into();
    said.class = "storage".into();
    said.started = 77;
    server.serve(said.metadata("zone", "eu-1").metadata("owner", "night")).unwrap();
    let known = |mesh: &Mesh| mesh.record(&server.id()).filter(|record| record.services.len() == 2);
    until(&client, PROPAGATION_TIMEOUT, "the service is known", |mesh| known(mesh).is_some()).await;
    let record = known(&client).unwrap();
    let [first, second] = &record.services[..] else { panic!("{record:?}") };
    assert_eq!((&*second.version, &*second.class, second.started), ("1.4.0", "storage", 77));
    assert_eq!(second.metadata.get("zone"), Some("eu-1"));
    assert_eq!(second.metadata.len(), 2);
    assert!(first.class.is_empty() && first.metadata.is_empty());
    assert!(first.started > 1_700_000_000_000, "defaults to the time of registration");

    let wordy = service("c", &[30], &Echo::new()).metadata("zone", "z".repeat(257));
    let refused = server.serve(wordy).unwrap_err();
    let (field, bytes) = ("metadata value", 257);
    let length = RecordError::Length { field, bytes, least: 0, most: 256 };
    assert_eq!(refused, ServeError::Record(length));
}

#[tokio::test(start_paused = true)]
async fn invalid_service_is_rejected_and_changes_nothing() {
    let network = MemoryNetwork::new(2);
    let (server, client) = two(&network, Some(service("a", &[10], &Echo::new()))).await;
    let (before, echo) = (server.record(&server.id()).unwrap(), Echo::new());
    let large = |n: u64| {
        let method = |id| Method::new("m".repeat(120), 1000 * n + id, KEY, Gate::new(1, 0));
        let handler = Arc::new(Served(echo.clone()));
        Service::new(format!("large-{n}"), (0..200).map(method), handler)
    };
    // Each service fits into the node record, but together they exceed it, even if they are not
    // advertised yet.
    for advertised in [true, false] {
        let large = |n| large(n).advertised(advertised);
        let refused = (1..9).find_map(|n| server.serve(large(n)).err()).unwrap();
        assert_matches!(refused, ServeError::Record(_), "{refused}");
        for n in 1..3 {
            server.set_advertised(&format!("large-{n}"), true).unwrap();
        }
        let removed = (1..9).filter(|n| server.remove_service(&format!("large-{n}")));
        assert_eq!(removed.count(), 2);
    }

    for wrong in
        [service("a", &[20], &echo), service("b", &[20, 10], &echo), service("", &[], &echo)]
    {
        server.serve(wrong).unwrap_err();
    }
    let unknown = ServeError::UnknownService("b".into());
    assert_eq!(server.set_advertised("b", true), Err(unknown));
    assert_eq!(server.record(&server.id()).unwrap().services, before.services);
    assert_eq!(Arc::strong_count(&echo), 1);
    assert_eq!(ask(&client, &server, 10).await.unwrap(), "hello");
    assert_eq!(ask(&client, &server, 20).await, Err(RpcError::UnknownMethod));
}

#[tokio::test(start_paused = true)]
async fn service_that_is_not_advertised_is_not_found_but_answers_calls() {
    let network = MemoryNetwork::new(3);
    let hidden = service("a", &[10], &Echo::new()).advertised(false);
    let (server, client) = two(&network, Some(hidden)).await;
    let found = |mesh: &Mesh| !mesh.view().providers(10).is_empty();
    assert!(!found(&client) && !found(&server));
    assert_eq!(ask(&client, &server, 10).await.unwrap(), "hello");
    for round in 1..3 {
        server.set_advertised("a", true).unwrap();
        until(&client, PROPAGATION_TIMEOUT, "the service is listed", found).await;
        // Setting the same value again is a no-op.
        let told = version(&server);
        server.set_advertised("a", true).unwrap();
        assert_eq!((version(&server), told), (2 * round, 2 * round));
        server.set_advertised("a", false).unwrap();
        until(&client, PROPAGATION_TIMEOUT, "the service is unlisted", |mesh| !found(mesh)).await;
        assert_eq!(ask(&client, &server, 10).await.unwrap(), "hello");
    }
    server.serve(service("b", &[20], &Echo::new()).advertised(false)).unwrap();
    assert_eq!(version(&server), 5, "changes to an unadvertised service are not published");
    assert_eq!(ask(&client, &server, 20).await.unwrap(), "hello");
}

#[tokio::test(start_paused = true)]
async fn paused_service_rejects_calls_before_anything_runs() {
    let network = MemoryNetwork::new(4);
    let echo = Echo::new();
    let (server, client) = two(&network, Some(service("a", &[10, 11], &echo))).await;
    echo.paused.store(true, Ordering::SeqCst);
    let refused = ask(&client, &server, 10).await.unwrap_err();
    assert_eq!((refused.executed(), refused), (Executed::No, RpcError::Draining));
    echo.paused.store(false, Ordering::SeqCst);
    assert_eq!(ask(&client, &server, 10).await.unwrap(), "hello");
    // A panic in the check rejects this call only.
    let refused = ask(&client, &server, 11).await.unwrap_err();
    assert_eq!((refused.executed(), refused), (Executed::No, RpcError::Draining));
    assert_eq!(ask(&client, &server, 10).await.unwrap(), "hello");
}

#[tokio::test(start_paused = true)]
async fn running_calls_continue_when_their_service_is_removed() {
    let network = MemoryNetwork::new(5);
    let echo = Echo::held();
    let (server, client) = two(&network, Some(service("a", &[10], &echo))).await;
    let call = tokio::spawn({
        let (client, server) = (client.clone(), server.clone());
        async move { ask(&client, &server, 10).await }
    });
    let running = async {
        while server.serving() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, running).await.unwrap();
    assert!(server.remove_service("a"));
    let refused = ask(&client, &server, 10).await.unwrap_err();
    assert_eq!(refused, RpcError::UnknownMethod);
    echo.may_end.add_permits(1);
    assert_eq!(call.await.unwrap().unwrap(), "hello");
}

/// A handler whose `Drop` is slow and uses its node.
struct SlowDropHandler(Mesh);

impl Handler for SlowDropHandler {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        Box::pin(std::future::ready(Ok(call.body.into())))
    }
}

impl Drop for SlowDropHandler {
    fn drop(&mut self) {
        assert!(!self.0.remove_service("another"));
        assert!(self.0.record(&self.0.id()).is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn handler_may_use_its_node_while_it_is_dropped() {
    let network = MemoryNetwork::new(6);
    let (server, client) = two(&network, None).await;
    let clinging = |name| {
        let method = Method::new("m", 10, KEY, Gate::new(1, 0));
        Service::new(name, [method], Arc::new(SlowDropHandler(server.clone())))
    };
    server.serve(clinging("a")).unwrap();
    server.serve(clinging("a")).unwrap_err();
    assert_eq!(ask(&client, &server, 10).await.unwrap(), "hello");
    assert!(server.remove_service("a"));
    assert_eq!(ask(&client, &server, 10).await, Err(RpcError::UnknownMethod));
}
