//! `pg_restore` under running nodes.

use nebula_jobs::{Jobs, JobsError};

use crate::fixture::{TestQueue, client, eventually, shared_server};
use crate::migrations::{OldTable, status, until_status};

/// An application table whose rows are loaded after the jobs, and only while lock 7 is free.
const GATE: &str =
    "create table orders (id int primary key check (pg_advisory_xact_lock_shared(7) is not null));
    insert into orders values (1)";
const IS_AT_GATE: &str = "exists (select from pg_locks join pg_stat_activity using (pid)
    where objid = 7 and not granted and datname = current_database())";
const HAS_TRIGGER: &str = "exists (select from pg_trigger where tgname = 'nebula_jobs_deleted')";

async fn until(url: &str, condition: &str) {
    let db = client(url).await;
    let sql = format!("select where {condition}");
    eventually(condition, async || db.query_opt(&sql, &[]).await.unwrap()).await;
}

/// Panics unless `pg_restore` exits with 0.
async fn pg_restore(name: &'static str, option: &'static str) {
    let server = shared_server();
    let run = move || server.run("pg_restore", &[option, "-d", &server.url(name), name]);
    tokio::task::spawn_blocking(run).await.unwrap();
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
async fn restore_under_nodes(name: &'static str, options: &[&'static str]) {
    let server = shared_server();
    let url = server.url(name);
    let source = TestQueue::at(url.clone(), |jobs| jobs.migrate(false)).await;
    for job in ["first", "second", "third"] {
        source.add(job).key("order").await.unwrap();
    }
    drop(source);
    server.sql(name, &format!("select nebula_jobs_give_turns(); {GATE}"));
    server.run("pg_dump", &["-Fc", "-f", name, "-d", &url]);
    server.sql(name, "delete from nebula_jobs");
    let site = TestQueue::at(url.clone(), |jobs| jobs).await;
    let idle = TestQueue::at(url.clone(), |jobs| jobs).await;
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

    let late = Jobs::connect(&site.node, format!("{url}?application_name=late"));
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
    restore_under_nodes(current_table("restore_plain"), &["--exit-on-error"]).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn parallel_restore_loses_no_job() {
    restore_under_nodes(current_table("restore_parallel"), &["--jobs=3"]).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn clean_restore_loses_no_job() {
    restore_under_nodes(current_table("restore_clean"), &["--clean"]).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn restore_of_schema_and_then_data_loses_no_job() {
    restore_under_nodes(current_table("restore_split"), &["--schema-only", "--data-only"]).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn older_format_is_migrated_only_after_its_restore() {
    OldTable::new(shared_server(), "restore_older", 0);
    restore_under_nodes("restore_older", &["--jobs=3"]).await;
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
