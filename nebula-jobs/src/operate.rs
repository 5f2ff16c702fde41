//! Admin operations that inspect and change jobs.

use nebula::TraceContext;
use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use crate::JobId;
use crate::admin::{
    Change, Job, JobAdmin, JobCount, JobDetails, JobFilter, JobState, LogEntry, MAX_ROWS,
};
use crate::error::JobsError;
use crate::jobs::Jobs;

const STATE: &str = "case
    when lease > now() then 'running'
    when failed then 'failed'
    when held then 'held'
    when not has_turn then 'blocked'
    when due <= now() then 'due'
    when attempts > 0 or refused_since is not null then 'retrying'
    else 'scheduled' end";

/// The columns that [`job_from_row`] reads.
fn job_columns() -> String {
    format!(
        "id, method, {STATE} as state, (array['high', 'normal', 'low'])[priority] as priority, key,
        name, period_ms, attempts, max_attempts, runner, nullif(log[1] ->> 'error', '') as error,
        (extract(epoch from added) * 1000)::bigint as added_ms,
        (extract(epoch from due) * 1000)::bigint as due_ms"
    )
}

fn state_from_row(row: &Row) -> JobState {
    row.get::<_, &str>("state").parse().expect("the query returns only valid states")
}

fn job_from_row(row: &Row) -> Job {
    Job {
        id: row.get("id"),
        method: row.get("method"),
        state: state_from_row(row),
        priority: row.get("priority"),
        key: row.get("key"),
        name: row.get("name"),
        period_ms: row.get("period_ms"),
        attempts: row.get("attempts"),
        max_attempts: row.get("max_attempts"),
        added_ms: row.get("added_ms"),
        due_ms: row.get("due_ms"),
        runner: row.get("runner"),
        error: row.get("error"),
    }
}

/// The operations behind `nebula jobs`. Each method fails on a database error.
impl Jobs {
    /// Counts jobs by method and state, returning at most 1000 rows. This scans the whole table.
    pub async fn counts(&self) -> Result<Vec<JobCount>, JobsError> {
        let sql = format!(
            "select method, {STATE} as state, count(*),
                greatest(0, extract(epoch from now() - min(due)) * 1000)::bigint
            from nebula_jobs group by 1, 2 order by 1, 2 limit {MAX_ROWS}"
        );
        let count = |row: &Row| JobCount {
            method: row.get(0),
            state: state_from_row(row),
            jobs: row.get::<_, i64>(2).unsigned_abs(),
            late_ms: row.get::<_, i64>(3).unsigned_abs(),
        };
        Ok(self.0.connection.query(&sql, &[]).await?.iter().map(count).collect())
    }

    /// Lists jobs, ordered by id.
    pub async fn list(&self, filter: &JobFilter) -> Result<Vec<Job>, JobsError> {
        let sql = format!(
            "select {} from nebula_jobs
            where ($1 is null or {STATE} = $1) and ($2 is null or method = $2)
                and ($3 is null or key = $3) and id > $4
            order by id limit $5",
            job_columns()
        );
        let (state, limit) = (filter.state.map(JobState::as_str), filter.limit.min(MAX_ROWS));
        let params: [(&(dyn ToSql + Sync), Type); 5] = [
            (&state, Type::TEXT),
            (&filter.method, Type::TEXT),
            (&filter.key, Type::TEXT),
            (&filter.after, Type::INT8),
            (&i64::from(limit), Type::INT8),
        ];
        Ok(self.0.connection.query(&sql, &params).await?.iter().map(job_from_row).collect())
    }

    /// Returns a job with its arguments and attempt log, or `None` if the job has completed, was
    /// deleted or is not committed yet.
    pub async fn show(&self, id: JobId) -> Result<Option<JobDetails>, JobsError> {
        let sql = format!(
            "select {}, case when coalesce(place, 1) = 1 then call end as call,
                (entry ->> 'at_ms')::bigint as log_at, (entry ->> 'attempt')::int as log_attempt,
                entry ->> 'runner' as log_runner, entry ->> 'outcome' as log_outcome,
                entry ->> 'error' as log_error
            from nebula_jobs left join unnest(log) with ordinality as entries (entry, place) on true
            where id = $1 order by place",
            job_columns()
        );
        let rows = self.0.connection.query(&sql, &[(&id, Type::INT8)]).await?;
        let Some(first) = rows.first() else { return Ok(None) };
        let entry = |row: &Row| {
            Some(LogEntry {
                at_ms: row.get::<_, Option<_>>("log_at")?,
                attempt: row.get::<_, Option<_>>("log_attempt")?,
                runner: row.get::<_, Option<_>>("log_runner")?,
                outcome: row.get::<_, Option<_>>("log_outcome")?,
                error: row.get::<_, Option<_>>("log_error")?,
            })
        };
        let call = codec::decode::<StoredCall>(first.get("call"), Format::Cbor);
        let headers = || call.iter().flat_map(StoredCall::headers);
        let trace = headers().find(|(key, _)| *key == "traceparent");
        let trace = trace.and_then(|(_, value)| value.parse::<TraceContext>().ok());
        Ok(Some(JobDetails {
            job: job_from_row(first),
            arguments: match &call {
                Ok(call) => call.describe_args(),
                Err(error) => format!("cannot decode the stored call: {error}"),
            },
            headers: headers().map(|(key, _)| key.to_owned()).collect(),
            trace: trace.map(|trace| trace.trace_hex().to_string()),
            log: rows.iter().filter_map(entry).collect(),
        }))
    }

    /// Applies `change` to at most 1000 jobs, and returns the sorted ids of the changed jobs. An id
    /// is omitted if its job does not exist or is running.
    pub async fn change(&self, change: Change, ids: &[JobId]) -> Result<Vec<JobId>, JobsError> {
        if ids.len() > MAX_ROWS as usize {
            return Err(JobsError::Invalid(format!(
                "cannot change more than {MAX_ROWS} jobs per request"
            )));
        }
        let statement = match change {
            Change::Hold => "update nebula_jobs set held = true from locked where",
            Change::Delete => {
                "delete from nebula_jobs using locked where (lease > now()) is not true and"
            }
            Change::Repeat => {
                "update nebula_jobs set held = false, failed = false, refused_since = null,
                    attempts = case when failed then 0 else attempts end, due = greatest(now(), lease)
                from locked where (held or failed or (lease > now()) is not true) and"
            }
        };
        let sql = format!(
            "with locked as materialized (select nebula_jobs_lock_turns())
            {statement} id = any($1) returning id"
        );
        let rows = self.0.connection.query(&sql, &[(&ids, Type::INT8_ARRAY)]).await?;
        self.0.writer.announce();
        let mut changed = Vec::from_iter(rows.iter().map(|row| row.get(0)));
        changed.sort_unstable();
        Ok(changed)
    }
}

/// Serves requests from admin tools.
pub(crate) struct AdminService(pub(crate) Jobs);

impl JobAdmin for AdminService {
    async fn counts(&self) -> Result<Vec<JobCount>, String> {
        self.0.counts().await.map_err(|error| error.to_string())
    }

    async fn list(&self, filter: JobFilter) -> Result<Vec<Job>, String> {
        self.0.list(&filter).await.map_err(|error| error.to_string())
    }

    async fn show(&self, id: JobId) -> Result<Option<JobDetails>, String> {
        self.0.show(id).await.map_err(|error| error.to_string())
    }

    async fn change(&self, change: Change, ids: Vec<JobId>) -> Result<Vec<JobId>, String> {
        self.0.change(change, &ids).await.map_err(|error| error.to_string())
    }
}
