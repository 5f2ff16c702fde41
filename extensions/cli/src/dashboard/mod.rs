//! The `dashboard` command, which serves a web page with the state of the cluster.

mod access;
mod cache;
mod fleet;
mod history;
mod jobs;
mod summary;
pub(crate) mod work;

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use futures_util::{Stream, stream};
use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::Departure;
use nebula::nodes::NodeId;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use self::access::AccessRules;
use self::cache::Cache;
use self::history::ClusterMetrics;
use self::summary::JobChecks;
use crate::cli;
use crate::connect::TargetCluster;
use crate::error::{CommandResult, not_run};
use crate::http::bind;
use crate::rows::{node_rows, served_rows};
use crate::survey::{Attempts, ClusterSnapshot, watch_departures};
use crate::values::trace_id;

/// Content Security Policy: the page loads no external resources and runs only its own scripts.
const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Embeds scripts as pairs of URL path and source.
macro_rules! scripts {
    ($($name:literal),*) => {
        [$((concat!("/", $name, ".js"), include_str!(concat!("page/", $name, ".js")))),*]
    };
}
const SCRIPTS: &[(&str, &str)] = &scripts!(
    "app",
    "components/charts",
    "components/fleet",
    "components/graph",
    "components/jobs",
    "components/layout",
    "components/links",
    "components/nodes",
    "components/parts",
    "components/problems",
    "components/tables",
    "lib/data",
    "lib/dom",
    "lib/format",
    "lib/route",
    "views/event",
    "views/node",
    "views/overview",
    "views/search",
    "views/service",
    "views/trace",
    "views/work"
);

type Shared = State<Arc<Dashboard>>;

/// State shared by all requests.
struct Dashboard {
    node: Node,
    realm: String,
    departures: watch::Receiver<Vec<Departure>>,
    /// The CLI's certificate directory.
    certs: Option<PathBuf>,
    snapshot: Cache<Arc<ClusterSnapshot>>,
    job_checks: tokio::sync::Mutex<JobChecks>,
    metrics: ClusterMetrics,
    /// Cached because counting the jobs scans their whole table.
    jobs: Cache<Value>,
}

impl Dashboard {
    async fn snapshot(&self) -> Arc<ClusterSnapshot> {
        let take = async {
            let snapshot = ClusterSnapshot::take(&self.node, Attempts::One).await;
            Arc::new(snapshot.with_issuers(self.certs.as_deref()))
        };
        self.snapshot.get(take).await
    }
}

pub(crate) async fn dashboard(
    node: &Node,
    target: &TargetCluster,
    options: &cli::DashboardCommand,
) -> CommandResult {
    let listener = bind(options.listen).await?;
    let address = listener.local_addr().unwrap_or(options.listen);
    let access = AccessRules::new(address, options.token.clone());
    eprintln!("nebula: the dashboard is at {}", access.url());
    if address.ip().is_unspecified() {
        eprintln!("nebula: from other machines, replace `localhost` with this machine's name");
    }
    let served = axum::serve(listener, router(node, target, access)).await;
    served.map_err(|error| not_run(format!("cannot serve the dashboard: {error}")))
}

fn router(node: &Node, target: &TargetCluster, access: AccessRules) -> Router {
    let dashboard = Arc::new(Dashboard {
        node: node.clone(),
        realm: target.realm.clone(),
        departures: watch_departures(node),
        certs: target.certs.as_ref().map(|certs| certs.dir.clone()),
        snapshot: Cache::new(),
        job_checks: Default::default(),
        metrics: ClusterMetrics::default(),
        jobs: Cache::new(),
    });

    let mut router = Router::new();
    for &(path, script) in SCRIPTS {
        router = router.route(path, get(move || file("text/javascript", script)));
    }
    router
        .route("/", get(|| file("text/html; charset=utf-8", include_str!("page/index.html"))))
        .route("/style.css", get(|| file("text/css", include_str!("page/style.css"))))
        .route("/api/live", get(stream_live_updates))
        .route("/api/events/{name}", get(events))
        .route("/api/summary", get(get_summary))
        .route("/api/node/{id}", get(get_node))
        .route("/api/service/{name}", get(get_service))
        .route("/api/work/{name}", get(get_work))
        .route("/api/trace/{id}", get(get_trace))
        .route("/api/leaves", get(get_leaves))
        .route("/api/jobs", get(get_jobs))
        .route("/api/history", get(get_history))
        .route("/api/history/{id}", get(get_node_history))
        .with_state(dashboard)
        .layer(axum::middleware::from_fn_with_state(Arc::new(access), access::check))
}

