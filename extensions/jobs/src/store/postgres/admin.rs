//! The statements that inspect and change jobs for operators.

use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::connection::Params;
use super::migrator::Stage;
use super::{PostgresStore, millis};
use crate::admin::{Change, Job, JobCount, JobFilter, JobState, LogEntry, MAX_ROWS};
use crate::error::JobsError;
use crate::id::JobId;
use crate::policy::retry::FAILING_THRESHOLD;
use crate::store::types::{CANCELLED_BY_OPERATOR, MAX_LEASE_AFTER_CANCEL, StoredJob};

const STATE_SQL: &str = "case
    when lease > now() then 'running'
    when failed then 'failed'
    when held then 'held'
    when not has_turn then 'blocked'
    when due <= now() then 'due'
    when attempts > 0 or refused_since is not null then 'retrying'
    else 'scheduled' end";

/// The columns that [`job_from_row`] reads.
fn job_columns(has_cron_columns: bool) -> String {
    let [cron, time_zone] =
        if has_cron_columns { ["cron", "time_zone"] } else { ["null::text"; 2] };
    format!(
        "id, method, {STATE_SQL} as state, (array['high', 'normal', 'low'])[priority] as priority, key,
        case when period_ms is null then {cron} end as cron,
        case when period_ms is null then {time_zone} end as time_zone,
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
        cron: row.get("cron"),
        time_zone: row.get("time_zone"),
        attempts: row.get("attempts"),
        max_attempts: row.get("max_attempts"),
        added_ms: row.get("added_ms"),
        due_ms: row.get("due_ms"),
        runner: row.get("runner"),
        error: row.get("error"),
    }
}

impl PostgresStore {
    pub(crate) async fn counts(&self) -> Result<Vec<JobCount>, JobsError> {
        let stage = self.migrator.stage().await?;
        let failures = if stage >= Stage::HasCronColumns { "failures" } else { "attempts - 1" };
        let paused = if stage >= Stage::HasFunctions {
            "select method from @.nebula_jobs_paused"
        } else {
            "''"
        };
        // Grouped by state directly, the planner expects a group per job, and sorts them on disk.
        let sql = format!(
            r#"select method collate "C", {STATE_SQL} as state, sum(jobs)::bigint,
                greatest(0, extract(epoch from now() - min(due)) * 1000)::bigint,
                sum(failing)::bigint, bool_or(method in ({paused}))
            from (
                select method, failed, held, has_turn, max(lease) as lease, min(due) as due,
                    max(attempts) as attempts, max(refused_since) as refused_since, count(*) as jobs,
                    count(*) filter (where name is not null and {failures} >= {FAILING_THRESHOLD}) as failing
                from @.nebula_jobs
                group by 1, 2, 3, 4, lease > now(), due <= now(), attempts > 0 or refused_since is not null
            ) as grouped group by 1, 2 order by 1, 2 limit {MAX_ROWS}"#
        );

        let count = |row: &Row| JobCount {
            method: row.get(0),
            state: state_from_row(row),
            jobs: row.get::<_, i64>(2).unsigned_abs(),
            late_ms: row.get::<_, i64>(3).unsigned_abs(),
            failing: row.get::<_, i64>(4).unsigned_abs(),
            is_paused: row.get(5),
        };
        Ok(self.admin_query(&sql, &[]).await?.iter().map(count).collect())
    }

