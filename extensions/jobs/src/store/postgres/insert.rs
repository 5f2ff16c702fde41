//! The statement that inserts jobs, on the queue's connection or in an application transaction.
//!
//! The statement calls one of three SQL functions, with one array per column. Each function takes
//! the parameters of the previous one and three more: first for unique keys, and then for fair
//! queuing and debouncing. In the SQL, `@` stands for the schema.
//!
//! The statement's `where` clause is the fence of `integrity.rs`: it is false if the table may have
//! been replaced, as by a restore, since this node verified it.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio_postgres::Client;
use tokio_postgres::types::{ToSql, Type};

use super::connection::Connection;
use super::integrity::FenceFor;
use super::{PostgresStore, millis};
use crate::error::JobsError;
use crate::id::JobId;
use crate::policy::limits::since_epoch;
use crate::store::types::{Inserted, NewJob, TransactionId};

/// An insert gets this much more time for each job.
const INSERT_TIME_PER_JOB: Duration = Duration::from_micros(500);

const INSERT_SQL: &str = "select *, true from @.nebula_jobs_add($1, $2, $3, $4, $5, $6, $7, $8)";
const INSERT_UNIQUE_SQL: &str =
    "select * from @.nebula_jobs_add_unique($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)";
const INSERT_FLOWS_SQL: &str = "select * from @.nebula_jobs_enqueue(
    $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14)";

/// The job's id, the transaction's id, and whether the job is new.
type InsertedRow = (Option<JobId>, TransactionId, bool);

/// Where an insert runs.
pub(crate) enum Executor<'a> {
    /// A connection of the queue.
    Own(&'a Connection),
    /// The application's connection, inside its transaction.
    Client(&'a Client),
    #[cfg(feature = "sqlx")]
    Sqlx(&'a mut sqlx::PgConnection),
}

impl PostgresStore {
    /// Inserts the jobs, and returns their ids in order, with the id of the inserting transaction.
    ///
    /// `lock_timeout` limits the wait for a unique key that an open transaction holds.
    pub(crate) async fn insert_on(
        &self,
        mut executor: Executor<'_>,
        jobs: &[&NewJob],
        lock_timeout: Option<Duration>,
    ) -> Result<(Vec<Inserted>, TransactionId), JobsError> {
        let (fence, verifier) = match executor {
            Executor::Own(connection) => (self.migrator.fence(FenceFor::Queue), connection),
            _ => (self.migrator.fence(FenceFor::Application), &*self.inserts),
        };

        // The fence skips the insert instead of failing, which would abort a caller's transaction.
        let fenced = Insert::new(self, jobs, lock_timeout, &fence);
        let mut rows = fenced.execute(&mut executor).await?;
        if rows.is_empty() {
            self.migrator.verify(verifier).boxed().await?;
            // The queue's table is now verified. The retry has no fence, because the caller's
            // transaction may be in another database, where the fence would never hold.
            let unfenced = Insert::new(self, jobs, lock_timeout, "true");
            rows = unfenced.execute(&mut executor).boxed().await?;
        }
        to_inserted(rows, jobs.len())
    }
}

/// The statement and its parameters: one array per column.
struct Insert<'a> {
    sql: String,
    method: Vec<&'a str>,
    call: Vec<&'a [u8]>,
    timeout_ms: Vec<i64>,
    priority: Vec<i16>,
    max_attempts: Vec<i32>,
    ordering_key: Vec<Option<&'a str>>,
    at_ms: Vec<Option<i64>>,
    after_ms: Vec<i64>,
    unique: Option<UniqueKeys<'a>>,
    /// Set only together with `unique`.
    flows: Option<Flows>,
}

/// The parameters for fair queuing and debouncing, which need the columns of format 4. A flow is
/// the pair of a job's hashed fairness key and actor.
struct Flows {
    keys: Vec<Option<i64>>,
    actors: Vec<Option<i64>>,
    is_debounced: Vec<bool>,
}

/// The parameters for deduplication: each job's unique key, and how long it stays taken.
struct UniqueKeys<'a> {
    keys: Vec<Option<&'a str>>,
    windows_ms: Vec<i64>,
    lock_timeout_ms: Option<i32>,
}

