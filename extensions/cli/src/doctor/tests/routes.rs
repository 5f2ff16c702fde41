//! The record of a gateway's route has the request's outcome, even if the client gets a 200.

use axum::body::Body;
use axum::http::Request;
use nebula::Headers;
use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula_gateway::Gateway;
use serde_json::json;
use tower_service::Service as _;

use super::quorums::snapshot_after;
use crate::rows::work_rows;
use crate::survey::reports;

#[service(global)]
trait Mail {
    #[api]
    async fn send(&self, copies: u8) -> Result<(), Status>;
}

struct Broken;

impl Mail for Broken {
    async fn send(&self, _: u8) -> Result<(), Status> {
        Err(Status::internal_error("the relay is down"))
    }
}

#[tokio::test(start_paused = true)]
async fn failed_tools_and_event_streams_are_no_successes() {
    let mut cluster = Cluster::new(1);
    cluster.node("mail").serve(Broken).start().await;
    let gateway = cluster.node("gateway").start().await;
    let operator = cluster.node("operator").start().await;
    cluster.settle().await;
    let post = |path: &str, body: serde_json::Value| {
        let request = Request::post(path).header("content-type", "application/json");
        request.body(Body::from(body.to_string())).unwrap()
    };

    let mut calls = Gateway::new(&gateway).expose("Mail", ["send"]);
    calls = calls.expose_tools("Mail", ["send"]);
    let mut calls = calls.router();
    for name in ["Mail_send", "Mail_typo"] {
        let params = json!({ "name": name, "arguments": { "copies": 1 } });
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
        assert_eq!(calls.call(post("/mcp", body)).await.unwrap().status(), 200);
    }
    assert_eq!(calls.call(post("/Mail/send", json!(["many"]))).await.unwrap().status(), 400);

    let identify = |_| async { Err::<Headers, _>(Status::internal_error("no session store")) };
    let mut events = Gateway::new(&gateway).expose_public_events("Sent").caller(identify).router();
    let request = Request::get("/events/Sent").header("accept", "text/event-stream");
    assert_eq!(events.call(request.body(Body::empty()).unwrap()).await.unwrap().status(), 200);

    let snapshot = snapshot_after(6, &operator).await;
    let rows = work_rows(&reports(&snapshot.responses));
    let causes = |name: &str| json!(rows.iter().find(|it| it.name == name).unwrap().causes);
    assert_eq!(causes("POST /mcp"), json!({ "internal": 1, "client_error": 1 }));
    assert_eq!(causes("GET /events/Sent"), json!({ "internal": 1 }));
    // Invalid JSON is the client's mistake, unlike typed arguments that cannot be decoded.
    assert_eq!(causes("Mail.send"), json!({ "internal": 1, "client_error": 1 }));
}
