//! Detects tables that another session is still restoring.
//!
//! A restore creates the tables, loads their rows, and then adds keys, indexes and the trigger. A
//! node that wrote in between would take the ids of rows that are still to come, or create objects
//! that the restore then fails to create.
//!
//! A node uses only the table that it has verified. The statements that add and claim jobs check
//! that [`Fence`] themselves, and the others check it in a query of its own.
//!
//! `Integrity` gathers the evidence, and `migrator/progress.rs` decides whether to wait. A
//! connected `pg_restore` may be restoring other tables, so it stops a node only together with
//! evidence about the jobs tables. A query that the role may not run counts as finding nothing.
//!
//! Limit: without a session of `pg_restore`, a node that starts cannot tell an empty database or a
//! schema-only copy from the beginning of a restore.

use tokio_postgres::error::SqlState;
use tokio_postgres::types::{Oid, Type};

use super::connection::Connection;
use crate::error::JobsError;
use crate::tables::INCOMPLETE_PREFIX;

/// A query for the keys, indexes and trigger that the existing tables lack. It checks only objects
/// that every format creates together with their table, so a pending migration does not show up.
///
/// The enclosing query must define `target`, the quoted name of the schema, and `jobs`, the OID of
/// `nebula_jobs`. The column `follows_rows` marks the objects that a restore creates after loading
/// jobs or their state, so that those rows may be missing too.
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

/// A `from` clause: the sessions of this database.
const SESSIONS: &str = "(select pid, application_name from pg_stat_activity where datname = current_database()) as sessions";

/// An SQL expression that distinguishes runs of the server, even behind a pooler.
pub(super) const SERVER_START: &str =
    "(extract(epoch from pg_postmaster_start_time()) * 1000)::int8";

/// The fencing token of a table. A restored table has a new OID, unless it is on another server,
/// which may assign the same one. So a verification holds only for one run of one server.
#[derive(Clone, Copy, Default, Eq, PartialEq)]
pub(super) struct Fence {
    /// The OID of `nebula_jobs`, if that table exists.
    pub(super) table: Option<Oid>,
    /// The value of [`SERVER_START`].
    pub(super) server_start: i64,
}

/// In whose transaction a [`Fence`] is checked.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum FenceFor {
    Queue,
    Application,
}

impl Fence {
    /// An SQL condition: whether `nebula_jobs` is still this table. It reads only the catalog cache.
    ///
    /// After a server restart, the condition is false until the node has verified the table again.
    /// That needs a second connection, and the application's transactions may hold all connections
    /// of a pooler. So in such a transaction, it is enough that the table has its primary key,
    /// which a restore adds after the rows.
    pub(super) fn condition(self, schema: &str, user: FenceFor) -> String {
        let schema = literal(schema);
        let mut is_trusted = format!("{SERVER_START} = {}", self.server_start);
        if user == FenceFor::Application {
            is_trusted += &format!(" or to_regclass({schema} || '.nebula_jobs_pkey') is not null");
        }

        let table = self.table.unwrap_or(0);
        format!("to_regclass({schema} || '.nebula_jobs') = {table}::oid and ({is_trusted})")
    }
}

/// What the database shows of an unfinished restore.
pub(super) struct Integrity<'a> {
    connection: &'a Connection,
    schema: &'a str,
    /// One missing object, preferably one that `follows_rows`.
    missing: Option<String>,
    /// Whether its absence means that jobs or their state may be missing.
    follows_rows: bool,
    /// Whether `pg_restore` is connected to the database, possibly for other tables.
    pub(super) has_restore_session: bool,
}

impl<'a> Integrity<'a> {
    pub(super) async fn read(
        connection: &'a Connection,
        schema: &'a str,
        table: Option<Oid>,
    ) -> Result<Self, JobsError> {
        let sql = format!(
            "select missing.* from (select $1 as target, $2 as jobs) as it,
                lateral ({MISSING_OBJECTS} order by 2 desc, 1 limit 1) as missing"
        );
        let rows = connection.query(&sql, &[(&schema, Type::TEXT), (&table, Type::OID)]).await?;
        let missing = rows.first().map(|row| row.get(0));
        let follows_rows = rows.first().is_some_and(|row| row.get(1));

        let sql = format!("select from {SESSIONS} where application_name = 'pg_restore'");
        let has_restore_session = finds_evidence(connection, &sql).await?;
        Ok(Self { connection, schema, missing, follows_rows, has_restore_session })
    }

