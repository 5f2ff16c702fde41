//! Finds the queue's schema, and migrates its table if necessary.

use std::time::Duration;

use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::connection::Connection;
use super::only;
use crate::error::JobsError;
use crate::migration::{CURRENT_FORMAT, IS_COMPLETE, migration_sql};

/// A migration builds an index over all jobs.
const MIGRATION_TIME: Duration = Duration::from_secs(600);

/// The jobs table that a connection resolves to.
pub(crate) struct Table {
    /// The database name.
    pub(crate) database: String,
    /// A random id that distinguishes tables in databases with the same name.
    pub(crate) identity: String,
    /// The quoted name of the schema.
    pub(super) schema: String,
    version: i32,
    needs: i32,
}

/// Migrates the table. If its format is current or newer, this is a no-op and needs no DDL
/// privileges.
pub(super) async fn prepare(
    connection: &Connection,
    chosen: Option<&str>,
) -> Result<Table, JobsError> {
    // `to_regclass` searches the whole path, and so finds the tables of other programs too.
    let sql = format!(
        "select target, {IS_COMPLETE}, to_regclass(target || '.nebula_jobs_format') is not null,
            (select relnamespace::regnamespace::text from pg_class
             where oid = to_regclass('nebula_jobs_format')),
            current_setting('server_encoding') in ('UTF8', 'SQL_ASCII')
        from (select to_regnamespace(quote_ident(coalesce($1, current_schema())))::text as target) as it"
    );
    let rows = connection.query(&sql, &[(&chosen, Type::TEXT)]).await?;
    let row = only(&rows)?;
    let (is_complete, has_formats): (bool, bool) = (row.get(1), row.get(2));
    // A job key or error message that the database cannot encode would fail the statement for the
    // whole batch. `SQL_ASCII` accepts all bytes.
    if !row.get::<_, bool>(4) {
        let text = "the database encoding must be UTF8 for background jobs";
        return Err(JobsError::Invalid(text.into()));
    }
    let schema: &str = row.get::<_, Option<_>>(0).ok_or_else(|| {
        JobsError::Invalid(match chosen {
            Some(name) => format!("schema {name:?} does not exist; create it first"),
            None => "the `search_path` has no schema that exists and that the role may use".into(),
        })
    })?;

    let found = if has_formats { read(connection, schema).await? } else { None };
    if let Some(other) = row.get::<_, Option<&str>>(3).filter(|_| !has_formats && chosen.is_none())
    {
        check_other_schema(connection, schema, other).await?;
    }
    let table = match found {
        Some(table) if table.version > CURRENT_FORMAT => table,
        Some(table) if table.version == CURRENT_FORMAT && is_complete => table,
        _ => {
            migrate(connection, schema).await?;
            let missing =
                || JobsError::Invalid("table `nebula_jobs_format` is unexpectedly empty".into());
            read(connection, schema).await?.ok_or_else(missing)?
        }
    };
    if table.needs > CURRENT_FORMAT { Err(JobsError::LaterFormat(table.needs)) } else { Ok(table) }
}

/// Programs of format 1 used a table anywhere on the path. If `other` has such a table, it may hold
/// this program's jobs, which a new table in `schema` would strand.
async fn check_other_schema(
    connection: &Connection,
    schema: &str,
    other: &str,
) -> Result<(), JobsError> {
    let version = match read(connection, other).await {
        Err(error) if error.has_code(SqlState::INSUFFICIENT_PRIVILEGE.code()) => return Ok(()),
        table => table?.map(|table| table.version),
    };
    if version == Some(1) {
        return Err(JobsError::Invalid(format!(
            "cannot choose a schema: `{schema}` is first in the `search_path`, but an earlier \
             release has a jobs table in `{other}`; name the one to use with \
             `Jobs::connect(..).schema(..)`"
        )));
    }
    tracing::warn!(
        target: "nebula_jobs::database",
        schema,
        other,
        "creating a jobs table although a later schema of the search path has one"
    );
    Ok(())
}

async fn read(connection: &Connection, schema: &str) -> Result<Option<Table>, JobsError> {
    let sql = format!(
        "select current_database()::text, identity::text, max(version) over (), max(needs) over ()
        from {schema}.nebula_jobs_format order by version limit 1"
    );
    Ok(connection.query(&sql, &[]).await?.first().map(|row| Table {
        database: row.get(0),
        identity: row.get(1),
        schema: schema.to_owned(),
        version: row.get(2),
        needs: row.get(3),
    }))
}

/// The script is sent as one message and runs as one transaction, so a node that stalls halfway
/// cannot keep holding its locks.
async fn migrate(connection: &Connection, schema: &str) -> Result<(), JobsError> {
    let script = format!(
        "set transaction isolation level read committed;
        set local statement_timeout = 0;
        set local search_path = {schema};
        {}",
        migration_sql()
    );
    connection.script(&script, MIGRATION_TIME).await.map_err(|error| match error {
        JobsError::Refused { code, message } => JobsError::Refused {
            code,
            message: format!(
                "cannot create or migrate the jobs table in schema `{schema}`: {message}; the \
                 owner of the schema can run the SQL that `nebula jobs migration` prints"
            ),
        },
        error => error,
    })
}
