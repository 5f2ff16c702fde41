//! Reads from the catalog what the table supports, whether the node may use it, and which step of the
//! migration is next.

use tokio_postgres::types::{Oid, Type};

use super::{Migrator, NOT_AUTOMATIC, NOT_OWNER, Progress, REPLICATED, Stage, Step};
use crate::error::JobsError;
use crate::migration::CURRENT_FORMAT;
use crate::migration::catalog::{
    self, CLAIM_SOURCE, HAS_CRON_COLUMNS, HAS_FAIR_COLUMNS, NEXT_INDEX_STATEMENT,
};
use crate::postgres::connection::Connection;
use crate::postgres::integrity::{self, Integrity, incomplete};
use crate::postgres::single_row;

impl Migrator {
    /// Fails if the table is too incomplete to be used.
    pub(super) async fn progress(&self) -> Result<Progress, JobsError> {
        let schema = &self.schema;
        let sql = format!(
            "select oid, {HAS_CRON_COLUMNS} as has_columns, {CLAIM_SOURCE} is not null as has_functions,
                {HAS_FAIR_COLUMNS} as has_fair_columns, {} as is_current, {NEXT_INDEX_STATEMENT} as index_step,
                to_regclass(target || '.nebula_jobs_format') is not null as has_formats,
                (pg_class.oid = to_regclass('nebula_jobs')) is true as is_on_path,
                pg_has_role(relowner, 'usage') is true as is_owner,
                exists (select from pg_replication_slots where plugin = 'pgoutput' and database = current_database())
                    and exists (select from pg_publication_tables
                        where tablename = relname and quote_ident(schemaname) = relnamespace::regnamespace::text) as is_replicated
            from concat($1) as target left join pg_class on oid = to_regclass(target || '.nebula_jobs')",
            catalog::has_current_functions()
        );
        let rows = self.connection.query(&sql, &[(schema, Type::TEXT)]).await?;
        let row = single_row(&rows)?;
        let flag = |name: &str| row.get::<_, bool>(name);
        let table: Option<Oid> = row.get("oid");
        let version = if flag("has_formats") { self.version().await } else { Ok(0) };
        // After the version, because a restore that has loaded that row may still be running.
        let integrity = Integrity::read(&self.connection, schema, table).await?;
        let is_replaced = self.check_usable(table, &integrity, version == Ok(0))?;
        let version = version?;
        let stage = match (version, flag("has_functions"), flag("has_columns")) {
            _ if version > CURRENT_FORMAT => Stage::Full,
            (1.., true, true) if flag("has_fair_columns") => Stage::Full,
            (1.., true, true) => Stage::HasCronColumns,
            (1.., true, false) => Stage::HasFunctions,
            // The functions of format 1 look for the table on their caller's path.
            (1.., false, false) if flag("is_on_path") => Stage::AddOnly,
            _ => Stage::Unusable,
        };
        let next = match stage {
            _ if version > CURRENT_FORMAT => None,
            Stage::HasFunctions | Stage::HasCronColumns if flag("is_current") => {
                Some(Step::AddColumns)
            }
            Stage::Full if flag("is_current") && version == CURRENT_FORMAT => {
                row.get::<_, Option<String>>("index_step").map(Step::Index)
            }
            _ => Some(Step::Prepare),
        };
        // A newer format may have other objects.
        let doubt = integrity.doubt(next.is_none()).filter(|_| version <= CURRENT_FORMAT);
        if let Some(error) = doubt.clone().filter(|_| stage < Stage::HasFunctions) {
            return Err(error);
        }
        *self.stage.lock() = stage;
        if is_replaced || stage > Stage::Unusable {
            *self.verified_table.lock() = table;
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

    async fn version(&self) -> Result<i32, JobsError> {
        let sql =
            format!("select coalesce(max(version), 0) from {}.nebula_jobs_format", self.schema);
        Ok(single_row(&self.connection.query(&sql, &[]).await?)?.get(0))
    }

    /// Returns whether `table` has replaced the verified one. That proves a restore, so all of it
    /// must have finished. A node that starts needs only the rows, so that neither old damage nor
    /// the restore of other tables stops it.
    fn check_usable(
        &self,
        table: Option<Oid>,
        integrity: &Integrity,
        lacks_version: bool,
    ) -> Result<bool, JobsError> {
        let verified = *self.verified_table.lock();
        let is_replaced = verified.is_some() && verified != table;
        let must_be_complete = is_replaced || verified.is_none() && integrity.may_lack_rows;
        let waits_for_rows = self.connection.node().behavior().waits_for_restored_jobs;
        match integrity.doubt(false) {
            Some(error) if must_be_complete => Err(error),
            _ if is_replaced && table.is_none() => Err(incomplete("nebula_jobs does not exist")),
            _ if is_replaced && lacks_version && waits_for_rows => {
                Err(incomplete("nebula_jobs_format has no rows"))
            }
            _ => Ok(is_replaced),
        }
    }

    /// An SQL condition: whether the table is still the verified one.
    pub(crate) fn fence(&self) -> String {
        integrity::fence(&self.schema, *self.verified_table.lock())
    }

    /// Fails if the table was replaced by one that may be incomplete.
    pub(crate) async fn verify(&self, connection: &Connection) -> Result<(), JobsError> {
        if !connection.query(&format!("select where {}", self.fence()), &[]).await?.is_empty() {
            return Ok(());
        }
        let progress = self.progress().await;
        if let Err(error) = &progress {
            self.set_status(Some(Err(error.clone())));
        }
        // The new table may have an older format.
        self.connection.notify_object_missing();
        progress.map(drop)
    }
}
