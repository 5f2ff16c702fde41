//! The SQL that creates the tables and functions, or upgrades them to this release's format.
//!
//! `nebula_jobs_format` has one row per applied format. Never edit a released format: add a new
//! one. A format's `needs` is the minimum format that a program must support to use the table. It
//! stays the same as long as the statements of older programs keep their meaning.

/// The newest format that this release knows.
pub(crate) const CURRENT_FORMAT: i32 = 2;

/// Whether the schema `target` has the objects of the current format, and its functions refer to
/// it. The rows of `nebula_jobs_format` do not prove this, and a copy of the schema lacks them.
pub(crate) const IS_COMPLETE: &str = "(
        (select count(*) = 4 from pg_class
         where relnamespace = to_regnamespace(target)
            and relname in ('nebula_jobs', 'nebula_jobs_format', 'nebula_jobs_paused', 'nebula_jobs_unique'))
        and exists (select from pg_proc
            where pronamespace = to_regnamespace(target) and proname = 'nebula_jobs_claim'
                and 'search_path=' || target || ', pg_temp' = any(proconfig))
    )";

/// Returns the SQL that creates the queue's tables and functions in the first schema of the
/// `search_path`, or upgrades them from any earlier release. `nebula jobs migration` prints it.
///
/// Use it if the program's role has no DDL privileges. The script is one statement, so it is
/// atomic, and running it again changes nothing. Its leading comment lists the grants that the
/// program's role needs.
///
/// ```
/// assert!(nebula_jobs::migration_sql().contains("grant select, insert, update, delete"));
/// ```
pub fn migration_sql() -> String {
    let mut first =
        include_str!("format-1.sql").replace("create function", "create or replace function");
    if cfg!(mutant = "newest_job_of_a_key_is_first") {
        first = first.replace("order by key, id", "order by key, id desc");
    }
    let second = include_str!("format-2.sql");
    format!(
        "\
-- Format {CURRENT_FORMAT} of nebula-jobs, for the first schema of the search_path. Run it as the owner of the tables.
-- If the program connects with another role, here `app`, it needs these grants:
--
--   grant usage on schema public to app;
--   grant select on nebula_jobs_format to app;
--   grant select, insert, update, delete on nebula_jobs, nebula_jobs_paused, nebula_jobs_unique to app;
--   -- Only if `execute` is revoked from `public`:
--   grant execute on all functions in schema public to app;
do $migration$
declare
    target text := quote_ident(current_schema());
    caller_path text := current_setting('search_path');
    caller_lock_timeout text := current_setting('lock_timeout');
begin
    if target is null then
        raise 'the search_path has no schema that exists and that this role may use';
    end if;
    perform pg_advisory_xact_lock(1852138101, 1);
    -- All statements on the table queue behind a waiting `alter table`, so the wait is short.
    perform set_config('search_path', target || ', pg_temp', true), set_config('lock_timeout', '5s', true);
    if to_regclass(target || '.nebula_jobs_format') is null then
        create table nebula_jobs_format (
            version int primary key,
            needs int not null,
            identity uuid not null default gen_random_uuid()
        );
    end if;
    if not exists (select from nebula_jobs_format where version > {CURRENT_FORMAT}) and not {IS_COMPLETE} then
        if to_regclass(target || '.nebula_jobs') is null then
            -- Its keys would refer to the jobs of a dropped table.
            drop table if exists nebula_jobs_unique;
            execute $sql$
{first}$sql$;
        end if;
        execute $sql$
{second}$sql$;
    end if;
    insert into nebula_jobs_format (version, needs) values (1, 1), (2, 1) on conflict do nothing;
    perform set_config('search_path', caller_path, true), set_config('lock_timeout', caller_lock_timeout, true);
end $migration$;
"
    )
}
