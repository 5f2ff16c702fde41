//! A client can tell a complete stream from a truncated one.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, Version};
use futures_util::StreamExt as _;
use nebula::testing::{Cluster, TestRealm};
use nebula_gateway::{Gateway, serve};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tower::ServiceExt as _;

use super::{Recorder, exchange, post};

/// A response: its status, the body received, whether it ended cleanly, and the seconds until the
/// status and until the end.
#[derive(Debug, PartialEq)]
struct ObservedResponse {
    status: u16,
    body: String,
    is_whole: bool,
    seconds: (u64, u64),
}

async fn play(
    app: &axum::Router,
    script: &str,
    version: Version,
    asks_end: bool,
) -> ObservedResponse {
    let request = Request::post("/Player/play").header("content-type", "application/json");
    let request = if asks_end { request.header("nebula-end", "line") } else { request };
    let request = request.version(version).body(Body::from(json!([script]).to_string())).unwrap();
    let began = Instant::now();
    let response = app.clone().oneshot(request).await.unwrap();
    let (status, first) = (response.status().as_u16(), began.elapsed().as_secs());
    let (mut body, mut is_whole) = (String::new(), true);
    let mut parts = response.into_body().into_data_stream();
    while let Some(part) = parts.next().await {
        match part {
            Ok(part) => body.push_str(std::str::from_utf8(&part).unwrap()),
            Err(_) => is_whole = false,
        }
    }
    ObservedResponse { status, body, is_whole, seconds: (first, began.elapsed().as_secs()) }
}

#[tokio::test(start_paused = true)]
async fn response_says_how_its_stream_has_ended() {
    let mut cluster = Cluster::new(7);
    let node = cluster.node("server").serve(Recorder).start().await;
    let app = Gateway::new(&node).expose("Player", ["play"]).router();
    for (script, status, body, is_whole, seconds) in [
        ("", 200, "", true, (0, 0)),
        ("12", 200, "1\n2\n", true, (0, 0)),
        ("e", 422, "", true, (0, 0)),
        ("x", 500, "", true, (0, 0)),
        ("1e2", 200, "1\n", false, (0, 0)),
        ("123x", 200, "1\n2\n3\n", false, (0, 0)),
        // The status is sent within a second, and an idle stream sends spaces.
        ("p1", 200, " 1\n", true, (1, 20)),
        ("1ppp2", 200, "1\n   2\n", true, (0, 60)),
        ("pe", 200, " ", false, (1, 20)),
    ] {
        let mut seen = play(&app, script, Version::HTTP_11, false).await;
        if status != 200 {
            let error: Value = serde_json::from_str(&seen.body).unwrap();
            assert_eq!(error["http"], status, "{script}");
            seen.body.clear();
        }
        let expected = ObservedResponse { status, body: body.to_owned(), is_whole, seconds };
        assert_eq!(seen, expected, "{script}");

        let seen = play(&app, script, Version::HTTP_11, true).await;
        let last = seen.body.lines().last().unwrap_or_default();
        let last: Value = serde_json::from_str(last).unwrap();
        match (status, is_whole) {
            (200, true) => assert_eq!(last, json!({ "complete": true }), "{script}"),
            (200, false) => {
                assert_eq!((&last["complete"], seen.is_whole), (&json!(false), true), "{script}");
                let http = if script.contains('e') { 422 } else { 500 };
                assert_eq!(
                    (&last["error"]["http"], &last["executed"]),
                    (&json!(http), &json!("yes"))
                );
            }
            _ => assert_eq!((seen.status, &last["http"]), (status, &json!(status)), "{script}"),
        }
    }
    // In HTTP/1.0, closing the connection marks the end of the response. `axum::serve` cannot reset
    // the connection, so a failed response stays open until the client times out.
    let seen = play(&app, "12e", Version::HTTP_10, false).await;
    assert_eq!((seen.body.as_str(), seen.is_whole, seen.seconds), ("1\n2\n", false, (0, 300)));
    assert!(play(&app, "12", Version::HTTP_10, false).await.is_whole);
}

#[tokio::test]
async fn failed_stream_is_aborted_for_each_http_version() {
    let realm = TestRealm::new();
    let node = realm.node("server").serve(Recorder).start().await.unwrap();
    let app = Gateway::new(&node).expose("Player", ["play"]).router();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let server = tokio::spawn(serve(listener, app, async { drop(stopped.await) }).into_future());
    for (script, items) in [("123", "123"), ("123e", "123"), ("1x", "1"), ("12e3", "12"), ("", "")]
    {
        let is_whole = !script.contains(['e', 'x']);
        let body = json!([script]).to_string();
        let (response, ended) = exchange(at, &post("/Player/play", "1.0", &body)).await;
        let lines: String = items.chars().map(|item| format!("{item}\n")).collect();
        assert!(response.starts_with("HTTP/1.0 200"), "{script}: {response}");
        assert!(response.ends_with(&format!("\r\n\r\n{lines}")), "{script}: {response}");
        assert_eq!(ended, is_whole, "{script}: {response}");

        let request =
            post("/Player/play", "1.1", &body).replace("host:", "connection: close\r\nhost:");
        let (response, _) = exchange(at, &request).await;
        assert_eq!(response.matches("\r\n2\r\n").count(), items.len(), "{script}: {response}");
        assert_eq!(response.ends_with("\r\n0\r\n\r\n"), is_whole, "{script}: {response}");
    }
    drop(stop);
    tokio::time::timeout(Duration::from_secs(60), server).await.unwrap().unwrap();
    node.shutdown().await.unwrap();
}
