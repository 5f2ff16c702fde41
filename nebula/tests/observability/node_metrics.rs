//! The metrics of a node.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit, set_default_local_recorder,
};
use nebula::Service;
use nebula::nodes::NodeInfo;
use nebula::plugin::{Hooks, Inbound, Plugin, Refusal};
use nebula::prelude::*;
use test_support::TestCa;

use crate::observability::span_recorder::{InnerClient, InnerHandler};
use crate::services::fixture::{Site, until};

/// All metrics that are registered on this thread.
#[derive(Default)]
pub(crate) struct TestRecorder {
    series: Mutex<BTreeMap<String, Arc<Series>>>,
    described: Mutex<Vec<String>>,
}

/// The values of one series, in order: a counter's running totals, or the recorded values.
#[derive(Default)]
struct Series(Mutex<Vec<f64>>);

impl TestRecorder {
    fn register(&self, key: &Key) -> Arc<Series> {
        let labels = key.labels().map(|label| format!(",{}={}", label.key(), label.value()));
        let name = labels.fold(key.name().to_owned(), |name, label| name + &label);
        Arc::clone(self.series.lock().unwrap().entry(name).or_default())
    }

    pub(crate) fn get(&self, name: &str) -> f64 {
        self.told(name).last().copied().unwrap_or(f64::NAN)
    }

    /// Returns all values of a series.
    pub(crate) fn told(&self, name: &str) -> Vec<f64> {
        let series = self.series.lock().unwrap().get(name).cloned();
        series.map(|series| series.0.lock().unwrap().clone()).unwrap_or_default()
    }

    /// Checks that each name has a description and is in the guide.
    pub(crate) fn assert_names_are_documented(&self) {
        let guide = include_str!("../../../docs/reference/metrics.md");
        for name in self.series.lock().unwrap().keys().map(|name| name.split(',').next().unwrap()) {
            assert!(guide.contains(&format!("`{name}`")), "{name}");
            assert!(self.described.lock().unwrap().iter().any(|known| known == name), "{name}");
        }
    }
}

impl Series {
    fn add(&self, by: f64) {
        let mut told = self.0.lock().unwrap();
        let last = told.last().copied().unwrap_or_default();
        told.push(last + by);
    }
}

impl CounterFn for Series {
    fn increment(&self, by: u64) {
        self.add(by as f64);
    }

    fn absolute(&self, to: u64) {
        self.set(to as f64);
    }
}

impl GaugeFn for Series {
    fn increment(&self, by: f64) {
        self.add(by);
    }

    fn decrement(&self, by: f64) {
        self.add(-by);
    }

    fn set(&self, to: f64) {
        self.0.lock().unwrap().push(to);
    }
}

impl HistogramFn for Series {
    fn record(&self, value: f64) {
        self.set(value);
    }
}

impl Recorder for TestRecorder {
    fn describe_counter(&self, key: KeyName, _: Option<Unit>, _: SharedString) {
        self.described.lock().unwrap().push(key.as_str().to_owned());
    }

    fn describe_gauge(&self, key: KeyName, _: Option<Unit>, _: SharedString) {
        self.described.lock().unwrap().push(key.as_str().to_owned());
    }

