//! The new options of the gateway and its probes.

use futures_util::StreamExt as _;
use nebula::testing::run;
use nebula_gateway::{Gateway, probes};
use released_bc74c0e6::{PATIENCE, Shelf, price};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::fixture::{get, post, text};

#[test]
fn error_without_a_status_is_redacted_on_request() {
    run(1, async |mut cluster| {
        let node = cluster.node("db").tag("db").serve(Shelf(7)).start().await;
        let gateway = || Gateway::new(&node).expose("Stock", ["reorder"]);
        for (gateway, status) in [(gateway(), 422), (gateway().redact_errors(true), 500)] {
            let response = post(gateway.router(), "/Stock/reorder", "{}").await;
            assert_eq!(response.status(), status);
            assert_eq!(text(response).await.contains("no supplier"), status == 422);
        }
    });
}

#[test]
fn multiplexed_stream_names_the_type_of_each_event() {
    run(1, async |mut cluster| {
        let node = cluster.node("db").start().await;
        node.publish(price("coffee", 300)).await.unwrap();
        node.publish(price("tea", 250)).await.unwrap();
        let router =
            Gateway::new(&node).expose_public_events("Price").multiplex_events(true).router();
        assert_eq!(get(router.clone(), "/events?Price&Sold", "*/*").await.status(), 403);

        let response = get(router, "/events?Price=tea", "text/event-stream").await;
        let mut chunks = response.into_body().into_data_stream();
        let event: Value = loop {
            let chunk = timeout(PATIENCE, chunks.next()).await.unwrap().unwrap().unwrap();
            let mut lines = str::from_utf8(&chunk).unwrap().lines();
            if let Some(data) = lines.find_map(|line| line.strip_prefix("data:")) {
                break serde_json::from_str(data).unwrap();
            }
        };
        assert_eq!(event["type"], "Price");
        assert_eq!(event["event"], json!({ "product": "tea", "cents": 250 }));
    });
}

#[test]
fn mcp_session_has_an_id_on_request() {
    run(1, async |mut cluster| {
        let node = cluster.node("db").tag("db").serve(Shelf(7)).start().await;
        let gateway = || Gateway::new(&node).expose_tools("Stock", ["count"]);
        let initialize = r#"{"jsonrpc": "2.0", "id": 1, "method": "initialize",
            "params": {"protocolVersion": "2025-06-18"}}"#;
        for (gateway, has_id) in [(gateway(), false), (gateway().mcp_sessions(true), true)] {
            let response = post(gateway.router(), "/mcp", initialize).await;
            assert_eq!(response.status(), 200);
            assert_eq!(response.headers().contains_key("mcp-session-id"), has_id);
        }
    });
}

#[test]
fn readiness_can_require_members() {
    run(1, async |mut cluster| {
        let node = cluster.node("db").start().await;
        cluster.node("web").start().await;
        cluster.settle().await;
        for (members, status) in [("2", 200), ("3", 503), ("many", 400)] {
            let path = format!("/ready?min_members={members}");
            assert_eq!(get(probes(&node), &path, "*/*").await.status(), status);
        }
    });
}
