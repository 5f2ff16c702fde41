//! The propagation of trace headers.

use nebula::nodes::NodeId;

use crate::observability::span_recorder::{
    EXPLICIT_TRACEPARENT, InnerClient, InnerHandler, OuterClient, pass_on, read,
};
use crate::services::fixture::Site;

const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// Starts two nodes. The second node serves `Outer`. `Inner` runs on the second node too if `both`
/// is set, and on the first node otherwise.
async fn site(both: bool) -> (Site, nebula::Node, nebula::Node) {
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    let inner = if both { &second } else { &first };
    inner.serve::<InnerClient>(InnerHandler).await.unwrap();
    pass_on(&second, InnerClient::new(&second)).await;
    (site, first, second)
}

/// REQ-12, TR-08: calls inside a handler continue its trace automatically, whether they are local
/// or remote, and whether they are made in the handler's first poll, in a later poll, or from a
/// spawned task.
#[tokio::test(start_paused = true)]
async fn nested_calls_continue_the_trace() {
    for both in [true, false] {
        let (_site, first, second) = site(both).await;
        for caller in [&first, &second] {
            let client = OuterClient::new(caller);
            let call =
                client.pass().header("traceparent", TRACEPARENT).header("tracestate", "a=1,b=2");
            let (seen, said) = call.await.unwrap();
            let outer = read(&Some(TRACEPARENT.into())).unwrap();
            assert_eq!(read(&said), Some(outer));
            let mut spans = vec![outer.span_id()];
            for (parent, state) in &seen[..3] {
                let parent = read(parent).unwrap();
                assert_eq!(parent.trace_id(), outer.trace_id());
                assert!(parent.is_sampled());
                spans.push(parent.span_id());
                assert_eq!(state.as_deref(), Some("a=1,b=2"));
            }
            spans.sort();
            spans.dedup();
            assert_eq!(spans.len(), 4, "each call has its own span");
            assert_eq!(
                seen[3],
                (Some(EXPLICIT_TRACEPARENT.into()), None),
                "an explicit header takes precedence"
            );
        }
    }
}

/// TR-08: a call without a trace does not start one, and an invalid trace is not continued.
#[tokio::test(start_paused = true)]
async fn call_without_a_valid_trace_header_does_not_start_a_trace() {
    let (_site, first, second) = site(false).await;
    for caller in [&first, &second] {
        let client = OuterClient::new(caller);
        let wrong = TRACEPARENT.replacen("00-", "ff-", 1);
        for call in [client.pass(), client.pass().header("traceparent", wrong)] {
            let (seen, said) = call.await.unwrap();
            assert_eq!(said, None);
            assert!(seen[..3].iter().all(|seen| *seen == (None, None)), "{seen:?}");
        }
        // A `tracestate` without a `traceparent` is ignored.
        let (seen, _) = client.pass().header("tracestate", "a=1").await.unwrap();
        assert_eq!(seen[0], (None, None));
    }
}

/// REQ-12: all nodes of a fan-out continue the same span, and so does a retry.
#[tokio::test(start_paused = true)]
async fn all_nodes_of_a_fan_out_receive_the_trace() {
    let (_site, first, second) = site(false).await;
    second.serve::<InnerClient>(InnerHandler).await.unwrap();
    let client = InnerClient::new(&first);
    crate::services::fixture::until("both providers are discovered", || {
        let known = first.nodes();
        known.iter().filter(|node| node.services().any(|name| name == "Inner")).count() == 2
    })
    .await;
    let replies = client.seen().header("traceparent", TRACEPARENT).all().await.unwrap();
    let told: Vec<_> = replies.ok().map(|(parent, _)| parent.clone()).collect();
    assert_eq!(told, [Some(TRACEPARENT.to_owned()), Some(TRACEPARENT.to_owned())]);
    let gone = client.seen().to(NodeId::from_bytes([7; 32]));
    gone.header("traceparent", TRACEPARENT).await.unwrap_err();
}
