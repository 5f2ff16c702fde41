//! SQL expressions that read the progress of the migration from the catalog, without locking the
//! table. `target` is the quoted name of the schema.

/// The columns of format 2 are added together.
pub(crate) const HAS_CRON_COLUMNS: &str = "exists (select from pg_attribute
    where attrelid = to_regclass(target || '.nebula_jobs') and attname = 'next_run')";

/// The columns of format 4 are added together, and never before those of format 2.
pub(crate) const HAS_FAIR_COLUMNS: &str = "exists (select from pg_attribute
    where attrelid = to_regclass(target || '.nebula_jobs') and attname = 'seen_due')";

/// The source of `nebula_jobs_claim`, if all tables exist and the functions refer to their schema.
/// The rows of `nebula_jobs_format` do not prove this, and a copy of the schema lacks them.
pub(crate) const CLAIM_SOURCE: &str = "(select prosrc from pg_proc, unnest(proconfig) as setting
    where pronamespace = to_regnamespace(target) and proname = 'nebula_jobs_claim'
        and starts_with(setting, 'search_path=' || target || ', ')
        and (select count(*) = 4 from pg_class where relnamespace = pronamespace
            and relname in ('nebula_jobs', 'nebula_jobs_format', 'nebula_jobs_paused', 'nebula_jobs_unique')))";

/// An aggregate over `nebula_jobs_format`: whether the table was created in format 1. Format 3
/// records this by repeating the identity. In format 2, the rows then come from two transactions.
pub(crate) const BEGAN_IN_FORMAT_1: &str = "case max(version) when 1 then true
    when 2 then count(distinct xmin::text) > 1 else count(distinct identity) < count(*) end";

/// The next statement that the indexes need, or null. An index gets its name only once it is valid,
/// because the functions choose their queries by that name. The index of format 1 goes last: the
/// planner might prefer it, and then read the backlog of other methods. Likewise, `coalesce` keeps
/// it from using `nebula_jobs_ready` for the queries of the other indexes.
pub(crate) const NEXT_INDEX_STATEMENT: &str = r#"coalesce(
    (select case
        when not built.indisvalid then format('drop index concurrently %s.%s', target, name)
        when draft.indisvalid is null then
            format('create index concurrently %s_new on %s.nebula_jobs %s', name, target, definition)
        when built.indisvalid or not draft.indisvalid then format('drop index concurrently %s.%s_new', target, name)
        else format('alter index %s.%s_new rename to %s', target, name, name)
    end
    from (values
        ('nebula_jobs_ready', '(method collate "C", priority, due) where has_turn and not held and not failed'),
        ('nebula_jobs_counted', '(method collate "C") where counted and lease is not null'),
        ('nebula_jobs_unrefused', '(method collate "C", priority, due) where coalesce(has_turn, false) '
            'and not held and not failed and refused_since is null and token is null'),
        ('nebula_jobs_fair', '(method collate "C", priority, fair_key, actor, due, id) '
            'where coalesce(has_turn and not held and not failed, false) and seen_due = due'),
        ('nebula_jobs_upcoming', '(method collate "C", priority, due) '
            'where coalesce(has_turn and not held and not failed, false) '
            'and fair_key is not null and seen_due is distinct from due'),
        ('nebula_jobs_plain', '(method collate "C", priority, least(attempts, 1), due) '
            'where coalesce(has_turn and not held and not failed, false) and fair_key is null'),
        ('nebula_jobs_leased', '(actor) where fair_key is not null and lease is not null')
    ) as wanted (name, definition)
    left join pg_index built on built.indexrelid = to_regclass(target || '.' || name)
    left join pg_index draft on draft.indexrelid = to_regclass(target || '.' || name || '_new')
    where built.indisvalid is not true or draft.indisvalid is not null order by name limit 1),
    (select format('drop index concurrently %s.nebula_jobs_due', target)
     where to_regclass(target || '.nebula_jobs_due') is not null))"#;

/// Two drops, a build and a rename for each new index, and a drop of the old one.
pub(super) const MAX_INDEX_STEPS: usize = 29;

/// A `from` clause: the locks of other sessions on the table.
pub(super) const TABLE_LOCKS: &str = "pg_locks l
    where l.relation = to_regclass(target || '.nebula_jobs') and l.pid is distinct from pg_backend_pid()
        and l.database = (select oid from pg_database where datname = current_database())";

/// Whether the functions are those of this release, for the columns that the table has.
pub(crate) fn has_current_functions() -> String {
    format!(
        "exists (select from {CLAIM_SOURCE} as claim where prosrc like '%nebula_jobs_horizon%'
    and (prosrc like '%nebula_jobs_pick%') = {HAS_CRON_COLUMNS})"
    )
}

/// A query for the sessions that are changing an index or vacuuming. Autovacuum, which has no role,
/// gives way by itself.
pub(crate) fn maintenance_sessions() -> String {
    format!(
        "select l.pid from {TABLE_LOCKS} and l.mode = 'ShareUpdateExclusiveLock'
        and l.pid not in (select pid from pg_stat_activity where usesysid is null)"
    )
}

/// Describes the oldest transaction that the migration waits for, or is null. It omits the
/// statement, which may contain private data. Postgres hides the times of other roles' sessions.
pub(crate) fn blocking_transaction() -> String {
    format!(
        "(select case when coalesce(pid, 0) = 0 then 'a prepared transaction' else format(
        'the transaction of process %s (%s)', pid, concat_ws(', ', 'role ' || usename,
            'application ' || nullif(application_name, ''), 'open since ' || date_trunc('second', xact_start))) end
    from (
        select l.pid, l.mode = 'AccessShareLock' as is_reader from {TABLE_LOCKS}
            and l.granted and not {HAS_FAIR_COLUMNS}
        union all
        select unnest(pg_blocking_pids(pid)), true from ({}) as maintainers
    ) as blockers left join pg_stat_activity using (pid)
    where (xact_start > clock_timestamp() - interval '250 ms') is not true
    order by xact_start, application_name = 'nebula-jobs', is_reader desc, pid limit 1)",
        maintenance_sessions()
    )
}
