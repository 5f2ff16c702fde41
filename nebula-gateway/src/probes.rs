//! Answers the health checks of Kubernetes, load balancers and the like.

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Extension, Router};
use nebula::{Node, ServiceHandle, ServiceState};

use crate::server::ServerState;

/// Routes for health checks of a node:
///
/// | path | 200 if | else |
/// |---|---|---|
/// | `/live` | no service of the node has failed for good | 503: restart the process |
/// | `/ready` | the node has joined, is neither drained nor shuts down, and all its services accept calls | 503: wait |
///
/// Under [`serve`](crate::serve), `/ready` also fails as soon as the server is told to stop.
///
/// A service that has failed is started again by the node, and the others go on meanwhile. So it does not end the process.
///
/// A [singleton](nebula::Service::singleton) that another node runs does not keep this node from being ready.
///
/// The body of a 503 has a line for each reason, with the names and states of services and without the messages of
/// their errors. So the port may be open to the whole network of the cluster.
///
/// ```no_run
/// # use nebula::Node;
/// # async fn example(node: &Node) -> std::io::Result<()> {
/// let listener = tokio::net::TcpListener::bind("0.0.0.0:8081").await?;
/// axum::serve(listener, nebula_gateway::probes(node)).await
/// # }
/// ```
pub fn probes(node: &Node) -> Router {
    Router::new().route("/live", get(live)).route("/ready", get(ready)).with_state(node.clone())
}

async fn live(State(node): State<Node>) -> (StatusCode, String) {
    let services = node.local_services();
    answer(services.iter().filter(|service| has_failed_for_good(service)).map(describe).collect())
}

fn has_failed_for_good(service: &ServiceHandle) -> bool {
    let is_retried = service.status().error.as_ref().is_some_and(|error| error.retry_at.is_some());
    !service.is_live() && (!is_retried || cfg!(mutant = "retried_service_ends_the_process"))
}

async fn ready(
    State(node): State<Node>,
    server: Option<Extension<ServerState>>,
) -> (StatusCode, String) {
    let mut reasons = Vec::new();
    if node.mesh().is_draining() {
        reasons.push("the node is shutting down".to_owned());
    } else if server.is_some_and(|server| server.is_stopping()) {
        reasons.push("the server is stopping".to_owned());
    } else if node.is_drained() {
        reasons.push("an operator has drained the node".to_owned());
    } else if !node.mesh().has_joined() {
        reasons.push("the node has not joined its cluster yet".to_owned());
    }
    let services = node.local_services();
    let waits = |service: &&ServiceHandle| !service.accepts_calls() && !service.stands_by();
    reasons.extend(services.iter().filter(waits).map(describe));
    answer(reasons)
}

/// Why a service takes no calls.
fn describe(service: &ServiceHandle) -> String {
    let (name, status) = (service.name(), service.status());
    match status.running {
        ServiceState::Running if status.draining => format!("`{name}` is draining"),
        ServiceState::Running => format!("`{name}` runs, and a plugin of it is not ready"),
        state => format!("`{name}` is {state}"),
    }
}

fn answer(reasons: Vec<String>) -> (StatusCode, String) {
    match reasons.is_empty() {
        true => (StatusCode::OK, String::new()),
        false => (StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n") + "\n"),
    }
}
