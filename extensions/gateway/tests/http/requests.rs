//! What a gateway forwards unchanged, and what it rejects.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::request::Parts;
use axum::http::{Method, Request};
use bytes::Bytes;
use macula::rpc::admission::{Gate, PRIORITY_HEADER};
use macula::rpc::{Handler, HandlerError, HandlerFuture, Method as RpcMethod, Service};
use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula::{Headers, stream};
use nebula_gateway::Gateway;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tower::ServiceExt as _;

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Sample {
    id: u64,
    size: i128,
    ratio: f64,
    raw: Vec<u8>,
    names: BTreeMap<u64, Option<String>>,
}

#[service(global)]
trait Values {
    #[api]
    async fn wide(&self, value: u128) -> u128;
    #[api]
    async fn signed(&self, value: i128) -> i128;
    #[api]
    async fn real(&self, value: f64) -> f64;
    #[api]
    async fn keys(&self, value: BTreeMap<i64, bool>) -> BTreeMap<i64, bool>;
    #[api]
    async fn bytes(&self, value: Vec<u8>) -> Vec<u8>;
    #[api]
    async fn blobs(&self, value: BTreeMap<u128, Bytes>) -> BTreeMap<u128, Bytes>;
    #[api]
    async fn label(&self, value: Sample, text: std::option::Option<String>) -> Option<String>;
    #[api]
    async fn sample(&self, value: Sample) -> Result<Sample, String>;
    #[api]
    async fn refuse(&self, value: Sample) -> Result<(), Sample>;
    #[api]
    async fn twice(&self, value: Sample) -> impl Stream<Item = Sample>;
    #[api]
    async fn headers(&self, cx: &Context) -> BTreeMap<String, String>;
}

struct Echo;

