//! Serves [`JobTables`].

use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use futures_util::TryFutureExt as _;
use futures_util::future::join_all;
use macula::sync::Mutex;
use nebula::nodes::NodeId;
use tokio::time::timeout;
use tokio_postgres::types::Type;

use super::{PostgresStore, single_row};
use crate::error::JobsError;
use crate::handle::Queue;
use crate::tables::{JobTables, TableReport};

const SERVICE: &str = "nebula.job-tables";
/// Shorter than the timeout of `nebula doctor`, so that a slow table does not hide the rest.
const QUERY_TIMEOUT: Duration = Duration::from_millis(1500);

/// A leaf or a stopped producer reports nothing, so its table is found from the database.
const OTHER_SCHEMAS_SQL: &str = "
    select relnamespace::regnamespace::text from pg_class
    where relname in ('nebula_jobs', 'nebula_jobs_format') and relnamespace <> to_regnamespace($1)
        and has_schema_privilege(relnamespace, 'usage') and has_table_privilege(oid, 'select')
    group by 1 having count(*) = 2 order by 1 limit 16";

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
            reports.extend(queue.store.postgres().map(|store| store.report(queue)));
        }
        join_all(reports).await.concat()
    }
}

impl PostgresStore {
    async fn report(&self, queue: &Queue) -> Vec<TableReport> {
        let mut reports = Vec::new();
        let mut has_jobs = Err("the database did not respond in time".to_owned());
        let read = async {
            let verified = self.migrator.verify(&self.admin);
            let report = verified.and_then(|()| self.inspect(&self.schema)).await;
            has_jobs = report.map_err(|error| error.to_string()).and_then(|report| report.has_jobs);
            for row in self.admin.query(OTHER_SCHEMAS_SQL, &[(&self.schema, Type::TEXT)]).await? {
                reports.push(self.inspect(row.get(0)).await?);
            }
            Ok::<_, JobsError>(())
        };
        let timed_out =
            |_| Err(JobsError::Unconfirmed(format!("timed out after {QUERY_TIMEOUT:?}")));
        if let Err(error) = timeout(QUERY_TIMEOUT, read).await.unwrap_or_else(timed_out) {
            tracing::debug!(target: "nebula_jobs::database", %error, "cannot read other jobs tables");
        }
        reports.push(TableReport {
            queue: Some(queue.name.clone()),
            identity: queue.table_id.clone(),
            location: format!("{}.{}", self.database, self.schema),
            has_jobs,
            migration: self.migrator.status(),
        });
        reports
    }

    async fn inspect(&self, schema: &str) -> Result<TableReport, JobsError> {
        let sql = format!(
            "select concat((select identity from {schema}.nebula_jobs_format where version = 1)),
                max(id) is not null from {schema}.nebula_jobs"
        );
        let rows = self.admin.query(&sql, &[]).await?;
        single_row(&rows).map(|row| TableReport {
            queue: None,
            identity: row.get(0),
            location: format!("{}.{schema}", self.database),
            has_jobs: Ok(row.get(1)),
            migration: None,
        })
    }
}
