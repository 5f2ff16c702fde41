//! Detects tables that another session is still restoring.
//!
//! A restore creates the tables, loads their rows, and then adds keys, indexes and the trigger. A
//! node that wrote in between would take the ids of rows that are still to come, or create objects
//! that the restore then fails to create.
//!
//! A restored table has a new OID, so that OID is a fencing token: a node uses only the table whose
//! OID it has verified. The statements that add and claim jobs check the [`fence`] themselves, and
//! the others check it in a query of its own.
//!
//! A node that starts cannot tell an empty database or a schema-only copy from the beginning of a
//! restore, unless `pg_restore` is connected.

use tokio_postgres::error::SqlState;
use tokio_postgres::types::{Oid, Type};

use super::connection::Connection;
use super::single_row;
use crate::error::JobsError;
use crate::tables::INCOMPLETE_PREFIX;

/// A query for what the existing tables lack, of the objects that each format creates together with
/// its table. `target` is the quoted name of the schema, and `jobs` the OID of `nebula_jobs`.
/// `follows_rows` marks the objects whose absence means that jobs or their state may be missing.
const MISSING_OBJECTS: &str = "
    select 'the primary key of ' || name as object, name <> 'nebula_jobs_format' as follows_rows
    from (select 'nebula_jobs' as name, jobs as relation union all
        select name, to_regclass(target || '.' || name)
        from unnest('{nebula_jobs_format, nebula_jobs_paused, nebula_jobs_unique}'::text[]) as name
    ) as tables
    where relation is not null and not exists (select from pg_index where indrelid = relation and indisprimary)
    union all
    select 'the index ' || name, false
    from unnest('{nebula_jobs_name, nebula_jobs_turn, nebula_jobs_unseen, nebula_jobs_waiting}'::text[]) as name
    where jobs is not null and to_regclass(target || '.' || name) is null
    union all
    select 'the trigger nebula_jobs_deleted', false
    where jobs is not null and not exists (select from pg_trigger where tgrelid = jobs and tgname = 'nebula_jobs_deleted')";

/// What the catalog shows of an unfinished restore.
pub(super) struct Integrity {
    /// The first missing object.
    missing: Option<String>,
    /// Whether `pg_restore` is connected to the database, possibly for other tables.
    has_restore_session: bool,
    /// Whether rows, or the position of the sequence of ids, may be still to come.
    pub(super) may_lack_rows: bool,
}

impl Integrity {
    pub(super) async fn read(
        connection: &Connection,
        schema: &str,
        table: Option<Oid>,
    ) -> Result<Self, JobsError> {
        // Under `--data-only`, the keys precede the rows, and the sequence is set last. A sequence
        // that the role may not read counts as not set.
        let sql = format!(
            "select missing.object, restores is not null, missing.follows_rows is true or restores is not null and (
                    exists (select from pg_locks where pid = any(restores) and relation = jobs)
                    or not exists (select from pg_sequences where quote_ident(schemaname) = target
                        and sequencename = 'nebula_jobs_id_seq' and last_value is not null))
            from (select $1 as target, $2 as jobs, array_agg(pid) as restores from pg_stat_activity
                where datname = current_database() and application_name = 'pg_restore') as it
            left join lateral ({MISSING_OBJECTS} order by 2 desc, 1 limit 1) as missing on true"
        );
        let rows = connection.query(&sql, &[(&schema, Type::TEXT), (&table, Type::OID)]).await?;
        let row = single_row(&rows)?;
        Ok(Self { missing: row.get(0), has_restore_session: row.get(1), may_lack_rows: row.get(2) })
    }

    /// Why the tables may be incomplete. A parallel restore builds indexes in any order, so only
    /// its session shows that it is unfinished. That counts unless the node `ignores_sessions`.
    pub(super) fn doubt(&self, ignores_sessions: bool) -> Option<JobsError> {
        match &self.missing {
            Some(object) => Some(incomplete(&format!("{object} is missing"))),
            None => (self.has_restore_session && !ignores_sessions)
                .then(|| incomplete("pg_restore is connected to its database")),
        }
    }
}

pub(super) fn incomplete(reason: &str) -> JobsError {
    JobsError::Refused {
        code: SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE.code().into(),
        message: format!("{INCOMPLETE_PREFIX}{reason}"),
    }
}

/// The message of an error from [`incomplete`].
pub(super) fn incomplete_message(error: &JobsError) -> Option<&str> {
    match error {
        JobsError::Refused { message, .. } if message.starts_with(INCOMPLETE_PREFIX) => {
            Some(message)
        }
        _ => None,
    }
}

/// An SQL condition: whether `nebula_jobs` is still this table. It reads only the catalog cache.
pub(super) fn fence(schema: &str, table: Option<Oid>) -> String {
    format!("to_regclass({} || '.nebula_jobs') = {}::oid", literal(schema), table.unwrap_or(0))
}

/// A statement that rolls back a migration step during which a restore has begun.
pub(super) fn assertion() -> String {
    format!(
        "do $$ begin
            if exists (select from quote_ident(current_schema()) as target,
                to_regclass(target || '.nebula_jobs') as jobs, lateral ({MISSING_OBJECTS}) as missing)
            then raise 'another session has changed the tables'; end if;
        end $$"
    )
}

pub(super) fn literal(string: &str) -> String {
    format!("E'{}'", string.replace('\\', "\\\\").replace('\'', "''"))
}
