//! The `dashboard` command, which serves a web page with the state of the cluster.

mod access;
mod fleet;
mod history;
mod jobs;
mod summary;
pub(crate) mod work;

use std::convert::Infallible;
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
use nebula::diagnostics::Departure;
use nebula::nodes::NodeId;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use self::access::AccessRules;
use self::history::ClusterMetrics;
use self::jobs::JobsCache;
use self::summary::{JobChecks, SnapshotCache};
use crate::cli;
use crate::connect::TargetCluster;
use crate::error::{CommandError, CommandResult};
use crate::http::bind;
use crate::rows::{node_rows, served_rows};
use crate::survey::{reports, watch_departures};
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

/// State shared by all requests.
struct Dashboard {
    node: Node,
    realm: String,
    departures: watch::Receiver<Vec<Departure>>,
    snapshot: SnapshotCache,
    job_checks: tokio::sync::Mutex<JobChecks>,
    metrics: ClusterMetrics,
    jobs: JobsCache,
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
    served.map_err(|error| CommandError::NotRun(format!("cannot serve the dashboard: {error}")))
}

fn router(node: &Node, target: &TargetCluster, access: AccessRules) -> Router {
    let dashboard = Arc::new(Dashboard {
        node: node.clone(),
        realm: target.realm.clone(),
        departures: watch_departures(node),
        snapshot: SnapshotCache::new(target.certs.as_ref().map(|it| it.dir.clone())),
        job_checks: Default::default(),
        metrics: ClusterMetrics::default(),
        jobs: JobsCache::default(),
    });
    let add_script = |router: Router<_>, (path, script): &(&str, &'static str)| {
        let script = *script;
        router.route(path, get(move || file("text/javascript", script)))
    };
    SCRIPTS
        .iter()
        .fold(Router::new(), add_script)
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

async fn get_summary(State(dashboard): State<Arc<Dashboard>>) -> Json<Value> {
    let Dashboard { node, realm, snapshot, job_checks, .. } = &*dashboard;
    let jobs = async { job_checks.lock().await.findings(node).await };
    let (snapshot, jobs) = tokio::join!(snapshot.get(node), jobs);
    Json(summary::cluster_json(node, realm, &snapshot, jobs))
}

async fn get_service(
    State(dashboard): State<Arc<Dashboard>>,
    Path(name): Path<String>,
) -> Json<Value> {
    let Dashboard { node, snapshot, .. } = &*dashboard;
    Json(summary::service_json(node, &name, &*snapshot.get(node).await).await)
}

async fn get_work(
    State(dashboard): State<Arc<Dashboard>>,
    Path(name): Path<String>,
) -> Json<Value> {
    let Dashboard { node, snapshot, .. } = &*dashboard;
    Json(work::work_json(node, &name, &reports(&snapshot.get(node).await.responses)).await)
}

async fn get_trace(State(dashboard): State<Arc<Dashboard>>, Path(id): Path<String>) -> Response {
    match trace_id(&id) {
        Ok(trace) => Json(work::trace_json(&dashboard.node, trace).await).into_response(),
        Err(error) => (StatusCode::BAD_REQUEST, error).into_response(),
    }
}

async fn get_leaves(
    State(dashboard): State<Arc<Dashboard>>,
    Query(query): Query<fleet::LeafQuery>,
) -> Json<Value> {
    let Dashboard { node, snapshot, .. } = &*dashboard;
    Json(fleet::leaves_json(&snapshot.get(node).await.leaves, &query))
}

async fn get_jobs(State(dashboard): State<Arc<Dashboard>>) -> Json<Value> {
    Json(dashboard.jobs.get(&dashboard.node).await)
}

async fn get_history(State(dashboard): State<Arc<Dashboard>>) -> Json<Value> {
    Json(dashboard.metrics.get(&dashboard.node).await)
}

async fn get_node(State(dashboard): State<Arc<Dashboard>>, Path(id): Path<String>) -> Response {
    let Ok(id) = id.parse::<NodeId>() else { return StatusCode::NOT_FOUND.into_response() };
    node_response(summary::node_json(&dashboard.node, id).await)
}

async fn get_node_history(
    State(dashboard): State<Arc<Dashboard>>,
    Path(id): Path<String>,
) -> Response {
    let Ok(id) = id.parse::<NodeId>() else { return StatusCode::NOT_FOUND.into_response() };
    node_response(history::node_json(&dashboard.node, id).await)
}

fn node_response(response: Result<Value, String>) -> Response {
    response.map(Json).map_err(|error| (StatusCode::BAD_GATEWAY, error)).into_response()
}

const LIVE_UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Streams the metrics of all nodes once per second.
async fn stream_live_updates(
    State(dashboard): State<Arc<Dashboard>>,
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
    State(dashboard): State<Arc<Dashboard>>,
    Path(name): Path<String>,
) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let watch = dashboard.node.cluster().watch_events(name, None);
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