impl Values for Echo {
    async fn wide(&self, value: u128) -> u128 {
        value
    }
    async fn signed(&self, value: i128) -> i128 {
        value
    }
    async fn real(&self, value: f64) -> f64 {
        value
    }
    async fn keys(&self, value: BTreeMap<i64, bool>) -> BTreeMap<i64, bool> {
        value
    }
    async fn bytes(&self, value: Vec<u8>) -> Vec<u8> {
        value
    }
    async fn blobs(&self, value: BTreeMap<u128, Bytes>) -> BTreeMap<u128, Bytes> {
        value
    }
    async fn label(&self, _: Sample, text: Option<String>) -> Option<String> {
        text
    }
    async fn sample(&self, value: Sample) -> Result<Sample, String> {
        Ok(value)
    }
    async fn refuse(&self, value: Sample) -> Result<(), Sample> {
        Err(value)
    }
    async fn twice(&self, value: Sample) -> impl Stream<Item = Sample> {
        stream::iter([value.clone(), value])
    }
    async fn headers(&self, cx: &Context) -> BTreeMap<String, String> {
        cx.headers().iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

const METHODS: [&str; 11] = [
    "wide", "signed", "real", "keys", "bytes", "blobs", "label", "sample", "refuse", "twice",
    "headers",
];

const SAMPLE: &str = r#"{"id":18446744073709551615,"size":-170141183460469231731687303715884105728,"ratio":31.245270191439438,"raw":[0,255],"names":{"9007199254740993":"ä","18446744073709551615":null}}"#;

async fn ask(app: &Router, request: Request<Body>) -> (u16, String) {
    let response = app.clone().oneshot(request).await.unwrap();
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

fn post(path: &str, headers: &[(&str, &str)], body: impl Into<Body>) -> Request<Body> {
    let request = Request::post(path);
    let request =
        headers.iter().fold(request, |request, (key, value)| request.header(*key, *value));
    request.body(body.into()).unwrap()
}

const JSON: (&str, &str) = ("content-type", "application/json");

#[tokio::test(start_paused = true)]
async fn values_pass_unchanged() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Echo).start().await;
    let gateway = cluster.node("gateway").start().await;
    cluster.settle().await;
    // The methods run in the process of the gateway, and on another node.
    for node in [&server, &gateway] {
        let app = Gateway::new(node).expose("Values", METHODS).trace_ids(false).router();
        for (method, value) in [
            ("wide", "18446744073709563961"),
            ("wide", "340282366920938463463374607431768211455"),
            ("signed", "-170141183460469231731687303715884105728"),
            ("signed", "9007199254740993"),
            ("real", "31.245270191439438"),
            ("real", "0.30000000000000004"),
            ("real", "2.2250738585072014e-308"),
            ("keys", r#"{"-9223372036854775808":true,"7":false}"#),
            ("bytes", "[0,127,255]"),
            ("blobs", r#"{"0":[],"340282366920938463463374607431768211455":[255,254,0]}"#),
            ("sample", SAMPLE),
        ] {
            for body in [format!("[{value}]"), format!(r#" {{ "value" : {value} }} "#)] {
                let (status, found) =
                    ask(&app, post(&format!("/Values/{method}"), &[JSON], body)).await;
                assert_eq!((status, &*found), (200, value), "{method}");
            }
        }
        let refused = ask(&app, post("/Values/refuse", &[JSON], format!("[{SAMPLE}]"))).await;
        assert!(refused.0 == 422 && refused.1.contains(SAMPLE), "{refused:?}");
        let twice = ask(&app, post("/Values/twice", &[JSON], format!("[{SAMPLE}]"))).await;
        assert_eq!(twice, (200, format!("{SAMPLE}\n{SAMPLE}\n")));

        let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        for (headers, expected) in [
            (
                &[("traceparent", trace), ("tracestate", "a=1"), ("tracestate", "b=2")][..],
                Some("a=1,b=2"),
            ),
            (&[("traceparent", trace)], None),
            (&[("traceparent", "no trace"), ("tracestate", "a=1")], None),
            (&[("tracestate", "a=1")], None),
        ] {
            let (status, found) = ask(&app, post("/Values/headers", headers, Body::empty())).await;
            let found: BTreeMap<String, String> = serde_json::from_str(&found).unwrap();
            assert_eq!((status, found.get("tracestate").map(String::as_str)), (200, expected));
            assert_eq!(found.contains_key("traceparent"), headers[0].1 == trace, "{headers:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn response_has_the_trace_id_that_the_handler_gets() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Echo).start().await;
    let gateway = || Gateway::new(&server).expose("Values", METHODS);
    let parent = ("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
    for (headers, prefix) in [
        (&[][..], ""),
        (&[("traceparent", "no trace"), ("tracestate", "a=1")], ""),
        (&[parent], "0af76519"),
        (&[parent, ("nebula-trace", "Record")], "7ec07ded"),
    ] {
        let request = || post("/Values/headers", headers, "");
        let (head, body) = gateway().router().oneshot(request()).await.unwrap().into_parts();
        let id = head.headers["nebula-trace-id"].to_str().unwrap();
        let body = axum::body::to_bytes(body, 1000).await.unwrap();
        let found: BTreeMap<String, String> = serde_json::from_slice(&body).unwrap();
        assert!(
            id.starts_with(prefix) && found.len() == 1 && found["traceparent"][3..35] == *id,
            "{id}: {found:?}"
        );
        let response = gateway().trace_ids(false).router().oneshot(request()).await.unwrap();
        assert!(!response.headers().contains_key("nebula-trace-id"));
    }
}

#[tokio::test(start_paused = true)]
async fn requests_of_all_kinds_of_clients_are_answered() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Echo).start().await;
    let app = Gateway::new(&server).expose("Values", METHODS).trace_ids(false).router();
    let origin = ("origin", "https://evil.example");
    for (path, headers, body, status, text) in [
        ("/Values/headers", &[][..], "", 200, "{}"),
        // A browser could send this request from any origin, without a preflight.
        ("/Values/headers", &[origin], "", 415, "application/json"),
        ("/Values/wide", &[], "[1]", 415, "application/json"),
        ("/Values/wide", &[("content-type", "text/plain")], "", 415, "application/json"),
        ("/Values/wide", &[JSON], "\u{feff}[1]", 200, "1"),
        ("/Values/wide", &[JSON, ("content-encoding", "br")], "[1]", 415, "content-encoding"),
        ("/Values/wide", &[JSON, ("content-encoding", "identity")], "[1]", 200, "1"),
        ("/Values/wide", &[JSON], r#"["\"[[", "{{"]"#, 400, "argument"),
        ("/Values/wide", &[JSON], "[1,]", 400, "invalid JSON"),
    ] {
        let found = ask(&app, post(path, headers, body)).await;
        assert!(
            found.0 == status && found.1.contains(text),
            "{path} {headers:?} {body}: {found:?}"
        );
    }
    let get = Request::get("/Values/wide").body(Body::empty()).unwrap();
    let (status, body) = ask(&app, get).await;
    assert_eq!(
        (status, &serde_json::from_str::<Value>(&body).unwrap()["code"]),
        (405, &"method_not_allowed".into())
    );

    // A slow body times out unless it makes progress.
    for (parts, status) in [(1, 408), (3, 408), (0, 200)] {
        let step = std::time::Duration::from_secs(if parts == 0 { 20 } else { 31 });
        let parts = if parts == 0 { 5 } else { parts };
        let part = |at: usize| if at == 0 { " ".repeat(20_000) + "[1" } else { " ".repeat(20_000) };
        let body = stream::unfold(0, move |at| async move {
            if (1..=parts).contains(&at) {
                tokio::time::sleep(step).await;
            }
            let part = if at == parts { "]".to_owned() } else { part(at) };
            (at <= parts).then_some((Ok::<_, std::io::Error>(part), at + 1))
        });
        let found = ask(&app, post("/Values/wide", &[JSON], Body::from_stream(body))).await;
        assert_eq!(found.0, status, "{found:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn pages_of_allowed_origins_can_read_responses() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Echo).start().await;
    let gateway = || Gateway::new(&server).expose("Values", METHODS).expose_events("Said");
    let app = gateway().origins(["https://Shop.example/", "http://localhost:3000"]).router();
    for (app, origin, is_allowed) in [
        (&app, "https://shop.example", true),
        (&app, "http://localhost:3000", true),
        (&app, "http://shop.example", false),
        (&app, "https://shop.example.evil.example", false),
        (&app, "null", false),
        (&gateway().router(), "https://shop.example", false),
    ] {
        let question = Request::builder().method(Method::OPTIONS).uri("/Values/wide");
        let question =
            question.header("origin", origin).header("access-control-request-method", "POST");
        let question =
            question.header("access-control-request-headers", "content-type,nebula-timeout");
        let question = question.body(Body::empty()).unwrap();
        let call = post("/Values/wide", &[JSON, ("origin", origin)], "[7]");
        for (request, asked) in [(question, true), (call, false)] {
            let response = app.clone().oneshot(request).await.unwrap();
            let header = |name| response.headers().get(name).map(|value| value.to_str().unwrap());
            assert_eq!(
                header("access-control-allow-origin"),
                is_allowed.then_some(origin),
                "{origin}"
            );
            let wanted = (is_allowed && asked).then_some("content-type,nebula-timeout");
            assert_eq!(header("access-control-allow-headers"), wanted, "{origin}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn error_names_the_wrong_field_and_no_optional_argument() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Echo).start().await;
    let gateway = cluster.node("gateway").start().await;
    cluster.settle().await;
    let wrong = |from, to| format!(r#"{{"value": {}}}"#, SAMPLE.replace(from, to));
    for node in [&server, &gateway] {
        let app = Gateway::new(node).expose("Values", METHODS).router();
        for (body, status, text) in [
            (wrong("[0,255]", "[0,\n256]"), 400, "argument `value.raw[1]`: invalid value"),
            (wrong("\"ä\"", "[]"), 400, "`value.names.9007199254740993`: invalid type"),
            (wrong("ratio", "rate"), 400, "argument `value`: missing field `ratio`"),
            (String::new(), 400, "missing argument `value`"),
            // A client that was written before the optional argument was added.
            (format!("[{SAMPLE}]"), 200, "null"),
        ] {
            let found = ask(&app, post("/Values/label", &[JSON], body)).await;
            assert!(found.0 == status && found.1.contains(text), "{text}: {found:?}");
            assert!(!found.1.contains("`text`"), "{found:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn document_says_what_is_optional_and_what_a_result_contains() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Echo).start().await;
    let app = Gateway::new(&server).expose("Values", METHODS).router();
    let (_, text) = ask(&app, Request::get("/openapi.json").body(Body::empty()).unwrap()).await;
    let document: Value = serde_json::from_str(&text).unwrap();
    let schema = |method: &str, part: &str| {
        let path =
            format!("/paths/~1Values~1{method}/post/{part}/content/application~1json/schema");
        document.pointer(&path).unwrap().clone()
    };
    assert_eq!(schema("label", "requestBody")["required"], serde_json::json!(["value"]));
    assert_eq!(schema("refuse", "responses/200")["enum"], serde_json::json!([null]));
    assert_eq!(schema("signed", "responses/200")["format"], "int64");
}

#[tokio::test(start_paused = true)]
async fn token_of_8_kib_reaches_the_method() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Echo).start().await;
    let gateway = cluster.node("gateway").start().await;
    cluster.settle().await;
    let pass_on = async |request: Parts| {
        let (mut headers, token) = (Headers::new(), request.headers["authorization"].to_str());
        headers.insert("token", token.unwrap()).map_err(|_| Status::bad_request("too long"))?;
        Ok(headers)
    };
    for node in [&server, &gateway] {
        let app = Gateway::new(node).expose("Values", METHODS).caller(pass_on).router();
        for (length, status) in [(1025, 200), (8192, 200), (8193, 400)] {
            let token = "j".repeat(length);
            let found = ask(&app, post("/Values/headers", &[("authorization", &token)], "")).await;
            assert_eq!((found.0, found.1.contains(&token)), (status, status == 200), "{length}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_caller_hook_can_set_the_priority() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Echo).start().await;
    let gateway = cluster.node("gateway").start().await;
    cluster.settle().await;
    let demote = async |_: Parts| {
        let mut headers = Headers::new();
        headers.insert(PRIORITY_HEADER, "low").map_err(|_| Status::bad_request("too long"))?;
        Ok(headers)
    };
    for node in [&server, &gateway] {
        let exposed = || Gateway::new(node).expose("Values", METHODS);
        for (app, expected) in
            [(exposed().router(), None), (exposed().caller(demote).router(), Some("low"))]
        {
            let request = post("/Values/headers", &[(PRIORITY_HEADER, "high")], "");
            let (status, body) = ask(&app, request).await;
            assert_eq!(status, 200, "{body}");
            let headers: BTreeMap<String, String> = serde_json::from_str(&body).unwrap();
            assert_eq!(headers.get(PRIORITY_HEADER).map(String::as_str), expected);
        }
    }
}

/// Rejects all calls with this reason.
struct Rejecting(String);

impl Handler for Rejecting {
    fn handle(&self, _: macula::rpc::Incoming) -> HandlerFuture {
        Box::pin(std::future::ready(Err(HandlerError::Malformed(self.0.clone()))))
    }
}

#[tokio::test(start_paused = true)]
async fn status_is_502_when_a_node_lacks_a_required_feature() {
    // Cargo unifies features across a workspace, so the test mocks the rejections.
    let without_json = "they are JSON, and the program of this node is built without the feature \
                        `json` of nebula: add it there";
    for (reason, status) in [
        (without_json.to_owned(), 502),
        (format!("argument `name`: invalid value: string \"{without_json}\""), 400),
    ] {
        let mut cluster = Cluster::new(7);
        let server = cluster.node("server").start().await;
        let gateway = cluster.node("gateway").start().await;
        let fnv = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        let id = "Plain/ping".bytes().fold(0xcbf2_9ce4_8422_2325, fnv);
        let method = RpcMethod::new("ping", id, [1; 8], Gate::new(8, 0));
        server.mesh().serve(Service::new("Plain", [method], Arc::new(Rejecting(reason)))).unwrap();
        cluster.settle().await;
        let app = Gateway::new(&gateway).expose("Plain", ["ping"]).router();
        let response = app.oneshot(post("/Plain/ping", &[], "")).await.unwrap();
        assert_eq!(response.status(), status);
        assert_eq!(response.headers()["nebula-executed"], "no");
    }
}
