//! Cache of service descriptions: [`DescriptionCache`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nebula::Node;
use nebula::extend::util::Mutex;
use nebula::nodes::ServiceDescription;
use tokio::time::{Instant, timeout};

/// A description is refreshed after this time, since the service may have been replaced.
pub(crate) const MAX_AGE: Duration = Duration::from_secs(30);
/// Retry delay after no node returned a description.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a call waits for a description before proceeding without one.
pub(crate) const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a request waits if it requires the description. A node computes its schemas on first
/// request.
pub(crate) const SCHEMAS_TIMEOUT: Duration = Duration::from_secs(10);

/// The last known descriptions.
pub(crate) struct DescriptionCache {
    node: Node,
    cached: Mutex<BTreeMap<String, CachedDescription>>,
}

#[derive(Clone)]
struct CachedDescription {
    /// `None` if no node has described the service yet.
    description: Option<Arc<ServiceDescription>>,
    /// When the entry is due for a refresh.
    refresh_at: Instant,
}

impl DescriptionCache {
    pub(crate) fn new(node: Node) -> Self {
        Self { node, cached: Mutex::default() }
    }

    /// Returns the description of a service. A stale entry is returned immediately and refreshed in
    /// the background.
    pub(crate) async fn get(self: &Arc<Self>, service: &str) -> Option<Arc<ServiceDescription>> {
        let now = Instant::now();
        let cached = self.cached.lock().get(service).cloned();
        match cached {
            Some(cached) if now < cached.refresh_at => cached.description,
            Some(CachedDescription { description: Some(old), .. }) => {
                // Keep concurrent requests from starting another refresh.
                self.store(service, Some(Arc::clone(&old)), now + DESCRIBE_TIMEOUT);
                let descriptions = Arc::clone(self);
                let service = service.to_owned();
                tokio::spawn(async move { descriptions.refresh(&service, DESCRIBE_TIMEOUT).await });
                Some(old)
            }
            _ => self.refresh(service, DESCRIBE_TIMEOUT).await,
        }
    }

    /// Like [`get`](Self::get), but waits longer for the first description of a running service.
    pub(crate) async fn get_schemas(
        self: &Arc<Self>,
        service: &str,
    ) -> Option<Arc<ServiceDescription>> {
        match self.get(service).await {
            None if !self.node.cluster().instances(service).is_empty() => {
                self.refresh(service, SCHEMAS_TIMEOUT).await
            }
            cached => cached,
        }
    }

    /// Fetches the description now.
    pub(crate) async fn refresh(
        &self,
        service: &str,
        max_wait: Duration,
    ) -> Option<Arc<ServiceDescription>> {
        let described = timeout(max_wait, self.node.cluster().describe(service)).await;
        let new = described.ok().and_then(Result::ok).map(Arc::new);
        let ttl = if new.is_some() { MAX_AGE } else { RETRY_DELAY };
        // On failure, keep the old description: the service may just be restarting.
        let old = || self.cached.lock().get(service).and_then(|cached| cached.description.clone());
        let description = new.or_else(old);
        self.store(service, description.clone(), Instant::now() + ttl);
        description
    }

    fn store(
        &self,
        service: &str,
        description: Option<Arc<ServiceDescription>>,
        refresh_at: Instant,
    ) {
        self.cached
            .lock()
            .insert(service.to_owned(), CachedDescription { description, refresh_at });
    }
}
