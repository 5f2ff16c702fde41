//! Terminations by the client or the HTTP server, which need a real connection.

use std::net::SocketAddr;
use std::time::Duration;

use nebula::Node;
use nebula::testing::{Cluster, TestRealm};
use nebula_gateway::{Gateway, serve};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::actor::{Act, Actor, ITEMS, METHODS, PHASES, Phase};
use crate::{post, read_all};

/// Only a failing test waits this long. Shorter than the methods' timeout, which would also end the
/// calls.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
enum End {
    ClientCloses,
    ClientResets,
    /// The server's grace period expires.
    ServerStops,
    ServerIsDropped,
}

/// Serves a gateway until the sender is dropped.
async fn start(node: &Node) -> (SocketAddr, oneshot::Sender<()>, JoinHandle<()>) {
    let app = Gateway::new(node).expose("Stage", METHODS).router();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let (stop, stopped) = oneshot::channel();
    let server = serve(listener, app, async { drop(stopped.await) });
    (at, stop, tokio::spawn(server.grace(Duration::from_millis(10)).into_future()))
}

async fn send(at: SocketAddr, version: &str, phase: Phase, act: Act) -> TcpStream {
    let path = if phase == Phase::Plain { "/Stage/value" } else { "/Stage/items" };
    let request = post(path, version, &json!([phase, act]).to_string());
    let mut client = TcpStream::connect(at).await.unwrap();
    client.write_all(request.as_bytes()).await.unwrap();
    client
}

async fn check(end: End, phase: Phase, version: &str, is_local: bool) {
    let case = format!("{end:?} {phase:?}, HTTP/{version}, local: {is_local}");
    let (realm, actor) = (TestRealm::new(), Actor::default());
    let server = realm.node("server").serve(actor.clone()).start().await.unwrap();
    let gateway =
        if is_local { server.clone() } else { realm.node("gateway").start().await.unwrap() };
    gateway.wait_for_services(["Stage"], WAIT_TIMEOUT).await.unwrap();
    let (at, stop, http) = start(&gateway).await;
    let mut client = send(at, version, phase, Act::Hang).await;
    let reached = async {
        actor.until(|record| record.has_reached_phase).await;
        let mut text = String::new();
        while phase == Phase::Sending && text.matches("\"item\"\n").count() < ITEMS as usize {
            text.push(client.read_u8().await.unwrap().into());
        }
    };
    timeout(WAIT_TIMEOUT, reached).await.expect(&case);
    let stays = match end {
        End::ClientCloses => {
            drop(client);
            None
        }
        End::ClientResets => {
            client.set_zero_linger().unwrap();
            drop(client);
            None
        }
        End::ServerStops => {
            stop.send(()).unwrap();
            Some(client)
        }
        End::ServerIsDropped => {
            http.abort();
            Some(client)
        }
    };
    timeout(WAIT_TIMEOUT, actor.until(|record| !record.is_running)).await.expect(&case);
    if let Some(mut client) = stays {
        // The response is missing or truncated, and never looks complete.
        let (rest, is_closed) = read_all(&mut client).await;
        let looks_complete = if version == "1.0" { is_closed } else { rest.ends_with("0\r\n\r\n") };
        assert!(!looks_complete && !rest.contains("nebula-executed"), "{case}: {rest}");
    }
    assert_eq!(actor.record().runs, 1, "{case}");
    http.abort();
    gateway.shutdown().await.unwrap();
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_is_cancelled_and_the_response_truncated_when_either_side_closes() {
    for end in [End::ClientCloses, End::ClientResets, End::ServerStops, End::ServerIsDropped] {
        for phase in PHASES {
            let cases = [("1.1", true), ("1.1", false), ("1.0", true), ("1.0", false)];
            let checks = cases.map(|(version, is_local)| check(end, phase, version, is_local));
            futures_util::future::join_all(checks).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn handler_is_cancelled_when_the_client_reads_nothing_for_a_minute() {
    for is_local in [true, false] {
        let (mut cluster, actor) = (Cluster::new(7), Actor::default());
        let server = cluster.node("server").serve(actor.clone()).start().await;
        let other = cluster.node("gateway").start().await;
        cluster.settle().await;
        let (at, _stop, _http) = start(if is_local { &server } else { &other }).await;
        let _client = send(at, "1.1", Phase::Sending, Act::Flood).await;
        actor.until(|record| record.has_reached_phase).await;
        // The paused clock does not wait for the socket, so only the lower bound is reliable.
        let began = Instant::now();
        let ended = actor.until(|record| !record.is_running);
        timeout(Duration::from_secs(1000), ended).await.unwrap();
        assert!(began.elapsed() >= Duration::from_secs(60), "{:?}", began.elapsed());
    }
}
