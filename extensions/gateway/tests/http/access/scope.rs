//! A client's scope applies to every route.

use std::future::ready;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use nebula::extend::diagnostics::IncidentKind;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use nebula::{Headers, Service, event};
use nebula_gateway::{Gateway, Keys, Scope};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;
use tower::ServiceExt as _;

use crate::events::Browser;

#[event(key = doc, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Changed {
    doc: String,
}

#[event(key = account)]
#[derive(Debug, Deserialize, Serialize)]
struct Billed {
    account: Option<u64>,
}

#[service(global, keyed)]
trait Doc {
    #[api]
    async fn read(&self) -> String;
    #[api]
    async fn purge(&self);
}

struct Document(String);

impl Doc for Document {
    async fn read(&self) -> String {
        format!("text of {}", self.0)
    }

    async fn purge(&self) {}
}

async fn start(cluster: &mut Cluster) -> TestNode {
    let load = async |key: String| Ok::<_, nebula::Error>(Document(key));
    cluster.node("app").serve_fresh(move || Service::keyed(load)).start().await
}

fn gateway(node: &Node, scope: Scope) -> Router {
    Gateway::new(node)
        .expose("Doc", ["read", "purge"])
        .expose_tools("Doc", ["read", "purge"])
        .expose_events("Changed")
        .expose_events("Billed")
        .expose_public_events("News")
        .scope(move |_| ready(Ok(scope.clone())))
        .router()
}

fn acme() -> Scope {
    let own = || Keys::prefix("acme.");
    Scope::none().method("Doc", "read", own()).events("Changed", own())
}

async fn status(app: &Router, request: axum::http::request::Builder) -> u16 {
    app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap().status().as_u16()
}

async fn text(app: &Router, request: Request<Body>) -> String {
    let body = app.clone().oneshot(request).await.unwrap().into_body();
    String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().into()).unwrap()
}

async fn docs(browser: &mut Browser) -> Vec<String> {
    let events = browser.read_all().await;
    events.iter().map(|json| serde_json::from_str::<Changed>(json).unwrap().doc).collect()
}

