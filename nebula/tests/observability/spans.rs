//! Client and server spans of a call.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, Stream};
use nebula::Status;
use nebula::nodes::NodeId;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};

use crate::observability::span_recorder::{
    EXPLICIT_TRACEPARENT, InnerClient, InnerHandler, OuterClient, RecordedSpan, Spans, ids, pass_on,
};
use crate::services::fixture::Site;

/// REQ-12, TR-08: the spans of the caller and the server are linked by their ids, for local and
/// remote calls. Nested calls are their children.
#[tokio::test(start_paused = true)]
async fn spans_of_caller_and_server_are_linked() {
    test_support::isolate!();
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    first.serve::<InnerClient>(InnerHandler).await.unwrap();
    pass_on(&second, InnerClient::new(&second)).await;
    let spans = Spans::default();
    for (caller, remote) in [(&second, false), (&first, true)] {
        let client = OuterClient::new(caller);
        client.pass().await.unwrap();
        let guard = spans.listen();
        client.pass().await.unwrap();
        drop(guard);
        let shown = spans.take();
        let names: Vec<_> = shown.iter().map(|span| (span.name, span.get("method"))).collect();
        let (call, serve) = ("nebula.call", "nebula.serve");
        assert_eq!(names[..2], [(call, "pass"), (serve, "pass")]);
        assert_eq!(names[2..], [(call, "seen"), (serve, "seen")].repeat(4));
        assert!(shown.iter().all(|span| span.closed), "{shown:#?}");
        let (calling, serving) = (&shown[0], &shown[1]);
        assert_eq!(calling.get("service"), "Outer");
        for span in [calling, serving] {
            let fields = ["rpc.system", "rpc.service", "rpc.method", "otel.status_code"];
            assert_eq!(fields.map(|field| span.get(field)), ["nebula", "Outer", "pass", ""]);
        }
        assert_eq!((calling.get("kind"), calling.get("node")), ("one", "second"));
        assert_eq!((calling.get("outcome"), calling.get("attempts")), ("ok", "1"));
        assert_eq!((serving.get("outcome"), serving.get("caller")), ("replied", caller.name()));
        let ([trace, span, above], [same, below, parent]) = (ids(calling), ids(serving));
        assert_eq!((above, same, parent), ("", trace, span));
        assert_eq!((trace.len(), span.len(), below.len()), (32, 16, 16));
        assert_ne!(span, below);
        // Within one process the spans are also nested.
        assert_eq!(serving.around, (!remote).then_some(0));
        for (at, pair) in shown[2..].chunks(2).enumerate() {
            let ([trace_in, span, above], [same, _, parent]) = (ids(&pair[0]), ids(&pair[1]));
            assert_eq!((same, parent), (trace_in, span));
            match at {
                3 => assert_eq!(
                    (trace_in, span),
                    (&EXPLICIT_TRACEPARENT[3..35], &EXPLICIT_TRACEPARENT[36..52])
                ),
                _ => assert_eq!((trace_in, above), (trace, below)),
            }
        }
    }
}

/// REQ-12: a span records the outcome of its call, even if the caller has dropped the call.
#[tokio::test(start_paused = true)]
async fn span_contains_the_outcome_of_its_call() {
    test_support::isolate!();
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    first.serve::<InnerClient>(InnerHandler).await.unwrap();
    let spans = Spans::default();
    for caller in [&second, &first] {
        let client = InnerClient::new(caller);
        client.seen().await.unwrap();
        let _guard = spans.listen();
        let outcomes = async || {
            // A cancellation needs some time to reach another node.
            tokio::time::sleep(Duration::from_millis(100)).await;
            let shown = spans.take();
            for span in &shown {
                // The server's span fails with that of the caller.
                let has_failed = ["panicked", "deadline"].contains(&shown[0].get("outcome"));
                assert_eq!(span.get("otel.status_code") == "error", has_failed, "{span:?}");
            }
            shown.iter().map(|span| span.get("outcome").to_owned()).collect::<Vec<_>>()
        };
        client.panics().await.unwrap_err();
        assert_eq!(outcomes().await, ["panicked", "panicked"]);
        client.waits().timeout(Duration::from_millis(10)).await.unwrap_err();
        assert_eq!(outcomes().await, ["deadline", "cancelled"]);
        let waits = client.waits();
        tokio::time::timeout(Duration::from_millis(10), waits.into_future()).await.unwrap_err();
        assert_eq!(outcomes().await, ["dropped", "cancelled"]);
        client.seen().timeout(Duration::ZERO).await.unwrap_err();
        assert_eq!(outcomes().await, ["deadline"]);
    }
}

