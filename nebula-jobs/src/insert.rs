//! The statement that inserts jobs, on the queue's connection or in an application transaction.

use std::fmt;

use tokio_postgres::types::{ToSql, Type};

use crate::JobId;
use crate::error::JobsError;

pub(crate) const INSERT: &str = "select * from nebula_jobs_add($1, $2, $3, $4, $5, $6, $7, $8)";

/// A validated and encoded job.
pub(crate) struct NewJob {
    /// The method, such as `Mail.send`.
    pub(crate) method: String,
    pub(crate) call: Vec<u8>,
    pub(crate) timeout_ms: i64,
    pub(crate) priority: i16,
    pub(crate) max_attempts: i32,
    pub(crate) key: Option<String>,
    /// Milliseconds since the Unix epoch.
    pub(crate) at_ms: Option<i64>,
    pub(crate) after_ms: i64,
}

/// The parameters of [`INSERT`]: one array per column.
#[derive(Default)]
pub(crate) struct Columns {
    method: Vec<String>,
    call: Vec<Vec<u8>>,
    timeout_ms: Vec<i64>,
    priority: Vec<i16>,
    max_attempts: Vec<i32>,
    key: Vec<Option<String>>,
    at_ms: Vec<Option<i64>>,
    after_ms: Vec<i64>,
}

impl Columns {
    pub(crate) fn push(&mut self, job: NewJob) {
        self.method.push(job.method);
        self.call.push(job.call);
        self.timeout_ms.push(job.timeout_ms);
        self.priority.push(job.priority);
        self.max_attempts.push(job.max_attempts);
        self.key.push(job.key);
        self.at_ms.push(job.at_ms);
        self.after_ms.push(job.after_ms);
    }

    pub(crate) fn params(&self) -> [(&(dyn ToSql + Sync), Type); 8] {
        [
            (&self.method, Type::TEXT_ARRAY),
            (&self.call, Type::BYTEA_ARRAY),
            (&self.timeout_ms, Type::INT8_ARRAY),
            (&self.priority, Type::INT2_ARRAY),
            (&self.max_attempts, Type::INT4_ARRAY),
            (&self.key, Type::TEXT_ARRAY),
            (&self.at_ms, Type::INT8_ARRAY),
            (&self.after_ms, Type::INT8_ARRAY),
        ]
    }
}

/// A Postgres transaction id.
pub(crate) type TransactionId = i64;

/// An application's database transaction, for [`AddJob::within`](crate::AddJob::within).
///
/// | library | write |
/// |---|---|
/// | tokio-postgres | `.within(&transaction)`; `&*transaction` for that of a pool such as deadpool |
/// | sqlx, with the feature `sqlx` | `.within(&mut transaction)`, or a `&mut PgConnection` |
pub struct Transaction<'a>(DriverTransaction<'a>);

enum DriverTransaction<'a> {
    TokioPostgres(&'a tokio_postgres::Client),
    #[cfg(feature = "sqlx")]
    Sqlx(&'a mut sqlx::PgConnection),
}

impl Transaction<'_> {
    pub(crate) async fn insert(self, job: NewJob) -> Result<(JobId, TransactionId), JobsError> {
        let mut columns = Columns::default();
        columns.push(job);
        match self.0 {
            DriverTransaction::TokioPostgres(client) => {
                let row = client.query_typed_one(INSERT, &columns.params()).await;
                let row = row.map_err(|error| JobsError::from_statement_error(&error))?;
                Ok((row.get(0), row.get(1)))
            }
            #[cfg(feature = "sqlx")]
            DriverTransaction::Sqlx(connection) => sqlx::query_as(INSERT)
                .bind(columns.method)
                .bind(columns.call)
                .bind(columns.timeout_ms)
                .bind(columns.priority)
                .bind(columns.max_attempts)
                .bind(columns.key)
                .bind(columns.at_ms)
                .bind(columns.after_ms)
                .fetch_one(connection)
                .await
                .map_err(|error| sqlx_error(&error)),
        }
    }
}

#[cfg(feature = "sqlx")]
fn sqlx_error(error: &sqlx::Error) -> JobsError {
    use sqlx::postgres::{PgDatabaseError, PgSeverity};

    let db = error.as_database_error().and_then(|db| db.try_downcast_ref::<PgDatabaseError>());
    match db.filter(|db| db.severity() == PgSeverity::Error) {
        Some(db) => JobsError::Refused { code: db.code().into(), message: db.message().into() },
        None => JobsError::Unconfirmed(error.to_string()),
    }
}

impl<'a> From<&'a tokio_postgres::Transaction<'_>> for Transaction<'a> {
    fn from(transaction: &'a tokio_postgres::Transaction<'_>) -> Self {
        transaction.client().into()
    }
}

/// For a client on which the application has started a transaction manually, with `begin`.
impl<'a> From<&'a tokio_postgres::Client> for Transaction<'a> {
    fn from(client: &'a tokio_postgres::Client) -> Self {
        Self(DriverTransaction::TokioPostgres(client))
    }
}

#[cfg(feature = "sqlx")]
impl<'a> From<&'a mut sqlx::Transaction<'_, sqlx::Postgres>> for Transaction<'a> {
    fn from(transaction: &'a mut sqlx::Transaction<'_, sqlx::Postgres>) -> Self {
        Self(DriverTransaction::Sqlx(transaction))
    }
}

#[cfg(feature = "sqlx")]
impl<'a> From<&'a mut sqlx::PgConnection> for Transaction<'a> {
    fn from(connection: &'a mut sqlx::PgConnection) -> Self {
        Self(DriverTransaction::Sqlx(connection))
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}