    fn describe_histogram(&self, key: KeyName, _: Option<Unit>, _: SharedString) {
        self.described.lock().unwrap().push(key.as_str().to_owned());
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.register(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.register(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.register(key))
    }
}

/// REQ-13: the metrics of a node are updated within a second, and each name has a description and
/// is in the guide.
#[tokio::test(start_paused = true)]
async fn node_metrics_are_updated_and_documented() {
    let recorder = TestRecorder::default();
    let _guard = set_default_local_recorder(&recorder);
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    first.serve::<InnerClient>(InnerHandler).await.unwrap();
    let client = InnerClient::new(&second);
    until("both nodes are discovered", || second.nodes().len() == 2).await;
    client.seen().await.unwrap();
    let within = client.clone();
    let waiting =
        tokio::spawn(async move { within.waits().timeout(Duration::from_secs(60)).await });
    client.panics().await.unwrap_err();
    let seconds = async || tokio::time::sleep(Duration::from_millis(2100)).await;
    seconds().await;
    assert_eq!(recorder.get("nebula_members,node=first"), 2.0);
    assert_eq!(recorder.get("nebula_connections,node=second"), 1.0);
    assert_eq!(recorder.get("nebula_calls_here,node=first,service=Inner"), 1.0);
    assert_eq!(recorder.get("nebula_calls_queued,node=first,service=Inner"), 0.0);
    assert!(recorder.get("nebula_gossip_bytes_total,node=first,kind=membership") > 0.0);
    assert!(recorder.get("nebula_gossip_messages_total,node=first,kind=directory") > 0.0);
    assert!(recorder.get("nebula_dials_total,node=second") > 0.0);
    let failed = "nebula_attempts_failed_total,node=second,outcome=panicked";
    assert_eq!(recorder.get(failed), 1.0);
    let here = "nebula_calls_here,node=first,service=Inner";
    let so_far = recorder.told(here).len();
    seconds().await;
    assert_eq!(recorder.told(here)[so_far..], [1.0, 1.0], "the gauge must not flap");
    waiting.abort();
    seconds().await;
    assert_eq!(recorder.get(here), 0.0);

    recorder.assert_names_are_documented();
}

/// REQ-13: the gauges of a stopped node or service are zero.
#[tokio::test(start_paused = true)]
async fn gauges_of_stopped_nodes_and_services_are_zero() {
    let recorder = TestRecorder::default();
    let _guard = set_default_local_recorder(&recorder);
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    let service = first.serve::<InnerClient>(InnerHandler).await.unwrap();
    until("both nodes are discovered", || second.nodes().len() == 2).await;
    let client = InnerClient::new(&second);
    let call = async |timeout| {
        let client = client.clone();
        tokio::spawn(async move { client.waits().timeout(timeout).await });
        tokio::time::sleep(Duration::from_millis(2100)).await;
    };
    let here = "nebula_calls_here,node=first,service=Inner";
    call(Duration::from_secs(60)).await;
    assert_eq!(recorder.get(here), 1.0);
    service.stop().await.unwrap();
    tokio::time::sleep(Duration::from_millis(2100)).await;
    assert_eq!((recorder.get(here), recorder.get("nebula_members,node=first")), (0.0, 2.0));
    first.serve::<InnerClient>(InnerHandler).await.unwrap();
    until("the service is discovered", || !client.waits().available_nodes().is_empty()).await;
    call(Duration::from_secs(60)).await;
    assert_eq!(recorder.get(here), 1.0);
    let _ = first.shutdown().await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    for series in ["nebula_members,node=first", "nebula_connections,node=first", here] {
        assert_eq!(recorder.get(series), 0.0, "{series}");
    }
}

/// Makes a call in a task, which ends with the handler.
#[service(global)]
trait Handing {
    #[api(idempotent)]
    async fn hand_on(&self, cx: &Context);
}

struct Forwarder(InnerClient);

impl Handing for Forwarder {
    async fn hand_on(&self, cx: &Context) {
        let inner = self.0.within(cx);
        let _ = tokio::spawn(async move { inner.waits().await }).await;
    }
}

/// REQ-14: a cancelled attempt counts as a failed one.
#[tokio::test(start_paused = true)]
async fn cancelled_attempt_counts_as_failed() {
    let recorder = TestRecorder::default();
    let _guard = set_default_local_recorder(&recorder);
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    first.serve::<InnerClient>(InnerHandler).await.unwrap();
    second.serve::<HandingClient>(Forwarder(InnerClient::new(&second))).await.unwrap();
    until("both nodes are discovered", || second.nodes().len() == 2).await;
    let client = HandingClient::new(&second);
    let call = client.hand_on().timeout(Duration::from_secs(60));
    tokio::time::timeout(Duration::from_secs(1), call.into_future()).await.unwrap_err();
    tokio::time::sleep(Duration::from_millis(100)).await;
    let cancelled = "nebula_attempts_failed_total,node=second,outcome=cancelled";
    assert_eq!(recorder.get(cancelled), 1.0);
}

/// REQ-14: each retry is counted with its reason.
#[tokio::test(start_paused = true)]
async fn retries_and_the_rejected_attempts_before_them_are_counted() {
    struct Busy;
    impl Plugin for Busy {
        const HOOKS: Hooks = Hooks::BEFORE;

        fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
            Err(Refusal::Overloaded { retry_after: Duration::from_millis(1) })
        }
    }
    let recorder = TestRecorder::default();
    let _guard = set_default_local_recorder(&recorder);
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    let caller = site.node("caller").await;
    first.serve::<InnerClient>(InnerHandler).await.unwrap();
    second.serve(Service::new::<InnerClient>(InnerHandler).plugin(Busy)).await.unwrap();
    let serving = |node: &NodeInfo| node.services().any(|name| name == "Inner");
    until("both providers are discovered", || {
        caller.nodes().iter().filter(|node| serving(node)).count() == 2
    })
    .await;
    let client = InnerClient::new(&caller);
    for _ in 0..20 {
        client.seen().await.unwrap();
    }
    let retries = recorder.get("nebula_retries_total,node=caller");
    assert!((1.0..=20.0).contains(&retries), "{retries}");
    assert_eq!(
        recorder.get("nebula_attempts_failed_total,node=caller,outcome=overloaded"),
        retries
    );
    tokio::time::sleep(Duration::from_secs(2)).await;
    let refused = |node| format!("nebula_calls_refused_total,node={node},reason=overloaded");
    assert_eq!(["first", "second"].map(|node| recorder.get(&refused(node))), [0.0, retries]);
}

