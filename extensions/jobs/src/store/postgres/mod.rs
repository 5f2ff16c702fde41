//! The store in Postgres. Most of its logic is in the SQL functions of the folder `migration`.

mod admin;
mod claims;
pub(crate) mod connection;
pub(crate) mod insert;
mod integrity;
mod migrator;
mod password;
mod report;
mod schema;
mod turns;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_util::task::AbortOnDropHandle;

use self::connection::{Connection, Database, Params};
use self::insert::Executor;
use self::migrator::{Migrator, Stage};
pub(crate) use self::password::PasswordSource;
pub(crate) use self::schema::Table;
use crate::error::JobsError;
use crate::id::JobId;
use crate::policy::limits::clamp_to_millis;
use crate::policy::schedule::{Rule, ScheduleUpdate};
use crate::store::types::{InsertKind, Inserted, NewJob, TransactionId};

const PURGE_BATCH: usize = 10_000;

/// Each activity has its own connection, so that a slow statement delays no other activity.
pub(crate) struct PostgresStore {
    /// The quoted name of the table's schema.
    schema: String,
    database: String,
    migrator: Arc<Migrator>,
    _migration: AbortOnDropHandle<()>,
    inserts: Arc<Connection>,
    bulk_inserts: Connection,
    admin: Connection,
    claims: Connection,
    renewals: Connection,
    results: [Connection; 2],
}

fn millis(time: Duration) -> i64 {
    clamp_to_millis(time).as_millis() as i64
}

impl PostgresStore {
    /// Connects, and creates or migrates the table in `schema` or the first schema of the path.
    pub(crate) async fn open(
        database: &Arc<Database>,
        schema: Option<&str>,
        migrates: bool,
    ) -> Result<(Self, Table), JobsError> {
        let inserts = Arc::new(database.connection());
        let schema = schema::choose(&inserts, schema).await?;
        let migrator = Arc::new(Migrator::start(Arc::clone(&inserts), &schema, migrates).await?);
        let table = schema::read(&inserts, &schema).await?;

        let background = Arc::clone(&migrator);
        let migration = async move { background.run().await }.boxed();
        let store = Self {
            schema,
            database: table.database.clone(),
            migrator,
            _migration: AbortOnDropHandle::new(database.node.runtime().spawn(migration)),
            inserts,
            bulk_inserts: database.connection(),
            admin: database.connection(),
            claims: database.connection(),
            renewals: database.connection(),
            results: [database.connection(), database.connection()],
        };
        Ok((store, table))
    }

    /// Fails if the table still has format 1, without the functions for runners, unique keys and
    /// paused methods.
    pub(crate) async fn require_functions(&self) -> Result<(), JobsError> {
        self.migrator.require(Stage::HasFunctions).await
    }

    /// Waits until the table has the columns of cron jobs.
    pub(crate) async fn require_cron_columns(&self) -> Result<(), JobsError> {
        self.migrator.require(Stage::HasCronColumns).await
    }

    async fn has_cron_columns(&self) -> Result<bool, JobsError> {
        Ok(self.migrator.stage().await? >= Stage::HasCronColumns)
    }

    /// Without these columns, jobs are stored without their flow and are not debounced.
    fn has_fair_columns(&self) -> bool {
        self.migrator.cached_stage() == Stage::Full
    }

    /// Replaces each `@` by the schema, so that no statement depends on the `search_path`.
    fn qualify(&self, sql: &str) -> String {
        sql.replace('@', &self.schema)
    }

    async fn admin_query(&self, sql: &str, params: &Params<'_>) -> Result<Vec<Row>, JobsError> {
        self.migrator.verify(&self.admin).await?;
        self.admin.query(&self.qualify(sql), params).await
    }

    pub(crate) async fn insert(
        &self,
        kind: InsertKind,
        jobs: &[&NewJob],
    ) -> Result<Vec<Inserted>, JobsError> {
        // While a statement waits for a unique key, the others on its connection wait too. A batch
        // waits long enough for the commit of another node's batch.
        let (connection, lock_timeout_ms) = match kind {
            InsertKind::Batch => (&*self.inserts, 10),
            InsertKind::Isolated | InsertKind::Retry => (&*self.inserts, 1),
            InsertKind::Bulk => (&self.bulk_inserts, 50),
        };
        let lock_timeout = Some(Duration::from_millis(lock_timeout_ms));
        Ok(self.insert_on(Executor::Own(connection), jobs, lock_timeout).await?.0)
    }

