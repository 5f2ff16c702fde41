//! A node that takes longer to derive its schemas than a call waits for them.

use std::sync::OnceLock;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use nebula::prelude::*;
use nebula::stream;
use nebula::testing::Cluster;
use nebula_gateway::Gateway;
use serde::{Deserialize, Deserializer, Serialize};
use tower::ServiceExt as _;

static MAY_FINISH: OnceLock<()> = OnceLock::new();

#[derive(Deserialize, Serialize)]
struct Tick {
    #[serde(deserialize_with = "block_schema_derivation")]
    second: u8,
}

fn block_schema_derivation<'de, D: Deserializer<'de>>(from: D) -> Result<u8, D::Error> {
    if std::any::type_name::<D>().contains("SampleReader") {
        MAY_FINISH.wait();
    }
    u8::deserialize(from)
}

#[service(global)]
trait Clock {
    #[api]
    async fn ticks(&self) -> impl Stream<Item = Tick>;
}

struct Tower;

impl Clock for Tower {
    async fn ticks(&self) -> impl Stream<Item = Tick> {
        stream::iter([Tick { second: 7 }])
    }
}

#[tokio::test(start_paused = true)]
async fn stream_document_and_tools_wait_when_schemas_take_some_seconds() {
    let mut cluster = Cluster::new(7);
    let server = cluster.node("server").serve(Tower).start().await;
    let gateway = Gateway::new(&server).expose("Clock", ["ticks"]);
    let app = gateway.expose_tools("Clock", ["ticks"]).router();
    let ask = async |request: axum::http::request::Builder, body: &'static str| {
        let request = request.header("content-type", "application/json").body(Body::from(body));
        let response = app.clone().oneshot(request.unwrap()).await.unwrap();
        String::from_utf8(to_bytes(response.into_body(), 1 << 20).await.unwrap().into()).unwrap()
    };
    let list = r#"{"jsonrpc": "2.0", "id": 1, "method": "tools/list"}"#;
    let finish = async {
        // The paused clock does not auto-advance while a blocking task runs.
        for _ in 0..50 {
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        MAY_FINISH.set(()).unwrap();
    };
    let (items, document, tools, ()) = tokio::join!(
        ask(Request::post("/Clock/ticks"), "[]"),
        ask(Request::get("/openapi.json"), ""),
        ask(Request::post("/mcp"), list),
        finish,
    );
    assert_eq!(items, "{\"second\":7}\n");
    assert!(document.contains("\"second\""), "{document}");
    assert!(tools.contains("\"second\""), "{tools}");
}
