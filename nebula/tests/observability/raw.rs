//! Traces, spans and metrics of calls by name.

use std::assert_matches;

use nebula::Node;
use nebula::call::{Executed, TraceContext};
use nebula::prelude::*;
use serde_json::{Value, json};

use crate::observability::node_metrics::TestRecorder;
use crate::observability::span_recorder::{
    EXPLICIT_TRACEPARENT, InnerClient, InnerHandler, Spans, ids, read,
};
use crate::services::fixture::{Site, until};

const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// Calls `Inner` by name, without headers and with its own trace header.
#[service(global)]
trait Tool {
    #[api]
    async fn ask(&self) -> Vec<(Option<String>, Option<String>)>;
}

struct RawCaller(Node);

impl Tool for RawCaller {
    async fn ask(&self) -> Vec<(Option<String>, Option<String>)> {
        let call = || self.0.call_raw("Inner", "seen", json!([]));
        let seen = [
            call().await.unwrap(),
            call().header("traceparent", EXPLICIT_TRACEPARENT).await.unwrap(),
        ];
        seen.into_iter().map(|seen| serde_json::from_value(seen).unwrap()).collect()
    }
}

/// Starts a node that serves `Inner` and a client node, and waits until the client has discovered
/// the service.
async fn pair(site: &mut Site) -> (Node, Node) {
    let (first, second) = (site.node("first").await, site.node("second").await);
    first.serve::<InnerClient>(InnerHandler).await.unwrap();
    until("the service is discovered", || {
        second.nodes().iter().any(|node| node.services().any(|name| name == "Inner"))
    })
    .await;
    (first, second)
}

/// REQ-12, TR-08: a call by name continues the trace of its handler, for local and remote calls. An
/// explicit trace header on the call takes precedence.
#[tokio::test(start_paused = true)]
async fn call_by_name_continues_the_trace_of_its_handler() {
    let mut site = Site::new();
    let (first, second) = pair(&mut site).await;
    for node in [&first, &second] {
        let tool = ToolClient::local(RawCaller(node.clone()));
        let call = tool.ask().header("traceparent", TRACEPARENT).header("tracestate", "a=1");
        let seen = call.await.unwrap();
        let (outer, (parent, state)) = (read(&Some(TRACEPARENT.into())).unwrap(), &seen[0]);
        let parent = read(parent).unwrap();
        assert_eq!(parent.trace_id(), outer.trace_id());
        assert_ne!(parent.span_id(), outer.span_id());
        assert_eq!(state.as_deref(), Some("a=1"));
        assert_eq!(seen[1], (Some(EXPLICIT_TRACEPARENT.into()), None));
        assert_eq!(tool.ask().await.unwrap()[0], (None, None));
    }
}

/// The trace of a client outside the cluster is propagated. If spans are enabled, the call gets its
/// own span.
#[tokio::test(start_paused = true)]
async fn call_of_a_gateway_is_below_the_span_of_its_client() {
    test_support::isolate!();
    let mut site = Site::new();
    let (first, second) = pair(&mut site).await;
    for node in [&first, &second] {
        for (client, parent) in [
            (TRACEPARENT, TRACEPARENT),
            (EXPLICIT_TRACEPARENT, EXPLICIT_TRACEPARENT),
            ("no trace", ""),
        ] {
            let call = || {
                let call = node.call_raw("Inner", "seen", json!([])).continue_trace();
                call.header("traceparent", client).header("tracestate", "a=1")
            };
            assert_eq!(call().await.unwrap(), json!([client, "a=1"]));
            let spans = Spans::default();
            let guard = spans.listen();
            let seen = call().await.unwrap();
            drop(guard);
            let shown = spans.take();
            let called = shown.iter().find(|span| span.name == "nebula.call").unwrap();
            let own: TraceContext = seen[0].as_str().unwrap().parse().unwrap();
            let parent: Option<TraceContext> = parent.parse().ok();
            let parent_id = parent.map(|parent| parent.span_hex().to_string()).unwrap_or_default();
            let expected = [&*own.trace_hex().to_string(), &own.span_hex().to_string(), &parent_id];
            assert_eq!(ids(called), expected, "{client}");
            assert!(parent.is_none_or(|parent| {
                parent.trace_id() == own.trace_id() && parent.span_id() != own.span_id()
            }));
            assert_eq!(seen[1], "a=1");
        }
    }
}

/// Invalid headers are rejected before anything is sent.
#[tokio::test(start_paused = true)]
async fn call_by_name_with_invalid_or_too_many_headers_is_rejected() {
    let mut site = Site::new();
    let (first, second) = pair(&mut site).await;
    for node in [&first, &second] {
        let call = || node.call_raw("Inner", "seen", json!([]));
        let full = (0..32).fold(call(), |call, n| call.header(format!("k{n}"), "v"));
        assert_eq!(full.await.unwrap(), json!([null, null]));
        let more = (0..33).fold(call(), |call, n| call.header(format!("k{n}"), "v"));
        for wrong in [more, call().header("No", "v")] {
            let error = wrong.await.unwrap_err();
            assert_matches!(error, CallError::Protocol(_));
            assert_eq!(error.executed(), Executed::No);
            assert!(error.to_string().contains("invalid header `"), "{error}");
        }
    }
}

/// REQ-12: a call by name is a span on both sides, with its outcome.
#[tokio::test(start_paused = true)]
async fn calls_by_name_create_spans() {
    test_support::isolate!();
    let mut site = Site::new();
    let (first, second) = pair(&mut site).await;
    let spans = Spans::default();
    for node in [&first, &second] {
        let call = async |method: &str| node.call_raw("Inner", method, json!([])).await;
        call("seen").await.unwrap();
        let _guard = spans.listen();
        let seen: Value = call("seen").await.unwrap();
        let shown = spans.take();
        let names: Vec<_> = shown.iter().map(|span| (span.name, span.get("method"))).collect();
        assert_eq!(names, [("nebula.call", "seen"), ("nebula.serve", "seen")]);
        let (calling, serving) = (&shown[0], &shown[1]);
        assert_eq!((calling.get("service"), calling.get("kind")), ("Inner", "raw"));
        assert_eq!((calling.get("node"), calling.get("attempts")), ("first", "1"));
        assert_eq!((calling.get("outcome"), serving.get("outcome")), ("ok", "replied"));
        assert_eq!(serving.get("caller"), node.name());
        let ([trace, span, _], [same, _, parent]) = (ids(calling), ids(serving));
        assert_eq!((same, parent), (trace, span));
        assert!(seen[0].as_str().unwrap().contains(span), "{seen}");
        call("panics").await.unwrap_err();
        let shown: Vec<_> =
            spans.take().iter().map(|span| span.get("outcome").to_owned()).collect();
        assert_eq!(shown, ["panicked", "panicked"]);
        call("nothing").await.unwrap_err();
        assert_eq!(spans.take()[0].get("outcome"), "no_provider");
    }
}

/// REQ-14: failed attempts are counted.
#[tokio::test(start_paused = true)]
async fn failed_attempts_of_calls_by_name_are_counted() {
    let recorder = TestRecorder::default();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let mut site = Site::new();
    let (_first, second) = pair(&mut site).await;
    second.call_raw("Inner", "panics", json!([])).await.unwrap_err();
    let failed = "nebula_attempts_failed_total,node=second,outcome=panicked";
    assert_eq!(recorder.get(failed), 1.0);
}
