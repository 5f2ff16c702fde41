//! Reports why the migration is unfinished, in the log and to `nebula doctor`.

use tokio_postgres::types::Type;

use super::{Migrator, Stage};
use crate::error::JobsError;
use crate::migration::catalog;
use crate::store::postgres::integrity::incomplete_message;
use crate::store::postgres::single_row;
use crate::tables::INCOMPLETE_PREFIX;

impl Migrator {
    /// Describes what the migration is waiting for or doing, for the status.
    pub(super) async fn describe_progress(
        &self,
        obstacle: Option<&str>,
    ) -> Result<String, JobsError> {
        let sql = format!("select {} from concat($1) as target", catalog::blocking_transaction());
        let rows = self.connection.query(&sql, &[(&self.schema, Type::TEXT)]).await?;
        let stage = *self.stage.lock();
        Ok(match single_row(&rows)?.get::<_, Option<&str>>(0) {
            Some(blocker) if stage >= Stage::HasFunctions => format!("waiting for {blocker}"),
            _ if stage < Stage::Full => obstacle.unwrap_or("adding columns").into(),
            _ => obstacle.unwrap_or("building indexes").into(),
        })
    }

    /// Stores the status, and logs it if it has changed.
    pub(super) fn set_status(&self, status: Option<Result<String, JobsError>>) {
        // An incomplete table is a state to wait in, and no failure, so its error becomes an `Ok`
        // status. Such a status is recognized below by `INCOMPLETE_PREFIX`.
        let status = status.map(|status| {
            status.or_else(|error| incomplete_message(&error).map(str::to_owned).ok_or(error))
        });
        let previous = std::mem::replace(&mut *self.status.lock(), status.clone());
        if status == previous {
            return;
        }

        let schema = &self.schema;
        match status {
            Some(Ok(status)) if status.starts_with(INCOMPLETE_PREFIX) => tracing::warn!(
                target: "nebula_jobs::database",
                schema,
                status,
                "waiting for a restore or repair of the jobs table"
            ),
            None if matches!(previous, Some(Ok(text)) if text.starts_with(INCOMPLETE_PREFIX)) => {
                tracing::info!(target: "nebula_jobs::database", schema, "the jobs table is complete");
            }
            None => {
                tracing::info!(target: "nebula_jobs::database", schema, "migrated the jobs table");
            }
            Some(Ok(status)) => tracing::warn!(
                target: "nebula_jobs::database",
                schema,
                status,
                "migration of the jobs table is unfinished"
            ),
            Some(Err(error)) => tracing::warn!(
                target: "nebula_jobs::database",
                schema,
                %error,
                "cannot migrate the jobs table; retrying"
            ),
        }
    }

    /// Why the migration is unfinished.
    pub(crate) fn status(&self) -> Option<String> {
        Some(self.status.lock().clone()?.unwrap_or_else(|error| error.to_string()))
    }
}
