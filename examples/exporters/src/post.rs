//! An HTTP client for threads without a runtime.

use async_trait::async_trait;
use opentelemetry_http::hyper::HyperClient;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use tokio::runtime::Handle;

/// Runs the exporter thread's requests on the runtime where this client was created, because
/// `hyper` needs a runtime.
#[derive(Debug)]
pub(crate) struct RuntimeHttpClient {
    client: HyperClient,
    runtime: Handle,
}

impl RuntimeHttpClient {
    pub(crate) fn new(client: HyperClient) -> Self {
        Self { client, runtime: Handle::current() }
    }
}

#[async_trait]
impl HttpClient for RuntimeHttpClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = self.client.clone();
        self.runtime.spawn(async move { client.send_bytes(request).await }).await?
    }
}
