//! Reads from the catalog what the table supports, whether the node may use it, and which step of the
//! migration is next.
//!
//! A node uses a table only after verifying that no restore is still filling it. It then remembers
//! the table as a `Fence`: its OID and the server's start time. When a statement finds that the
//! fence no longer holds, `verify` repeats the verification. `integrity.rs` gathers the evidence.

use tokio_postgres::types::Type;

use super::{Migrator, NOT_AUTOMATIC, NOT_OWNER, Progress, REPLICATED, Stage, Step};
use crate::error::JobsError;
use crate::migration::CURRENT_FORMAT;
use crate::migration::catalog::{
    self, CLAIM_SOURCE, HAS_CRON_COLUMNS, HAS_FAIR_COLUMNS, NEXT_INDEX_STATEMENT,
};
use crate::store::postgres::connection::Connection;
use crate::store::postgres::integrity::{
    Fence, FenceFor, Integrity, SERVER_START, incomplete, is_denied,
};
use crate::store::postgres::single_row;

const NO_ROWS: &str = "nebula_jobs_format has no rows; if no restore will load them, run the script \
    of `nebula jobs migration`";

/// A query for what the catalog says about the table in the schema `$1`.
fn catalog_sql() -> String {
    format!(
        "select oid, {SERVER_START} as server_start,
            {HAS_CRON_COLUMNS} as has_columns, {CLAIM_SOURCE} is not null as has_functions,
            {HAS_FAIR_COLUMNS} as has_fair_columns, {} as is_current, {NEXT_INDEX_STATEMENT} as index_step,
            to_regclass(target || '.nebula_jobs_format') is not null as has_formats,
            (pg_class.oid = to_regclass('nebula_jobs')) is true as is_on_path,
            pg_has_role(relowner, 'usage') is true as is_owner,
            exists (select from pg_replication_slots where plugin = 'pgoutput' and database = current_database())
                and exists (select from pg_publication_tables
                    where tablename = relname and quote_ident(schemaname) = relnamespace::regnamespace::text) as is_replicated
        from concat($1) as target left join pg_class on oid = to_regclass(target || '.nebula_jobs')",
        catalog::has_current_functions()
    )
}

impl Migrator {
    /// Reads the state of the migration, and updates the cached stage and the verified table. Fails
    /// if the table is too incomplete to be used.
    pub(super) async fn progress(&self) -> Result<Progress, JobsError> {
        self.progress_on(&self.connection).await
    }

    async fn progress_on(&self, connection: &Connection) -> Result<Progress, JobsError> {
        let schema = &self.schema;
        let rows = connection.query(&catalog_sql(), &[(schema, Type::TEXT)]).await?;
        let row = single_row(&rows)?;
        let flag = |name: &str| row.get::<_, bool>(name);
        let fence = Fence { table: row.get("oid"), server_start: row.get("server_start") };

        let version = if flag("has_formats") { self.version(connection).await } else { Ok(0) };
        // The integrity is read after the version, because a restore that has loaded the version's
        // row may still be running.
        let integrity = Integrity::read(connection, schema, fence.table).await?;
        // A restore applies the grants last, and may have ended since the version was denied.
        let is_stale = !integrity.has_restore_session && version.as_ref().is_err_and(is_denied);
        let version = if is_stale { self.version(connection).await } else { version };

        // Whether the node has finished its start, and so has used a table before.
        let is_running = self.verified.lock().is_some();
        self.check_usable(fence, &integrity, &version).await?;
        let version = version?;

        // A running node can do without the rows of `nebula_jobs_format`, which it may not write.
        let is_initialized = version > 0 || is_running;
        let is_newer_format = version > CURRENT_FORMAT;
        let has_functions = flag("has_functions");
        let has_cron_columns = flag("has_columns");
        let stage = match (has_functions, has_cron_columns) {
            _ if is_newer_format => Stage::Full,
            _ if !is_initialized => Stage::Unusable,
            (true, true) if flag("has_fair_columns") => Stage::Full,
            (true, true) => Stage::HasCronColumns,
            (true, false) => Stage::HasFunctions,
            // The functions of format 1 look for the table on their caller's path.
            (false, false) if flag("is_on_path") => Stage::AddOnly,
            (false, _) => Stage::Unusable,
        };

        // `is_current` says whether the SQL functions are those of this release.
        let next = match stage {
            _ if is_newer_format => None,
            Stage::HasFunctions | Stage::HasCronColumns if flag("is_current") => {
                Some(Step::AddColumns)
            }
            Stage::Full if flag("is_current") && version == CURRENT_FORMAT => {
                row.get::<_, Option<String>>("index_step").map(Step::Index)
            }
            _ => Some(Step::Prepare),
        };

        // A newer format may have other objects, so a missing one proves nothing. A connected
        // `pg_restore` matters here only if there is a step to take.
        let doubt = match next {
            _ if is_newer_format => None,
            None => integrity.missing_object(),
            Some(_) => integrity.doubt(),
        };
        // A doubt forbids the migration, without which this table cannot run jobs.
        if let Some(error) = &doubt
            && stage < Stage::HasFunctions
        {
            return Err(error.clone());
        }

        *self.stage.lock() = stage;
        if is_running || stage > Stage::Unusable {
            *self.verified.lock() = Some(fence);
        }

        let obstacle = match stage {
            _ if !self.is_automatic => Some(NOT_AUTOMATIC),
            _ if !flag("is_owner") => Some(NOT_OWNER),
            // Functions and indexes are not replicated.
            Stage::Full => None,
            _ => flag("is_replicated").then_some(REPLICATED),
        };
        Ok(Progress { stage, next, obstacle, doubt })
    }

