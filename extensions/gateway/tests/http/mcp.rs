//! Methods as MCP tools, and the requests that the MCP route rejects. `.ci/clients` runs the
//! official client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use axum::http::request::Parts;
use nebula::Headers;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use nebula_gateway::{Gateway, Tool};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tower::ServiceExt as _;

use crate::Recorder;

#[derive(Deserialize, Serialize)]
struct Account {
    cents: u128,
}

#[derive(Debug, Deserialize, IntoStatus, Serialize, thiserror::Error)]
#[error("the disk /var is full")]
struct DiskFull;

#[service(global)]
trait Bank {
    /// Returns the account.
    #[api(idempotent)]
    async fn show(&self, account: Account) -> Account;
    #[api]
    async fn pay(&self, cx: &Context) -> BTreeMap<String, String>;
    #[api]
    async fn close(&self) -> Result<(), DiskFull>;
    #[api]
    async fn import(&self, lines: Incoming<u8>);
}

/// Counts the calls of `pay`.
struct Vault(Arc<AtomicU32>);

impl Bank for Vault {
    async fn show(&self, account: Account) -> Account {
        account
    }
    async fn pay(&self, cx: &Context) -> BTreeMap<String, String> {
        self.0.fetch_add(1, Ordering::SeqCst);
        cx.headers().iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
    async fn close(&self) -> Result<(), DiskFull> {
        Err(DiskFull)
    }
    async fn import(&self, _: Incoming<u8>) {}
}

struct Nodes {
    cluster: Cluster,
    _server: TestNode,
    gateway: TestNode,
    payments: Arc<AtomicU32>,
}

impl Nodes {
    async fn start() -> Self {
        let (mut cluster, payments) = (Cluster::new(7), Arc::<AtomicU32>::default());
        let _server = cluster.node("server").serve(Vault(Arc::clone(&payments))).start().await;
        let gateway = cluster.node("gateway").start().await;
        cluster.settle().await;
        Self { cluster, _server, gateway, payments }
    }

    fn with_tools(&self) -> Gateway {
        Gateway::new(&self.gateway).expose_tools("Bank", ["show", "pay", "close", "import"])
    }