/// Runs one call at a time, without a queue.
#[service(global)]
trait Narrow {
    #[api(max_concurrent = 1, queue = 0)]
    async fn waits(&self);
}

impl Narrow for InnerHandler {
    async fn waits(&self) {
        std::future::pending().await
    }
}

/// Calls rejected by a concurrency limit are counted, whether they are local or remote.
#[tokio::test(start_paused = true)]
async fn calls_rejected_by_a_concurrency_limit_are_counted() {
    let recorder = TestRecorder::default();
    let _guard = set_default_local_recorder(&recorder);
    let mut site = Site::new();
    let (first, second) = (site.node("first").await, site.node("second").await);
    first.serve::<NarrowClient>(InnerHandler).await.unwrap();
    let (near, far) = (NarrowClient::new(&first), NarrowClient::new(&second));
    until("the service is discovered", || !far.waits().available_nodes().is_empty()).await;
    let within = near.clone();
    tokio::spawn(async move { within.waits().timeout(Duration::from_secs(60)).await });
    tokio::task::yield_now().await;
    let refused = "nebula_calls_refused_total,node=first,reason=overloaded";
    let counted = async || {
        tokio::time::sleep(Duration::from_millis(1100)).await;
        recorder.get(refused)
    };
    assert_eq!(counted().await, 0.0);
    far.waits().await.unwrap_err();
    assert_eq!(counted().await, 1.0);
    near.waits().await.unwrap_err();
    assert_eq!(counted().await, 2.0);
    assert_eq!(near.waits().all().await.unwrap().ok().count(), 0);
    assert_eq!(counted().await, 3.0);
    let raw = first.call_raw("Narrow", "waits", serde_json::json!([])).await;
    assert_matches!(raw, Err(CallError::Overloaded { .. }));
    assert_eq!(counted().await, 4.0);
}

#[tokio::test(start_paused = true)]
async fn time_to_expiry_follows_a_renewal() {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let recorder = TestRecorder::default();
    let _guard = set_default_local_recorder(&recorder);
    let (ca, dir, now) = (TestCa::new(), tempfile::tempdir().unwrap(), SystemTime::now());
    let issue = |days| ca.issue_between(dir.path(), "shop/member/db", now, now + DAY * days);
    let seconds = || recorder.get("nebula_certificate_expiry_seconds,node=db");
    let days = || (seconds() / DAY.as_secs_f64()).round() as u32;
    issue(2);
    let node = Node::builder("db").realm("shop").certs(dir.path());
    let node = node.memory(macula::MemoryNetwork::new(1), ([10, 0, 0, 1], 7000).into());
    let _node = node.start().await.unwrap();
    until("the first certificate is reported", || days() == 2).await;
    issue(30);
    until("the renewal is reported", || days() == 30).await;
    recorder.assert_names_are_documented();
}

#[tokio::test(start_paused = true)]
async fn hub_reports_its_leaves_and_capacity() {
    let recorder = TestRecorder::default();
    let _guard = set_default_local_recorder(&recorder);
    let network = macula::MemoryNetwork::new(1);
    let node = |name: &str, host: u8| {
        let node = Node::builder(name).realm("shop").cookie("the secret of this small fleet");
        node.memory(network.clone(), ([10, 0, 0, host], 7000).into())
    };
    let gauge = |name| recorder.get(&format!("nebula_hub_{name},node=hub")) as u32;
    let hub = node("hub", 1).tag("nebula.hub").start().await.unwrap();
    let _leaf = node("till", 2).seed("10.0.0.1:7000").via_hub(true).start().await.unwrap();
    until("the leaf is reported", || gauge("leaves") == 1).await;
    assert_eq!(gauge("capacity"), 16_384);
    hub.cluster().drain(hub.id(), Duration::ZERO).await.unwrap();
    until("a drained hub has no capacity", || gauge("capacity") == 0).await;
    recorder.assert_names_are_documented();
}
