//! Restores under running and starting nodes, whose roles have only the documented grants.

use std::sync::Arc;

use macula::MemoryNetwork;
use nebula_jobs::{Jobs, JobsError};
use test_support::postgres::Postgres;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::fixture::{
    TEST_TIMEOUT, TestQueue, WorkClient, client, eventually, node_in, shared_server, status,
    until_status,
};
use crate::schemas::assert_works;

/// The documented grants without the one on the sequence of ids.
const TABLE_GRANTS: &str = "grant usage on schema public to app;
    grant select on nebula_jobs_format to app;
    grant select, insert, update, delete on nebula_jobs, nebula_jobs_paused, nebula_jobs_unique to app;";
/// For a role that must migrate the table.
const SUPERUSER: &str = "alter role app superuser;";

/// An application table whose rows are loaded after the jobs, and only while lock 7 is free.
const GATE: &str =
    "create table orders (id int primary key check (pg_advisory_xact_lock_shared(7) is not null));
    insert into orders values (1)";
const IS_AT_GATE: &str = "exists (select from pg_locks join pg_stat_activity using (pid)
    where objid = 7 and not granted and datname = current_database())";
const HAS_TRIGGER: &str = "exists (select from pg_trigger where tgname = 'nebula_jobs_deleted')";

fn documented_grants() -> &'static str {
    let page = include_str!("../../../../docs/reference/postgres.md");
    let mut blocks = page.split("```").filter_map(|block| block.strip_prefix("sql\n"));
    blocks.find(|sql| sql.starts_with("grant ")).unwrap()
}

/// Creates `role` with the grants of `app`, and returns its URL.
fn create_role(server: &Postgres, database: &str, role: &str, grants: &str) -> String {
    let grants = grants.replace(" app", &format!(" {role}"));
    server.sql(database, &format!("create role {role} login; {grants}"));
    server.url(database).replace("postgres@", &format!("{role}@"))
}

async fn until(url: &str, condition: &str) {
    let db = client(url).await;
    let sql = format!("select where {condition}");
    eventually(condition, async || db.query_opt(&sql, &[]).await.unwrap()).await;
}

/// Panics unless `pg_restore` exits with 0.
async fn pg_restore(name: &'static str, option: &'static str) {
    let server = shared_server();
    let run = move || server.run("pg_restore", &[option, "-d", &server.url(name), name]);
    spawn_blocking(run).await.unwrap();
}

async fn assert_add_is_rejected(site: &TestQueue) {
    let is_rejected = async || match site.add("during").unique("during").await.unwrap_err() {
        JobsError::Refused { .. } => Some(()),
        // The connection was to the dropped database.
        _ => None,
    };
    eventually("the rejection", is_rejected).await;
    until_status(site, "may be incomplete").await;
}

