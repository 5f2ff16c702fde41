//! Repairs the invariant that each ordering key with jobs has exactly one job whose turn it is.
//!
//! A unique index prevents a second turn. A trigger unblocks the next job, so a key is stranded if its
//! job is deleted while that trigger is missing or disabled, as during a restore or on a subscriber.

use tokio_postgres::types::Type;

use super::PostgresStore;
use crate::error::JobsError;
use crate::id::JobId;

const KEYS_PER_SCAN: usize = 1000;

/// A skip scan over the keys with waiting jobs, which costs two index lookups per key, however many
/// jobs it has. A key whose oldest job no runner has seen yet is not stranded.
const SCAN_SQL: &str = "
    with recursive waiting (key, has_turn) as (
        (select key, has_turn from @.nebula_jobs
            where has_turn is not true and key > $1 order by key, id limit 1)
        union all
        select next.* from waiting, lateral (select key, has_turn from @.nebula_jobs
            where has_turn is not true and key > waiting.key order by key, id limit 1) as next
    )
    select key, has_turn is false
        and (select true from @.nebula_jobs j where j.key = waiting.key and j.has_turn limit 1) is null
    from waiting limit $2";

/// The result of checking some ordering keys.
pub(crate) struct TurnScan {
    pub(crate) repaired_keys: usize,
    /// The key after which to continue, unless this scan has reached the last.
    pub(crate) cursor: Option<String>,
}

impl PostgresStore {
    /// Checks the keys that follow `cursor`. This takes no lock unless a key is stranded.
    pub(crate) async fn repair_turns(&self, cursor: &str) -> Result<TurnScan, JobsError> {
        let limit = KEYS_PER_SCAN as i64;
        let rows =
            self.admin_query(SCAN_SQL, &[(&cursor, Type::TEXT), (&limit, Type::INT8)]).await?;
        let stranded: Vec<&str> =
            rows.iter().filter(|row| row.get(1)).map(|row| row.get(0)).collect();
        if !stranded.is_empty() {
            // The function checks each key again, under the lock.
            let sql = "select set_config('lock_timeout', '1s', true), @.nebula_jobs_pass_turn(key)
                from unnest($1) as key";
            self.admin_query(sql, &[(&stranded, Type::TEXT_ARRAY)]).await?;
        }
        let cursor = rows.get(KEYS_PER_SCAN - 1).map(|row| row.get(0));
        Ok(TurnScan { repaired_keys: stranded.len(), cursor })
    }

    /// Repairs the keys of these jobs.
    pub(super) async fn repair_turns_of(&self, ids: &[JobId]) -> Result<(), JobsError> {
        let sql = "select @.nebula_jobs_pass_turn(key)
            from (select distinct key from @.nebula_jobs where id = any($1) and not has_turn) as blocked";
        self.admin_query(sql, &[(&ids, Type::INT8_ARRAY)]).await?;
        Ok(())
    }
}
