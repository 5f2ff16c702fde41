//! Describes the jobs tables of a database for `nebula doctor`.

use std::time::Duration;

use futures_util::TryFutureExt as _;
use tokio::time::timeout;
use tokio_postgres::types::Type;

use super::{PostgresStore, single_row};
use crate::error::JobsError;
use crate::tables::TableReport;

/// Shorter than the timeout of `nebula doctor`, so that a slow table does not hide the rest.
const QUERY_TIMEOUT: Duration = Duration::from_millis(1500);

/// A leaf or a stopped producer reports nothing, so its table is found from the database.
const OTHER_SCHEMAS_SQL: &str = "
    select relnamespace::regnamespace::text from pg_class
    where relname in ('nebula_jobs', 'nebula_jobs_format') and relnamespace <> to_regnamespace($1)
        and has_schema_privilege(relnamespace, 'usage') and has_table_privilege(oid, 'select')
    group by 1 having count(*) = 2 order by 1 limit 16";

impl PostgresStore {
    pub(crate) async fn report(&self, queue: &str, table_id: &str) -> Vec<TableReport> {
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
            queue: Some(queue.to_owned()),
            identity: table_id.to_owned(),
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
