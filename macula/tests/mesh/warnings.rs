//! Warnings of a node about its own address and its own runtime.

use std::sync::Arc;
use std::time::{Duration, Instant};

use macula::rpc::admission::Gate;
use macula::rpc::{Answer, Handler, HandlerFuture, Incoming, Method, Service};
use macula::{Incident, IncidentKind, MemoryNetwork, Mesh};
use test_support::CapturedLog;
use tokio::runtime::Builder;
use tokio::time::{sleep, timeout};
use tracing::subscriber::DefaultGuard;

use crate::fixture::{KEY, PATIENCE, Site, request, until};

const RENDER: u64 = 1;

fn capture_log() -> (CapturedLog, DefaultGuard) {
    let log = CapturedLog::default();
    let to = tracing_subscriber::fmt().with_writer(log.clone()).with_ansi(false).finish();
    (log, tracing::subscriber::set_default(to))
}

fn incident(mesh: &Mesh, kind: IncidentKind) -> Option<Incident> {
    mesh.incidents().into_iter().find(|incident| incident.kind == kind)
}

#[tokio::test(start_paused = true)]
async fn loopback_address_is_reported_only_if_the_node_listens_on_all_interfaces() {
    test_support::isolate!();
    for (listen, advertise, is_reported) in [
        ("0.0.0.0:7000", "127.0.0.1:7000", true),
        ("[::]:7000", "[::1]:7000", true),
        ("0.0.0.0:7000", "10.0.0.1:7000", false),
        ("127.0.0.1:7000", "127.0.0.1:7000", false),
    ] {
        let ((log, _logged), site) = (capture_log(), Site::new());
        let node = site.builder("db").memory(MemoryNetwork::new(1), listen.parse().unwrap());
        let node = node.advertise(advertise.parse().unwrap()).start().await.unwrap();
        sleep(Duration::from_secs(120)).await;

        let lines = log.lines("advertises a loopback address");
        assert_eq!(lines.len(), usize::from(is_reported), "{listen} as {advertise}: {lines:?}");
        let is_ongoing = incident(&node, IncidentKind::LoopbackAddress)
            .map(|incident| incident.last <= Duration::from_secs(1));
        assert_eq!(is_ongoing, is_reported.then_some(true), "{listen} as {advertise}");
        node.abort();
    }
}

/// Blocks the thread until the observer has declared its only peer dead.
fn block_until_declared_dead(observer: &Mesh) {
    let began = Instant::now();
    while observer.view().nodes().len() > 1 {
        assert!(began.elapsed() < 2 * PATIENCE, "the blocked node is still a member");
        std::thread::sleep(Duration::from_millis(10));
    }
}

struct Blocker {
    observer: Mesh,
}

impl Handler for Blocker {
    fn handle(&self, _: Incoming) -> HandlerFuture {
        block_until_declared_dead(&self.observer);
        Box::pin(std::future::ready(Ok(Answer::default())))
    }
}

/// Blocks the only thread of a node until it is declared dead. Returns its incident and log line.
fn stall_node(is_in_handler: bool) -> (Incident, String) {
    let ((log, _logged), site) = (capture_log(), Site::new());
    let elsewhere = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let client = elsewhere.block_on(async { site.builder("client").start().await.unwrap() });
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let stalled = runtime.block_on(async {
        let method = Method::new("render", RENDER, KEY, Gate::new(1, 0));
        let blocker = Arc::new(Blocker { observer: client.clone() });
        let server = site.builder("server").service(Service::new("Reports", [method], blocker));
        let server = server.start().await.unwrap();
        let is_known = |mesh: &Mesh| !mesh.view().providers(RENDER).is_empty();
        until(&client, PATIENCE, "the service is known", is_known).await;
        if is_in_handler {
            let (client, id) = (client.clone(), server.id());
            elsewhere.spawn(async move { drop(client.call_to(id, request(RENDER, "")).await) });
        } else {
            block_until_declared_dead(&client);
        }
        let reported = async {
            loop {
                if let Some(stalled) = incident(&server, IncidentKind::Stalled) {
                    return stalled;
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(4 * PATIENCE, reported).await.unwrap_or_else(|_| panic!("{:#?}", log.lines("")))
    });
    (stalled, log.lines("declared dead because").concat())
}

#[test]
fn node_that_was_declared_dead_names_the_handler_that_blocked_its_only_thread() {
    test_support::isolate!();
    let (stalled, line) = stall_node(true);
    assert_eq!(stalled.subject, "Reports.render");
    assert!(line.contains("Reports.render") && line.contains("`Io::Thread`"), "{line}");
}

#[test]
fn node_that_was_declared_dead_reports_a_stall_outside_of_handlers() {
    test_support::isolate!();
    let (stalled, line) = stall_node(false);
    assert_eq!(stalled.subject, "");
    assert!(line.contains("its runtime stalled") && line.contains("`Io::Thread`"), "{line}");
}
