//! Metrics for Prometheus.

use std::time::Duration;

use axum::Router;
use axum::routing::get;
use metrics_exporter_prometheus::{BuildError, PrometheusBuilder};

/// Histogram buckets in seconds. Unlike the default quantiles, they can be summed across nodes.
const BUCKETS: [f64; 6] = [0.0001, 0.001, 0.01, 0.1, 1.0, 10.0];

/// Returns the route `/metrics`. Call this before the node starts and registers its metrics.
pub fn install() -> Result<Router, BuildError> {
    let recorder = PrometheusBuilder::new().set_buckets(&BUCKETS)?.install_recorder()?;
    let scraped = recorder.clone();
    // Samples would accumulate if nothing scraped them.
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            recorder.run_upkeep();
        }
    });
    Ok(Router::new().route("/metrics", get(async move || scraped.render())))
}
