//! Drives the [migration](crate::migration): while connecting as far as that needs no waiting, and
//! then in the background.
//!
//! Each transaction is one message, so a node that stalls or crashes holds no lock. Tables
//! that may be [incomplete](super::integrity) are not migrated.
//!
//! `Migrator::progress` reads from the catalog what the table supports (its `Stage`) and which
//! `Step` is next. Any node may take that step, so `start` and then `run` read the progress again
//! after each attempt. Operations that need a newer format wait for it in `require`.

mod progress;
mod status;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use nebula::extend::util::Mutex;
use nebula::extend::util::backoff::{Backoff, jitter};
use tokio::time::{sleep, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::connection::Connection;
use super::integrity::{self, Fence, incomplete_message};
use super::single_row;
use crate::error::JobsError;
use crate::migration::{Mode, catalog, step_sql};
use crate::store::types::LOCK_NOT_AVAILABLE;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// What a table supports, in ascending order. A format is a version of the schema.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Stage {
    /// The table is missing, or lacks what this release needs to add a job.
    Unusable,
    /// Format 1: jobs can be added, but this release cannot run them.
    AddOnly,
    /// Everything that needs no column of format 2.
    HasFunctions,
    /// Everything that needs no column of format 4.
    HasCronColumns,
    Full,
}

/// A step of the migration.
enum Step {
    /// Creates the missing tables, and the functions that work with the old columns.
    Prepare,
    /// Adds the new columns, which needs a brief exclusive lock.
    AddColumns,
    /// Runs this statement, which changes one index concurrently.
    Index(String),
}

/// The state of the migration according to the catalog.
struct Progress {
    stage: Stage,
    /// `None` if the migration is complete.
    next: Option<Step>,
    /// Why this node must leave the next step to an operator or another node: one of the messages
    /// below.
    obstacle: Option<&'static str>,
    /// Evidence of an unfinished restore. The table can be used, but no node may migrate it.
    doubt: Option<JobsError>,
}

const NOT_OWNER: &str =
    "waiting for the table's owner, who can run `nebula jobs migration --online`";
const NOT_AUTOMATIC: &str =
    "automatic migration is off; run the script of `nebula jobs migration --online`";
const REPLICATED: &str = "paused, because the table is replicated logically, and new columns would \
    stop its subscribers; run `nebula jobs migration --online` on them, and then here";

pub(super) struct Migrator {
    schema: String,
    /// Whether the configuration lets this node migrate the table.
    is_automatic: bool,
    /// Shared with inserts. After the start, steps run on a dedicated connection, and this one only
    /// reads the catalog.
    connection: Arc<Connection>,
    stage: Mutex<Stage>,
    /// The table that this node may use. `None` only during the start.
    verified: Mutex<Option<Fence>>,
    /// Whether the node has evidence that the connected `pg_restore` is restoring the jobs tables.
    awaits_restore: Mutex<bool>,
    /// - `None`: the migration is complete, which ends the loop of `finish`.
    /// - `Some(Ok(_))`: what the migration is doing or waiting for.
    /// - `Some(Err(_))`: why its last step failed.
    status: Mutex<Option<Result<String, JobsError>>>,
}

impl Migrator {
    /// Makes the table usable, or waits for its restore. The caller must then [`run`](Self::run) the
    /// migrator. A table of the current or a newer format needs no DDL privileges.
    pub(super) async fn start(
        connection: Arc<Connection>,
        schema: &str,
        is_automatic: bool,
    ) -> Result<Self, JobsError> {
        let migrator = Self {
            schema: schema.to_owned(),
            is_automatic,
            connection,
            stage: Mutex::new(Stage::Unusable),
            verified: Mutex::default(),
            awaits_restore: Mutex::default(),
            status: Mutex::default(),
        };

        migrator.make_usable().await?;
        Ok(migrator)
    }

