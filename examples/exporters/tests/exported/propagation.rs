//! Each way to reach a handler continues the caller's trace, and failures have the error status.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use exporters::spans::Spans;
use nebula::call::TraceContext;
use nebula::plugins::Cache;
use nebula::prelude::*;
use nebula::{NodeBuilder, Service, Status};
use nebula_gateway::Gateway;
use nebula_jobs::testing::MemoryStore;
use opentelemetry::baggage::BaggageExt as _;
use opentelemetry::{KeyValue, global};
use opentelemetry_sdk::propagation::BaggagePropagator;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tracing::{Instrument as _, Metadata, Subscriber, info_span};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{DynFilterFn, LevelFilter};
use tracing_subscriber::layer::Filter;
use tracing_subscriber::registry::LookupSpan;

use crate::collector::{Collector, Exported, SpanKind, ancestry};
use crate::until;

static EXPORTS_NEBULA: AtomicBool = AtomicBool::new(true);
static LOGS_NEBULA: AtomicBool = AtomicBool::new(false);

const REMOTE_PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331";
const TIMEOUT: Duration = Duration::from_millis(500);

fn nebula_filter<S>(is_on: &'static AtomicBool) -> impl Filter<S> {
    let is_enabled = |it: &Metadata<'_>| is_on.load(SeqCst) || !it.target().starts_with("nebula");
    DynFilterFn::new(move |metadata, _| is_enabled(metadata)).with_max_level_hint(LevelFilter::INFO)
}

pub(crate) fn export_filter<S>() -> impl Filter<S> {
    nebula_filter(&EXPORTS_NEBULA)
}

pub(crate) fn log_layer<S: Subscriber + for<'s> LookupSpan<'s>>() -> impl Layer<S> {
    let log = tracing_subscriber::fmt::layer().with_writer(std::io::sink);
    log.with_filter(nebula_filter(&LOGS_NEBULA))
}

#[service(global)]
trait Probe {
    /// Exports a span `query` with the name of the case, and returns its trace.
    #[api(idempotent)]
    async fn run(&self, case: String) -> Result<String, Status>;
}

struct Prober;

impl Probe for Prober {
    async fn run(&self, case: String) -> Result<String, Status> {
        let baggage = opentelemetry::Context::current().baggage().to_string();
        let trace = info_span!("query", case, baggage).in_scope(TraceContext::current).unwrap();
        match &*case {
            "500" | "http 500" => Err(Status::new("database", 500, "the database is down")),
            "404" => Err(Status::new("not_found", 404, "no such row")),
            "timeout" => std::future::pending().await,
            _ => Ok(trace.to_string()),
        }
    }
}

#[service(global)]
trait Flags {
    /// Returns the tenant of the baggage, and the number of earlier calls.
    #[api(idempotent)]
    async fn list(&self) -> (String, u32);
}

#[derive(Default)]
struct FlagStore(AtomicU32);

impl Flags for FlagStore {
    async fn list(&self) -> (String, u32) {
        let tenant = opentelemetry::Context::current().baggage().get("tenant").unwrap().to_string();
        (tenant, self.0.fetch_add(1, SeqCst))
    }
}

async fn assert_cache_varies_by_baggage(server: &Node, web: &Node) {
    let cache = Cache::ttl(Duration::from_secs(600)).method("list");
    server.serve(Service::new(FlagStore::default()).plugin(cache)).await.unwrap();
    until("the flags", async || web.cluster().instances("Flags").pop()).await;

    // Each call has a trace of its own, and sends the entries in a random order.
    for caller in [web, server].repeat(3) {
        for (number, tenant) in (0..).zip(["acme", "globex"]) {
            let entries = [("tenant", tenant), ("plan", "free"), ("region", "eu")];
            let baggage = entries.map(|(key, value)| KeyValue::new(key, value));
            let span = info_span!("flags");
            span.set_parent(opentelemetry::Context::new().with_baggage(baggage)).unwrap();
            let flags = FlagsClient::new(caller);
            let reply = flags.list().into_future().instrument(span).await.unwrap();
            assert_eq!(reply, (tenant.to_owned(), number));
        }
    }
}

/// Runs `work` in a new trace with baggage.
async fn in_trace<T>(work: impl IntoFuture<Output = T>) -> T {
    let span = info_span!("user");
    span.set_parent(opentelemetry::Context::new().with_baggage([KeyValue::new("tenant", "acme")]))
        .unwrap();
    work.into_future().instrument(span).await
}

