//! Shares the result of a query among all browsers.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

const TIME_TO_LIVE: Duration = Duration::from_secs(4);

pub(super) struct Cache<T>(Mutex<Option<(Instant, T)>>);

impl<T: Clone> Cache<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Runs the query if the value has expired. Concurrent requests wait for the same query.
    pub(super) async fn get(&self, query: impl Future<Output = T>) -> T {
        let mut cached = self.0.lock().await;
        if let Some((fetched_at, value)) = &*cached
            && fetched_at.elapsed() < TIME_TO_LIVE
        {
            return value.clone();
        }

        let value = query.await;
        *cached = Some((Instant::now(), value.clone()));
        value
    }
}
