//! Handlers that call other services, and the headers that their calls and replies depend on.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use nebula::Service;
use nebula::call::{Executed, TraceContext};
use nebula::plugins::Cache;
use nebula::prelude::*;
use nebula::testing::{Cluster, ms};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, timeout};

#[service(global)]
trait Accounts {
    #[api(idempotent)]
    async fn header(&self, cx: &Context, key: String) -> Option<String>;
    #[api(idempotent)]
    async fn all_headers(&self, cx: &Context) -> usize;
}

#[derive(Clone, Default)]
struct Ledger(Arc<AtomicU32>);

impl Accounts for Ledger {
    async fn header(&self, cx: &Context, key: String) -> Option<String> {
        self.0.fetch_add(1, SeqCst);
        sleep(Duration::from_millis(10)).await;
        cx.header(&key).map(str::to_owned)
    }

    async fn all_headers(&self, cx: &Context) -> usize {
        cx.headers().iter().filter(|(key, _)| key.starts_with("x-")).count()
    }
}

#[service(global)]
trait Front {
    #[api(idempotent)]
    async fn ask(&self, key: String, tenant: Option<String>) -> Option<String>;
}

struct Desk(AccountsClient);

impl Front for Desk {
    async fn ask(&self, key: String, tenant: Option<String>) -> Option<String> {
        let call = self.0.header(key);
        tenant.iter().fold(call, |call, tenant| call.header("tenant", tenant)).await.unwrap()
    }
}

fn cache(method: &str) -> Cache {
    Cache::ttl(Duration::from_secs(60)).method(method)
}

#[tokio::test(start_paused = true)]
async fn nested_call_inherits_only_the_listed_headers() {
    let mut cluster = Cluster::new(1);
    cluster.node("db").serve(Ledger::default()).start().await;
    let front = cluster.node("front").with(|node| node.inherit_header("tenant"));
    let front = front.serve_with(|node| Desk(AccountsClient::new(node)));
    let [front, web] = [front.start().await, cluster.node("web").start().await];
    cluster.settle().await;
    for node in [&front, &web] {
        let front = FrontClient::new(node).with(|it| it.header("tenant", "a").header("user", "b"));
        assert_eq!(front.ask("tenant".into(), None).await, Ok(Some("a".into())));
        assert_eq!(front.ask("user".into(), None).await, Ok(None));
        assert_eq!(front.ask("tenant".into(), Some("c".into())).await, Ok(Some("c".into())));
    }
    for key in ["Tenant", "nebula-key"] {
        let started = cluster.node(key).with(|node| node.inherit_header(key)).try_start().await;
        assert!(started.unwrap_err().to_string().contains("inherit_header"));
    }
}

/// Returns a client whose calls make a nested call, which inherits the header `tenant`.
async fn start_front(cluster: &mut Cluster) -> FrontClient {
    cluster.node("db").serve(Ledger::default()).start().await;
    let front = cluster.node("front").with(|node| node.inherit_header("tenant"));
    front.serve_with(|node| Desk(AccountsClient::new(node))).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    FrontClient::new(&web)
}

#[tokio::test(start_paused = true)]
async fn nested_call_of_a_handler_with_a_span_inherits_a_long_header() {
    let mut cluster = Cluster::new(1);
    let front = start_front(&mut cluster).await;
    let tenant = "t".repeat(2000);
    let call = front.ask("tenant".into(), None).header("tenant", &tenant);
    let seen = call.header("traceparent", TraceContext::recorded().to_string()).await;
    assert_eq!(seen, Ok(Some(tenant)));
}

