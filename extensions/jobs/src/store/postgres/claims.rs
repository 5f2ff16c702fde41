//! The statements of a runner.

use std::time::{Duration, SystemTime};

use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::connection::Params;
use super::integrity::FenceFor;
use super::{PostgresStore, millis, single_row};
use crate::error::JobsError;
use crate::policy::limits::RETRY_DELAY;
use crate::policy::priority::Priority;
use crate::policy::retry::{LEASE_MARGIN, RetryHistory};
use crate::policy::schedule::{Rule, Schedule};
use crate::store::types::{
    AttemptResult, Claim, ClaimedJob, Head, LOCK_NOT_AVAILABLE, QueueHeads, Renewal, Token,
};

/// The row without a method says that some jobs with ordering keys have not been examined.
const QUEUE_HEADS_SQL: &str = "select * from (
    select method, priority, extract(epoch from due - now())::float8 from @.nebula_jobs_heads()
    union all
    (select null, null, null from @.nebula_jobs where has_turn is null order by id limit 1)
) as heads";

/// Locked rows are skipped, because waiting could deadlock with a statement that stores results.
const RENEW_LEASES_SQL: &str = "
    with asked as (
        select id, token, now() + lease_ms * interval '1 ms' as until
        from unnest($1, $2, $3) as asked (id, token, lease_ms)
    ), locked as (
        select id, until from asked join @.nebula_jobs j using (id, token) for update of j skip locked
    ), renewed as (
        update @.nebula_jobs j set due = until, lease = until from locked where j.id = locked.id
        returning j.token
    )
    select token, true from renewed
    union all
    select token, false from asked
    where not exists (select from @.nebula_jobs j where j.id = asked.id and j.token = asked.token)";

fn column<'a, R, T>(rows: &'a [R], value: impl Fn(&'a R) -> T) -> Vec<T> {
    rows.iter().map(value).collect()
}

impl PostgresStore {
    /// Makes a `select` do nothing unless the table is the verified one.
    fn fenced(&self, select: &str) -> String {
        format!("{} where {}", self.qualify(select), self.migrator.fence(FenceFor::Queue))
    }

    pub(crate) async fn peek_heads(&self) -> Result<QueueHeads, JobsError> {
        let order_by_key = self.fenced("select @.nebula_jobs_give_turns()");
        let heads = self.fenced(QUEUE_HEADS_SQL);

        // Two transactions in one round trip, so that the key-ordering lock is not held while rows
        // are sent to a runner that may not read them.
        let (ordered, rows) = tokio::join!(
            biased;
            self.claims.query(&order_by_key, &[]),
            self.claims.query(&heads, &[]),
        );

        let rows = rows?;
        if ordered.as_ref().is_ok_and(Vec::is_empty) {
            self.migrator.verify(&self.claims).await?;
            // The new table's keys have not been examined.
            return Ok(QueueHeads { heads: Vec::new(), is_partial: true });
        }

        // Jobs without ordering keys must run even while the others cannot.
        self.claims.record("order jobs by key", &ordered);
        if ordered.is_err_and(|error| !error.has_code(LOCK_NOT_AVAILABLE)) {
            tokio::time::sleep(RETRY_DELAY).await;
        }

        let head = |row: &Row| {
            Some(Head {
                method: row.get::<_, Option<&str>>(0)?.into(),
                priority: Priority::from_level(row.get(1)),
                due_in: row.get(2),
            })
        };
        let heads = Vec::from_iter(rows.iter().filter_map(head));
        Ok(QueueHeads { is_partial: heads.len() < rows.len(), heads })
    }

