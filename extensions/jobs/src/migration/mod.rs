//! The SQL that creates the tables and functions, or migrates them online to this release's format.
//!
//! | step | lock on `nebula_jobs` | waits for |
//! |---|---|---|
//! | 1. new tables, and functions that work with the old columns | none | nothing |
//! | 2. new columns, and the functions that use them | exclusive, for milliseconds | transactions that have used the table |
//! | 3. indexes, built concurrently | none that blocks rows | writers, and all older snapshots |
//!
//! The queue works after each step, and the catalog alone says which is next, so any node can
//! resume. No step changes a column or the signature of a function.
//!
//! A format is a version of the schema. `nebula_jobs_format` has one row per applied format, and
//! any change to a released table, index or function requires a new format. The row's column
//! `needs` is the minimum format that a program must support to use the table. It stays the same as
//! long as the statements of older programs keep their meaning.

pub(crate) mod catalog;

use self::catalog::{
    BEGAN_IN_FORMAT_1, HAS_CRON_COLUMNS, HAS_FAIR_COLUMNS, MAX_INDEX_STEPS, NEXT_INDEX_STATEMENT,
    TABLE_LOCKS,
};

/// The newest format that this release knows.
pub(crate) const CURRENT_FORMAT: i32 = 4;

/// A `from` clause: the settings that could abort an index build. The last is new in Postgres 17.
pub(crate) const TIMEOUT_SETTINGS: &str =
    "pg_settings where name in ('statement_timeout', 'lock_timeout', 'transaction_timeout')";

/// Returns the SQL that creates the queue's tables and functions in the first schema of the
/// `search_path`, or upgrades them from any earlier format. `nebula jobs migration` prints it.
///
/// Use it if the program's role has no DDL privileges. The script is one statement, so it is
/// atomic, and running it again changes nothing. Its leading comment lists the grants that the
/// program's role needs.
///
/// On a table of an earlier format, it blocks the queue while it builds indexes, and fails if
/// another transaction uses the table for 5 s. [`online_migration_sql`] does neither.
///
/// ```
/// assert!(nebula_jobs::migration_sql().contains("grant select, insert, update, delete"));
/// ```
pub fn migration_sql() -> String {
    format!(
        "{}-- For a large or busy table of an earlier format, use `nebula jobs migration --online`.\n{}",
        header(),
        step_sql(Mode::Atomic)
    )
}

/// Returns a `psql` script with the effect of [`migration_sql`], during which the queue keeps
/// working. `nebula jobs migration --online` prints it.
///
/// It waits for long transactions, and resumes if it is run again after an interruption. Run it
/// outside a transaction, and not through a pooler, because it turns off its session's timeouts.
///
/// ```
/// assert!(nebula_jobs::online_migration_sql().contains("create index concurrently"));
/// ```
///
/// # During a migration
///
/// These limits also apply while a node migrates the table itself:
///
/// | until | limits |
/// |---|---|
/// | the owner begins to migrate format 1 | `run`, `pause`, `cron` and unique keys fail. |
/// | the columns are added | `cron` waits, and jobs that crash their process are not isolated. |
/// | format 4 is complete | Jobs are not debounced, nor scheduled by actor or tenant. |
/// | the indexes are built | Runners see only the 10,000 oldest due jobs of each priority, so one method's backlog can delay the others. Claims under `cluster_concurrency` scan the table. |
pub fn online_migration_sql() -> String {
    // Concurrent index builds cannot run in a `do` block. So `\gset` stores a query for the next
    // index statement, and each `\gexec` runs the statement that this query returns, if any.
    format!(
        "{}-- Run it with psql, outside a transaction and not through a pooler.
\\set ON_ERROR_STOP on
set default_transaction_isolation = 'read committed';
select format('set %s = 0', name) from {TIMEOUT_SETTINGS} \\gexec
{}{}select $sql$select {NEXT_INDEX_STATEMENT} from quote_ident(current_schema()) as target
where (select max(version) from nebula_jobs_format) = {CURRENT_FORMAT}$sql$ as index_step \\gset
{}",
        header(),
        step_sql(Mode::Prepare),
        step_sql(Mode::AddColumns),
        ":index_step \\gexec\n".repeat(MAX_INDEX_STEPS)
    )
}

/// The leading comment of both scripts.
fn header() -> String {
    format!(
        "\
-- Format {CURRENT_FORMAT} of nebula-jobs, for the first schema of the search_path. Run it as the owner of the tables.
-- If the program connects with another role, here `app`, it needs these grants:
--
--   grant usage on schema public to app;
--   grant select on nebula_jobs_format, nebula_jobs_id_seq to app;
--   grant select, insert, update, delete on nebula_jobs, nebula_jobs_paused, nebula_jobs_unique to app;
--   -- Only if `execute` is revoked from `public`:
--   grant execute on all functions in schema public to app;
--
"
    )
}

/// How far a statement migrates an existing table. Each creates a missing table completely.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Mode {
    /// Step 1.
    Prepare,
    /// Step 2, or nothing if the table is in use.
    #[cfg(feature = "postgres")]
    TryAddColumns,
    /// Step 2, in as many transactions as it takes.
    AddColumns,
    /// All steps, in the caller's transaction.
    Atomic,
}

/// Returns one `do` block that migrates as far as `mode` says: the template `step.sql`, with the
/// catalog queries and the other SQL files filled in.
pub(crate) fn step_sql(mode: Mode) -> String {
    let format_1 =
        include_str!("format-1.sql").replace("create function", "create or replace function");
    format!(
        include_str!("step.sql"),
        mode = match mode {
            Mode::Prepare => "prepare",
            #[cfg(feature = "postgres")]
            Mode::TryAddColumns => "try",
            Mode::AddColumns => "wait",
            Mode::Atomic => "atomic",
        },
        format = CURRENT_FORMAT,
        has_cron_columns = HAS_CRON_COLUMNS,
        has_fair_columns = HAS_FAIR_COLUMNS,
        index_step = NEXT_INDEX_STATEMENT,
        began_in_format_1 = BEGAN_IN_FORMAT_1,
        table_locks = TABLE_LOCKS,
        is_current = catalog::has_current_functions(),
        blocker = catalog::blocking_transaction(),
        format_1 = format_1,
        columns = include_str!("columns.sql"),
        functions = include_str!("functions.sql"),
        runner = include_str!("runner.sql"),
        fairness = include_str!("fairness.sql"),
        interim = include_str!("interim.sql"),
    )
}