    fn payments(&self) -> u32 {
        self.payments.load(Ordering::SeqCst)
    }
}

type Header<'h> = (&'h str, &'h str);

const VERSION: Header = ("mcp-protocol-version", "2026-07-28");

/// Returns the status, the body as JSON (`null` if it is not JSON), and the body as a string.
async fn post(
    app: &Router,
    path: &str,
    headers: &[Header<'_>],
    body: &str,
) -> (u16, Value, String) {
    let mut request = Request::post(path).body(Body::from(body.to_owned())).unwrap();
    for (key, value) in [("content-type", "application/json")].iter().chain(headers) {
        let key = axum::http::HeaderName::try_from(*key).unwrap();
        request.headers_mut().insert(key, value.parse().unwrap());
    }
    let response = app.clone().oneshot(request).await.unwrap();
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    let text = String::from_utf8(body.to_vec()).unwrap();
    (status, serde_json::from_str(&text).unwrap_or_default(), text)
}

fn request(method: &str, params: Value) -> String {
    json!({ "jsonrpc": "2.0", "id": 7, "method": method, "params": params }).to_string()
}

/// Builds a request for the stateless protocol version, which has no handshake.
fn stateless(method: &str, mut params: Value) -> String {
    params["_meta"] = json!({
        "io.modelcontextprotocol/protocolVersion": VERSION.1,
        "io.modelcontextprotocol/clientCapabilities": {},
    });
    request(method, params)
}

fn pay() -> String {
    request("tools/call", json!({ "name": "Bank_pay" }))
}

async fn list(app: &Router) -> Value {
    let headers = [VERSION, ("mcp-method", "tools/list")];
    post(app, "/mcp", &headers, &stateless("tools/list", json!({}))).await.1["result"].take()
}

/// Calls a tool, and returns its result or its error.
async fn call(app: &Router, headers: &[Header<'_>], name: &str, arguments: Value) -> Value {
    let body = request("tools/call", json!({ "name": name, "arguments": arguments }));
    let (status, answer, _) = post(app, "/mcp", headers, &body).await;
    let result = &answer["result"];
    let text = result["content"][0]["text"].as_str().unwrap_or_else(|| panic!("{answer}"));
    let shown: Value = serde_json::from_str(text).unwrap();
    let is_error = shown.get("error").is_some();
    assert_eq!((status, &answer["id"], &result["isError"]), (200, &json!(7), &json!(is_error)));
    assert_eq!(result.get("structuredContent"), (!is_error).then_some(&shown));
    shown
}

#[tokio::test(start_paused = true)]
async fn tools_are_listed_with_the_docs_and_schemas_of_their_methods() {
    let nodes = Nodes::start().await;
    let listed = list(&nodes.with_tools().router()).await;
    let tools = listed["tools"].as_array().unwrap();
    let names: Vec<_> = tools.iter().map(|tool| &tool["name"]).collect();
    assert_eq!(names, ["Bank_close", "Bank_pay", "Bank_show"]);
    assert_eq!((&listed["resultType"], &listed["ttlMs"]), (&json!("complete"), &json!(30_000)));
    let show = &tools[2];
    assert_eq!(show["description"], "Returns the account.");
    for (schema, field) in [(&show["inputSchema"], "account"), (&show["outputSchema"], "result")] {
        assert_eq!(schema["type"], "object");
        assert_eq!(schema["properties"][field]["required"], json!(["cents"]));
    }
    let hints = tools.iter().map(|tool| &tool["annotations"]["idempotentHint"]);
    assert_eq!(Vec::from_iter(hints), [false, false, true]);
}

#[tokio::test(start_paused = true)]
async fn only_listed_methods_are_tools() {
    let nodes = Nodes::start().await;
    let over_http = || Gateway::new(&nodes.gateway).expose("Bank", ["pay"]);
    assert_eq!(post(&over_http().router(), "/mcp", &[], &pay()).await.0, 404);
    let app = over_http().expose_tools("Bank", ["show"]).router();
    assert_eq!(list(&app).await["tools"].as_array().unwrap().len(), 1);
    for name in ["Bank_pay", "Bank.pay", "Bank/pay", "bank_show", ""] {
        let body = request("tools/call", json!({ "name": name }));
        assert_eq!(post(&app, "/mcp", &[], &body).await.1["error"]["code"], -32602, "{name}");
    }
    assert_eq!(nodes.payments(), 0);
    // A tool is not exposed through any other route either.
    assert_eq!(post(&app, "/Bank/show", &[], r#"[{"cents":1}]"#).await.0, 404);
    let document = app.oneshot(Request::get("/openapi.json").body(Body::empty()).unwrap()).await;
    let document = to_bytes(document.unwrap().into_body(), 1 << 20).await.unwrap();
    assert!(!String::from_utf8_lossy(&document).contains("show"));
}

#[tokio::test(start_paused = true)]
async fn tool_returns_the_results_and_errors_of_http() {
    let nodes = Nodes::start().await;
    let app = nodes.with_tools().expose("Bank", ["show", "close", "import"]).router();
    let account = format!(r#"{{"cents":{}}}"#, u128::MAX);
    let body = request("tools/call", json!({ "name": "Bank_show", "arguments": { "account": 0 } }));
    let body = body.replace(r#""account":0"#, &format!(r#""account":{account}"#));
    let text = post(&app, "/mcp", &[], &body).await.2;
    assert!(text.contains(&format!(r#""structuredContent":{{"result":{account}}}"#)), "{text}");

    for (method, arguments, executed, http) in [
        ("show", json!({ "account": { "cent": 1 } }), "no", 400),
        ("import", json!({}), "no", 400),
        ("close", json!({}), "yes", 500),
    ] {
        let over_http = post(&app, &format!("/Bank/{method}"), &[], &arguments.to_string()).await.1;
        let failure = call(&app, &[], &format!("Bank_{method}"), arguments).await;
        let error = &failure["error"];
        assert_eq!((&failure["executed"], &error["http"]), (&json!(executed), &json!(http)));
        assert_eq!(error["code"], over_http["code"]);
        assert!(!failure.to_string().contains("/var"), "{failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn tools_are_hidden_and_not_called_when_the_caller_is_rejected() {
    let nodes = Nodes::start().await;
    let user_of = async |request: Parts| {
        request.headers.get("authorization").ok_or(Status::unauthorized("Log in first"))?;
        let mut headers = Headers::new();
        headers.insert("user", "ada").unwrap();
        Ok(headers)
    };
    let app = nodes.with_tools().caller(user_of).router();
    for body in [request("initialize", json!({})), request("tools/list", json!({})), pay()] {
        let (status, answer, _) = post(&app, "/mcp", &[], &body).await;
        assert_eq!((status, &answer["message"]), (401, &json!("Log in first")));
    }
    assert_eq!(nodes.payments(), 0);

    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let meta = json!({ "user": "eve", "traceparent": trace, "tracestate": "a=1" });
    let body = request("tools/call", json!({ "name": "Bank_pay", "_meta": meta }));
    let answer = post(&app, "/mcp", &[("authorization", "yes"), ("user", "eve")], &body).await.1;
    let seen = &answer["result"]["structuredContent"]["result"];
    assert_eq!([&seen["user"], &seen["traceparent"], &seen["tracestate"]], ["ada", trace, "a=1"]);
}

#[tokio::test(start_paused = true)]
async fn tool_is_not_called_when_the_request_exceeds_a_limit_or_is_cross_origin() {
    let nodes = Nodes::start().await;
    let app = nodes.with_tools().max_body(300).origins(["https://shop.example"]).router();
    for (headers, body, status) in [
        (&[("origin", "https://other.example")][..], pay(), 403),
        (&[("origin", "http://other.example"), ("host", "other.example")], pay(), 403),
        (&[("origin", "null")], pay(), 403),
        (&[("content-type", "text/plain")], pay(), 415),
        (&[("nebula-timeout", "soon")], pay(), 400),
        (&[], format!("{:301}", pay()), 413),
        (&[], "[".repeat(200), 400),
    ] {
        assert_eq!(post(&app, "/mcp", headers, &body).await.0, status, "{headers:?} {body}");
    }
    let get = app.clone().oneshot(Request::get("/mcp").body(Body::empty()).unwrap()).await;
    assert_eq!((get.unwrap().status().as_u16(), nodes.payments()), (405, 0));
    call(&app, &[("origin", "https://shop.example")], "Bank_pay", json!({})).await;
    assert_eq!(nodes.payments(), 1);
}

#[tokio::test(start_paused = true)]
async fn tool_is_not_called_when_the_message_breaks_the_protocol() {
    let nodes = Nodes::start().await;
    let app = nodes.with_tools().router();
    let (method, name) = (("mcp-method", "tools/call"), ("mcp-name", "Bank_pay"));
    let new = || stateless("tools/call", json!({ "name": "Bank_pay" }));
    let with_id = |id: &str| pay().replace(r#""id":7"#, &format!(r#""id":{id}"#));
    let listed = request("tools/call", json!({ "name": "Bank_pay", "arguments": [] }));
    for (headers, body, status, code) in [
        (&[][..], String::new(), 400, -32700),
        (&[], pay() + "}", 400, -32700),
        (&[], format!("[{}]", pay()), 400, -32600),
        (&[], pay().replace("2.0", "1.0"), 400, -32600),
        (&[], with_id("null"), 400, -32600),
        (&[], with_id("1.5"), 400, -32600),
        (&[], with_id("{}"), 400, -32600),
        (&[], r#"{"jsonrpc":"2.0","id":7,"result":{}}"#.into(), 400, -32600),
        (&[], request("tools/call", json!(["Bank_pay"])), 400, -32600),
        (&[], request("tools/call", json!({ "name": 1 })), 200, -32602),
        (&[], listed, 200, -32602),
        (&[], request("tools/list", json!({ "cursor": "2" })), 200, -32602),
        (&[], request("prompts/list", json!({})), 200, -32601),
        (&[VERSION, ("mcp-method", "ping")], stateless("ping", json!({})), 404, -32601),
        (&[(VERSION.0, "2099-01-01")], pay(), 400, -32022),
        (&[VERSION, method, name], pay(), 400, -32602),
        (&[VERSION, method, name], new().replace("clientCap", "cap"), 400, -32602),
        (&[method, name], new(), 400, -32020),
        (&[(VERSION.0, "2025-11-25"), method, name], new(), 400, -32020),
        (&[VERSION, name], new(), 400, -32020),
        (&[VERSION, method], new(), 400, -32020),
        (&[VERSION, method, ("mcp-name", "Bank_show")], new(), 400, -32020),
        (&[VERSION, method, ("mcp-name", "=?base64?QmFua19zaG93?=")], new(), 400, -32020),
        (&[VERSION, method, ("mcp-name", "=?base64?Bank_pay?=")], new(), 400, -32020),
    ] {
        let (found, answer, _) = post(&app, "/mcp", headers, &body).await;
        assert_eq!((found, &answer["error"]["code"]), (status, &json!(code)), "{headers:?} {body}");
        let was_read = serde_json::from_str(&body).is_ok_and(|sent: Value| sent["id"] == 7);
        assert_eq!(answer.get("id"), was_read.then_some(&json!(7)), "{body}");
    }
    let notification =
        json!({ "jsonrpc": "2.0", "method": "tools/call", "params": { "name": "Bank_pay" } });
    let (status, _, text) = post(&app, "/mcp", &[], &notification.to_string()).await;
    assert_eq!((status, &*text, nodes.payments()), (202, "", 0));
    assert_eq!(post(&app, "/mcp", &[], &with_id(r#""a\"""#)).await.1["id"], "a\"");
    post(&app, "/mcp", &[VERSION, method, name], &new()).await;
    post(&app, "/mcp", &[VERSION, method, ("mcp-name", "=?base64?QmFua19wYXk=?=")], &new()).await;
    for id in ["1.0", "1e2"] {
        assert!(post(&app, "/mcp", &[], &with_id(id)).await.2.contains(&format!(r#""id":{id},"#)));
    }
    assert_eq!(nodes.payments(), 5);
}

#[tokio::test(start_paused = true)]
async fn handshake_chooses_the_client_version_or_the_newest_handshake_version() {
    let nodes = Nodes::start().await;
    let app = nodes.with_tools().title("Bank").router();
    for (wanted, chosen) in [("2025-06-18", "2025-06-18"), ("2024-11-05", "2025-11-25")] {
        let body = request("initialize", json!({ "protocolVersion": wanted }));
        let result = post(&app, "/mcp", &[], &body).await.1["result"].take();
        assert_eq!([&result["protocolVersion"], &result["serverInfo"]["name"]], [chosen, "Bank"]);
        let pong = post(&app, "/mcp", &[(VERSION.0, chosen)], &request("ping", json!({}))).await.1;
        assert_eq!(pong["result"], json!({}));
    }
}

#[tokio::test(start_paused = true)]
async fn stream_becomes_a_list_when_its_service_has_started_and_it_ends_within_the_limits() {
    let mut nodes = Nodes::start().await;
    let app = Gateway::new(&nodes.gateway).expose_tools("Player", ["play"]).max_body(400).router();
    let unknown = list(&app).await;
    assert_eq!(unknown["tools"][0]["inputSchema"], json!({ "type": "object" }));
    assert_eq!(unknown["ttlMs"], 0);
    let play = async |headers: &[Header<'_>], script: &str| {
        call(&app, headers, "Player_play", json!({ "script": script })).await
    };
    assert_eq!(play(&[], "1").await["executed"], "no");

    let _player = nodes.cluster.node("player").serve(Recorder).start().await;
    nodes.cluster.settle().await;
    assert_eq!(play(&[], "12p3").await, json!({ "result": [1, 2, 3] }));
    assert_eq!(play(&[], "").await, json!({ "result": [] }));
    let known = list(&app).await;
    assert_eq!(known["tools"][0]["outputSchema"]["properties"]["result"]["type"], "array");
    assert_eq!(play(&[], "1e").await["error"]["error"], "the tape has torn");
    for (headers, script, code) in [
        (&[][..], &*"1".repeat(201), "too_large"),
        (&[], "1p2p3p4p5", "timeout"),
        (&[("nebula-timeout", "10")], "1p2", "timeout"),
    ] {
        let failure = play(headers, script).await;
        assert_eq!([&failure["executed"], &failure["error"]["code"]], ["yes", code], "{script}");
    }
}

#[tokio::test(start_paused = true)]
async fn tool_has_its_name_and_hints_and_the_server_its_version() {
    let nodes = Nodes::start().await;
    let gateway = Gateway::new(&nodes.gateway)
        .version("3.1.4")
        .tool(Tool::new("Bank", "show").name("show account").read_only())
        .tool(Tool::new("Bank", "pay").destructive(false))
        .tool(Tool::new("Later", "drop").destructive(true));
    let app = gateway.expose_tools("Bank", ["show"]).router();
    let listed = list(&app).await;
    assert_eq!(listed["_meta"]["io.modelcontextprotocol/serverInfo"]["version"], "3.1.4");
    let [pay, later, show] = &listed["tools"].as_array().unwrap()[..] else { panic!("{listed}") };
    assert_eq!([&show["name"], &show["title"]], ["show_account", "Bank.show"]);
    let hints = json!({ "readOnlyHint": true, "destructiveHint": false, "idempotentHint": true });
    assert_eq!(show["annotations"], hints);
    assert_eq!(pay["annotations"]["destructiveHint"], false);
    assert_eq!(later["annotations"], json!({ "readOnlyHint": false, "destructiveHint": true }));
    let arguments = json!({ "account": { "cents": 1 } });
    assert_eq!(call(&app, &[], "show_account", arguments).await["result"]["cents"], 1);
}

#[service(global)]
trait Oven {
    #[api(idempotent, timeout = "1h")]
    async fn bake(&self);
}

/// Each running call holds a reference.
struct SlowOven(Arc<()>);

impl Oven for SlowOven {
    async fn bake(&self) {
        let _running = Arc::clone(&self.0);
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn cancellation_stops_only_the_clients_own_tool_in_every_version() {
    let mut nodes = Nodes::start().await;
    let calls = Arc::new(());
    let _oven = nodes.cluster.node("oven").serve(SlowOven(Arc::clone(&calls))).start().await;
    let running = async || {
        tokio::time::sleep(nebula::testing::ms(5000)).await;
        Arc::strong_count(&calls) - 2
    };
    let gateway = || Gateway::new(&nodes.gateway).expose_tools("Oven", ["bake"]);
    let initialize = Request::post("/mcp").header("content-type", "application/json");
    let initialize = initialize.body(Body::from(request("initialize", json!({})))).unwrap();
    let by_default = gateway().router().oneshot(initialize).await.unwrap();
    assert_eq!(
        (by_default.status().as_u16(), by_default.headers().get("mcp-session-id")),
        (200, None)
    );
    let app = gateway().mcp_sessions(true).router();
    let send = |headers: &[Header<'_>], body: String| {
        let request = Request::post("/mcp").header("content-type", "application/json");
        let request = headers.iter().fold(request, |it, (key, value)| it.header(*key, *value));
        tokio::spawn(app.clone().oneshot(request.body(Body::from(body)).unwrap()))
    };
    let bake = || json!({ "name": "Oven_bake" });
    let cancel = |id: Value| {
        let params = json!({ "requestId": id });
        json!({ "jsonrpc": "2.0", "method": "notifications/cancelled", "params": params })
            .to_string()
    };
    for version in ["2025-03-26", "2025-06-18", "2025-11-25"] {
        let mut clients = Vec::new();
        for _ in 0..2 {
            let response = send(&[], request("initialize", json!({ "protocolVersion": version })));
            let response = response.await.unwrap().unwrap();
            let session = response.headers()["mcp-session-id"].to_str().unwrap().to_owned();
            let headers = [(VERSION.0, version), ("mcp-session-id", &session)];
            clients.push((send(&headers, request("tools/call", bake())), session));
        }
        assert_eq!(running().await, 2);
        while let Some((call, session)) = clients.pop() {
            let headers = [(VERSION.0, version), ("mcp-session-id", &session)];
            post(&app, "/mcp", &headers[..1], &cancel(json!(7))).await;
            post(&app, "/mcp", &headers, &cancel(json!("7"))).await;
            assert_eq!(running().await, clients.len() + 1);
            assert_eq!(post(&app, "/mcp", &headers, &cancel(json!(7))).await.0, 202);
            assert_eq!(running().await, clients.len(), "{version}");
            assert_eq!(to_bytes(call.await.unwrap().unwrap().into_body(), 1).await.unwrap(), "");
        }
    }
    // In the stateless version, a client cancels by disconnecting.
    let headers = [VERSION, ("mcp-method", "tools/call"), ("mcp-name", "Oven_bake")];
    let call = send(&headers, stateless("tools/call", bake()));
    assert_eq!(running().await, 1);
    call.abort();
    assert_eq!(running().await, 0);
}