    /// The highest applied format, or 0 if `nebula_jobs_format` has no rows.
    async fn version(&self, connection: &Connection) -> Result<i32, JobsError> {
        let sql =
            format!("select coalesce(max(version), 0) from {}.nebula_jobs_format", self.schema);
        Ok(single_row(&connection.query(&sql, &[]).await?)?.get(0))
    }

    /// Fails if the node must wait for a restore.
    ///
    /// A table that has replaced the verified one proves a restore, so all of it must have finished.
    /// After a start of the node or of the server, only the rows are needed, so that neither old
    /// damage nor the restore of other tables stops the node.
    async fn check_usable(
        &self,
        fence: Fence,
        integrity: &Integrity<'_>,
        version: &Result<i32, JobsError>,
    ) -> Result<(), JobsError> {
        let verified = *self.verified.lock();
        if verified.is_some() && fence.table.is_none() {
            // The next table is a replacement, whatever its OID.
            *self.verified.lock() = Some(fence);
            return Err(incomplete("nebula_jobs does not exist"));
        }
        if verified == Some(fence) {
            return Ok(());
        }

        // A restore that was seen working on the tables may not be done with them until it ends.
        let is_replaced = verified.is_some_and(|verified| verified.table != fence.table);
        let is_same_restore = integrity.has_restore_session && *self.awaits_restore.lock();
        let must_wait = is_replaced || is_same_restore || integrity.may_lack_rows(version).await?;
        *self.awaits_restore.lock() = must_wait && integrity.has_restore_session;
        if must_wait && let Some(error) = integrity.doubt() {
            return Err(error);
        }

        // A running node that finds no row in `nebula_jobs_format` sees a schema-only copy. It
        // waits for a restore of the data, unless that has already ended without rows for these
        // tables.
        if verified.is_some() && *version == Ok(0) && !integrity.has_restored_other_rows().await? {
            return Err(incomplete(NO_ROWS));
        }
        Ok(())
    }

    /// An SQL condition: whether the table is still the verified one.
    pub(in crate::store::postgres) fn fence(&self, user: FenceFor) -> String {
        self.verified.lock().unwrap_or_default().condition(&self.schema, user)
    }

    /// Fails if the table was replaced by one that may be incomplete.
    pub(crate) async fn verify(&self, connection: &Connection) -> Result<(), JobsError> {
        let fence_holds = !connection
            .query(&format!("select where {}", self.fence(FenceFor::Queue)), &[])
            .await?
            .is_empty();
        if fence_holds {
            return Ok(());
        }

        // After a failover, the migrator's own connection may still lead to the former primary.
        let progress = self.progress_on(connection).await;
        if let Err(error) = &progress {
            self.set_status(Some(Err(error.clone())));
        }

        // The new table may have an older format, so wake `Migrator::run`.
        if !matches!(progress, Ok(Progress { next: None, doubt: None, .. })) {
            self.connection.notify_object_missing();
        }
        progress.map(drop)
    }
}