async fn file(content_type: &'static str, content: &'static str) -> Response {
    let headers = [
        (CONTENT_TYPE, HeaderValue::from_static(content_type)),
        (CONTENT_SECURITY_POLICY, HeaderValue::from_static(CSP)),
        // A different release may serve the same address later.
        (CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ];
    (headers, content).into_response()
}

async fn get_summary(State(dashboard): Shared) -> Json<Value> {
    let Dashboard { node, realm, job_checks, .. } = &*dashboard;
    let jobs = async { job_checks.lock().await.findings(node).await };
    let (snapshot, jobs) = tokio::join!(dashboard.snapshot(), jobs);
    Json(summary::cluster_json(node, realm, &snapshot, jobs))
}

async fn get_service(State(dashboard): Shared, Path(name): Path<String>) -> Json<Value> {
    Json(summary::service_json(&dashboard.node, &name, &*dashboard.snapshot().await).await)
}

async fn get_work(State(dashboard): Shared, Path(name): Path<String>) -> Json<Value> {
    Json(work::work_json(&dashboard.node, &name, &dashboard.snapshot().await.reports()).await)
}

async fn get_trace(State(dashboard): Shared, Path(id): Path<String>) -> Response {
    match trace_id(&id) {
        Ok(trace) => Json(work::trace_json(&dashboard.node, trace).await).into_response(),
        Err(error) => (StatusCode::BAD_REQUEST, error).into_response(),
    }
}

async fn get_leaves(
    State(dashboard): Shared,
    Query(query): Query<fleet::LeafQuery>,
) -> Json<Value> {
    Json(fleet::leaves_json(&dashboard.snapshot().await.leaves, &query))
}

async fn get_jobs(State(dashboard): Shared) -> Json<Value> {
    Json(dashboard.jobs.get(jobs::queues_json(&dashboard.node)).await)
}

async fn get_history(State(dashboard): Shared) -> Json<Value> {
    Json(dashboard.metrics.get(&dashboard.node).await)
}

async fn get_node(State(dashboard): Shared, Path(id): Path<String>) -> Response {
    let Ok(id) = id.parse::<NodeId>() else { return StatusCode::NOT_FOUND.into_response() };
    node_response(summary::node_json(&dashboard.node, id).await)
}

async fn get_node_history(State(dashboard): Shared, Path(id): Path<String>) -> Response {
    let Ok(id) = id.parse::<NodeId>() else { return StatusCode::NOT_FOUND.into_response() };
    node_response(history::node_json(&dashboard.node, id).await)
}

fn node_response(response: Result<Value, String>) -> Response {
    response.map(Json).map_err(|error| (StatusCode::BAD_GATEWAY, error)).into_response()
}

const LIVE_UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Streams the metrics of all nodes once per second.
async fn stream_live_updates(
    State(dashboard): Shared,
) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let mut ticks = interval(LIVE_UPDATE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let initial_state = (dashboard, ticks, Value::Null);
    let messages =
        stream::unfold(initial_state, |(dashboard, mut ticks, sent_services)| async move {
            ticks.tick().await;
            let services = json!(served_rows(&dashboard.node));
            let nodes = node_rows(&dashboard.node, &dashboard.departures.borrow());
            let mut message = json!({ "nodes": nodes });
            // Send services only when they change, which is rare: they double the message size.
            if services != sent_services {
                message["services"] = services.clone();
            }
            Some((Ok(Event::default().data(message.to_string())), (dashboard, ticks, services)))
        });
    Sse::new(messages).keep_alive(KeepAlive::default())
}

/// Streams events and denials as they arrive.
async fn events(
    State(dashboard): Shared,
    Path(name): Path<String>,
) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let watch = dashboard.node.diagnostics().watch_events(name, None);
    let messages = stream::unfold(watch, |mut watch| async move {
        let message = match watch.try_next().await.transpose()? {
            Ok(event) => json!({
                "publisher": event.publisher, "key": event.key, "value": event.value, "missed": event.missed,
            }),
            Err(error) => json!({ "error": error.to_string() }),
        };
        Some((Ok(Event::default().data(message.to_string())), watch))
    });
    Sse::new(messages).keep_alive(KeepAlive::default())
}