#[service(global)]
trait Faulty {
    #[api]
    async fn fail(&self, http: u16) -> Result<(), Status>;
    #[api]
    async fn items(&self, http: u16) -> impl Stream<Item = Result<(), Status>>;
}

struct Failing;

impl Faulty for Failing {
    async fn fail(&self, http: u16) -> Result<(), Status> {
        Err(Status::new("code", http, "the database is down"))
    }

    async fn items(&self, http: u16) -> impl Stream<Item = Result<(), Status>> {
        stream::iter([Ok(()), self.fail(http).await])
    }
}

#[tokio::test(start_paused = true)]
async fn status_of_a_server_span_is_the_outcome_in_the_work_log() {
    test_support::isolate!();
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    first.serve::<FaultyClient>(Failing).await.unwrap();
    let spans = Spans::default();
    for caller in [&second, &first] {
        let client = FaultyClient::new(caller);
        client.fail(404).await.unwrap_err();
        let _guard = spans.listen();
        let cases = [
            (500, ["error", "internal", "internal"]),
            (404, ["", "", "not_found"]),
            (400, ["", "", "client_error"]),
            (503, ["error", "unavailable", "unavailable"]),
        ];
        // The work log estimates the outcomes of frequent errors, but each span needs its own.
        for (http, expected) in cases.repeat(50) {
            client.fail(http).await.unwrap_err();
            assert_eq!(client.items(http).await.unwrap().count().await, 2);
            let served =
                Vec::from_iter(spans.take().into_iter().filter(|it| it.name == "nebula.serve"));
            assert_eq!(served.len(), 2);
            for span in served {
                let fields = ["otel.status_code", "error.type", "rpc.response.status_code"];
                assert_eq!(fields.map(|field| span.get(field)), expected, "{span:?}");
                let description = span.get("otel.status_description");
                assert_eq!(description.contains("the database is down"), http >= 500);
            }
        }
    }
}

/// REQ-12: a fan-out is one span, with a child server span for each node.
#[tokio::test(start_paused = true)]
async fn fan_out_is_one_client_span_with_a_server_span_for_each_node() {
    test_support::isolate!();
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    for node in [&first, &second] {
        node.serve::<InnerClient>(InnerHandler).await.unwrap();
    }
    crate::services::fixture::until("both providers are discovered", || {
        let known = first.nodes();
        known.iter().filter(|node| node.services().any(|name| name == "Inner")).count() == 2
    })
    .await;
    let (client, spans) = (InnerClient::new(&first), Spans::default());
    let _guard = spans.listen();
    let _ = client.seen().all().await.unwrap();
    let shown = spans.take();
    assert_eq!(shown.len(), 3, "{shown:#?}");
    assert_eq!((shown[0].get("kind"), shown[0].get("attempts")), ("all", "2"));
    let mut asked: Vec<_> = shown[0].get("node").split(' ').collect();
    asked.sort_unstable();
    assert_eq!(asked, ["first", "second"]);
    for serving in &shown[1..] {
        let ([trace, span, _], [same, _, parent]) = (ids(&shown[0]), ids(serving));
        assert_eq!((same, parent), (trace, span));
    }
    client.seen().first().await.unwrap();
    assert_eq!(spans.take()[0].get("kind"), "first");
    client.seen().quorum(at_least(2)).await.unwrap();
    assert_eq!(spans.take()[0].get("kind"), "quorum");
}

