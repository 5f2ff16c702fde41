//! Queries the runners of each background job queue. Separate from the snapshot, because their
//! database may be slow.

use std::time::Duration;

use futures_util::future::join_all;
use nebula::Node;
use nebula_jobs::admin::{self, JobFilter, JobState, KnownQueue};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::survey::jobs::fetch_counts;

/// How long a response is cached for all browsers, since counting scans the whole table.
const CACHE_TTL: Duration = Duration::from_secs(4);
/// Maximum number of failed jobs per queue in a response.
const MAX_FAILED_JOBS: u32 = 50;

#[derive(Default)]
pub(super) struct JobsCache(Mutex<Option<(Instant, Value)>>);

impl JobsCache {
    pub(super) async fn get(&self, node: &Node) -> Value {
        let mut cached = self.0.lock().await;
        if let Some((_, queues)) =
            cached.as_ref().filter(|(fetched_at, _)| fetched_at.elapsed() < CACHE_TTL)
        {
            return queues.clone();
        }
        let queues = join_all(admin::queues(node).into_iter().map(|it| queue_json(node, it))).await;
        cached.insert((Instant::now(), queues.into())).1.clone()
    }
}

async fn queue_json(node: &Node, queue: KnownQueue) -> Value {
    let query = async {
        let counts = fetch_counts(node, &queue).await?;
        if counts.iter().all(|count| count.state != JobState::Failed) {
            return Ok((counts, Vec::new()));
        }
        let filter = JobFilter {
            state: Some(JobState::Failed),
            limit: MAX_FAILED_JOBS,
            ..JobFilter::default()
        };
        let failed = queue.client(node)?.list(filter).await.map_err(|error| error.to_string())?;
        Ok::<_, String>((counts, failed))
    };
    let response = query.await;
    let (counts, failed) = response.as_ref().ok().map(|(counts, failed)| (counts, failed)).unzip();
    json!({ "queue": queue.name, "runners": queue.runners, "counts": counts, "failed": failed,
            "error": response.as_ref().err() })
}
