//! `/live`, `/ready` and `/metrics` for a program that has work to do before it is ready.

use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use axum::routing::get;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use nebula::Node;
use tokio::net::TcpListener;

/// Bucket bounds in seconds. Quantiles, the default, cannot be aggregated across nodes.
const BUCKETS: [f64; 9] = [0.0001, 0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 1.0, 10.0];
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

pub struct Probes {
    listener: TcpListener,
    metrics: PrometheusHandle,
}

/// Holds `/ready` at 503 until it is opened.
pub struct ReadinessGate(Arc<AtomicBool>);

impl Probes {
    /// Binds the address in `PROBES`. Call it before the node starts and registers its metrics.
    pub async fn bind() -> anyhow::Result<Self> {
        let addr = env::var("PROBES").unwrap_or_else(|_| "127.0.0.1:8081".to_owned());
        let listener = match (TcpListener::bind(&addr).await, addr.parse()) {
            // The kernel may lack IPv6.
            (Err(_), Ok(SocketAddr::V6(any))) if any.ip().is_unspecified() => {
                TcpListener::bind((Ipv4Addr::UNSPECIFIED, any.port())).await
            }
            (listener, _) => listener,
        };
        let listener = listener.with_context(|| format!("cannot bind PROBES={addr}"))?;
        let metrics = PrometheusBuilder::new().set_buckets(&BUCKETS)?.install_recorder()?;
        let upkeep = metrics.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(UPKEEP_INTERVAL).await;
                upkeep.run_upkeep();
            }
        });
        Ok(Self { listener, metrics })
    }

    /// Serves in the background. `reason` is the body of `/ready` while the gate is closed.
    pub fn serve(self, node: &Node, reason: &'static str) -> ReadinessGate {
        let Self { listener, metrics } = self;
        let gate = ReadinessGate(Arc::default());
        let is_open = Arc::clone(&gate.0);
        let hold = from_fn(move |request: Request, next: Next| {
            let is_held = request.uri().path() == "/ready" && !is_open.load(Ordering::Relaxed);
            async move {
                if is_held {
                    return (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))
                        .into_response();
                }
                next.run(request).await
            }
        });
        let render = get(async move || metrics.render());
        let router = nebula_gateway::probes(node).route("/metrics", render).layer(hold);
        tokio::spawn(async move {
            if let Err(error) = axum::serve(listener, router).await {
                tracing::error!(%error, "cannot serve the probes");
            }
        });
        gate
    }
}

impl ReadinessGate {
    /// From now on, only the state of the node decides.
    pub fn open(self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