/// Backs up three jobs of one key from the database `name`, and restores them with one run of
/// `pg_restore` per option. A runner and an idle producer are up, and a third node starts meanwhile.
async fn restore_under_nodes(name: &'static str, grants: &str, options: &[&'static str]) {
    let server = shared_server();
    let url = server.url(name);
    let app_url = create_role(server, name, name, grants);
    let source = TestQueue::at(url.clone(), |jobs| jobs.migrate(false)).await;
    for job in ["first", "second", "third"] {
        source.add(job).key("order").await.unwrap();
    }
    drop(source);
    server.sql(name, &format!("select nebula_jobs_give_turns(); {GATE}"));
    server.run("pg_dump", &["-Fc", "-f", name, "-d", &url]);
    server.sql(name, "delete from nebula_jobs");
    let site = TestQueue::at(app_url.clone(), |jobs| jobs).await;
    let idle = TestQueue::at(app_url.clone(), |jobs| jobs).await;
    site.jobs.run().await.unwrap();

    let (last_option, first_options) = options.split_last().unwrap();
    if *last_option != "--clean" {
        server.sql("postgres", &format!("drop database {name} with (force)"));
        server.database(name);
        assert_add_is_rejected(&site).await;
    }
    for option in first_options {
        pg_restore(name, option).await;
        assert_add_is_rejected(&site).await;
        assert!(site.jobs.pause("Work.step").await.is_err());
    }
    let mut db = client(&url).await;
    db.batch_execute("select pg_advisory_lock(7)").await.unwrap();
    let restore = tokio::spawn(pg_restore(name, last_option));
    until(&url, IS_AT_GATE).await;
    if last_option.starts_with("--jobs") {
        until(&url, HAS_TRIGGER).await;
    }
    assert_add_is_rejected(&site).await;

    let late = Jobs::connect(&site.node, format!("{app_url}?application_name=late"));
    let work = site.work.clone();
    let mut late = tokio::spawn(async move {
        late.await.unwrap().add(work.step("late".into())).key("order").await.unwrap();
    });
    let has_retried = "exists (select from pg_stat_activity where application_name = 'late'
        and datname = current_database() and query_start > backend_start + interval '1 s')";
    let has_added = tokio::select! {
        added = &mut late => added.map(|()| true).unwrap(),
        () = until(&url, has_retried) => false,
    };
    assert!(!site.runs.has_next().await);

    db.batch_execute("select pg_advisory_unlock(7)").await.unwrap();
    restore.await.unwrap();
    if !has_added {
        late.await.unwrap();
    }
    eventually("the migration", async || status(&site).await.is_none().then_some(())).await;
    let transaction = db.transaction().await.unwrap();
    idle.add("after").key("order").within(&transaction).await.unwrap();
    transaction.commit().await.unwrap();
    for job in ["first", "second", "third", "late", "after"] {
        site.runs.expect(job).await.succeed();
    }
    site.until_empty().await;
    let versions = "select array_agg(version order by version) from nebula_jobs_format";
    assert_eq!(server.sql(name, versions), "{1,2,3,4}");
}

