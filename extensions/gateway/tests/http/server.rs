//! Graceful shutdown of the server does not drop requests.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::StatusCode;
use axum::response::sse::{Event, Sse};
use axum::routing::get;
use futures_util::{StreamExt as _, stream};
use nebula::event;
use nebula::testing::TestRealm;
use nebula_gateway::{Gateway, probes, serve};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{PATIENCE, exchange, read_all};

/// A server on the test's thread, so it runs only while the test awaits something.
struct Server {
    at: SocketAddr,
    stop: oneshot::Sender<()>,
    ended: JoinHandle<()>,
}

async fn start(app: Router) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let served = serve(listener, app, async { drop(stopped.await) }).grace(PATIENCE);
    Server { at, stop, ended: tokio::spawn(served.into_future()) }
}

impl Server {
    async fn stop(self) {
        drop(self.stop);
        timeout(PATIENCE, self.ended).await.unwrap().unwrap();
    }
}

/// Sends a request without giving the server a chance to run.
fn send(connection: &mut TcpStream, path: &str) {
    write!(connection, "GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
}

async fn answer(connection: TcpStream) -> String {
    connection.set_nonblocking(true).unwrap();
    let mut connection = tokio::net::TcpStream::from_std(connection).unwrap();
    let (response, ended) = read_all(&mut connection).await;
    assert!(ended, "{response}");
    response
}

#[tokio::test]
async fn request_has_the_address_of_its_peer() {
    let peer = get(async |ConnectInfo(peer): ConnectInfo<SocketAddr>| peer.to_string());
    let server = start(Router::new().route("/", peer)).await;
    let mut connection = TcpStream::connect(server.at).unwrap();
    let client = connection.local_addr().unwrap().to_string();
    write!(connection, "GET / HTTP/1.0\r\n\r\n").unwrap();
    let response = answer(connection).await;
    assert!(response.ends_with(&client), "{response}");
    server.stop().await;
}

#[tokio::test]
async fn accept_backlog_is_served_at_shutdown() {
    // It needs 200 file descriptors, and macOS allows a process 256.
    test_support::isolate!();
    let server = start(Router::new().route("/", get(async || "done"))).await;
    let mut waiting: Vec<_> = (0..100).map(|_| TcpStream::connect(server.at).unwrap()).collect();
    // Half of the connections have sent their request.
    waiting[..50].iter_mut().for_each(|connection| send(connection, "/"));
    let ended = tokio::spawn(server.stop());
    tokio::task::yield_now().await;
    waiting[50..].iter_mut().for_each(|connection| send(connection, "/"));
    for connection in waiting {
        let response = answer(connection).await;
        assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("done"), "{response}");
    }
    ended.await.unwrap();
}

#[tokio::test]
async fn in_flight_requests_finish_at_shutdown() {
    let (begun, go) = (Arc::<Notify>::default(), Arc::<Notify>::default());
    let slow = get({
        let (begun, go) = (Arc::clone(&begun), Arc::clone(&go));
        async move || {
            begun.notify_one();
            go.notified().await;
            "done"
        }
    });
    let server = start(Router::new().route("/slow", slow).route("/", get(async || "quick"))).await;
    let [mut running, mut kept, idle] = [(); 3].map(|()| TcpStream::connect(server.at).unwrap());
    send(&mut running, "/slow");
    timeout(PATIENCE, begun.notified()).await.unwrap();
    send(&mut kept, "/");
    let mut kept = tokio::task::spawn_blocking(move || {
        let mut response = Vec::new();
        while !response.ends_with(b"quick") {
            let mut bytes = [0; 1024];
            let count = kept.read(&mut bytes).unwrap();
            assert!(count > 0, "{response:?}");
            response.extend_from_slice(&bytes[..count]);
        }
        kept
    })
    .await
    .unwrap();
    // A proxy reuses a connection just as the server stops.
    send(&mut kept, "/");
    let ended = tokio::spawn(server.stop());
    let response = answer(kept).await;
    assert!(response.ends_with("quick"), "{response}");
    go.notify_one();
    let response = answer(running).await;
    assert!(response.ends_with("done") && response.contains("connection: close"), "{response}");
    // No request was sent on this connection.
    assert_eq!(answer(idle).await, "");
    ended.await.unwrap();
}