    pub(crate) async fn claim(&self, claim: &Claim<'_>) -> Result<Vec<ClaimedJob>, JobsError> {
        let quotas = claim.quotas;
        let to_i32 = |number: usize| i32::try_from(number).unwrap_or(i32::MAX);
        let mut sizes_and_flags = column(quotas, |quota| Some(to_i32(quota.max_jobs)));
        sizes_and_flags
            .extend(quotas.iter().map(|quota| Some(i32::from(quota.is_mostly_rejected))));
        sizes_and_flags.extend(quotas.iter().map(|quota| quota.max_retries.map(to_i32)));

        let params: &Params<'_> = &[
            (&column(quotas, |quota| &*quota.method), Type::TEXT_ARRAY),
            (&column(quotas, |quota| quota.priority as i16), Type::INT2_ARRAY),
            (&sizes_and_flags, Type::INT4_ARRAY),
            (&column(quotas, |quota| quota.cluster_limit.map(to_i32)), Type::INT4_ARRAY),
            (&(claim.max_bytes_per_quota as i64), Type::INT8),
            (&(claim.suspect_budget as i32), Type::INT4),
            (&claim.seed, Type::INT8),
            (&claim.runner, Type::TEXT),
            (&millis(claim.lease), Type::INT8),
            (&millis(LEASE_MARGIN), Type::INT8),
            (&millis(claim.initial_backoff), Type::INT8),
        ];
        let sql = "select * from @.nebula_jobs_claim($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)";
        Ok(self.claims.query(&self.fenced(sql), params).await?.iter().map(claimed_job).collect())
    }

    pub(crate) async fn renew(
        &self,
        renewals: &[Renewal],
    ) -> Result<Vec<(Token, bool)>, JobsError> {
        let params: &Params<'_> = &[
            (&column(renewals, |renewal| renewal.id), Type::INT8_ARRAY),
            (&column(renewals, |renewal| renewal.token), Type::INT8_ARRAY),
            (&column(renewals, |renewal| millis(renewal.lease)), Type::INT8_ARRAY),
        ];
        let rows = self.renewals.query(&self.qualify(RENEW_LEASES_SQL), params).await?;
        Ok(column(&rows, |row| (row.get(0), row.get(1))))
    }

    pub(crate) async fn finish(
        &self,
        connection_index: usize,
        results: &[&AttemptResult],
    ) -> Result<usize, JobsError> {
        let (to_delete, to_update): (Vec<&AttemptResult>, Vec<&AttemptResult>) =
            results.iter().partition(|result| result.deletes_job);
        let params: &Params<'_> = &[
            (&to_delete.iter().any(|result| result.has_ordering_key), Type::BOOL),
            (&column(&to_delete, |result| result.id), Type::INT8_ARRAY),
            (&column(&to_delete, |result| result.token), Type::INT8_ARRAY),
            (&column(&to_update, |result| result.id), Type::INT8_ARRAY),
            (&column(&to_update, |result| result.token), Type::INT8_ARRAY),
            (&column(&to_update, |result| result.verdict.outcome.as_str()), Type::TEXT_ARRAY),
            (&column(&to_update, |result| result.error.as_str()), Type::TEXT_ARRAY),
            (&column(&to_update, |result| result.verdict.backoff.map(millis)), Type::INT8_ARRAY),
            (&column(&to_update, |result| result.next_run), Type::TIMESTAMPTZ_ARRAY),
            (
                &column(&to_update, |result| {
                    result.verdict.outcome.max_retained_lease().map(millis)
                }),
                Type::INT8_ARRAY,
            ),
            (&column(&to_update, |result| result.verdict.attempts as i32), Type::INT4_ARRAY),
            (&column(&to_update, |result| result.verdict.losses as i32), Type::INT4_ARRAY),
            (&column(&to_update, |result| result.verdict.failures as i32), Type::INT4_ARRAY),
            (
                &column(&to_update, |result| result.verdict.is_retrying_rejection()),
                Type::BOOL_ARRAY,
            ),
            (&column(&to_update, |result| result.verdict.puts_on_hold), Type::BOOL_ARRAY),
        ];
        let sql = "select @.nebula_jobs_finish(
            $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15)";
        let rows = self.results[connection_index].query(&self.qualify(sql), params).await?;
        Ok(single_row(&rows)?.get::<_, i32>(0).unsigned_abs() as usize)
    }
}

/// Reads a row of `nebula_jobs_claim`.
fn claimed_job(row: &Row) -> ClaimedJob {
    let count = |column: usize| row.get::<_, i32>(column).try_into().unwrap_or(0);
    let duration = |millis: i64| Duration::from_millis(millis.try_into().unwrap_or(0));
    let claimed_at: SystemTime = row.get(12);
    let since = |time: SystemTime| claimed_at.duration_since(time).unwrap_or_default();
    let schedule = |origin| {
        // A program of format 1 that stores a period leaves the cron expression in place.
        let rule = match row.get::<_, Option<i64>>(14) {
            Some(period) => Rule::Period(duration(period)),
            None => Rule::Cron {
                expression: row.get::<_, Option<String>>(15)?,
                time_zone: row.get::<_, Option<String>>(16)?,
            },
        };
        Some(Schedule { rule, origin })
    };

    ClaimedJob {
        quota_index: count(0) as usize,
        id: row.get(1),
        token: row.get(2),
        call: row.get(3),
        timeout: duration(row.get(4)),
        history: RetryHistory {
            attempts: count(5),
            max_attempts: count(6),
            losses: count(7),
            failures: count(8),
            rejected_for: row.get::<_, Option<SystemTime>>(10).map(since).unwrap_or_default(),
        },
        has_ordering_key: row.get(9),
        overdue: since(row.get(11)),
        claimed_at,
        schedule: row.get::<_, Option<SystemTime>>(13).and_then(schedule),
    }
}
