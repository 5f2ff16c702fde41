//! Requests to a gateway, for local and for remote services.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::request::Parts;
use axum::http::{Request, Response, StatusCode};
use futures_util::StreamExt as _;
use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::{Children, Headers, Service, event, plugin, stream};
use nebula_gateway::Gateway;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::time::timeout;
use tower::ServiceExt as _;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Deserialize, Serialize)]
struct User {
    id: u64,
    name: String,
}

#[derive(Clone, Debug, Deserialize, IntoStatus, Serialize, thiserror::Error)]
enum DeleteError {
    #[error("There is no user {id}")]
    #[status(code = 404, name = "not_found", public)]
    NoUser { id: u64 },
    #[error("disk {0} is full")]
    DiskFull(String),
}

/// Keeps users.
#[service(global)]
trait Users {
    /// Finds a user.
    ///
    /// There is one user.
    #[api(idempotent)]
    async fn find(&self, id: u64) -> Option<User>;
    #[api]
    async fn rename(&self, id: u64, name: String) -> Result<(), String>;
    #[api]
    async fn delete(&self, id: u64) -> Result<(), DeleteError>;
    #[api]
    async fn names(&self, count: u32) -> impl Stream<Item = String>;
    #[api]
    async fn broken(&self) -> impl Stream<Item = Result<u32, String>>;
    #[api]
    async fn caller(&self, cx: &Context) -> Vec<(String, String)>;
    #[api]
    async fn panic(&self);
    #[api(idempotent, max_concurrent = 1, queue = 0)]
    async fn hang(&self);
    #[api(timeout = "50ms")]
    async fn late(&self);
    #[api]
    async fn secret(&self);
}

/// Notified when `hang` begins, and when it is dropped.
#[derive(Default)]
struct Store {
    hangs: Arc<Notify>,
    dropped: Arc<Notify>,
}

struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

impl Users for Store {
    async fn find(&self, id: u64) -> Option<User> {
        (id == 42).then(|| User { id, name: "Ada".into() })
    }

    async fn rename(&self, _: u64, name: String) -> Result<(), String> {
        if name.is_empty() { Err("a name has letters".into()) } else { Ok(()) }
    }

    async fn delete(&self, id: u64) -> Result<(), DeleteError> {
        match id {
            42 => Err(DeleteError::DiskFull("/var".into())),
            id => Err(DeleteError::NoUser { id }),
        }
    }

    async fn names(&self, count: u32) -> impl Stream<Item = String> {
        stream::iter((0..count).map(|number| format!("user {number}\n")))
    }

    async fn broken(&self) -> impl Stream<Item = Result<u32, String>> {
        stream::iter([Ok(1), Err("torn".to_owned())])
    }