    /// Whether a restore may have yet to load rows, set the sequence of ids, or apply the role's
    /// grants. `version` is the highest format in `nebula_jobs_format`, or 0 if there is none.
    pub(super) async fn may_lack_rows(
        &self,
        version: &Result<i32, JobsError>,
    ) -> Result<bool, JobsError> {
        if !self.has_restore_session {
            return Ok(self.follows_rows);
        }

        let lacks_format_rows = *version == Ok(0);
        let lacks_grants = version.as_ref().is_err_and(is_denied);
        if self.missing.is_some() || lacks_format_rows || lacks_grants {
            return Ok(true);
        }

        // Under `--data-only`, all objects exist from the start, and the sequence is set last.
        let schema = self.schema;
        let target = literal(schema);
        let is_loading = format!(
            "select from {SESSIONS} join pg_locks using (pid) join pg_class on pg_class.oid = relation
            where application_name = 'pg_restore' and mode <> 'AccessShareLock'
                and relnamespace = to_regnamespace({target})
                and relname in ('nebula_jobs', 'nebula_jobs_format', 'nebula_jobs_paused', 'nebula_jobs_unique')"
        );
        // `last_value` is null both before the first use, and if the role may not read it.
        let is_sequence_behind = format!(
            "select from pg_sequences
            where quote_ident(schemaname) = {target} and sequencename = 'nebula_jobs_id_seq'
                and has_sequence_privilege(to_regclass({target} || '.nebula_jobs_id_seq')::oid, 'select, usage')
                and coalesce(last_value, 0) < (select max(id) from {schema}.nebula_jobs)"
        );
        Ok(finds_evidence(self.connection, &is_loading).await?
            || finds_evidence(self.connection, &is_sequence_behind).await?)
    }

    /// Whether a restore has loaded other tables and ended, so that its backup had no rows of the
    /// jobs tables. A restore creates functions before tables, so its tables have higher OIDs.
    pub(super) async fn has_restored_other_rows(&self) -> Result<bool, JobsError> {
        let sql = format!(
            "select from pg_class
            where case when relkind = 'r' and relpersistence <> 't' and relname !~ '^nebula_jobs'
                    and oid > to_regproc({} || '.nebula_jobs_add')::oid
                then pg_relation_size(oid) > 0 end
                and not exists (select from {SESSIONS} where application_name in ('pg_restore', 'psql'))
            limit 1",
            literal(self.schema)
        );
        finds_evidence(self.connection, &sql).await
    }

    /// The error for an object that a restore may have yet to create.
    pub(super) fn missing_object(&self) -> Option<JobsError> {
        self.missing.as_ref().map(|object| incomplete(&format!("{object} is missing")))
    }

    /// Returns why the tables may be incomplete. A connected `pg_restore` is reason enough: a
    /// parallel restore builds indexes in any order, so only its session shows that it is unfinished.
    pub(super) fn doubt(&self) -> Option<JobsError> {
        let session = || incomplete("pg_restore is connected to its database");
        self.missing_object().or_else(|| self.has_restore_session.then(session))
    }
}

/// Whether the query returns a row. A role may be denied even the views of other sessions.
async fn finds_evidence(connection: &Connection, sql: &str) -> Result<bool, JobsError> {
    match connection.query(sql, &[]).await {
        Err(error) if is_denied(&error) => Ok(false),
        rows => Ok(!rows?.is_empty()),
    }
}

pub(super) fn is_denied(error: &JobsError) -> bool {
    error.has_code(SqlState::INSUFFICIENT_PRIVILEGE.code())
}

/// The error for a table that may be incomplete. The migrator recognizes it by its prefix, and
/// waits instead of failing.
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

/// Quotes a string as an SQL literal.
pub(super) fn literal(string: &str) -> String {
    format!("E'{}'", string.replace('\\', "\\\\").replace('\'', "''"))
}
