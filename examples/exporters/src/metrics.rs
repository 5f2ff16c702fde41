//! Serves metrics in the Prometheus format.

use std::net::SocketAddr;

use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder};

/// Histogram buckets in seconds. Without buckets a histogram is exported as quantiles, which cannot
/// be aggregated across nodes.
const BUCKETS: [f64; 9] = [0.0001, 0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 1.0, 10.0];

/// Installs a recorder for the `metrics` facade, and serves `GET /metrics` at this address.
///
/// Call this inside a runtime and before nodes and services start, because they register their
/// metrics at startup. The endpoint has no authentication, so only expose it on a private network.
pub fn serve(at: SocketAddr) -> Result<(), BuildError> {
    let buckets = |builder: PrometheusBuilder, name: &str| {
        builder.set_buckets_for_metric(Matcher::Full(name.into()), &BUCKETS)
    };
    let builder = PrometheusBuilder::new().with_http_listener(at);
    buckets(buckets(builder, "nebula_call_seconds")?, "nebula_client_call_duration_seconds")?
        .install()
}