    async fn make_usable(&self) -> Result<(), JobsError> {
        let schema = &self.schema;
        let mut last_applied_mode = None;
        loop {
            let Progress { stage, next, obstacle, doubt } = match self.progress().await {
                Err(error) if incomplete_message(&error).is_some() => {
                    self.set_status(Some(Err(error)));
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                progress => progress?,
            };

            if let Some(doubt) = doubt {
                self.set_status(Some(Err(doubt)));
                return Ok(());
            }
            let Some(step) = next else {
                self.set_status(None);
                return Ok(());
            };

            let is_unusable = stage == Stage::Unusable;
            if is_unusable && !self.is_automatic {
                let message = format!("schema `{schema}` has no jobs table, and {NOT_AUTOMATIC}");
                return Err(JobsError::Invalid(message));
            }
            // A step has succeeded without effect, so repeating it would loop forever.
            if is_unusable && last_applied_mode.is_some() && matches!(step, Step::Prepare) {
                let message = format!(
                    "the jobs table in schema `{schema}` is incomplete after its migration"
                );
                return Err(JobsError::Invalid(message));
            }

            // Only the steps that need no waiting run here, each once. `run` does the rest.
            let may_migrate = obstacle.is_none();
            let mode = match step {
                // Obstacles are ignored here, because a missing table has no owner, and therefore
                // always has the obstacle `NOT_OWNER`.
                Step::Prepare if is_unusable => Mode::Prepare,
                Step::Prepare if may_migrate && last_applied_mode.is_none() => Mode::Prepare,
                Step::AddColumns
                    if may_migrate && last_applied_mode != Some(Mode::TryAddColumns) =>
                {
                    Mode::TryAddColumns
                }
                _ => {
                    self.set_status(Some(self.describe_progress(obstacle).await));
                    return Ok(());
                }
            };

            let Err(error) = self.apply(&self.connection, mode).await else {
                last_applied_mode = Some(mode);
                continue;
            };

            // Another session is migrating, and may be about to make the table usable.
            let must_wait = stage < Stage::HasFunctions && error.has_code(LOCK_NOT_AVAILABLE);
            // With a usable table, the failure only becomes the status, and `run` retries.
            if !must_wait && is_unusable {
                return Err(error);
            }
            self.set_status(Some(Err(error)));
            if !must_wait {
                return Ok(());
            }
        }
    }

    /// Finishes the migration, and repeats it whenever a statement finds that the database has
    /// returned to an older format, as after a restore or a failover.
    pub(super) async fn run(&self) {
        loop {
            self.finish().await;
            self.connection.object_missing().await;
            // Setting a status makes `finish` resume the migration.
            match self.progress().await {
                Ok(Progress { doubt: Some(error), .. }) | Err(error) => {
                    self.set_status(Some(Err(error)));
                }
                Ok(Progress { next: None, .. }) => sleep(POLL_INTERVAL).await,
                Ok(_) => self.set_status(Some(Ok("the table has an older format again".into()))),
            }
        }
    }

    /// Returns once this or another session has completed the migration.
    async fn finish(&self) {
        let dedicated = self.connection.dedicated();
        let mut backoff = Backoff::new(2 * POLL_INTERVAL, MAX_BACKOFF);
        while self.status.lock().is_some() {
            // While a step runs, its progress is published once per interval.
            let mut advancing = pin!(self.advance(&dedicated));
            let result = loop {
                match timeout(POLL_INTERVAL, &mut advancing).await {
                    Ok(result) => break result,
                    // The step keeps running meanwhile, because it may be using the same connection.
                    Err(_) => tokio::select! {
                        result = &mut advancing => break result,
                        progress = self.describe_progress(None) => self.set_status(Some(progress)),
                    },
                }
            };

            let delay = result.unwrap_or_else(|error| {
                let is_waiting = incomplete_message(&error).is_some();
                self.set_status(Some(Err(error)));
                if is_waiting { POLL_INTERVAL } else { backoff.next_delay() }
            });
            sleep(jitter(delay, 0.5, rand::random())).await;
        }
    }

    /// Attempts the next step, and returns how long to wait.
    async fn advance(&self, dedicated: &Connection) -> Result<Duration, JobsError> {
        let Progress { stage, next, obstacle, doubt } = self.progress().await?;
        if let Some(doubt) = doubt {
            return Err(doubt);
        }

        match next {
            None => {
                self.set_status(None);
                return Ok(Duration::ZERO);
            }
            Some(_) if obstacle.is_some() => {}
            Some(Step::Prepare) => self.apply(dedicated, Mode::Prepare).await?,
            Some(Step::AddColumns) => self.apply(dedicated, Mode::TryAddColumns).await?,
            Some(Step::Index(sql)) => {
                if self.may_change_index(dedicated, &sql).await? {
                    dedicated.execute_without_timeouts(&sql).await?;
                    return Ok(Duration::ZERO);
                }
            }
        }

        self.set_status(Some(self.describe_progress(obstacle).await));
        // The owner may take months to migrate a table that works.
        Ok(if obstacle.is_some() && stage >= Stage::HasCronColumns {
            10 * POLL_INTERVAL
        } else {
            POLL_INTERVAL
        })
    }

    /// Whether this node may run the index `statement` now.
    ///
    /// Two concurrent builds would deadlock, and a pooler rules out holding a session lock during a
    /// build. So nodes decide one at a time, and each first gives the node that decided before it
    /// time to start. If that was too short, a statement fails and is retried.
    async fn may_change_index(
        &self,
        dedicated: &Connection,
        statement: &str,
    ) -> Result<bool, JobsError> {
        // The `case` only forces this order of evaluation:
        // 1. Give up if another session is changing an index or vacuuming.
        // 2. Give up if another node is deciding. The first key of the advisory lock is common to
        //    this crate's locks, and 3 stands for this decision.
        // 3. Sleep for 250 ms, but at most a quarter of `statement_timeout` (which is in ms), and
        //    then repeat the first check.
        let maintenance_sessions_sql = catalog::maintenance_sessions();
        let sql = format!(
            "select case when exists ({maintenance_sessions_sql}) then false
                when not pg_try_advisory_xact_lock(1852138101, 3) then false
                when pg_sleep(least(0.25, (select nullif(setting::float8, 0) / 4000 from pg_settings
                    where name = 'statement_timeout'))) is not null then not exists ({maintenance_sessions_sql}) end
            from concat($1) as target"
        );

        let is_free: bool =
            single_row(&dedicated.query(&sql, &[(&self.schema, Type::TEXT)]).await?)?.get(0);

        // The predecessor may have run this statement meanwhile.
        Ok(is_free
            && matches!(self.progress().await?,
                Progress { next: Some(Step::Index(next)), doubt: None, .. } if next == statement))
    }

    /// Runs a step as one transaction in the queue's schema. It is rolled back if a restore has
    /// begun meanwhile.
    async fn apply(&self, connection: &Connection, mode: Mode) -> Result<(), JobsError> {
        let literal = integrity::literal(&self.schema);
        let script = format!(
            "set transaction isolation level read committed;
            set local statement_timeout = 0;
            set local lock_timeout = '5s';
            select set_config('search_path',
                concat_ws(', ', {literal}, nullif(current_setting('search_path'), '')), true);
            {}{}",
            step_sql(mode),
            integrity::assertion()
        );

        connection.script(&script).await.map_err(|error| match error {
            JobsError::Refused { code, message } => self.migration_error(&code, &message),
            error => error,
        })
    }

    fn migration_error(&self, code: &str, reason: &str) -> JobsError {
        let mut message = format!(
            "cannot create or migrate the jobs table in schema `{}`: {reason}",
            self.schema
        );
        if code == SqlState::INSUFFICIENT_PRIVILEGE.code() {
            message +=
                "; the owner of the schema can run the SQL that `nebula jobs migration` prints";
        }
        JobsError::Refused { code: code.to_owned(), message }
    }

    /// The stage at the last look at the catalog, which [`finish`](Self::finish) repeats.
    pub(super) fn cached_stage(&self) -> Stage {
        *self.stage.lock()
    }

    /// Until the last stage, this queries the catalog, because another node may have advanced.
    pub(super) async fn stage(&self) -> Result<Stage, JobsError> {
        if *self.stage.lock() == Stage::Full {
            return Ok(Stage::Full);
        }
        Ok(self.progress().await?.stage)
    }

    /// Waits for a stage. Fails if the migration has failed, or has not begun.
    pub(super) async fn require(&self, needed: Stage) -> Result<(), JobsError> {
        while *self.stage.lock() < needed {
            let stage = self.stage().await?;
            if stage >= needed {
                break;
            }

            // A lock timeout is transient, so it is no reason to stop waiting.
            let failure = self.status.lock().clone().and_then(Result::err);
            if let Some(error) = failure.filter(|error| !error.has_code(LOCK_NOT_AVAILABLE)) {
                return Err(error);
            }

            // `start` takes the first step if it may, so an obstacle has kept this node from it.
            if stage < Stage::HasFunctions {
                if let Some(reason @ (NOT_AUTOMATIC | REPLICATED)) = self.progress().await?.obstacle
                {
                    return Err(JobsError::Invalid(format!(
                        "the migration is unfinished: {reason}"
                    )));
                }
                let code = SqlState::INSUFFICIENT_PRIVILEGE;
                return Err(self.migration_error(code.code(), "must be owner of table nebula_jobs"));
            }

            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