    pub(crate) async fn list(&self, filter: &JobFilter) -> Result<Vec<Job>, JobsError> {
        let columns = job_columns(self.has_cron_columns().await?);
        let sql = format!(
            "select {columns} from @.nebula_jobs
            where ($1 is null or {STATE_SQL} = $1) and ($2 is null or method = $2)
                and ($3 is null or key = $3) and id > $4
            order by id limit $5"
        );
        let params: &Params<'_> = &[
            (&filter.state.map(JobState::as_str), Type::TEXT),
            (&filter.method, Type::TEXT),
            (&filter.key, Type::TEXT),
            (&filter.after, Type::INT8),
            (&i64::from(filter.limit.min(MAX_ROWS)), Type::INT8),
        ];
        Ok(self.admin_query(&sql, params).await?.iter().map(job_from_row).collect())
    }

    pub(crate) async fn show(&self, id: JobId) -> Result<Option<StoredJob>, JobsError> {
        let columns = job_columns(self.has_cron_columns().await?);
        let sql = format!(
            "select {columns}, case when coalesce(ordinal, 1) = 1 then call end as call,
                (entry ->> 'at_ms')::bigint as log_at, (entry ->> 'attempt')::int as log_attempt,
                entry ->> 'runner' as log_runner, entry ->> 'outcome' as log_outcome,
                entry ->> 'error' as log_error
            from @.nebula_jobs left join unnest(log) with ordinality as entries (entry, ordinal) on true
            where id = $1 order by ordinal"
        );
        let rows = self.admin_query(&sql, &[(&id, Type::INT8)]).await?;

        let entry = |row: &Row| {
            Some(LogEntry {
                at_ms: row.get::<_, Option<_>>("log_at")?,
                attempt: row.get::<_, Option<_>>("log_attempt")?,
                runner: row.get::<_, Option<_>>("log_runner")?,
                outcome: row.get::<_, Option<_>>("log_outcome")?,
                error: row.get::<_, Option<_>>("log_error")?,
            })
        };
        let log = rows.iter().filter_map(entry).collect();
        Ok(rows.first().map(|first| (job_from_row(first), first.get("call"), log)))
    }

    pub(crate) async fn has_failed(&self, id: JobId) -> Result<bool, JobsError> {
        let sql = "select id from @.nebula_jobs where failed and id = $1";
        let rows = self.admin_query(sql, &[(&id, Type::INT8)]).await?;
        Ok(!rows.is_empty())
    }

    pub(crate) async fn change(
        &self,
        change: Change,
        ids: &[JobId],
    ) -> Result<Vec<JobId>, JobsError> {
        if change == Change::Repeat {
            self.repair_turns_of(ids).await?;
        }

        let revoke = if self.has_cron_columns().await? { "revoked = token," } else { "" };
        let statement = match change {
            Change::Hold => "update @.nebula_jobs set held = true from locked where",
            Change::Delete => {
                "delete from @.nebula_jobs using locked where (lease > now()) is not true and"
            }
            Change::Repeat => {
                "update @.nebula_jobs set held = false, failed = false, refused_since = null,
                    attempts = case when failed then 0 else attempts end, due = greatest(now(), lease)
                from locked where (held or failed or (lease > now()) is not true) and"
            }
            // Without its token, a runner cannot renew the lease, and drops the call.
            Change::Cancel => &format!(
                "update @.nebula_jobs set {revoke} token = null, failed = name is null,
                    attempts = case when name is null then attempts else 0 end,
                    lease = case when lease is not null then least(lease, until) end,
                    due = case when token is null then due
                        else greatest(least(lease, until), @.nebula_jobs_next_time(origin, period_ms)) end,
                    log = array_prepend(@.nebula_jobs_entry(
                        coalesce(runner, ''), attempts, 'cancelled', '{CANCELLED_BY_OPERATOR}'
                    ), log[1:19])
                from locked, (select now() + interval '{} ms' as until) as cancelled
                where not failed and (name is null or token is not null) and",
                millis(MAX_LEASE_AFTER_CANCEL)
            ),
        };
        let sql = format!(
            "with locked as materialized (select @.nebula_jobs_lock_turns())
            {statement} id = any($1) returning id"
        );
        let rows = self.admin_query(&sql, &[(&ids, Type::INT8_ARRAY)]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    pub(crate) async fn set_paused(
        &self,
        method: &str,
        is_paused: bool,
    ) -> Result<bool, JobsError> {
        self.require_functions().await?;
        let sql = if is_paused {
            "insert into @.nebula_jobs_paused values ($1) on conflict do nothing returning true"
        } else {
            "delete from @.nebula_jobs_paused where method = $1 returning true"
        };
        Ok(!self.admin_query(sql, &[(&method, Type::TEXT)]).await?.is_empty())
    }

    pub(crate) async fn paused(&self) -> Result<Vec<String>, JobsError> {
        self.require_functions().await?;
        let sql = format!("select method from @.nebula_jobs_paused order by 1 limit {MAX_ROWS}");
        Ok(self.admin_query(&sql, &[]).await?.iter().map(|row| row.get(0)).collect())
    }
}
