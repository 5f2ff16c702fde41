//! Queries the runners of each background job queue. Separate from the snapshot, because their
//! database may be slow.

use futures_util::future::join_all;
use nebula::Node;
use nebula_jobs::admin::{self, JobFilter, JobState, KnownQueue};
use serde_json::{Value, json};

use crate::survey::jobs::fetch_counts;

/// Maximum number of failed jobs per queue in a response.
const MAX_FAILED_JOBS: u32 = 50;

pub(super) async fn queues_json(node: &Node) -> Value {
    join_all(admin::queues(node).into_iter().map(|queue| queue_json(node, queue))).await.into()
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