#[tokio::test]
async fn hanging_request_is_aborted_after_the_grace_period() {
    let begun = Arc::<Notify>::default();
    let endless = get({
        let begun = Arc::clone(&begun);
        async move || {
            begun.notify_one();
            std::future::pending::<()>().await
        }
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    send(&mut client, "/");
    let stop = {
        let begun = Arc::clone(&begun);
        async move { begun.notified().await }
    };
    let app = Router::new().route("/", endless);
    let served = serve(listener, app, stop).grace(Duration::from_millis(10));
    timeout(PATIENCE, served.into_future()).await.unwrap();
    assert_eq!(answer(client).await, "");
}

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Tick(u32);

#[tokio::test]
async fn event_streams_close_at_shutdown() {
    let realm = TestRealm::new();
    let node = realm.node("gateway").start().await.unwrap();
    let own = get(async || {
        let first = Ok::<_, std::io::Error>(Event::default().data("first"));
        Sse::new(stream::iter([first]).chain(stream::pending()))
    });
    let server = start(Gateway::new(&node).expose_events("Tick").router().route("/own", own)).await;
    let mut clients = ["/events/Tick", "/events/Tick?key=a", "/own"].map(|path| {
        let mut client = TcpStream::connect(server.at).unwrap();
        send(&mut client, path);
        client
    });
    // Wait until every response has started.
    let clients = tokio::task::spawn_blocking(move || {
        for client in &mut clients {
            let (mut response, mut byte) = (Vec::new(), [0]);
            while !response.ends_with(b"\n\n") {
                client.read_exact(&mut byte).unwrap();
                response.push(byte[0]);
            }
        }
        clients
    });
    let clients = timeout(PATIENCE, clients).await.unwrap().unwrap();
    node.publish(Tick(1)).await.unwrap();
    let ended = tokio::spawn(server.stop());
    for client in clients {
        // The response ends cleanly.
        assert!(answer(client).await.ends_with("0\r\n\r\n"));
    }
    ended.await.unwrap();
    node.shutdown().await.unwrap();
}

#[event(key = room, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Topic {
    room: u32,
}

#[tokio::test]
async fn event_stream_that_opens_during_the_shutdown_has_its_retained_events_and_an_id() {
    let realm = TestRealm::new();
    let node = realm.node("gateway").start().await.unwrap();
    for room in 0..3 {
        node.publish(Topic { room }).await.unwrap();
    }
    let gateway = Gateway::new(&node).expose_events("Topic").multiplex_events(true);
    let server = start(gateway.router()).await;

    // The requests wait in the accept backlog until the shutdown has begun.
    let clients = ["/events/Topic", "/events?Topic"].map(|path| {
        let mut client = TcpStream::connect(server.at).unwrap();
        send(&mut client, path);
        client
    });
    server.stop().await;

    for client in clients {
        let response = answer(client).await;
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("\nid: "), "{response}");
        assert_eq!(response.matches("data: ").count(), 3, "{response}");
    }
    node.shutdown().await.unwrap();
}

async fn fetch(at: SocketAddr, path: &str) -> String {
    exchange(at, &format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")).await.0
}

#[tokio::test]
async fn server_keeps_serving_but_is_not_ready_during_its_delay() {
    let realm = TestRealm::new();
    let node = realm.node("web").start().await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let app = probes(&node).route("/", get(async || "done"));
    let server = tokio::spawn(serve(listener, app, stopped).delay(10 * PATIENCE).into_future());
    assert!(fetch(at, "/ready").await.starts_with("HTTP/1.1 200"));
    drop(stop);
    let ready = fetch(at, "/ready").await;
    assert!(ready.starts_with("HTTP/1.1 503") && ready.ends_with("is stopping\n"), "{ready}");
    for _ in 0..20 {
        assert!(fetch(at, "/").await.ends_with("done"));
        assert!(fetch(at, "/live").await.starts_with("HTTP/1.1 200"));
    }
    server.abort();
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn paths_are_normalized_and_unknown_paths_get_a_json_404() {
    let realm = TestRealm::new();
    let node = realm.node("gateway").start().await.unwrap();
    let gateway = Gateway::new(&node).expose("Bücher", ["lend"]).router();
    let own = get(async || (StatusCode::NOT_FOUND, "no such page"));
    let server = start(Router::new().nest("/v2", gateway).route("/page", own)).await;
    for (path, status, text) in [
        ("/%76%32/openapi%2ejson", 200, r#""openapi":"#),
        ("/v2/B%c3%bccher/%6Cend", 405, r#""code":"method_not_allowed""#),
        ("/v2/B%C3%BCcher%2Flend", 404, r#""code":"not_found""#),
        ("/v2/B%C3%BCcher/burn", 404, r#""code":"not_found""#),
        ("/", 404, r#""code":"not_found""#),
        ("/page", 404, "no such page"),
    ] {
        let response = fetch(server.at, path).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {response}");
        assert!(response.contains(text), "{path}: {response}");
        assert_eq!(response.contains("application/json"), path != "/page", "{path}: {response}");
    }
    server.stop().await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn early_response_reaches_a_client_that_first_sends_its_whole_request() {
    use tokio::io::AsyncWriteExt as _;

    let node = TestRealm::new().node("web").start().await.unwrap();
    let server = start(Gateway::new(&node).expose("Any", ["call"]).router()).await;
    // More than the buffers of both sockets hold.
    let body = " ".repeat(32 << 20);
    let whole = super::post("/Any/call", "1.1", &body);
    let chunked = format!(
        "POST /Any/call HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n\
         transfer-encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n",
        body.len()
    );
    for (request, status) in [
        (whole.replacen("/Any", "/Other", 1), "404"),
        (whole.replacen("json", "xml", 1), "415"),
        (whole.replacen("host: x", "no header", 1), "400"),
        (whole, "413"),
        (chunked, "413"),
    ] {
        let mut connection = tokio::net::TcpStream::connect(server.at).await.unwrap();
        connection.write_all(request.as_bytes()).await.expect(status);
        let (response, ended) = read_all(&mut connection).await;
        assert!(ended && response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    }
    server.stop().await;
}
