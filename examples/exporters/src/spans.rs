//! Exports spans and their events to an OTLP collector: spans of calls, jobs and events, spans of
//! the `Tracing` plugin, and this program's own spans.
//!
//! - A call inside one of your program's spans starts a new trace with a link to that span. To
//!   continue your trace, set a `traceparent` on the call, as `visit` does in `market.rs`. The
//!   call's span then takes its id from that header, so create a new id with `TraceContext::child`.
//! - All enabled spans are exported, regardless of the sampling flag of an incoming `traceparent`.
//!   `OTEL_TRACES_SAMPLER` samples the traces that start in this program.
//! - `tracestate` is propagated with calls but not exported. `outcome` is an attribute, and the
//!   span status stays unset. A multicast call has several `node` attributes.
//! - The program enables the `debug` level for calls only if a collector is configured or
//!   `RUST_LOG` requests it.

use std::time::Duration;

use opentelemetry::trace::TracerProvider as _;
use opentelemetry_http::hyper::HyperClient;
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing::level_filters::LevelFilter;
use tracing::{Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::registry::LookupSpan;

use crate::ids::{Ids, NebulaTracer};
use crate::post::RuntimeHttpClient;

/// The timeout of a request to the collector.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Exports spans to a collector. Finished spans are sent every few seconds, and by
/// [`stop`](Self::stop).
#[derive(Clone, Debug)]
pub struct Spans(SdkTracerProvider);

impl Spans {
    /// Creates an exporter for the OTLP/HTTP collector at this address, such as
    /// `http://localhost:4318`. TLS is not supported. Call this inside a runtime that outlives the
    /// exporter.
    pub fn to(endpoint: &str) -> Result<Self, ExporterBuildError> {
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(RuntimeHttpClient::new(HyperClient::with_default_connector(
                REQUEST_TIMEOUT,
                None,
            )))
            .with_endpoint(format!("{}/v1/traces", endpoint.trim_end_matches('/')))
            .build()?;
        let provider = SdkTracerProvider::builder()
            .with_id_generator(Ids::default())
            .with_resource(Resource::builder().with_service_name("exporters").build())
            .with_batch_exporter(exporter)
            .build();
        Ok(Self(provider))
    }

    /// A layer that exports the spans of calls, jobs and events, those of the `Tracing` plugin, and
    /// those of this program. Other spans are filtered out, because the exporter would otherwise
    /// generate new spans in an endless loop.
    pub fn layer<S: Subscriber + for<'s> LookupSpan<'s>>(&self) -> impl Layer<S> + use<S> {
        let exported = Targets::new()
            .with_target("nebula::client", Level::DEBUG)
            .with_target("nebula::server", Level::DEBUG)
            .with_target("nebula::events", Level::DEBUG)
            .with_target("nebula::work", Level::DEBUG)
            .with_target("nebula::call", Level::INFO)
            .with_target("exporters", Level::INFO)
            .with_default(LevelFilter::OFF);
        tracing_opentelemetry::layer()
            .with_tracer(NebulaTracer(self.0.tracer("nebula")))
            .with_filter(exported)
    }

    /// Sends all finished spans, and waits until the collector has received them.
    pub async fn flush(&self) -> OTelSdkResult {
        let provider = self.0.clone();
        run_blocking(move || provider.force_flush()).await
    }

    /// Sends all finished spans and stops exporting.
    pub async fn stop(self) -> OTelSdkResult {
        run_blocking(move || self.0.shutdown()).await
    }
}

/// Runs an exporter call in `spawn_blocking`, because the call blocks on tasks that need the
/// runtime's workers.
async fn run_blocking(wait: impl FnOnce() -> OTelSdkResult + Send + 'static) -> OTelSdkResult {
    match tokio::task::spawn_blocking(wait).await {
        Ok(done) => done,
        Err(gone) => std::panic::resume_unwind(gone.into_panic()),
    }
}
