//! Spans, traces and metrics of published events.

use metrics::set_default_local_recorder;
use nebula::event;
use nebula::prelude::*;
use nebula::pubsub::Received;
use serde::{Deserialize, Serialize};

use crate::observability::node_metrics::TestRecorder;
use crate::observability::span_recorder::{Spans, ids};
use crate::services::fixture::Site;

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct OrderPlaced {
    id: u64,
}

/// Publishes an event inside a handler.
#[service(global)]
trait Shop {
    #[api]
    async fn order(&self, id: u64);
}

struct Publishing(Node);

impl Shop for Publishing {
    async fn order(&self, id: u64) {
        self.0.publish(OrderPlaced { id }).await.unwrap();
    }
}

const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

#[tokio::test(start_paused = true)]
async fn event_continues_the_trace_of_the_handler_that_publishes_it() {
    test_support::isolate!();
    let mut site = Site::new();
    let (shop, other) = (site.node("shop").await, site.node("other").await);
    shop.serve(Publishing(shop.clone())).await.unwrap();
    let mut orders = other.subscribe::<OrderPlaced>().await.unwrap();
    let (sender, mut worked) = tokio::sync::mpsc::unbounded_channel();
    let work = move |order: Received<OrderPlaced>| {
        let _ = sender.send(Received::trace(&order));
        std::future::ready(())
    };
    other.subscribe::<OrderPlaced>().group("billing").each(work).await.unwrap();
    shop.publish(OrderPlaced { id: 0 }).at_least(1).await.unwrap();
    assert_eq!(Received::trace(&orders.next().await.unwrap().unwrap()), None);
    assert_eq!(worked.recv().await.unwrap(), None);

    let client = ShopClient::new(&other);
    client.order(1).header("traceparent", TRACEPARENT).await.unwrap();
    let expected = TRACEPARENT.parse::<nebula::call::TraceContext>().unwrap().trace_id();
    let order = orders.next().await.unwrap().unwrap();
    assert_eq!(Received::trace(&order).unwrap().trace_id(), expected);
    assert_eq!(worked.recv().await.unwrap().unwrap().trace_id(), expected);

    let spans = Spans::default();
    let guard = spans.listen();
    shop.publish(OrderPlaced { id: 2 }).await.unwrap();
    drop(guard);
    let shown = spans.take();
    let published = shown.iter().find(|span| span.name == "nebula.publish").unwrap();
    let fields = ["event", "nodes", "groups", "dropped", "outcome"].map(|one| published.get(one));
    assert_eq!(fields, ["OrderPlaced", "1", "1", "0", "ok"]);
    let trace = Received::trace(&orders.next().await.unwrap().unwrap()).unwrap();
    assert_eq!(
        ids(published),
        [&*trace.trace_hex().to_string(), &trace.span_hex().to_string(), ""]
    );
}

#[tokio::test(start_paused = true)]
async fn events_are_counted_where_they_are_published_received_and_missed() {
    let recorder = TestRecorder::default();
    let _guard = set_default_local_recorder(&recorder);
    let mut site = Site::new();
    let (shop, other) = (site.node("shop").await, site.node("other").await);
    let _slow = other.subscribe::<OrderPlaced>().buffer(3).await.unwrap();
    shop.publish(OrderPlaced { id: 0 }).at_least(1).await.unwrap();
    for id in 1..10 {
        shop.publish(OrderPlaced { id }).acknowledged().await.unwrap();
    }
    let labels = |node: &str| format!(",node={node},event=OrderPlaced");
    let count = |name: &str, node: &str| recorder.get(&format!("{name}{}", labels(node)));
    assert_eq!(count("nebula_events_published_total", "shop"), 10.0);
    assert_eq!(count("nebula_events_received_total", "other"), 10.0);
    let missed = format!("nebula_events_missed_total{},reason=slow_subscriber", labels("other"));
    assert_eq!(recorder.get(&missed), 7.0);
    recorder.assert_names_are_documented();
}