/// REQ-12: the span of a cast lasts until the call has completed in the background.
#[tokio::test(start_paused = true)]
async fn cast_has_one_client_span_with_its_outcome() {
    test_support::isolate!();
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    first.serve::<InnerClient>(InnerHandler).await.unwrap();
    let spans = Spans::default();
    for caller in [&first, &second] {
        let client = InnerClient::new(caller);
        client.seen().await.unwrap();
        let _guard = spans.listen();
        let shown = async || {
            tokio::time::sleep(Duration::from_millis(100)).await;
            spans.take()
        };
        let said = |span: &RecordedSpan| {
            ["kind", "node", "attempts", "outcome"].map(|field| span.get(field).to_owned())
        };
        client.seen().cast().await.unwrap();
        let seen = shown().await;
        assert_eq!(said(&seen[0]), ["cast", "first", "1", "ok"]);
        assert_eq!(ids(&seen[1])[2], ids(&seen[0])[1]);
        client.waits().timeout(Duration::from_millis(10)).cast().await.unwrap();
        let late = shown().await;
        assert_eq!(said(&late[0]), ["cast", "first", "1", "deadline"]);
        let nobody = NodeId::from_bytes([7; 32]);
        client.seen().to(nobody).cast().await.unwrap_err();
        assert_eq!(said(&shown().await[0]), ["cast", "", "0", "no_provider"]);
    }
}

/// Three replicas of `Inner`, and a client on a fourth node.
async fn replicas(cluster: &mut Cluster) -> (Vec<TestNode>, InnerClient) {
    let mut replicas = Vec::new();
    for name in ["db-1", "db-2", "db-3"] {
        let node = cluster.node(name).with(|it| it.replicas(3));
        replicas.push(node.serve_with::<InnerClient, _>(|_| InnerHandler).start().await);
    }
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    (replicas, InnerClient::new(&web))
}

/// The outcome, the nodes that answered, those that failed, and the reason of the only call.
fn only_call(spans: &Spans) -> [String; 4] {
    let mut calls = spans.take();
    calls.retain(|span| span.name == "nebula.call" && span.get("service") == "Inner");
    let [call] = &calls[..] else { panic!("{calls:#?}") };
    let sorted = |field| {
        let mut names = Vec::from_iter(call.get(field).split(' '));
        names.sort_unstable();
        names.join(" ")
    };
    let reason = call.get("otel.status_description");
    [call.get("outcome").into(), sorted("node"), sorted("failed_nodes"), reason.into()]
}

#[tokio::test(start_paused = true)]
async fn span_of_a_failover_names_the_node_that_answered() {
    test_support::isolate!();
    let mut cluster = Cluster::new(1);
    let (replicas, client) = replicas(&mut cluster).await;
    let spans = Spans::default();
    let _guard = spans.listen();
    cluster.pause(&replicas[0]);

    let call = client.seen().pick(|nodes| nodes.by_name("db-1").or(nodes.by_name("db-2")));
    call.await.unwrap();
    assert_eq!(only_call(&spans), ["ok", "db-2", "db-1", ""]);

    client.panics().to("db-3").await.unwrap_err();
    assert_eq!(only_call(&spans)[..3], ["panicked", "db-3", "db-3"]);
}

#[tokio::test(start_paused = true)]
async fn span_of_a_multicast_has_its_missing_members_and_its_reason() {
    test_support::isolate!();
    let mut cluster = Cluster::new(1);
    let (replicas, client) = replicas(&mut cluster).await;
    cluster.settle().await;
    cluster.kill(&replicas[2]);
    tokio::time::sleep(Duration::from_secs(40)).await;
    let spans = Spans::default();
    let _guard = spans.listen();
    let assert_call = |expected: [&str; 3], reason: &str| {
        let call = only_call(&spans);
        assert!(call[..3] == expected && call[3].contains(reason), "{call:?}");
    };

    let partial = ["partial", "db-1 db-2", "db-3"];
    assert!(!client.seen().all().await.unwrap().is_complete());
    assert_call(partial, "2 of 3 nodes replied");
    client.seen().all().stream().count().await;
    assert_call(partial, "2 of 3 nodes replied");
    client.seen().all().rolling(1).await.unwrap_err();
    assert_call(["failed", "", "db-3"], "members are missing");

    client.seen().quorum(majority()).await.unwrap();
    assert_call(["ok", "db-1 db-2", "db-3"], "");
    client.panics().first().await.unwrap_err();
    assert_call(["failed", "", "db-1 db-2 db-3"], "panicked: it does");

    cluster.kill(&replicas[1]);
    tokio::time::sleep(Duration::from_secs(40)).await;
    client.seen().quorum(majority()).await.unwrap_err();
    assert_call(["failed", "", "db-2 db-3"], "db-2");
}
