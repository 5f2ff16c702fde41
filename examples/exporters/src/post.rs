//! An HTTP client for threads without a runtime.

use async_trait::async_trait;
use opentelemetry_http::hyper::HyperClient;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use tokio::runtime::Handle;

/// Runs the exporter thread's requests on the runtime where this client was created, because
/// `hyper` needs a runtime.
#[derive(Debug)]
pub(crate) struct Post {
    client: HyperClient,
    runtime: Handle,
}

impl Post {
    pub(crate) fn new(client: HyperClient) -> Self {
        Self { client, runtime: Handle::current() }
    }
}

#[async_trait]
impl HttpClient for Post {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = self.client.clone();
        self.runtime.spawn(async move { client.send_bytes(request).await }).await?
    }
}