    pub(crate) async fn finished_transactions(
        &self,
        transactions: &[TransactionId],
    ) -> Result<Vec<TransactionId>, JobsError> {
        let sql = "select id from unnest($1) as id
                   where pg_xact_status(id::text::xid8) is distinct from 'in progress'";
        let rows = self.inserts.query(sql, &[(&transactions, Type::INT8_ARRAY)]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    pub(crate) async fn now_and_schedule_origin(
        &self,
        name: &str,
    ) -> Result<(SystemTime, Option<SystemTime>), JobsError> {
        // The clock is read after the row, so the origin of a job that is new is not in the future.
        let sql = "select clock_timestamp(), (select origin from @.nebula_jobs where name = $1)";
        let rows = self.admin_query(sql, &[(&name, Type::TEXT)]).await?;
        single_row(&rows).map(|row| (row.get(0), row.get(1)))
    }

    pub(crate) async fn upsert_recurring(
        &self,
        name: &str,
        job: &NewJob,
        ScheduleUpdate { schedule, due_if_new, due_if_changed }: &ScheduleUpdate,
    ) -> Result<JobId, JobsError> {
        let (is_same_schedule, columns, values, updates);
        if self.has_cron_columns().await? {
            is_same_schedule = "(j.period_ms, j.cron, j.time_zone, j.origin) is not distinct from ($7, $8, $9, $10)";
            columns = "cron, time_zone,";
            values = "$8, $9,";
            updates = format!(
                "cron = $8, time_zone = $9, next_run = case when {is_same_schedule} then j.next_run else $12 end,"
            );
        } else {
            is_same_schedule = "(j.period_ms, j.origin) is not distinct from ($7, $10)";
            (columns, values, updates) = Default::default();
        }

        let (flow_columns, flow_values, flow_updates) = if self.has_fair_columns() {
            ("fair_key, actor,", "$13, $14,", "fair_key = $13, actor = $14, seen_due = null,")
        } else {
            Default::default()
        };
        let sql = format!(
            "insert into @.nebula_jobs as j (method, call, timeout_ms, priority, max_attempts,
                has_turn, name, period_ms, {columns} {flow_columns} origin, due)
            values ($1, $2, $3, $4, $5, true, $6, $7, {values} {flow_values} $10, $11)
            on conflict (name) where name is not null do update set
                method = $1, call = $2, timeout_ms = $3, priority = $4, max_attempts = $5,
                period_ms = $7, {updates} {flow_updates} origin = $10,
                attempts = case when j.token is null then least(j.attempts, $5 - 1) else j.attempts end,
                due = case
                    when {is_same_schedule} or j.token is not null or greatest(j.due, $10) <= now() then j.due
                    else greatest(j.lease, $12)
                end
            returning id"
        );

        let (period_ms, cron, time_zone) = match &schedule.rule {
            Rule::Period(period) => (Some(millis(*period)), None, None),
            Rule::Cron { expression, time_zone } => (None, Some(expression), Some(time_zone)),
        };
        let params: &Params<'_> = &[
            (&job.method, Type::TEXT),
            (&job.call, Type::BYTEA),
            (&millis(job.timeout), Type::INT8),
            (&(job.priority as i16), Type::INT2),
            (&(job.max_attempts as i32), Type::INT4),
            (&name, Type::TEXT),
            (&period_ms, Type::INT8),
            (&cron, Type::TEXT),
            (&time_zone, Type::TEXT),
            (&schedule.origin, Type::TIMESTAMPTZ),
            (due_if_new, Type::TIMESTAMPTZ),
            (due_if_changed, Type::TIMESTAMPTZ),
            (&job.flow.map(|flow| flow.key), Type::INT8),
            (&job.flow.map(|flow| flow.actor), Type::INT8),
        ];
        single_row(&self.admin_query(&sql, params).await?).map(|row| row.get(0))
    }

    pub(crate) async fn remove_recurring(&self, name: &str) -> Result<bool, JobsError> {
        let sql = "delete from @.nebula_jobs where name = $1 returning id";
        Ok(!self.admin_query(sql, &[(&name, Type::TEXT)]).await?.is_empty())
    }

    pub(crate) async fn purge_unique_keys(&self) -> Result<bool, JobsError> {
        let sql = format!(
            "delete from @.nebula_jobs_unique where ctid = any(array(
                select ctid from @.nebula_jobs_unique u
                where until < now() and not exists (select from @.nebula_jobs where id = u.job)
                limit {PURGE_BATCH} for update skip locked
            )) returning true"
        );
        match self.admin_query(&sql, &[]).await {
            // A role with only the grants of format 1 cannot add unique keys either.
            Err(error) if error.has_code(SqlState::INSUFFICIENT_PRIVILEGE.code()) => Ok(false),
            deleted => Ok(deleted?.len() == PURGE_BATCH),
        }
    }
}

fn single_row(rows: &[Row]) -> Result<&Row, JobsError> {
    rows.first().ok_or_else(|| JobsError::Unconfirmed("the statement returned no row".into()))
}
