//! Two gateways behind nginx in its default configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::HeaderValue;
use axum::middleware::map_response;
use axum::response::Response;
use nebula::event;
use nebula::prelude::*;
use nebula::testing::TestRealm;
use nebula_gateway::{Gateway, serve};
use serde::{Deserialize, Serialize};
use serde_json::json;
use test_support::nginx::{Nginx, reserve_address};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UnixStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::{PATIENCE, Recorder, post};

#[event(key = room)]
#[derive(Debug, Deserialize, Serialize)]
struct Said {
    room: String,
}

/// A gateway with a dedicated node, as a process would run it.
struct RunningGateway {
    node: Node,
    stop: oneshot::Sender<()>,
    ended: JoinHandle<()>,
}

impl RunningGateway {
    async fn start(realm: &TestRealm, name: &'static str, at: SocketAddr) -> Self {
        let node = realm.node(name).default_timeout(PATIENCE).start().await.unwrap();
        node.wait_for_services(["Player"], PATIENCE).await.unwrap();
        let app = Gateway::new(&node).expose("Player", ["play"]).expose_events("Said").router();
        let app = app.layer(map_response(async move |mut response: Response| {
            response.headers_mut().insert("served-by", HeaderValue::from_static(name));
            response
        }));
        let listener = TcpListener::bind(at).await.unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let served = serve(listener, app, async { drop(stopped.await) }).grace(PATIENCE);
        Self { node, stop, ended: tokio::spawn(served.into_future()) }
    }

    async fn stop(self) {
        drop(self.stop);
        timeout(2 * PATIENCE, self.ended).await.unwrap().unwrap();
        self.node.shutdown().await.unwrap();
    }
}

const NAMES: [&str; 2] = ["one", "two"];
/// The interval between restarts. nginx skips an unreachable upstream for 10 s.
const RESTART_INTERVAL: Duration = Duration::from_secs(12);

fn served_by(response: &str) -> &str {
    response.lines().find_map(|line| line.strip_prefix("served-by: ")).unwrap()
}

fn play(script: &str) -> String {
    let request = post("/Player/play", "1.1", &json!([script]).to_string());
    request.replace("host:", "connection: close\r\nhost:")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nginx"]
async fn nginx_forwards_items_and_events_immediately_and_reveals_truncation() {
    let realm = TestRealm::new();
    let server = realm.node("server").serve(Recorder).start().await.unwrap();
    let reserved = NAMES.map(|_| reserve_address());
    let addresses = reserved.each_ref().map(|(at, _)| *at);
    let nginx = Nginx::start("streams", &addresses).await;
    let one = RunningGateway::start(&realm, NAMES[0], addresses[0]).await;
    let two = RunningGateway::start(&realm, NAMES[1], addresses[1]).await;
    // nginx picks the gateways round-robin.
    for (script, is_whole) in [("123", true), ("", true), ("123e", false), ("1x", false)] {
        let mut names = BTreeSet::new();
        for _ in NAMES {
            let response = nginx.exchange(&play(script)).await;
            assert!(response.starts_with("HTTP/1.1 200 "), "{script}: {response}");
            let has_end = response.ends_with("\r\n0\r\n\r\n");
            assert_eq!(has_end, is_whole, "{script}: {response}\n{}", nginx.log());
            names.insert(served_by(&response).to_owned());
        }
        assert_eq!(names.len(), NAMES.len());
    }

    // Neither the stream nor the event subscription ends on its own.
    for _ in NAMES {
        let mut items = nginx.connect().await;
        items.write_all(play(&format!("12{}", "p".repeat(1000))).as_bytes()).await.unwrap();
        read_until(&mut items, "2\n").await;
    }
    for _ in NAMES {
        let mut events = nginx.connect().await;
        let request = "GET /events/Said HTTP/1.1\r\nhost: x\r\naccept-encoding: gzip\r\n\r\n";
        events.write_all(request.as_bytes()).await.unwrap();
        // The subscription starts in the background. These few events cannot fill an nginx buffer
        // during the test.
        let publish = async {
            loop {
                server.publish(Said { room: "lobby".into() }).await.unwrap();
                sleep(PATIENCE / 40).await;
            }
        };
        tokio::select! {
            () = publish => {}
            () = read_until(&mut events, r#"{"room":"lobby"}"#) => {}
        }
    }
    one.stop().await;
    two.stop().await;
    server.shutdown().await.unwrap();
}

async fn read_until(connection: &mut UnixStream, expected: &str) {
    let (mut text, mut bytes) = (String::new(), [0; 1024]);
    let read = async {
        while !text.contains(expected) {
            let count = connection.read(&mut bytes).await.unwrap();
            assert!(count > 0, "{text}");
            text.push_str(std::str::from_utf8(&bytes[..count]).unwrap());
        }
    };
    timeout(PATIENCE, read).await.expect("timed out waiting for data");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nginx"]
async fn restarts_of_gateways_behind_nginx_lose_no_request() {
    let realm = TestRealm::new();
    let server = realm.node("server").serve(Recorder).start().await.unwrap();
    let reserved = NAMES.map(|_| reserve_address());
    let addresses = reserved.each_ref().map(|(at, _)| *at);
    let nginx = Arc::new(Nginx::start("restarts", &addresses).await);
    let mut gateways = BTreeMap::new();
    for (name, at) in NAMES.into_iter().zip(addresses) {
        gateways.insert(name, RunningGateway::start(&realm, name, at).await);
    }
    let (is_over, served) =
        (Arc::<AtomicBool>::default(), Arc::<Mutex<BTreeMap<String, u32>>>::default());
    let clients = [(); 4].map(|()| {
        let (nginx, is_over, served) =
            (Arc::clone(&nginx), Arc::clone(&is_over), Arc::clone(&served));
        tokio::spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                // The request is not idempotent, so nginx does not retry it if it may have arrived.
                let response = nginx.exchange(&play("12")).await;
                let is_whole =
                    response.starts_with("HTTP/1.1 200 ") && response.ends_with("\r\n0\r\n\r\n");
                assert!(is_whole && response.contains("1\n"), "{response}\n{}", nginx.log());
                *served.lock().unwrap().entry(served_by(&response).to_owned()).or_default() += 1;
                sleep(Duration::from_millis(10)).await;
            }
        })
    });
    let until = async |is_true: &dyn Fn() -> bool| {
        let wait = async {
            while !is_true() {
                assert!(!clients.iter().any(JoinHandle::is_finished), "a request was lost");
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, wait).await.unwrap();
    };
    let are_both_used = || served.lock().unwrap().len() == NAMES.len();
    until(&are_both_used).await;
    for (name, at) in NAMES.into_iter().zip(addresses) {
        gateways.remove(name).unwrap().stop().await;
        until(&|| nginx.failures(at) > 0).await;
        served.lock().unwrap().clear();
        gateways.insert(name, RunningGateway::start(&realm, name, at).await);
        sleep(RESTART_INTERVAL).await;
        until(&are_both_used).await;
    }
    is_over.store(true, Ordering::Relaxed);
    for client in clients {
        timeout(PATIENCE, client).await.unwrap().unwrap();
    }
    for gateway in gateways.into_values() {
        gateway.stop().await;
    }
    server.shutdown().await.unwrap();
}
