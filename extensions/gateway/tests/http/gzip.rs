//! Results are compressed and streams are not. Request bodies may be gzip-encoded.

use std::io::{Read as _, Write as _};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, Response};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use futures_util::StreamExt as _;
use nebula::prelude::*;
use nebula::stream;
use nebula::testing::Cluster;
use nebula_gateway::Gateway;
use serde_json::json;
use tower::ServiceExt as _;

const MAX_BODY: usize = 50_000;

#[service(global)]
trait Texts {
    #[api]
    async fn echo(&self, text: String) -> String;
    /// Sends the string, and then stalls.
    #[api]
    async fn once(&self, text: String) -> impl Stream<Item = String>;
}

struct Echo;

impl Texts for Echo {
    async fn echo(&self, text: String) -> String {
        text
    }

    async fn once(&self, text: String) -> impl Stream<Item = String> {
        stream::iter([text]).chain(futures_util::stream::pending())
    }
}

async fn gateway(cluster: &mut Cluster) -> Router {
    let node = cluster.node("server").serve(Echo).start().await;
    let gateway = Gateway::new(&node).expose("Texts", ["echo", "once"]).expose_events("Said");
    gateway.max_body(MAX_BODY).router()
}

async fn post(app: &Router, method: &str, header: (&str, &str), body: Vec<u8>) -> Response<Body> {
    let request = Request::post(format!("/Texts/{method}")).header(header.0, header.1);
    let request = request.header("content-type", "application/json").body(Body::from(body));
    app.clone().oneshot(request.unwrap()).await.unwrap()
}

/// Returns the arguments for a string of this length.
fn arguments(length: usize) -> Vec<u8> {
    json!(["n".repeat(length)]).to_string().into_bytes()
}

fn packed(plain: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test(start_paused = true)]
async fn response_is_plain_json_when_compression_is_off() {
    let mut cluster = Cluster::new(7);
    let node = cluster.node("server").serve(Echo).start().await;
    let app = Gateway::new(&node).expose("Texts", ["echo"]).compression(false).router();
    for (header, body) in [
        (("accept-encoding", "gzip"), arguments(40_000)),
        (("content-encoding", "gzip"), packed(&arguments(40_000))),
    ] {
        let (parts, body) = post(&app, "echo", header, body).await.into_parts();
        assert!(!parts.headers.contains_key("content-encoding"), "{parts:?}");
        let body = to_bytes(body, usize::MAX).await.unwrap();
        assert_eq!(serde_json::from_slice::<String>(&body).unwrap().len(), 40_000);
    }
}

#[tokio::test(start_paused = true)]
async fn result_is_compressed_when_it_is_long_and_the_client_accepts_gzip() {
    let mut cluster = Cluster::new(7);
    let app = gateway(&mut cluster).await;
    for (accepted, length, is_compressed) in [
        ("gzip, deflate, br, zstd", 40_000, true),
        ("br;q=1.0, GZIP ; q=0.2", 1022, true),
        ("*", 3000, true),
        ("gzip", 1021, false),
        ("gzip;q=0, *", 3000, false),
        ("*;q=0.000", 3000, false),
        ("br, identity", 3000, false),
        ("", 3000, false),
    ] {
        let response = post(&app, "echo", ("accept-encoding", accepted), arguments(length)).await;
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, MAX_BODY).await.unwrap();
        let header = |name| parts.headers.get(name).map(|value| value.to_str().unwrap());
        assert_eq!(header("content-encoding"), is_compressed.then_some("gzip"), "{accepted}");
        assert_eq!(header("vary"), (length > 1021).then_some("accept-encoding"), "{accepted}");
        assert_eq!(header("content-length"), Some(&*body.len().to_string()), "{accepted}");
        let mut text = String::new();
        if is_compressed {
            GzDecoder::new(&*body).read_to_string(&mut text).unwrap()
        } else {
            (&*body).read_to_string(&mut text).unwrap()
        };
        assert_eq!(text, format!("\"{}\"", "n".repeat(length)), "{accepted}");
        assert_eq!(body.len() < length, is_compressed, "{accepted}");
    }
}

#[tokio::test(start_paused = true)]
async fn items_and_events_are_not_buffered_when_the_client_accepts_gzip() {
    let mut cluster = Cluster::new(7);
    let app = gateway(&mut cluster).await;
    let items = post(&app, "once", ("accept-encoding", "gzip"), arguments(5000)).await;
    let events = Request::get("/events/Said").header("accept-encoding", "gzip");
    let events = app.oneshot(events.body(Body::empty()).unwrap()).await.unwrap();
    for (response, first) in [(items, "\"nnn"), (events, "id: ")] {
        assert_eq!(response.headers().get("content-encoding"), None);
        let part = response.into_body().into_data_stream().next().await.unwrap().unwrap();
        assert!(part.starts_with(first.as_bytes()) && part.ends_with(b"\n"), "{part:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn gzip_body_is_decompressed_up_to_the_limit() {
    let mut cluster = Cluster::new(7);
    let app = gateway(&mut cluster).await;
    let short = packed(br#"["tea"]"#);
    for (encoding, body, status, text) in [
        ("gzip", short.clone(), 200, "\"tea\""),
        ("X-Gzip", [packed(br#"["t"#), packed(br#"ea"]"#)].concat(), 200, "\"tea\""),
        ("gzip", packed(&arguments(MAX_BODY - 4)), 200, "nnn"),
        ("gzip", packed(&arguments(MAX_BODY - 3)), 413, "at most"),
        ("gzip", packed(&arguments(40 * MAX_BODY)), 413, "at most"),
        ("gzip", short[..short.len() - 3].to_vec(), 400, "invalid gzip"),
        ("gzip", arguments(20), 400, "invalid gzip"),
        ("gzip, gzip", packed(&short), 415, "content-encoding"),
        ("zstd", short, 415, "content-encoding"),
    ] {
        assert!(body.len() < MAX_BODY);
        let response = post(&app, "echo", ("content-encoding", encoding), body).await;
        let found = response.status().as_u16();
        let body = to_bytes(response.into_body(), MAX_BODY).await.unwrap();
        let body = std::str::from_utf8(&body).unwrap();
        assert!(found == status && body.contains(text), "{encoding} {status}: {found} {body:.200}");
    }
}
