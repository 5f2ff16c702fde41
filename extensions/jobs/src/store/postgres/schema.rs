//! Finds the queue's schema and table.

use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::connection::Connection;
use super::single_row;
use crate::error::JobsError;
use crate::migration::CURRENT_FORMAT;
use crate::migration::catalog::BEGAN_IN_FORMAT_1;

/// The jobs table that a connection resolves to.
pub(crate) struct Table {
    /// The database name.
    pub(crate) database: String,
    /// A random id that distinguishes tables in databases with the same name.
    pub(crate) identity: String,
}

/// Returns the quoted name of the schema that has the table, or is to get it.
pub(super) async fn choose(
    connection: &Connection,
    configured: Option<&str>,
) -> Result<String, JobsError> {
    // `to_regclass` searches the whole path, and so finds the tables of other programs too.
    let sql = "select target, to_regclass(target || '.nebula_jobs_format') is not null,
            (select relnamespace::regnamespace::text from pg_class
             where oid = to_regclass('nebula_jobs_format')),
            current_setting('server_encoding') in ('UTF8', 'SQL_ASCII')
        from (select to_regnamespace(quote_ident(coalesce($1, current_schema())))::text as target) as it";
    let rows = connection.query(sql, &[(&configured, Type::TEXT)]).await?;
    let row = single_row(&rows)?;
    let has_format_table: bool = row.get(1);

    // A job key or error message that the database cannot encode would fail the statement for the
    // whole batch. `SQL_ASCII` accepts all bytes.
    if !row.get::<_, bool>(3) {
        let message = "the database encoding must be UTF8 for background jobs";
        return Err(JobsError::Invalid(message.into()));
    }

    let schema: &str = row.get::<_, Option<_>>(0).ok_or_else(|| {
        JobsError::Invalid(match configured {
            Some(name) => format!("schema {name:?} does not exist; create it first"),
            None => "the `search_path` has no schema that exists and that the role may use".into(),
        })
    })?;

    if let Some(other) = row
        .get::<_, Option<&str>>(2)
        .filter(|other| *other != schema && !has_format_table && configured.is_none())
    {
        check_other_schema(connection, schema, other).await?;
    }
    Ok(schema.to_owned())
}

/// Format 1 allowed a table anywhere on the path. If the one in `other` began in that format, a new
/// table in `schema` may strand this program's jobs, whether or not it has been migrated since.
async fn check_other_schema(
    connection: &Connection,
    schema: &str,
    other: &str,
) -> Result<(), JobsError> {
    let sql = format!("select {BEGAN_IN_FORMAT_1} from {other}.nebula_jobs_format");
    let began_in_format_1: bool = match connection.query(&sql, &[]).await {
        Err(error) if error.has_code(SqlState::INSUFFICIENT_PRIVILEGE.code()) => return Ok(()),
        rows => single_row(&rows?)?.get(0),
    };
    if began_in_format_1 {
        return Err(JobsError::Invalid(format!(
            "cannot choose a schema: `{schema}` is first in the `search_path`, but a jobs table \
             already exists in `{other}`; name the one to use with \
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

pub(super) async fn read(connection: &Connection, schema: &str) -> Result<Table, JobsError> {
    let sql = format!(
        "select current_database()::text, identity::text, max(needs) over ()
        from {schema}.nebula_jobs_format order by version limit 1"
    );
    let rows = connection.query(&sql, &[]).await?;
    let row = single_row(&rows)?;
    match row.get(2) {
        ..=CURRENT_FORMAT => Ok(Table { database: row.get(0), identity: row.get(1) }),
        needs => Err(JobsError::LaterFormat(needs)),
    }
}