fn current_table(name: &'static str) -> &'static str {
    shared_server().database(name);
    shared_server().sql(name, &nebula_jobs::migration_sql());
    name
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn plain_restore_loses_no_job() {
    restore_under_nodes(current_table("restore_plain"), documented_grants(), &["--exit-on-error"])
        .await;
    restore_under_nodes(current_table("tables_plain"), TABLE_GRANTS, &["--exit-on-error"]).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn parallel_restore_loses_no_job() {
    restore_under_nodes(current_table("restore_parallel"), documented_grants(), &["--jobs=3"])
        .await;
    restore_under_nodes(current_table("tables_parallel"), TABLE_GRANTS, &["--jobs=3"]).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn clean_restore_loses_no_job() {
    restore_under_nodes(current_table("restore_clean"), documented_grants(), &["--clean"]).await;
    restore_under_nodes(current_table("tables_clean"), TABLE_GRANTS, &["--clean"]).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn restore_of_schema_and_then_data_loses_no_job() {
    restore_under_nodes(
        current_table("restore_split"),
        documented_grants(),
        &["--schema-only", "--data-only"],
    )
    .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn restore_in_one_transaction_loses_no_job() {
    let name = current_table("restore_atomic");
    restore_under_nodes(name, documented_grants(), &["--single-transaction"]).await;
}

/// The role cannot see that the sequence is set only after the second gate.
#[tokio::test]
#[ignore = "needs Postgres"]
async fn node_that_starts_before_the_jobs_are_loaded_waits_for_the_whole_restore() {
    let (server, name) = (shared_server(), current_table("early_start"));
    let url = server.url(name);
    let source = TestQueue::at(url.clone(), |jobs| jobs).await;
    let last_id = source.add("in the backup").await.unwrap();
    let first_gate = GATE.replace("orders", "accounts").replace("(7)", "(8)");
    server.sql(name, &format!("{first_gate}; {GATE}"));
    server.run("pg_dump", &["-Fc", "-f", name, "-d", &url]);
    server.sql(name, "truncate accounts, orders, nebula_jobs, nebula_jobs_format restart identity");

    let db = client(&url).await;
    db.batch_execute("select pg_advisory_lock(7), pg_advisory_lock(8)").await.unwrap();
    let restore = tokio::spawn(pg_restore(name, "--data-only"));
    until(&url, &IS_AT_GATE.replace("= 7", "= 8")).await;
    let app_url = create_role(server, name, name, TABLE_GRANTS);
    let open_gates = async {
        for gate in [8, 7] {
            let now = server.sql(name, "select now()");
            let has_retried = format!(
                "exists (select from pg_stat_activity where usename = '{name}'
                    and query_start > greatest(backend_start, '{now}') + interval '2 s')"
            );
            until(&url, &has_retried).await;
            db.batch_execute(&format!("select pg_advisory_unlock({gate})")).await.unwrap();
        }
        restore.await.unwrap();
    };
    let start_and_add = async {
        let site = TestQueue::at(app_url, |jobs| jobs).await;
        assert_eq!(site.add("new").await, Ok(last_id + 1));
    };
    tokio::join!(open_gates, start_and_add);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn older_format_is_migrated_only_after_its_restore() {
    let (server, name) = (shared_server(), "restore_older");
    server.database(name);
    server.sql(name, include_str!("../../../../tests/stored/samples/formats/jobs-1.sql"));
    server.sql(name, "truncate nebula_jobs");
    restore_under_nodes(name, SUPERUSER, &["--jobs=3"]).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn damaged_table_is_used_and_reported_but_not_migrated() {
    let name = current_table("damaged");
    let sql = |sql| shared_server().sql(name, sql);
    sql("alter table nebula_jobs_format drop constraint nebula_jobs_format_pkey;
        delete from nebula_jobs_format where version = 4");
    let site = TestQueue::at(shared_server().url(name), |jobs| jobs).await;
    until_status(&site, "the primary key of nebula_jobs_format is missing").await;
    site.jobs.run().await.unwrap();
    site.pass_marker().await;
    assert_eq!(sql("select count(*) from nebula_jobs_format"), "3");
    sql("alter table nebula_jobs_format add primary key (version)");
    until(&site.url, "(select count(*) from nebula_jobs_format) = 4").await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn node_starts_during_the_restore_of_another_schema_with_jobs_tables() {
    let (server, name) = (shared_server(), current_table("unrelated"));
    let script = nebula_jobs::migration_sql();
    server.sql(name, &format!("create schema other; set search_path = other; {script} {GATE}"));
    server.run("pg_dump", &["-Fc", "-n", "other", "-f", name, "-d", &server.url(name)]);
    server.sql(name, "drop schema other cascade");
    let db = client(&server.url(name)).await;
    db.batch_execute("select pg_advisory_lock(7)").await.unwrap();
    let restore = tokio::spawn(pg_restore(name, "--single-transaction"));
    until(&server.url(name), IS_AT_GATE).await;

    let start_and_add = async |url: &str| {
        let node = node_in(&MemoryNetwork::new(1), 1).start().await.unwrap();
        let jobs = timeout(TEST_TIMEOUT, Jobs::connect(&node, url).into_future()).await;
        let jobs = jobs.expect("the start waits for the restore").unwrap();
        jobs.add(WorkClient::new(&node).step("a".into())).await.unwrap();
    };
    let documented = create_role(server, name, "unrelated_documented", documented_grants());
    let tables_only = create_role(server, name, "unrelated_tables", TABLE_GRANTS);
    for url in [&documented, &tables_only, &server.url(name)] {
        // Each role first finds a sequence that has never been used.
        server.sql(name, "truncate nebula_jobs restart identity");
        start_and_add(url).await;
    }
    for view in ["pg_locks", "pg_stat_activity"] {
        server.sql(name, &format!("revoke select on {view} from public"));
        start_and_add(&tables_only).await;
    }

    db.batch_execute("select pg_advisory_unlock(7)").await.unwrap();
    restore.await.unwrap();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn running_node_resumes_after_a_backup_without_jobs_is_restored() {
    let (server, name) = (shared_server(), current_table("without_rows"));
    let url = server.url(name);
    let site = TestQueue::at(create_role(server, name, name, TABLE_GRANTS), |jobs| jobs).await;
    server.sql(name, "create table accounts as select 1 as id");
    server.run("pg_dump", &["-Fc", "--exclude-table-data=nebula_jobs*", "-f", name, "-d", &url]);

    // The jobs may still follow if only an older table has rows, or if `psql` is connected.
    server.sql(name, "drop table accounts; create table untouched as select 1 as id");
    server.run("pg_restore", &["--clean", "--if-exists", "--schema-only", "-d", &url, name]);
    assert_add_is_rejected(&site).await;
    let psql = client(&format!("{url}?application_name=psql")).await;
    psql.batch_execute("insert into accounts values (1)").await.unwrap();
    assert_add_is_rejected(&site).await;
    drop(psql);

    pg_restore(name, "--clean").await;
    eventually("an add", async || site.add("after").await.ok()).await;
    server.sql(name, "delete from nebula_jobs");
    assert_works(&site).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn repeated_recovery_with_the_same_oid_is_not_disturbed() {
    let server = Arc::new(Postgres::for_test());
    let url = server.database("shop");
    server.sql("shop", &format!("{} {GATE}", nebula_jobs::migration_sql()));
    let app_url = create_role(&server, "shop", "app", documented_grants());
    server.run("pg_dump", &["-Fc", "-f", "backup", "-d", &url]);
    server.sql("postgres", "drop database shop");
    server.database("shop");
    let restart_after = |script| {
        server.stop("fast");
        server.run("/bin/sh", &["-c", script]);
        server.start();
    };
    let restore = || {
        let (server, url) = (Arc::clone(&server), url.clone());
        spawn_blocking(move || server.run("pg_restore", &["-d", &url, "backup"]))
    };
    let oid = || server.sql("shop", "select 'nebula_jobs'::regclass::oid");

    restart_after("cp -a data empty");
    restore().await.unwrap();
    let first_oid = oid();
    let site = TestQueue::at(app_url.clone(), |jobs| jobs).await;
    let outbox = TestQueue::at(app_url, |jobs| jobs).await;

    // Both nodes are idle, so they never see that the table is missing.
    restart_after("rm -r data && mv empty data");
    let mut db = client(&url).await;
    db.batch_execute("select pg_advisory_lock(7)").await.unwrap();
    let restored = restore();
    until(&url, IS_AT_GATE).await;
    assert_eq!(oid(), first_oid);
    assert_add_is_rejected(&site).await;
    let transaction = db.transaction().await.unwrap();
    let error = outbox.add("during").within(&transaction).await.unwrap_err();
    assert!(error.to_string().contains("may be incomplete"), "{error}");
    transaction.commit().await.unwrap();
    db.batch_execute("select pg_advisory_unlock(7)").await.unwrap();
    restored.await.unwrap();
    assert_works(&site).await;

    // A mere restart proves no restore.
    restart_after("true");
    let _unrelated = client(&format!("{url}?application_name=pg_restore")).await;
    eventually("an add", async || site.add("after").await.ok()).await;
}

/// A verification would wait for the pooler's only connection.
#[tokio::test]
#[ignore = "needs Postgres and PgBouncer"]
async fn transaction_adds_a_job_behind_an_exhausted_pooler_after_a_restart() {
    let server = Postgres::for_test();
    server.database("shop");
    server.sql("shop", &nebula_jobs::migration_sql());
    let (_pooler, url) = server.pooler("shop", 1);
    let site = TestQueue::at(url.clone(), |jobs| jobs).await;
    server.stop("fast");
    server.start();

    let mut db = client(&url).await;
    let transaction = db.transaction().await.unwrap();
    site.add("after").within(&transaction).await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(server.sql("shop", "select count(*) from nebula_jobs"), "1");
}
