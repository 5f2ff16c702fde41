//! Requests to the actors of a keyed service.

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use axum::http::request::Parts;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use nebula::{Headers, Service, Status};
use nebula_gateway::Gateway;
use serde_json::{Value, json};
use tower::ServiceExt as _;

#[service(global, keyed)]
trait Named {
    #[api]
    async fn name(&self) -> String;
    #[api]
    async fn greet(&self, word: String) -> String;
}

impl Named for String {
    async fn name(&self) -> String {
        self.clone()
    }

    async fn greet(&self, word: String) -> String {
        format!("{word} {self}")
    }
}

#[service(global)]
trait Plain {
    #[api]
    async fn has_key(&self, cx: &Context) -> bool;
}

struct HeaderReader;

impl Plain for HeaderReader {
    async fn has_key(&self, cx: &Context) -> bool {
        cx.header("nebula-key").is_some()
    }
}

/// Starts a node with both services, and one for the gateway.
async fn start() -> (Cluster, TestNode, TestNode) {
    let mut cluster = Cluster::new(1);
    let names = || Service::keyed(|key: String| async { Ok::<_, Status>(key) });
    let server = cluster.node("server").serve_fresh(names).serve(HeaderReader).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    (cluster, server, web)
}

fn only_for_ada(gateway: Gateway) -> Router {
    let caller = |_: Parts| async {
        let mut headers = Headers::new();
        headers.insert("nebula-key", "ada").unwrap();
        Ok::<_, Status>(headers)
    };
    gateway.caller(caller).router()
}

async fn ask(router: &Router, request: Request<Body>) -> (u16, String) {
    let response = router.clone().oneshot(request).await.unwrap();
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

async fn name(router: &Router, key: Option<&[u8]>) -> (u16, String) {
    let request = key
        .into_iter()
        .fold(Request::post("/Named/name"), |request, key| request.header("nebula-key", key));
    ask(router, request.body(Body::empty()).unwrap()).await
}

#[tokio::test(start_paused = true)]
async fn any_key_has_an_ascii_form_and_plain_keys_keep_their_meaning() {
    let (_cluster, _server, web) = start().await;
    let router = Gateway::new(&web).expose("Named", ["name"]).router();
    let encoded = async |key: &str| {
        let request = Request::post("/Named/name").header("nebula-key-encoded", key);
        ask(&router, request.body(Body::empty()).unwrap()).await
    };
    for (text, key) in [("%E6%9d%8E", "李"), ("%20a+b%0A", " a+b\n"), ("100%25", "100%")] {
        assert_eq!(encoded(text).await, (200, json!(key).to_string()));
    }
    for text in ["", "100%", "%4", "%zz", "%FF", &"%41".repeat(257)] {
        let (status, body) = encoded(text).await;
        assert!(status == 400 && body.contains("invalid_key"), "{text}: {body}");
    }
    assert_eq!(name(&router, Some(b"a%20b")).await, (200, "\"a%20b\"".into()));
    assert_eq!(name(&router, Some(b"Jos\xe9")).await, (200, "\"José\"".into()));
}

#[tokio::test(start_paused = true)]
async fn header_selects_the_actor_unless_the_gateway_chooses_the_key() {
    let (_cluster, _server, web) = start().await;
    let gateway = || Gateway::new(&web).expose("Named", ["name"]);
    let open = gateway().router();
    assert_eq!(name(&open, Some("zoë".as_bytes())).await, (200, "\"zoë\"".into()));
    let (status, text) = name(&open, None).await;
    assert!(status == 400 && text.contains("the `nebula-key` header"), "{text}");
    for key in [&b""[..], &[b'x'; 257]] {
        let (status, text) = name(&open, Some(key)).await;
        assert!(status == 400 && text.contains("invalid_key"), "{text}");
    }
    assert_eq!(name(&only_for_ada(gateway()), Some(b"bob")).await, (200, "\"ada\"".into()));
}

#[tokio::test(start_paused = true)]
async fn key_is_not_forwarded_when_the_service_is_not_keyed() {
    let (_cluster, _server, web) = start().await;
    let router = Gateway::new(&web).expose("Plain", ["has_key"]).router();
    let request = Request::post("/Plain/has_key").header("nebula-key", "ada");
    assert_eq!(ask(&router, request.body(Body::empty()).unwrap()).await, (200, "false".into()));
}

#[tokio::test(start_paused = true)]
async fn document_requires_the_key_unless_the_gateway_may_choose_it() {
    let (_cluster, _server, web) = start().await;
    let gateway = || Gateway::new(&web).expose("Named", ["name"]).expose("Plain", ["has_key"]);
    for (router, is_required) in [(gateway().router(), true), (only_for_ada(gateway()), false)] {
        let request = Request::get("/openapi.json").body(Body::empty()).unwrap();
        let document: Value = serde_json::from_str(&ask(&router, request).await.1).unwrap();
        let key = &document["paths"]["/Named/name"]["post"]["parameters"][0];
        assert_eq!((&key["name"], &key["in"]), (&json!("nebula-key"), &json!("header")));
        assert_eq!(
            (&key["required"], &key["schema"]["maxLength"]),
            (&json!(is_required), &json!(256))
        );
        assert_eq!(
            document["paths"]["/Plain/has_key"]["post"].as_object().unwrap().get("parameters"),
            None
        );
    }
}

/// Returns the result of an MCP request.
async fn mcp(router: &Router, method: &str, params: Value) -> Value {
    let body = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
    let request = Request::post("/mcp").header("content-type", "application/json");
    let (_, answer) = ask(router, request.body(Body::from(body.to_string())).unwrap()).await;
    serde_json::from_str::<Value>(&answer).unwrap()["result"].take()
}

#[tokio::test(start_paused = true)]
async fn tool_takes_the_key_as_an_argument_unless_the_gateway_chooses_it() {
    let (_cluster, _server, web) = start().await;
    let gateway = || Gateway::new(&web).expose_tools("Named", ["greet"]);
    let (open, own) = (gateway().router(), only_for_ada(gateway()));
    let input =
        async |router| mcp(router, "tools/list", json!({})).await["tools"][0]["inputSchema"].take();
    let (with_key, without) = (input(&open).await, input(&own).await);
    assert_eq!(with_key["required"], json!(["word", "nebula-key"]));
    assert_eq!(with_key["properties"]["nebula-key"]["type"], "string");
    assert_eq!(
        (&without["required"], without["properties"].get("nebula-key")),
        (&json!(["word"]), None)
    );

    for (router, key, expected) in [
        (&open, Some(json!("zoë")), "Hello zoë"),
        (&open, None, "the argument `nebula-key`"),
        (&open, Some(json!("")), "invalid_key"),
        (&open, Some(json!(7)), "Hello 7"),
        (&open, Some(json!(7.5)), "invalid_key"),
        (&own, None, "Hello ada"),
        (&own, Some(json!("ada")), "Hello ada"),
        (&own, Some(json!("bob")), "forbidden"),
    ] {
        let mut arguments = json!({ "word": "Hello" });
        arguments.as_object_mut().unwrap().extend(key.map(|key| ("nebula-key".to_owned(), key)));
        let call = json!({ "name": "Named_greet", "arguments": arguments });
        let result = mcp(router, "tools/call", call).await;
        assert!(result["content"][0]["text"].as_str().unwrap().contains(expected), "{result}");
        assert_eq!(result["isError"], !expected.starts_with("Hello"));
    }
}
