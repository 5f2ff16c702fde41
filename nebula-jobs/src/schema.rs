//! Schema migrations: creates the table and its functions, and upgrades them to this release's
//! format.
//!
//! `nebula_jobs_format` has one row per applied format. Never edit a released format: add a new
//! one. A format's `needs` is the minimum format that a program must support to use the table.
//! `needs` stays the same if the new format only adds columns with defaults and functions with new
//! names.

use crate::connection::Connection;
use crate::error::JobsError;

struct Format {
    version: i32,
    needs: i32,
    sql: &'static str,
}

const FORMATS: [Format; 1] = [Format { version: 1, needs: 1, sql: include_str!("format-1.sql") }];
const CURRENT: i32 = FORMATS[FORMATS.len() - 1].version;

/// The jobs table that a connection resolves to.
pub(crate) struct Table {
    /// The database name.
    pub(crate) database: String,
    /// A random id that distinguishes tables in databases with the same name.
    pub(crate) identity: String,
    version: i32,
    needs: i32,
}

/// Migrates the table. If its format is current or newer, this is a no-op and needs no DDL
/// privileges.
pub(crate) async fn prepare(connection: &Connection) -> Result<Table, JobsError> {
    check_encoding(connection).await?;
    let table = match read(connection).await? {
        Some(table) if table.version >= CURRENT => table,
        _ => {
            connection.script(&migration()).await?;
            let missing =
                || JobsError::Invalid("table `nebula_jobs_format` is unexpectedly empty".into());
            read(connection).await?.ok_or_else(missing)?
        }
    };
    if table.needs > CURRENT { Err(JobsError::LaterFormat(table.needs)) } else { Ok(table) }
}

/// A job key or error message that the database cannot encode would fail the statement for the
/// whole batch. `SQL_ASCII` accepts all bytes.
async fn check_encoding(connection: &Connection) -> Result<(), JobsError> {
    let sql = "select where current_setting('server_encoding') in ('UTF8', 'SQL_ASCII')";
    if connection.query(sql, &[]).await?.is_empty() {
        return Err(JobsError::Invalid(
            "the database encoding must be UTF8 for background jobs".into(),
        ));
    }
    Ok(())
}

async fn read(connection: &Connection) -> Result<Option<Table>, JobsError> {
    let exists = "select where to_regclass('nebula_jobs_format') is not null";
    if connection.query(exists, &[]).await?.is_empty() {
        return Ok(None);
    }
    let sql =
        "select current_database()::text, identity::text, max(version) over (), max(needs) over ()
               from nebula_jobs_format order by version limit 1";
    Ok(connection.query(sql, &[]).await?.first().map(|row| Table {
        database: row.get(0),
        identity: row.get(1),
        version: row.get(2),
        needs: row.get(3),
    }))
}

/// Builds the migration script. It is sent as one message and runs as one transaction, so
/// concurrent migrations are serialized, and a node that stalls halfway cannot keep holding the
/// lock.
fn migration() -> String {
    let mut script = "
        select pg_advisory_xact_lock(1852138101, 1);
        create table if not exists nebula_jobs_format (
            version int primary key,
            needs int not null,
            identity uuid not null default gen_random_uuid()
        );"
    .to_owned();
    for Format { version, needs, sql } in FORMATS {
        script += &format!(
            "do $format$ begin
                if not exists (select from nebula_jobs_format where version = {version}) then
                    execute $sql${sql}$sql$;
                    insert into nebula_jobs_format (version, needs) values ({version}, {needs});
                end if;
            end $format$;"
        );
    }
    if cfg!(mutant = "newest_job_of_a_key_is_first") {
        return script.replace("order by key, id", "order by key, id desc");
    }
    script
}
