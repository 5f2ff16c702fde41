//! Online migration of a table of format 1. A runner of that format is played by its statements.

use std::time::Duration;

use futures_util::future::join_all;
use nebula_jobs::admin::{Change, JobState};
use nebula_jobs::{Jobs, migration_sql, online_migration_sql};
use stored::read;
use test_support::postgres::Postgres;
use tokio_postgres::Client;

use super::fixture::{
    HOUR, TestQueue, client, eventually, node_in, outcomes, shared_server, status, until_status,
};

/// Too many jobs to index under a lock.
const LARGE: u32 = 12_000;
const READER: &str = "begin; select from nebula_jobs, nebula_jobs_format limit 1";
/// Blocks only the index builds.
const SNAPSHOT: &str = "begin isolation level repeatable read; select";
const OLD_ADD: &str = "select from nebula_jobs_add('{Old.job}', '{x}', '{5000}', '{2}', '{9}', '{null}', '{null}', '{0}')";
const OLD_RUN: &str = "select nebula_jobs_give_turns(); select from nebula_jobs_next_due();
    select nebula_jobs_end(false, '{}', '{}', array[id], array[token], '{failed}', '{no}', '{null}')
    from nebula_jobs_take(1, 7, 'old', 1000)";

/// A database with a table of format 1.
struct OldTable<'a> {
    server: &'a Postgres,
    name: &'a str,
    url: String,
}

impl<'a> OldTable<'a> {
    fn new(server: &'a Postgres, name: &'a str, scheduled_jobs: u32) -> Self {
        let table = Self { server, name, url: server.database(name) };
        table.sql(&read("formats", "jobs-1.sql"));
        table.sql(&format!(
            "truncate nebula_jobs;
            insert into nebula_jobs (method, call, due, timeout_ms, max_attempts, priority, has_turn)
            select 'Later.job' || n % 10, repeat(md5(n::text), 4)::bytea,
                now() + interval '1 day' + n * interval '1 s', 5000, 20, 2, true
            from generate_series(1, {scheduled_jobs}) as n"
        ));
        table
    }

    fn sql(&self, sql: &str) -> String {
        self.server.sql(self.name, sql)
    }

    fn url_of(&self, role: &str) -> String {
        self.url.replace("postgres@", &format!("{role}@"))
    }

    /// Makes a new role the owner.
    fn give_to(&self, role: &str) {
        self.sql(&format!(
            "create role {role} login; grant all on schema public to {role};
            alter table nebula_jobs owner to {role}; alter table nebula_jobs_format owner to {role}"
        ));
        self.sql(&self.sql(&format!(
            "select 'alter function ' || proname || ' owner to {role};' from pg_proc where proname ~ '^nebula'"
        )));
    }

    fn migrate_to_format_2(&self) {
        self.sql(&format!(
            "set search_path = public, pg_temp; {} insert into nebula_jobs_format values (2, 1)",
            read("formats", "migration-2.sql")
        ));
    }

    async fn connect(&self) -> TestQueue {
        TestQueue::at(self.url.clone(), |jobs| jobs).await
    }

    /// Dropping the client ends the transaction.
    async fn open(&self, transaction: &str) -> Client {
        let client = client(&format!("{}?application_name=backup", self.url)).await;
        client.batch_execute(transaction).await.unwrap();
        client
    }

    async fn until(&self, condition: &str) {
        let client = client(&self.url).await;
        let sql = format!("select where {condition}");
        eventually(condition, async || client.query_opt(&sql, &[]).await.unwrap()).await;
    }

    async fn until_migrated(&self) {
        self.until(
            "(select max(version) from nebula_jobs_format) = 4 and (
                select bool_and(indisvalid) and string_agg(substr(name, 13), ' ' order by name)
                    = 'counted fair leased name pkey plain ready turn unrefused unseen upcoming waiting'
                from pg_index, concat(indexrelid::regclass) as name where indrelid = 'nebula_jobs'::regclass)",
        )
        .await;
    }

    fn assert_old_node_works(&self, role: &str) {
        assert_eq!(self.sql(&format!("set role {role}; {OLD_ADD}; {OLD_RUN}")), "1");
    }
}

