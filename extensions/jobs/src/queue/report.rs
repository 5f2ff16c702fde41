//! Serves [`JobTables`].

use std::sync::{Arc, LazyLock, Weak};

use futures_util::future::join_all;
use nebula::extend::util::Mutex;
use nebula::nodes::NodeId;

use super::Queue;
use crate::tables::{JobTables, TableReport};

const SERVICE: &str = "nebula.job-tables";

/// The queues of this process. A node has one service for all of its queues.
static QUEUES: LazyLock<Mutex<Vec<Weak<Queue>>>> = LazyLock::new(Mutex::default);

/// Reports the queue's table for as long as the queue exists.
pub(crate) async fn register(queue: &Arc<Queue>) {
    {
        let mut queues = QUEUES.lock();
        queues.retain(|queue| queue.strong_count() > 0);
        queues.push(Arc::downgrade(queue));
    }

    let node = &queue.node;
    // A leaf or a stopped node cannot serve, but may add jobs.
    if node.service(SERVICE).is_none()
        && let Err(error) = node.serve(Reporter(node.id())).await
    {
        tracing::debug!(target: "nebula_jobs::database", %error, "cannot report the jobs table");
    }
}

struct Reporter(NodeId);

impl JobTables for Reporter {
    async fn tables(&self) -> Vec<TableReport> {
        let mut queues = Vec::from_iter(QUEUES.lock().iter().filter_map(Weak::upgrade));
        queues.retain(|queue| queue.node.id() == self.0);

        let mut reports = Vec::new();
        for queue in &queues {
            reports.extend(
                queue.store.postgres().map(|store| store.report(&queue.name, &queue.table_id)),
            );
        }
        join_all(reports).await.concat()
    }
}
