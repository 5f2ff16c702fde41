//! A server for containers and system services, configured through the environment, with HTTP
//! health checks. The `deploy/` folder has an image, Kubernetes manifests and a systemd unit for
//! it.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `HOSTNAME` | node name; set in containers | `server` |
//! | `NODE__LISTEN`, `NODE__REALM`, … | [configuration](../../../docs/reference/configuration.md#environment-variables) of the node | |
//! | `MACULA_COOKIE`, `MACULA_SEEDS` | cluster secret and seeds | |
//! | `PROBES` | address for `/live`, `/ready` and `/metrics` | `127.0.0.1:8081` |
//! | `VOTERS` | comma-separated names of the Raft voters, including this node | not a voter |
//! | `VOTER_ONLY` | if set, the node does not serve `Greeter` | |
//! | `VOTES` | data directory of the voter | `votes` |
//! | `RUST_LOG` | log filter | `info` |

use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use axum::routing::get;
use metrics_exporter_prometheus::{BuildError, PrometheusBuilder, PrometheusHandle};
use nebula::Service;
use nebula::intercept::ClientMetrics;
use nebula::plugins::Metrics;
use nebula::prelude::*;
use nebula_voter::Voter;
use tokio::net::TcpListener;
use tracing_subscriber::EnvFilter;

/// Greets people.
#[service(global)]
trait Greeter {
    /// Returns a greeting for `name` that identifies the serving node.
    #[api(idempotent)]
    async fn hello(&self, name: String) -> String;
}

/// The name of the node.
struct English(String);

impl Greeter for English {
    async fn hello(&self, name: String) -> String {
        format!("Hello, {name}! This is {}.", self.0)
    }
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    tracing_subscriber::fmt().with_env_filter(filter).init();
    let name = env::var("HOSTNAME").unwrap_or_else(|_| "server".to_owned());
    // Bind first, so that a port conflict is detected before the node joins.
    let probes = env::var("PROBES").unwrap_or_else(|_| "127.0.0.1:8081".to_owned());
    let failed = |error| nebula::Error::msg(format!("PROBES={probes}: {error}"));
    let probes = listen(&probes).await.map_err(failed)?;
    // Nodes and services register their metrics when they start.
    let metrics = record_metrics().map_err(std::io::Error::other)?;

    let service = Service::new(English(name.clone())).plugin(Metrics::new());
    let node = Node::builder(name).config_env("NODE").intercept(ClientMetrics::new());
    let node = node.start().await?;
    if env::var_os("VOTER_ONLY").is_none() {
        node.serve(service).await?;
    }
    if let Some(voters) = env::var("VOTERS").ok().filter(|names| !names.trim().is_empty()) {
        let voter = Voter::new(env::var_os("VOTES").unwrap_or_else(|| "votes".into()));
        voter.among(voters.split(',').map(str::trim)).start_on(&node).await?;
    }
    let router =
        nebula_gateway::probes(&node).route("/metrics", get(async move || metrics.render()));
    tokio::spawn(async move { axum::serve(probes, router).await });
    #[cfg(target_os = "linux")]
    if let Ok(socket) = env::var("NOTIFY_SOCKET") {
        let node = node.clone();
        tokio::spawn(async move {
            if let Err(error) = notify_systemd(&node, &socket).await {
                eprintln!("cannot notify systemd at {socket}: {error}");
            }
        });
    }
    node.run_until_signal().await
}

/// Tells systemd when the node is ready, as `sd_notify(3)` does.
#[cfg(target_os = "linux")]
async fn notify_systemd(node: &Node, socket: &str) -> std::io::Result<()> {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    use nebula::extend::NodeExt as _;

    let addr = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let is_ready = |service: &nebula::ServiceHandle| service.accepts_calls() || service.stands_by();
    while !(node.membership().has_joined() && node.local_services().iter().all(is_ready)) {
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &addr).map(drop)
}

/// Falls back from `[::]` to `0.0.0.0` on a kernel without IPv6, as a node does.
async fn listen(addr: &str) -> std::io::Result<TcpListener> {
    let listener = TcpListener::bind(addr).await;
    match addr.parse() {
        Ok(SocketAddr::V6(any)) if listener.is_err() && any.ip().is_unspecified() => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, any.port())).await
        }
        _ => listener,
    }
}

fn record_metrics() -> Result<PrometheusHandle, BuildError> {
    // Without buckets a histogram is exported as quantiles, which cannot be aggregated across
    // nodes.
    let seconds = [0.0001, 0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 1.0, 10.0];
    let metrics = PrometheusBuilder::new().set_buckets(&seconds)?.install_recorder()?;
    // Samples accumulate until upkeep drains them into the buckets.
    let upkeep = metrics.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            upkeep.run_upkeep();
        }
    });
    Ok(metrics)
}
