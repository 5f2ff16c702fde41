//! Liveness and readiness probes for Kubernetes, load balancers and similar systems.

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::routing::get;
use axum::{Extension, Router};
use nebula::extend::NodeExt as _;
use nebula::server::ServiceState;
use nebula::{Node, ServiceHandle};

use crate::server::ServerState;

/// Returns a router with the liveness and readiness probes of a node.
///
/// | path | 200 if | else |
/// |---|---|---|
/// | `/live` | no service of the node has failed permanently | 503: restart the process |
/// | `/ready` | the node has joined, is not drained, [excluded](Node::is_excluded) or shutting down, and all its services accept calls | 503: wait |
///
/// A replica is not ready either while it is [isolated](nebula::extend::Membership::is_isolated). That is a node
/// with a replica count, or a member of its topology.
///
/// `/ready?min_members=2` also fails while the node is isolated, or sees fewer live members, including
/// itself, as after it has lost its cluster. An invalid number gives 400. Nodes that wait for each other in
/// this way must be started in parallel, and find their seeds before they are ready.
///
/// Under [`serve`](crate::serve), `/ready` also fails as soon as the server begins to shut down.
///
/// The node restarts a failed service while the other services keep running, so such a failure does
/// not terminate the process.
///
/// A [singleton](nebula::Service::singleton) that runs on another node does not affect the
/// readiness of this node.
///
/// The body of a 503 has one line per reason, with service names and states but no error messages.
/// The port may therefore be open to the cluster's whole network.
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
    probe_response(
        services.iter().filter(|service| has_failed_permanently(service)).map(describe).collect(),
    )
}

fn has_failed_permanently(service: &ServiceHandle) -> bool {
    let is_retried = service.status().error.as_ref().is_some_and(|error| error.retry_at.is_some());
    !service.is_live() && !is_retried
}

async fn ready(
    State(node): State<Node>,
    server: Option<Extension<ServerState>>,
    uri: Uri,
) -> (StatusCode, String) {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let min_members = parameters.find_map(|parameter| parameter.strip_prefix("min_members="));
    let Ok(min_members) = min_members.map_or(Ok(0), str::parse::<usize>) else {
        return (StatusCode::BAD_REQUEST, "`min_members` must be a whole number\n".to_owned());
    };

    // The node gives only its first reason, and each service its own.
    let mut reasons = Vec::new();
    if node.has_stopped_admitting() {
        reasons.push("the node is shutting down".to_owned());
    } else if server.is_some_and(|server| server.is_shutting_down()) {
        reasons.push("the server is stopping".to_owned());
    } else if node.is_excluded() {
        reasons.push("the node is excluded: its certificate has expired or was revoked".to_owned());
    } else if node.is_drained() {
        reasons.push("an operator has drained the node".to_owned());
    } else if !node.membership().has_joined() {
        reasons.push("the node has not joined its cluster yet".to_owned());
    } else if node.is_isolated_replica() || (min_members > 1 && node.membership().is_isolated()) {
        reasons.push("the node has not reached most of its seeds".to_owned());
    } else if node.membership().view().nodes().len() < min_members {
        reasons.push(format!("the node sees fewer than {min_members} members"));
    }

    let services = node.local_services();
    let is_unready = |service: &&ServiceHandle| !service.accepts_calls() && !service.stands_by();
    reasons.extend(services.iter().filter(is_unready).map(describe));
    probe_response(reasons)
}

/// Why a service does not accept calls.
fn describe(service: &ServiceHandle) -> String {
    let name = service.name();
    let status = service.status();
    match status.running {
        ServiceState::Running if status.draining => format!("`{name}` is draining"),
        ServiceState::Running => {
            format!("`{name}` is running, but one of its plugins is not ready")
        }
        state => format!("`{name}` is {state}"),
    }
}

fn probe_response(reasons: Vec<String>) -> (StatusCode, String) {
    if reasons.is_empty() {
        (StatusCode::OK, String::new())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n") + "\n")
    }
}