#[tokio::test(start_paused = true)]
async fn client_can_only_narrow_its_retained_live_and_resumed_events() {
    let mut cluster = Cluster::new(1);
    let node = start(&mut cluster).await;
    let publish = async || {
        for doc in ["acme.a", "other.a", "acme2.a", "acme", "acme.b", "#", ""] {
            node.publish(Changed { doc: doc.into() }).await.unwrap();
        }
    };
    publish().await;
    let granting = |keys| Scope::none().events("Changed", keys);
    for (scope, query, expected) in [
        (acme(), "", &["acme.a", "acme.b"][..]),
        (acme(), "?key=%23", &["acme.a", "acme.b"]),
        (acme(), "?key=*.a", &["acme.a"]),
        (acme(), "?key=acme.b", &["acme.b"]),
        (acme(), "?key=other.*", &[]),
        (acme().events("Changed", Keys::one("acme")), "", &["acme.a", "acme", "acme.b"]),
        (granting(Keys::one("#")), "", &["#"]),
        (granting(Keys::from_iter([""; 0])), "", &[]),
        (Scope::all(), "?key=acme.%23", &["acme.a", "acme", "acme.b"]),
    ] {
        let app = gateway(&node, scope);
        let path = format!("/events/Changed{query}");
        let mut browser = Browser::open(&app, &path, "").await;
        assert_eq!(docs(&mut browser).await, expected, "retained, {query}");
        let before_all = format!("{}-0", browser.last_id.split_once('-').unwrap().0);
        let mut resumed = Browser::open(&app, &path, &before_all).await;
        assert_eq!(docs(&mut resumed).await, expected, "resumed, {query}");
        publish().await;
        assert_eq!(docs(&mut browser).await, expected, "live, {query}");
    }
    let app = gateway(&node, acme());
    for (path, expected) in [("Changed?key=other.a", 403), ("Billed", 403), ("News", 200)] {
        assert_eq!(status(&app, Request::get(format!("/events/{path}"))).await, expected, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn key_that_is_no_pattern_matches_only_itself() {
    let mut cluster = Cluster::new(1);
    let node = start(&mut cluster).await;
    let keys = [
        ("New York", "New%20York"),
        ("#general", "%23general"),
        ("Acme-Inc.", "Acme-Inc."),
        ("a..b", "a..b"),
        ("a*", "a*"),
        ("line\nbreak", "line%0Abreak"),
        ("", ""),
    ];
    for doc in keys.map(|(key, _)| key).into_iter().chain(["ab", "Acme-Inc", "general"]) {
        node.publish(Changed { doc: doc.into() }).await.unwrap();
    }

    let app = gateway(&node, Scope::all());
    for (key, encoded) in keys {
        let mut browser = Browser::open(&app, &format!("/events/Changed?key={encoded}"), "").await;
        node.publish(Changed { doc: key.into() }).await.unwrap();
        assert_eq!(docs(&mut browser).await, [key; 2], "retained and live");
    }

    let foreign = Request::get("/events/Changed?key=New%20York");
    assert_eq!(status(&gateway(&node, acme()), foreign).await, 403);
}

#[tokio::test(start_paused = true)]
async fn stream_that_is_revoked_before_it_opens_has_an_id_and_no_event() {
    let mut cluster = Cluster::new(1);
    let node = start(&mut cluster).await;
    node.publish(Changed { doc: "acme.a".into() }).await.unwrap();
    let app = gateway(&node, acme().until(ready(())));
    let mut browser = Browser::open(&app, "/events/Changed", "").await;
    assert_eq!((browser.next().await, &*browser.last_id), (None, "none"));
}

#[tokio::test(start_paused = true)]
async fn integer_keys_match_exactly_and_a_revoked_stream_closes() {
    let mut cluster = Cluster::new(2);
    let node = start(&mut cluster).await;
    let scope = Scope::none().events("Billed", Keys::from_iter(["7", "null"]));
    let scope = scope.events("Billed", Keys::prefix("7")).until(sleep(ms(20_000)));
    let mut browser = Browser::open(&gateway(&node, scope), "/events/Billed", "").await;
    for account in [Some(70), None, Some(7)] {
        node.publish(Billed { account }).await.unwrap();
    }
    assert_eq!(browser.read_all().await, [r#"{"account":7}"#]);
    assert_eq!(tokio::time::timeout(ms(20_000), browser.next()).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn calls_tools_and_schemas_are_confined_however_the_actor_is_named() {
    let mut cluster = Cluster::new(3);
    let node = start(&mut cluster).await;
    let app = gateway(&node, acme());
    for (path, header, key, expected) in [
        ("/Doc/read", "nebula-key", "acme.a", 200),
        ("/Doc/read", "nebula-key-encoded", "acme%2Ea", 200),
        ("/Doc/read", "nebula-key", "other.a", 403),
        ("/Doc/read", "nebula-key-encoded", "other.a", 403),
        ("/Doc/read", "unrelated", "acme.a", 403),
        ("/Doc/purge", "nebula-key", "acme.a", 403),
    ] {
        let request = Request::post(path).header(header, key);
        assert_eq!(status(&app, request).await, expected, "{path}, {header}: {key}");
    }
    let mcp = async |method: &str, params: Value| {
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let request = Request::post("/mcp").header("content-type", "application/json");
        text(&app, request.body(body.to_string().into()).unwrap()).await
    };
    for (tool, key, expected) in [
        ("Doc_read", "acme.a", "text of acme.a"),
        ("Doc_read", "other.a", "forbidden"),
        ("Doc_purge", "acme.a", "unknown tool"),
    ] {
        let params = json!({ "name": tool, "arguments": { "nebula-key": key } });
        let reply = mcp("tools/call", params).await;
        assert!(reply.contains(expected), "{reply}");
    }
    let tools = mcp("tools/list", json!({})).await;
    assert!(tools.contains("Doc_read") && !tools.contains("purge"), "{tools}");
    node.publish(Billed { account: None }).await.unwrap();
    let api = text(&app, Request::get("/openapi.json").body(Body::empty()).unwrap()).await;
    let listed = ["/Doc/read", "Changed", "News", "purge", "Billed"].map(|it| api.contains(it));
    assert_eq!(listed, [true, true, true, false, false]);

    let closed = Gateway::new(&node).scope(|_| ready(Err(Status::unauthorized("log in"))));
    assert_eq!(status(&closed.router(), Request::get("/openapi.json")).await, 401);
}

#[tokio::test(start_paused = true)]
async fn only_authenticated_events_without_a_scope_are_an_ongoing_incident() {
    let mut cluster = Cluster::new(4);
    let node = start(&mut cluster).await;
    let authenticating = || Gateway::new(&node).caller(|_| ready(Ok(Headers::new())));
    let _routers = [
        Gateway::new(&node).expose_events("Anonymous"),
        authenticating().expose_events("Scoped").scope(|_| ready(Ok(Scope::all()))),
        authenticating().expose_events("Unscoped").expose_public_events("Public"),
    ]
    .map(Gateway::router);
    sleep(ms(20_000)).await;
    let mut incidents = node.mesh().incidents();
    incidents.retain(|it| it.kind == IncidentKind::UnscopedEvents && it.last <= ms(1000));
    assert_eq!(Vec::from_iter(incidents.iter().map(|it| &*it.subject)), ["Unscoped"]);
}

#[tokio::test(start_paused = true)]
async fn grant_of_some_actors_does_not_open_a_service_that_is_not_keyed() {
    let mut cluster = Cluster::new(5);
    let node = cluster.node("app").serve_fresh(|| crate::Recorder).start().await;
    for (service, keys, expected) in [
        ("Player", Keys::all(), 200),
        ("Player", Keys::one("acme"), 403),
        ("Absent", Keys::one("acme"), 503),
    ] {
        let scope = Scope::none().service(service, keys);
        let gateway = Gateway::new(&node).expose(service, ["play"]).expose_tools(service, ["play"]);
        let app = gateway.scope(move |_| ready(Ok(scope.clone()))).router();
        let post = |path: &str, body: Value| {
            let request = Request::post(path).header("content-type", "application/json");
            request.header("nebula-key", "acme").body(Body::from(body.to_string())).unwrap()
        };
        let response = app.clone().oneshot(post(&format!("/{service}/play"), json!(["1"]))).await;
        assert_eq!(response.unwrap().status(), expected);
        let params = json!({ "name": format!("{service}_play"), "arguments": { "script": "1" } });
        let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
        let reply = text(&app, post("/mcp", call)).await;
        assert_eq!(reply.contains(r#""isError":false"#), expected == 200, "{reply}");
    }
}