#[tokio::test(start_paused = true)]
async fn trace_header_that_is_too_long_to_propagate_is_logged_once() {
    test_support::isolate!();
    let log = test_support::CapturedLog::default();
    tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).init();
    let mut cluster = Cluster::new(1);
    let front = start_front(&mut cluster).await;
    let state = Vec::from_iter((0..6).map(|at| format!("k{at}={}", "v".repeat(200)))).join(",");
    for _ in 0..3 {
        let call = front.ask("tracestate".into(), None).header("tracestate", &state);
        let seen = call
            .header("traceparent", "00-00000000000000070000000000000007-0000000000000007-03")
            .await;
        assert_eq!(seen, Ok(None));
    }
    assert_eq!(log.lines("tracestate").len(), 1);
}

#[service(global, keyed)]
trait Journal {
    #[api]
    async fn append(&mut self, millis: u64, padding: Vec<u8>);
}

struct Page;

impl Journal for Page {
    async fn append(&mut self, millis: u64, _: Vec<u8>) {
        sleep(ms(millis)).await;
    }
}

#[service]
trait Office {
    #[api(idempotent)]
    async fn file(&self, cx: &Context);
}

/// Calls an actor from a task, and sends the result.
struct Clerk(JournalClient, UnboundedSender<Result<(), CallError>>);

impl Office for Clerk {
    async fn file(&self, cx: &Context) {
        let journal = self.0.key("a").within(cx);
        let results = self.1.clone();
        tokio::spawn(async move { results.send(journal.append(0, Vec::new()).await) });
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn nested_call_is_cancelled_while_it_waits_for_an_earlier_call_to_its_actor() {
    let mut cluster = Cluster::new(1);
    let pages = || Service::keyed(|_: String| async { Ok::<_, String>(Page) });
    cluster.node("db").serve_fresh(pages).start().await;
    let front = cluster.node("front").start().await;
    let (sender, mut results) = unbounded_channel();
    front.serve(Clerk(JournalClient::new(&front), sender)).await.unwrap();
    cluster.settle().await;
    // Later calls wait for the end of one that is too large for the lane.
    JournalClient::new(&front).key("a").append(3000, vec![0; 200_000]).cast().await.unwrap();
    let began = Instant::now();
    timeout(ms(100), OfficeClient::new(&front).file()).await.unwrap_err();
    let error = results.recv().await.unwrap().unwrap_err();
    assert_matches!(error, CallError::Cancelled(_), "{error}");
    assert_eq!(error.executed(), Executed::No);
    assert!(began.elapsed() < ms(1000), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn cached_reply_goes_only_to_callers_with_the_headers_that_it_depends_on() {
    let mut cluster = Cluster::new(1);
    let ledger = Ledger::default();
    let db = cluster.node("db").start().await;
    db.serve(Service::new(ledger.clone()).plugin(cache("header").method("all_headers")))
        .await
        .unwrap();
    let front = cluster.node("front").with(|node| node.inherit_header("tenant")).start().await;
    front
        .serve(Service::new(Desk(AccountsClient::new(&front))).plugin(cache("ask")))
        .await
        .unwrap();
    cluster.settle().await;

    let accounts = AccountsClient::new(&front);
    let ask = |tenant, user| {
        accounts.header("tenant".into()).header("tenant", tenant).header("user", user).into_future()
    };
    // The first call is in flight, so nothing is known yet about the headers that it reads.
    let concurrent = tokio::join!(ask("a", "1"), ask("b", "1"));
    assert_eq!(concurrent, (Ok(Some("a".into())), Ok(Some("b".into()))));
    assert_eq!(ask("a", "2").await, Ok(Some("a".into())));
    assert_eq!(ask("b", "2").await, Ok(Some("b".into())));
    assert_eq!(ledger.0.load(SeqCst), 2, "a header that no handler reads is not in the key");

    assert_eq!(accounts.all_headers().await, Ok(0));
    assert_eq!(accounts.all_headers().header("x-a", "").await, Ok(1));

    for tenant in ["a", "b"] {
        let front = FrontClient::new(&db).with(|it| it.header("tenant", tenant));
        assert_eq!(front.ask("tenant".into(), None).await, Ok(Some(tenant.into())));
    }
}