impl<'a> Insert<'a> {
    fn new(
        store: &PostgresStore,
        jobs: &[&'a NewJob],
        lock_timeout: Option<Duration>,
        condition: &str,
    ) -> Self {
        let all = || jobs.iter().copied();
        let has_flows =
            all().any(|job| job.flow.is_some() || job.is_debounced) && store.has_fair_columns();
        let flows = has_flows.then(|| Flows {
            keys: all().map(|job| job.flow.map(|flow| flow.key)).collect(),
            actors: all().map(|job| job.flow.map(|flow| flow.actor)).collect(),
            is_debounced: all().map(|job| job.is_debounced).collect(),
        });

        // If the table cannot debounce yet, a debounced job is inserted without its key. As an
        // ordinary unique job, it would be dropped as a duplicate, and its arguments lost.
        let unique_key =
            |job: &'a NewJob| job.unique_key.as_deref().filter(|_| has_flows || !job.is_debounced);
        let unique =
            (has_flows || all().any(|job| unique_key(job).is_some())).then(|| UniqueKeys {
                keys: all().map(unique_key).collect(),
                windows_ms: all().map(|job| millis(job.unique_for)).collect(),
                lock_timeout_ms: lock_timeout.map(|lock_timeout| millis(lock_timeout) as i32),
            });

        // The simplest function that supports these jobs is used.
        let (select, order) = match (&flows, &unique) {
            (Some(_), _) => (INSERT_FLOWS_SQL, ""),
            (None, Some(_)) => (INSERT_UNIQUE_SQL, ""),
            (None, None) => (INSERT_SQL, "order by id"),
        };
        Self {
            sql: format!("{} where {condition} {order}", store.qualify(select)),
            method: all().map(|job| job.method.as_str()).collect(),
            call: all().map(|job| job.call.as_slice()).collect(),
            timeout_ms: all().map(|job| millis(job.timeout)).collect(),
            priority: all().map(|job| job.priority as i16).collect(),
            max_attempts: all().map(|job| job.max_attempts as i32).collect(),
            ordering_key: all().map(|job| job.ordering_key.as_deref()).collect(),
            at_ms: all().map(|job| job.at.map(since_epoch).map(millis)).collect(),
            after_ms: all().map(|job| millis(job.after)).collect(),
            unique,
            flows,
        }
    }

    fn params(&self) -> Vec<(&(dyn ToSql + Sync), Type)> {
        let mut params: Vec<(&(dyn ToSql + Sync), Type)> = vec![
            (&self.method, Type::TEXT_ARRAY),
            (&self.call, Type::BYTEA_ARRAY),
            (&self.timeout_ms, Type::INT8_ARRAY),
            (&self.priority, Type::INT2_ARRAY),
            (&self.max_attempts, Type::INT4_ARRAY),
            (&self.ordering_key, Type::TEXT_ARRAY),
            (&self.at_ms, Type::INT8_ARRAY),
            (&self.after_ms, Type::INT8_ARRAY),
        ];

        if let Some(unique) = &self.unique {
            params.push((&unique.keys, Type::TEXT_ARRAY));
            params.push((&unique.windows_ms, Type::INT8_ARRAY));
            params.push((&unique.lock_timeout_ms, Type::INT4));
        }
        if let Some(flows) = &self.flows {
            params.push((&flows.keys, Type::INT8_ARRAY));
            params.push((&flows.actors, Type::INT8_ARRAY));
            params.push((&flows.is_debounced, Type::BOOL_ARRAY));
        }
        params
    }

    async fn execute(self, executor: &mut Executor<'_>) -> Result<Vec<InsertedRow>, JobsError> {
        let rows = match executor {
            Executor::Own(connection) => {
                let extra_timeout = INSERT_TIME_PER_JOB * self.call.len() as u32;
                connection
                    .query_with_extra_timeout(&self.sql, &self.params(), extra_timeout)
                    .await?
            }
            Executor::Client(client) => {
                let rows = client.query_typed(&self.sql, &self.params()).await;
                rows.map_err(|error| JobsError::from_statement_error(&error))?
            }
            #[cfg(feature = "sqlx")]
            Executor::Sqlx(connection) => return self.execute_on_sqlx(connection).await,
        };
        Ok(rows.iter().map(|row| (row.get(0), row.get(1), row.get(2))).collect())
    }

    #[cfg(feature = "sqlx")]
    async fn execute_on_sqlx(
        self,
        connection: &mut sqlx::PgConnection,
    ) -> Result<Vec<InsertedRow>, JobsError> {
        // The statement is not persistent, because a named statement is session state. The SQL is
        // safe, because the schema name in it is quoted.
        let mut query = sqlx::query_as(sqlx::AssertSqlSafe(self.sql))
            .persistent(false)
            .bind(self.method)
            .bind(self.call)
            .bind(self.timeout_ms)
            .bind(self.priority)
            .bind(self.max_attempts)
            .bind(self.ordering_key)
            .bind(self.at_ms)
            .bind(self.after_ms);

        if let Some(unique) = self.unique {
            query = query.bind(unique.keys).bind(unique.windows_ms).bind(unique.lock_timeout_ms);
        }
        if let Some(flows) = self.flows {
            query = query.bind(flows.keys).bind(flows.actors).bind(flows.is_debounced);
        }

        query.fetch_all(connection).await.map_err(|error| sqlx_error(&error))
    }
}

/// Ids are matched to jobs by position, so each of the `count` jobs must have one.
fn to_inserted(
    rows: Vec<InsertedRow>,
    count: usize,
) -> Result<(Vec<Inserted>, TransactionId), JobsError> {
    let transaction = rows.first().map_or(0, |(_, transaction, _)| *transaction);
    let inserted: Vec<_> =
        rows.into_iter().filter_map(|(id, _, is_new)| Some(Inserted { id: id?, is_new })).collect();
    if inserted.len() != count {
        let reason = "a job got no id; check that the triggers on `nebula_jobs` return their row";
        return Err(JobsError::Unconfirmed(reason.into()));
    }
    Ok((inserted, transaction))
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