async fn post(listener: std::net::SocketAddr, case: &str, headers: &str) {
    let body = format!(r#"{{"case":"{case}"}}"#);
    let request = format!(
        "POST /Probe/run HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(listener).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_end(&mut Vec::new()).await.unwrap();
}

pub(crate) async fn check(
    node: impl Fn(&'static str) -> NodeBuilder,
    spans: &Spans,
    collector: &Collector,
) {
    global::set_text_map_propagator(BaggagePropagator::new());
    let db_1 = node("db-1").serve(Prober).start().await.unwrap();
    let db_2 = node("db-2").serve(Prober).start().await.unwrap();
    let web = node("web").start().await.unwrap();
    let probe = ProbeClient::new(&web);
    let run = |case: &str| probe.run(case.to_owned());
    until("both providers", async || run("wait").quorum(at_least(2)).await.ok()).await;

    in_trace(run("remote")).await.unwrap();
    in_trace(ProbeClient::new(&db_1).run("local".into())).await.unwrap();
    assert!(in_trace(run("all").all()).await.unwrap().is_complete());
    in_trace(run("cast").cast()).await.unwrap();
    in_trace(run("500")).await.unwrap_err();
    in_trace(run("404")).await.unwrap_err();
    in_trace(run("timeout").to(db_1.id()).timeout(TIMEOUT)).await.unwrap_err();

    let recorded = TraceContext::recorded();
    let seen = run("recorded").header("traceparent", recorded.to_string()).await.unwrap();
    assert_eq!(seen.parse::<TraceContext>().unwrap().trace_id(), recorded.trace_id());
    let seen = run("unsampled").header("traceparent", format!("{REMOTE_PARENT}-00")).await.unwrap();
    assert!(seen.starts_with(&REMOTE_PARENT[..35]) && seen.ends_with("-00"), "{seen}");

    let store = MemoryStore::new();
    let jobs = store.connect(&web).await.unwrap();
    jobs.run().await.unwrap();
    in_trace(async { jobs.add(run("job")).await }).await.unwrap();
    store.until_idle().await;

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let app = Gateway::new(&web).expose("Probe", ["run"]).trace_ids(true).router();
    let requests = async {
        post(address, "http", "").await;
        post(address, "http 500", "").await;
        let headers = format!("traceparent: {REMOTE_PARENT}-01\r\ntracestate: a=1\r\n");
        post(address, "http in trace", &headers).await;
    };
    nebula_gateway::serve(listener, app, requests).await;

    assert_cache_varies_by_baggage(&db_1, &web).await;

    EXPORTS_NEBULA.store(false, SeqCst);
    in_trace(run("disabled")).await.unwrap();
    LOGS_NEBULA.store(true, SeqCst);
    in_trace(run("only logged")).await.unwrap();

    for node in [web, db_1, db_2] {
        node.shutdown().await.unwrap();
    }
    spans.flush().await.unwrap();
    let all = collector.received();
    assert_chains(&all);
    assert_statuses(&all);
}

fn queries<'a>(all: &'a [Exported], case: &'a str) -> impl Iterator<Item = &'a Exported> {
    all.iter().filter(move |span| span.name == "query" && span.get("case") == Some(case))
}

fn assert_chains(all: &[Exported]) {
    let call = "user > call Probe/run > Probe/run > query";
    let http = "POST /Probe/run > call Probe/run > Probe/run > query";
    for (case, count, chain) in [
        ("remote", 1, call),
        ("local", 1, call),
        ("all", 2, call),
        ("cast", 1, call),
        ("job", 1, "user > Probe.run > call Probe/run > Probe/run > query"),
        ("http", 1, http),
        ("http in trace", 1, http),
        ("unsampled", 0, ""),
        ("disabled", 1, "user > query"),
        ("only logged", 1, "user > query"),
    ] {
        let chains = Vec::from_iter(queries(all, case).map(|span| ancestry(all, span)));
        assert_eq!(chains, vec![chain; count], "{case}");
        for span in queries(all, case).filter(|_| chain.starts_with("user")) {
            assert_eq!(span.get("baggage"), Some("tenant=acme"), "{case}");
        }
    }
    let continued = queries(all, "http in trace").next().unwrap();
    assert_eq!((&continued.trace[..2], &*continued.trace_state), (&[0x0a, 0xf7][..], "a=1"));
}

fn assert_statuses(all: &[Exported]) {
    let parent = |span: &Exported| all.iter().find(|it| it.id == span.parent).unwrap();
    let server = |case| parent(queries(all, case).next().unwrap());
    for (case, code, is_error) in [
        ("remote", "ok", false),
        ("404", "not_found", false),
        ("500", "internal", true),
        ("timeout", "timeout", true),
    ] {
        let (span, client) = (server(case), parent(server(case)));
        assert_eq!((span.kind, client.kind), (SpanKind::Server, SpanKind::Client));
        assert_eq!(span.get("rpc.response.status_code"), Some(code));
        assert_eq!(
            (span.error.is_some(), span.get("error.type")),
            (is_error, is_error.then_some(code))
        );
        assert_eq!(client.error.is_some(), code != "ok");
        for span in [span, client] {
            assert_eq!(span.get("rpc.system.name"), Some("nebula"));
            assert_eq!(span.get("rpc.method"), Some("Probe/run"));
        }
    }
    assert!(server("500").error.as_ref().unwrap().contains("the database is down"));
    assert!(parent(server("timeout")).error.as_ref().unwrap().contains("timed out"));
    assert!(server("timeout").duration >= TIMEOUT / 5, "the span must last until the timeout");
    // `get` fails for a repeated attribute.
    assert!(parent(server("all")).get("node").is_some());
    let request = parent(parent(server("http 500")));
    assert_eq!((request.kind, request.error.is_some()), (SpanKind::Server, true));
    let fields = ["http.request.method", "http.route", "http.response.status_code"];
    assert_eq!(fields.map(|field| request.get(field)), ["POST", "/Probe/run", "500"].map(Some));
}