/// Uses everything but cron jobs.
async fn assert_new_node_works(site: &TestQueue) {
    let jobs = &site.jobs;
    let runner = jobs.run().await.unwrap();
    jobs.pause("Work.step").await.unwrap();
    let id = site.add("a").key("k").unique("u").unique_for(Duration::ZERO).await.unwrap();
    assert_eq!(site.add("a").unique("u").await, Ok(id));
    site.pass_marker().await;
    jobs.resume("Work.step").await.unwrap();
    site.runs.expect("a").await.fail("once");
    let run = site.runs.expect("a").await;
    assert_eq!(outcomes(&site.job_in(id, JobState::Running).await), ["failed"]);
    assert_eq!(site.count(JobState::Running).await, 1);
    assert!(!site.ids().await.is_empty());
    run.succeed();
    site.until_gone(id).await;

    let id = jobs.every("hourly", HOUR, site.work.step("hourly".into())).await.unwrap();
    site.runs.expect("hourly").await.succeed();
    site.job_in(id, JobState::Scheduled).await;
    jobs.change(Change::Repeat, &[id]).await.unwrap();
    let run = site.runs.expect("hourly").await;
    jobs.change(Change::Cancel, &[id]).await.unwrap();
    run.until_dropped().await;
    jobs.remove_recurring("hourly").await.unwrap();
    runner.stop().await.unwrap();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn queue_works_and_names_the_transaction_that_blocks_its_migration() {
    let writer = format!("begin; {OLD_ADD}");
    for (name, transaction) in [("reader", READER), ("writer", &writer), ("snapshot", SNAPSHOT)] {
        let table = OldTable::new(shared_server(), name, LARGE);
        table.sql("create view backlog as select * from nebula_jobs");
        let blocker = table.open(transaction).await;
        let start =
            |_| TestQueue::at(table.url.clone(), |it| it.cluster_concurrency("Work.step", 1));
        let sites = join_all((0..3).map(start)).await;
        for site in &sites {
            until_status(site, "application backup, open since").await;
        }
        let site = &sites[0];
        assert_new_node_works(site).await;
        table.assert_old_node_works("postgres");

        site.jobs.run().await.unwrap();
        let id = site.add("throughout").await.unwrap();
        let run = site.runs.expect("throughout").await;
        site.add("over the limit").await.unwrap();
        site.pass_marker().await;
        let cron = site.jobs.cron("cron", "@yearly", "UTC", site.work.step("cron".into()));
        drop(blocker);
        cron.await.unwrap();
        table.until_migrated().await;
        eventually("the status", async || status(site).await.is_none().then_some(())).await;
        site.pass_marker().await;
        run.succeed();
        site.until_gone(id).await;
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn no_statement_queues_behind_a_migration_that_waits_for_a_reader() {
    let table = OldTable::new(shared_server(), "unqueued", 0);
    let _reader = table.open(READER).await;
    let old = table.open("set lock_timeout = '20ms'").await;
    let adding = async {
        loop {
            old.batch_execute(&format!("{OLD_ADD}; select pg_sleep(0.01)")).await.unwrap();
        }
    };
    tokio::select! {
        _ = table.connect() => {}
        () = adding => {}
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn migration_resumes_after_a_crash_at_each_step() {
    let server = Postgres::for_test();
    let table = OldTable::new(&server, "crashes", LARGE);
    for transaction in [READER, SNAPSHOT] {
        let _blocker = table.open(transaction).await;
        until_status(&table.connect().await, "application backup").await;
        table.sql("checkpoint");
        server.stop("immediate");
        server.start();
        table.assert_old_node_works("postgres");
    }
    assert_eq!(table.sql("select count(*) from pg_index where not indisvalid"), "1");
    let rename = "alter index nebula_jobs_ready rename to nebula_jobs_ready_new";
    let invalidate = |index| {
        format!(
            "update pg_index set indisvalid = false where indexrelid = 'nebula_jobs_{index}'::regclass"
        )
    };
    for remains in [
        "select",
        rename,
        &format!("{rename}; {}", invalidate("ready_new")),
        &invalidate("ready"),
        &format!("create index nebula_jobs_due on nebula_jobs (due); {}", invalidate("due")),
    ] {
        table.sql(remains);
        table.assert_old_node_works("postgres");
        let _site = table.connect().await;
        table.until_migrated().await;
    }
    assert_new_node_works(&table.connect().await).await;
}

#[tokio::test]
#[ignore = "needs Postgres and PgBouncer"]
async fn index_build_outlasts_the_timeouts_of_its_role_behind_a_pooler() {
    let server = Postgres::for_test();
    let table = OldTable::new(&server, "pooled", LARGE);
    let snapshot = table.open(SNAPSHOT).await;
    table.sql(
        "alter role postgres set statement_timeout = '4s'; alter role postgres set lock_timeout = '1s';
        alter role postgres set default_transaction_isolation = serializable",
    );
    let (_pooler, url) = server.pooler("pooled", 2);
    let sites = join_all((0..3).map(|_| TestQueue::at(url.clone(), |jobs| jobs))).await;
    let is_building = "exists (select from pg_stat_activity
        where query ~ '^create index' and state = 'active' and query_start < now() - interval '5 s')";
    table.until(is_building).await;
    assert_new_node_works(&sites[0]).await;
    drop(snapshot);
    table.until_migrated().await;
    for session in &[client(&url).await, client(&url).await] {
        session.batch_execute("begin").await.unwrap();
        let changed =
            "select from pg_settings where source = 'session' and name ~ 'timeout|search_path'";
        assert!(session.query_typed(changed, &[]).await.unwrap().is_empty());
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn roles_keep_working_with_their_explicit_grants() {
    for name in ["granted", "granted_format_2"] {
        let table = OldTable::new(shared_server(), name, 0);
        table.give_to(&format!("{name}_owner"));
        table.sql(&format!(
            "alter default privileges revoke execute on functions from public;
            revoke execute on all functions in schema public from public;
            create role {name} login; grant execute on all functions in schema public to {name};
            grant select on nebula_jobs_format to {name}; grant select, insert, delete on nebula_jobs to {name};
            grant update (attempts, token, runner, due, lease, refused_since, log, failed, held, has_turn)
            on nebula_jobs to {name}"
        ));
        if name == "granted" {
            let _reader = table.open(READER).await;
            table.connect().await;
            table.assert_old_node_works(name);
        } else {
            table.migrate_to_format_2();
        }
        let _owner = table.connect().await;
        table.until_migrated().await;
        table.assert_old_node_works(name);
        let site = TestQueue::at(table.url_of(name), |jobs| jobs).await;
        site.jobs.run().await.unwrap();
        site.pass_marker().await;
        let owners = "select distinct proowner::regrole from pg_proc where proname ~ '^nebula'";
        assert_eq!(table.sql(owners), format!("{name}_owner"));
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn role_without_ddl_privileges_may_upgrade_before_the_owner() {
    let table = OldTable::new(shared_server(), "early", 0);
    table.sql("create role early login; grant all on all tables in schema public to early");
    let site = TestQueue::at(table.url_of("early"), |jobs| jobs).await;
    site.add("early").await.unwrap();
    assert_eq!(site.count(JobState::Due).await, 1);
    assert_eq!(table.sql(OLD_RUN), "1");
    for error in [site.jobs.run().await.unwrap_err(), site.add("a").unique("u").await.unwrap_err()]
    {
        assert!(error.to_string().contains("nebula jobs migration"), "{error}");
    }
    table.migrate_to_format_2();
    assert_new_node_works(&site).await;
    until_status(&TestQueue::at(table.url_of("early"), |jobs| jobs).await, "owner").await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn trigger_keeps_its_search_path_and_gets_no_columns_that_would_break_it() {
    let table = OldTable::new(shared_server(), "triggers", 0);
    table.sql(
        "create schema audit; create table audit.archive (like nebula_jobs);
        alter database triggers set search_path = public, audit;
        create function keep() returns trigger language plpgsql as
            'begin insert into archive select old.*; return null; end';
        create trigger keep after delete on nebula_jobs for each row execute function keep()",
    );
    let site = table.connect().await;
    until_status(&site, "a trigger on nebula_jobs would fail").await;
    assert_new_node_works(&site).await;
    table.sql(
        "drop table archive; create table audit.archive (id bigint);
        create or replace function keep() returns trigger language plpgsql as
            'begin insert into archive select old.id; return null; end'",
    );
    table.until_migrated().await;
    assert_new_node_works(&site).await;
    assert_eq!(table.sql("select count(*) from archive"), "3");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn ambiguous_schema_is_rejected_whoever_has_migrated_the_table() {
    let node = TestQueue::new("ambiguous_site").await.node;
    for name in ["ambiguous", "ambiguous_format_2"] {
        let table = OldTable::new(shared_server(), name, 0);
        table.sql("create schema web");
        let url = format!("{}?options=-csearch_path%3Dweb,public", table.url);
        if name != "ambiguous" {
            table.migrate_to_format_2();
        }
        for _ in 0..2 {
            let error = Jobs::connect(&node, &url).await.unwrap_err();
            assert!(error.to_string().contains("cannot choose a schema"), "{error}");
            Jobs::connect(&node, &url).schema("public").await.unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn atomic_script_runs_in_a_transaction_and_online_script_waits_for_a_reader() {
    let server = shared_server();
    let table = OldTable::new(server, "atomic", LARGE);
    table.sql("create view backlog as select * from nebula_jobs");
    table.sql(&format!("begin; {} rollback", migration_sql()));
    assert_eq!(table.sql("select max(version) from nebula_jobs_format"), "1");
    table.sql(&format!("begin isolation level serializable; {} commit", migration_sql()));
    table.until_migrated().await;

    let table = OldTable::new(server, "online", LARGE);
    let reader = table.open(READER).await;
    let error = client(&table.url).await.batch_execute(&migration_sql()).await.unwrap_err();
    assert!(format!("{error:?}").contains("application backup"), "{error:?}");
    std::fs::write(server.home().join("online.sql"), online_migration_sql()).unwrap();
    let url = table.url.clone();
    let psql = move || server.run("psql", &["-Xq", "-d", &url, "-f", "online.sql"]);
    let script = tokio::task::spawn_blocking(psql.clone());
    table.until("to_regproc('nebula_jobs_claim') is not null").await;
    table.assert_old_node_works("postgres");
    table.sql("select pg_sleep(1)");
    drop(reader);
    script.await.unwrap();
    table.until_migrated().await;
    psql();
    assert_eq!(status(&table.connect().await).await, None);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn old_runner_gets_a_short_lease_for_the_default_timeout_until_that_is_too_short() {
    let table = OldTable::new(shared_server(), "old_leases", 0);
    table.migrate_to_format_2();
    let site = table.connect().await;
    let other = || site.work.other("a".into());
    let id = site.jobs.add(other()).await.unwrap();
    site.jobs.add(other()).attempts(1).await.unwrap();
    site.jobs.add(other().timeout(HOUR / 2)).await.unwrap();
    let take = "update nebula_jobs set due = now();
        select array_agg(timeout_ms / 1000 order by id) from nebula_jobs_take(9, 0, 'old', 1000);
        select min(lease) - now() from nebula_jobs";
    assert_eq!(table.sql(take), "{15,1800,1800}\n00:00:16");
    table.sql(&format!(
        "select nebula_jobs_end(false, '{{}}', '{{}}', '{{{id}}}', '{{{id}}}', '{{unknown}}', '{{late}}', '{{0}}')"
    ));
    assert_eq!(table.sql(take), "{1800,1800,1800}\n00:30:01");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn old_runner_keeps_the_schedules_of_new_nodes_and_does_not_poll_for_cron_jobs() {
    let table = OldTable::new(shared_server(), "old_schedules", 0);
    table.migrate_to_format_2();
    let site = table.connect().await;
    let call = || site.work.step("a".into());
    let id = site.jobs.every("report", HOUR, call()).await.unwrap();
    let take = "update nebula_jobs set due = now(), failures = 5; select from nebula_jobs_take(1, 0, 'old', 1000)";
    table.sql(take);
    site.jobs.change(Change::Cancel, &[id]).await.unwrap();
    assert_eq!(table.sql("select due > lease from nebula_jobs"), "t");

    table.sql(take);
    site.jobs.cron("report", "0 8 29 2 *", "UTC", call()).await.unwrap();
    table.sql(
        "select nebula_jobs_end(false, '{}', '{}', array[id], array[id], '{done}', array[''], '{null}')
        from nebula_jobs",
    );
    assert_eq!(table.sql("select due > now(), failures from nebula_jobs"), "t|0");

    site.jobs.change(Change::Repeat, &[id]).await.unwrap();
    assert_eq!(table.sql("select nebula_jobs_next_due()"), "");
    site.add("behind the cron job").await.unwrap();
    assert_eq!(table.sql("select nebula_jobs_next_due() <= 0"), "t");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn table_of_format_3_works_while_it_waits_for_the_columns_of_format_4() {
    let server = shared_server();
    let table = OldTable { server, name: "format_3", url: server.database("format_3") };
    table.sql(&read("formats", "jobs-3.sql"));
    table.sql("truncate nebula_jobs");
    let reader = table.open(READER).await;
    let site = table.connect().await;
    until_status(&site, "application backup").await;
    assert_new_node_works(&site).await;
    site.jobs.cron("cron", "@yearly", "UTC", site.work.step("cron".into())).await.unwrap();
    let debounce = async || site.add("a").fair_by("t").debounce("k", HOUR).await.unwrap();
    assert_ne!(debounce().await, debounce().await);

    drop(reader);
    table.until_migrated().await;
    eventually("the status", async || status(&site).await.is_none().then_some(())).await;
    assert_eq!(debounce().await, debounce().await);
    site.add("for a runner of format 1").fair_by("t").await.unwrap();
    assert_eq!(table.sql(OLD_RUN), "1");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn running_node_migrates_again_after_a_restore() {
    let table = OldTable::new(shared_server(), "remigrated", 0);
    let site = table.connect().await;
    table.until_migrated().await;
    let backup = read("formats", "jobs-2.sql");
    table.sql(&format!("drop schema public cascade; create schema public; {backup}"));
    eventually("an add", async || site.add("a").fair_by("acme").await.ok()).await;
    table.until_migrated().await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn migration_waits_while_it_is_off_or_the_table_is_replicated() {
    let server = Postgres::create(&[]);
    server.set("fsync = off\nwal_level = logical");
    server.start();
    let table = OldTable::new(&server, "blue", 0);
    table.migrate_to_format_2();
    let manual = TestQueue::at(table.url.clone(), |jobs| jobs.migrate(false)).await;
    until_status(&manual, "automatic migration is off").await;

    table.sql("create publication everything for all tables");
    table.sql("select from pg_create_logical_replication_slot('green', 'pgoutput')");
    let automatic = table.connect().await;
    until_status(&automatic, "replicated logically").await;
    assert_eq!(table.sql("select max(version) from nebula_jobs_format"), "2");
    table.sql("drop publication everything");
    table.until_migrated().await;
}

#[test]
#[ignore = "needs Postgres"]
fn new_objects_get_no_wider_grants_than_the_old() {
    let table = OldTable::new(shared_server(), "narrow_grants", 0);
    table.sql(
        "create role anonymous; alter default privileges grant all on tables to anonymous;
        revoke execute on all functions in schema public from public",
    );
    table.sql(&migration_sql());
    let granted = table.sql(
        "select has_table_privilege('anonymous', 'nebula_jobs_paused', 'insert'),
            has_table_privilege('anonymous', 'nebula_jobs_unique', 'select'),
            has_function_privilege('anonymous', to_regproc('nebula_jobs_enqueue'), 'execute')",
    );
    assert_eq!(granted, "f|f|f");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn runner_of_format_1_keeps_its_job_and_its_grants_through_the_migration() {
    let server = shared_server();
    let url = server.database("upgrade");
    server.sql("upgrade", &read("formats", "jobs-1.sql"));
    server.sql(
        "upgrade",
        "delete from nebula_jobs where id <> 4; update nebula_jobs set due = now(); create schema own;
         create role earlier; grant select, insert, update, delete on nebula_jobs to earlier",
    );
    let old = |sql: &str| server.sql("upgrade", &format!("set role earlier; {sql}"));
    let take = || {
        old("select nebula_jobs_give_turns(); select id from nebula_jobs_take(9, 0, 'old', 1000)")
    };
    assert_eq!(take(), "4");

    let node = node_in(&macula::MemoryNetwork::new(1), 1).start().await.unwrap();
    let ambiguous = Jobs::connect(&node, format!("{url}?options=-csearch_path%3Down,public"));
    assert!(ambiguous.await.unwrap_err().to_string().contains("cannot choose a schema"));
    let site = TestQueue::at(url, |jobs| jobs).await;
    assert_eq!(
        old("select nebula_jobs_end(false, '{4}', '{4}', '{}', '{}', '{}', '{}', '{}')"),
        "1"
    );

    let cron =
        site.jobs.cron("cron", "@yearly", "UTC", site.work.step("cron".into())).await.unwrap();
    site.jobs.change(Change::Repeat, &[cron]).await.unwrap();
    site.jobs.pause("Work.other").await.unwrap();
    site.jobs.add(site.work.other("paused".into())).await.unwrap();
    let id = site.add("a").key("k").unique("u").await.unwrap();
    assert_eq!(take(), id.to_string());
    assert_eq!(
        old("select count(*), nebula_jobs_next_due() is null from nebula_jobs_unique"),
        "1|t"
    );
    site.jobs.run().await.unwrap();
    site.runs.expect("cron").await.succeed();
    assert_eq!(site.job_in(id, JobState::Running).await.job.runner.as_deref(), Some("old"));
}