    async fn caller(&self, cx: &Context) -> Vec<(String, String)> {
        cx.headers().iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    async fn panic(&self) {
        panic!("the disk /var is full")
    }

    async fn hang(&self) {
        let _dropped = NotifyOnDrop(Arc::clone(&self.dropped));
        self.hangs.notify_one();
        std::future::pending().await
    }

    async fn late(&self) {
        std::future::pending().await
    }

    async fn secret(&self) {}
}

const METHODS: [&str; 9] =
    ["find", "rename", "delete", "names", "broken", "caller", "panic", "hang", "late"];

async fn node(test: &str) -> Node {
    serving(test, Store::default()).await
}

/// A node without services in the same cluster.
async fn another(test: &str) -> Node {
    let realm = format!("gateway-{test}-{}", std::process::id());
    let node = Node::builder("gateway").realm(realm).cookie("of this test").start().await.unwrap();
    node.wait_for_services(["Users"], WAIT_TIMEOUT).await.unwrap();
    node
}

async fn serving(test: &str, store: Store) -> Node {
    let realm = format!("gateway-{test}-{}", std::process::id());
    Node::builder("server").realm(realm).cookie("of this test").serve(store).start().await.unwrap()
}

fn post(path: &str, body: impl Into<Body>) -> Request<Body> {
    let request = Request::post(path).header("content-type", "application/json");
    request.body(body.into()).unwrap()
}

async fn json_of(response: Response<Body>) -> Value {
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    serde_json::from_slice(&body).unwrap_or_else(|_| panic!("invalid JSON: {body:?}"))
}

#[tokio::test]
async fn requests_get_the_expected_responses() {
    let store = Store::default();
    let hangs = Arc::clone(&store.hangs);
    let node = serving("table", store).await;
    let gateway = another("table").await;
    // The methods run in the process of the gateway, and on another node.
    for through in [&node, &gateway] {
        check_answers(through, &hangs).await;
    }
    gateway.shutdown().await.unwrap();
    node.shutdown().await.unwrap();
}

async fn check_answers(node: &Node, hangs: &Notify) {
    let app = Gateway::new(node).expose("Users", METHODS).expose("Gone", ["away"]).router();
    let long = format!("[\"{}\"]", "x".repeat(1 << 20));
    let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    let cases = [
        ("/Users/find", r#"{"id": 42}"#, 200, r#"{"id":42,"name":"Ada"}"#, None),
        ("/Users/find", "[7]", 200, "null", None),
        ("/Users/rename", r#"{"name": "Eve", "id": 1}"#, 200, "null", None),
        ("/Users/rename", r#"[1, ""]"#, 422, "a name has letters", Some("yes")),
        ("/Users/delete", "[7]", 404, "There is no user 7", Some("yes")),
        ("/Users/delete", "[42]", 500, "reference", Some("yes")),
        ("/Users/find", r#"{"ID": 42}"#, 400, "unknown argument `ID`", Some("no")),
        ("/Users/find", r#"["x"]"#, 400, "argument `id`: invalid type", Some("no")),
        ("/Users/rename", r#"{"name": [",", 2], "id": 1}"#, 400, "`name`: invalid", Some("no")),
        ("/Users/rename", r#"[true, "Eve"]"#, 400, "`id`: invalid", Some("no")),
        ("/Users/find", "42", 400, "object keyed by name", Some("no")),
        ("/Users/find", "{", 400, "invalid JSON", Some("no")),
        ("/Users/find", &deep, 400, "invalid JSON", Some("no")),
        ("/Users/find", &long, 413, "at most", Some("no")),
        ("/Users/late", "", 504, "timeout", Some("yes")),
        ("/Users/panic", "", 500, "internal_error", Some("yes")),
        ("/Gone/away", "", 503, "service_not_available", Some("no")),
        ("/Users/secret", "", 404, "", None),
        ("/Other/find", "", 404, "", None),
    ];
    for (path, body, status, expected, executed) in cases {
        let response = app.clone().oneshot(post(path, body.to_owned())).await.unwrap();
        let shown =
            (response.status().as_u16(), response.headers().get("nebula-executed").cloned());
        // Only the node that runs a method knows whether the method has started.
        let executed = match (executed, &shown.1) {
            (Some("yes"), Some(other)) if path == "/Users/late" && other == "unknown" => {
                Some("unknown")
            }
            (executed, _) => executed,
        };
        let executed = executed.map(|executed| executed.parse().unwrap());
        let text = to_bytes(response.into_body(), 1 << 20).await.unwrap();
        let text = String::from_utf8(text.to_vec()).unwrap();
        assert_eq!(shown, (status, executed), "{path} {body:.40}: {text}");
        assert!(text.contains(expected) && !text.contains("/var"), "{path} {body:.40}: {text}");
    }

    let first = tokio::spawn(app.clone().oneshot(post("/Users/hang", "")));
    hangs.notified().await;
    let busy = app.clone().oneshot(post("/Users/hang", "")).await.unwrap();
    assert_eq!(
        (busy.status(), &busy.headers()["retry-after"]),
        (StatusCode::TOO_MANY_REQUESTS, &"1".parse().unwrap())
    );
    first.abort();

    let form = Request::post("/Users/find").body(Body::from("id=42")).unwrap();
    assert_eq!(app.clone().oneshot(form).await.unwrap().status(), 415);
    let get = Request::get("/Users/find").body(Body::empty()).unwrap();
    assert_eq!(app.oneshot(get).await.unwrap().status(), 405);
}

#[tokio::test]
async fn stream_is_sent_as_lines_and_aborted_when_it_fails() {
    let node = node("lines").await;
    let app = Gateway::new(&node).expose("Users", METHODS).router();
    let names = app.clone().oneshot(post("/Users/names", "[3]")).await.unwrap();
    assert_eq!(names.headers()["content-type"], "application/x-ndjson");
    let body = to_bytes(names.into_body(), 1 << 20).await.unwrap();
    assert_eq!(body, "\"user 0\\n\"\n\"user 1\\n\"\n\"user 2\\n\"\n");
    let broken = app.oneshot(post("/Users/broken", "")).await.unwrap();
    let mut pieces = broken.into_body().into_data_stream();
    assert_eq!(pieces.next().await.unwrap().unwrap(), "1\n");
    assert!(pieces.next().await.unwrap().is_err());
    node.shutdown().await.unwrap();
}

async fn user_of(request: Parts) -> Result<Headers, Status> {
    let mut headers = Headers::new();
    match request.headers.get("authorization") {
        Some(token) if token == "Bearer 1234" => headers.insert("user", "ada").unwrap(),
        _ => return Err(Status::unauthorized("Log in first")),
    }
    Ok(headers)
}

#[tokio::test]
async fn caller_hook_forwards_the_identity_or_rejects_the_request() {
    let node = node("caller").await;
    let gateway = another("caller").await;
    for through in [&node, &gateway] {
        check_identity(through).await;
    }
    gateway.shutdown().await.unwrap();
    node.shutdown().await.unwrap();
}

async fn check_identity(node: &Node) {
    let app = Gateway::new(node).expose("Users", ["caller"]).expose_events("Said");
    let app = app.caller(user_of).router();
    let refused = app.clone().oneshot(post("/Users/caller", "")).await.unwrap();
    assert_eq!(refused.status(), 401);
    assert_eq!(json_of(refused).await["message"], "Log in first");
    let events = Request::get("/events/Said").body(Body::empty()).unwrap();
    assert_eq!(app.clone().oneshot(events).await.unwrap().status(), 401);
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let mut request = post("/Users/caller", "");
    request.headers_mut().insert("authorization", "Bearer 1234".parse().unwrap());
    request.headers_mut().insert("traceparent", trace.parse().unwrap());
    let answer = json_of(app.oneshot(request).await.unwrap()).await;
    assert_eq!(answer, json!([["traceparent", trace], ["user", "ada"]]));
}

#[tokio::test]
async fn probes_report_whether_the_node_accepts_calls() {
    let node = node("probes").await;
    let app = nebula_gateway::probes(&node);
    let status = async |path: &str| {
        let request = Request::get(path).body(Body::empty()).unwrap();
        app.clone().oneshot(request).await.unwrap().status().as_u16()
    };
    assert_eq!((status("/live").await, status("/ready").await), (200, 200));
    node.service("Users").unwrap().pause("a test").await.unwrap();
    assert_eq!((status("/live").await, status("/ready").await), (200, 503));
    node.service("Users").unwrap().activate("a test").await.unwrap();
    assert_eq!(status("/ready").await, 200);
    node.cluster().drain(node.id(), std::time::Duration::ZERO).await.unwrap();
    assert_eq!((status("/live").await, status("/ready").await), (200, 503));
    node.cluster().resume(node.id()).await.unwrap();
    assert_eq!(status("/ready").await, 200);
    node.shutdown().await.unwrap();
    assert_eq!(status("/ready").await, 503);
}

/// A plugin that can start only once.
#[derive(Default)]
struct StartsOnce(AtomicBool);

#[plugin]
impl Plugin for StartsOnce {
    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        if self.0.swap(true, Ordering::Relaxed) {
            Err(nebula::Error::msg("the disk is missing"))
        } else {
            Ok(Children::new())
        }
    }
}

#[tokio::test]
async fn liveness_probe_passes_while_a_service_restarts() {
    let realm = format!("gateway-retried-{}", std::process::id());
    let node = Node::builder("server").realm(realm).cookie("of this test").start().await.unwrap();
    let users = Service::new(Store::default()).plugin(StartsOnce::default());
    let users = node.serve(users).await.unwrap();
    users.restart_plugin("StartsOnce").await.unwrap_err();
    let failed = async {
        while users.is_live() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WAIT_TIMEOUT, failed).await.unwrap();
    let app = nebula_gateway::probes(&node);
    for (path, status) in [("/live", 200), ("/ready", 503)] {
        let request = Request::get(path).body(Body::empty()).unwrap();
        let answer = app.clone().oneshot(request).await.unwrap();
        assert_eq!(answer.status().as_u16(), status, "{path}");
    }
    node.shutdown().await.unwrap();
}

#[service(global, singleton)]
trait Billing {
    #[api]
    async fn pay(&self);
}

struct Accounts;
impl Billing for Accounts {
    async fn pay(&self) {}
}

#[tokio::test]
async fn node_is_ready_while_it_stands_by_for_a_singleton() {
    // Without voters, the singleton runs nowhere.
    let node = node("standby").await;
    let billing = node.serve(Accounts).await.unwrap();
    let app = nebula_gateway::probes(&node);
    let ready = async || {
        let request = Request::get("/ready").body(Body::empty()).unwrap();
        let answer = app.clone().oneshot(request).await.unwrap();
        let status = answer.status().as_u16();
        let body = to_bytes(answer.into_body(), 1 << 10).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    };
    assert_eq!(ready().await, (200, String::new()));
    billing.deactivate("maintenance").await.unwrap();
    while billing.stands_by() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    node.service("Users").unwrap().pause("a test").await.unwrap();
    let reasons = "`Billing` is stopped\n`Users` is paused\n";
    assert_eq!(ready().await, (503, reasons.to_owned()));
    node.shutdown().await.unwrap();
    assert!(ready().await.1.starts_with("the node is shutting down\n"));
}

#[tokio::test]
async fn document_lists_what_is_exposed_and_nothing_else() {
    let node = node("openapi").await;
    let app =
        Gateway::new(&node).title("Shop").expose("Users", ["find"]).expose_events("Said").router();
    let get = Request::get("/openapi.json").body(Body::empty()).unwrap();
    let nested = Router::new().nest("/api/v1", app.clone());
    let document = json_of(app.oneshot(get).await.unwrap()).await;
    assert_eq!(document["servers"], json!([{ "url": "/" }]));
    let get = Request::get("/api/v1/openapi.json").body(Body::empty()).unwrap();
    let same = json_of(nested.oneshot(get).await.unwrap()).await;
    assert_eq!(
        (&same["servers"], &same["paths"]),
        (&json!([{ "url": "/api/v1" }]), &document["paths"])
    );
    let paths: Vec<_> = document["paths"].as_object().unwrap().keys().collect();
    assert_eq!(paths, ["/Users/find", "/events/Said"]);
    let find = &document["paths"]["/Users/find"]["post"];
    assert_eq!(find["summary"], "Finds a user.");
    let body = &find["requestBody"]["content"]["application/json"]["schema"];
    assert_eq!(
        body["properties"]["id"],
        json!({ "type": "integer", "format": "int64", "minimum": 0, "maximum": u64::MAX })
    );
    assert_eq!(body["required"], json!(["id"]));
    assert!(!document.to_string().contains("secret"), "{document}");
    node.shutdown().await.unwrap();
}

#[event(key = room)]
#[derive(Debug, Deserialize, Serialize)]
struct Said {
    room: String,
    text: String,
}

async fn serve(app: Router) -> std::net::SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, app).await });
    addr
}

#[tokio::test]
async fn events_reach_a_client_over_http() {
    let node = node("events").await;
    let app = Gateway::new(&node).expose_events("Said").router();
    let wrong =
        Request::get(format!("/events/Said?key={}", "a".repeat(1025))).body(Body::empty()).unwrap();
    assert_eq!(app.clone().oneshot(wrong).await.unwrap().status(), 400);
    let addr = serve(app).await;
    let mut client = tokio::net::TcpStream::connect(addr).await.unwrap();
    let request = "GET /events/Said?key=lobby HTTP/1.1\r\nhost: x\r\n\r\n";
    client.write_all(request.as_bytes()).await.unwrap();
    let publish = async {
        for number in 0..u64::MAX {
            for room in ["kitchen", "lobby"] {
                node.publish(Said { room: room.into(), text: format!("{number}") }).await.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let read = async {
        let mut text = String::new();
        while text.matches("data: ").count() < 3 {
            let mut bytes = [0; 1024];
            let count = client.read(&mut bytes).await.unwrap();
            text.push_str(std::str::from_utf8(&bytes[..count]).unwrap());
        }
        text
    };
    let text = tokio::select! {
        () = publish => unreachable!(),
        text = timeout(WAIT_TIMEOUT, read) => text.unwrap(),
    };
    assert!(
        text.contains("text/event-stream") && text.contains(r#"data: {"room":"lobby""#),
        "{text}"
    );
    assert!(!text.contains("kitchen"), "{text}");
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn call_is_cancelled_when_its_client_disconnects() {
    let store = Store::default();
    let (hangs, dropped) = (Arc::clone(&store.hangs), Arc::clone(&store.dropped));
    let node = serving("cancel", store).await;
    let addr = serve(Gateway::new(&node).expose("Users", ["hang"]).router()).await;
    let mut client = tokio::net::TcpStream::connect(addr).await.unwrap();
    let request = "POST /Users/hang HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n\
                   content-length: 0\r\n\r\n";
    client.write_all(request.as_bytes()).await.unwrap();
    timeout(WAIT_TIMEOUT, hangs.notified()).await.unwrap();
    drop(client);
    timeout(WAIT_TIMEOUT, dropped.notified()).await.unwrap();
    node.shutdown().await.unwrap();
}
