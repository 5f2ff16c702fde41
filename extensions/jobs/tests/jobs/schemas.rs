//! Which table a connection means, copies of its schema, and roles with few privileges.

use std::assert_matches;

use nebula_jobs::tables::JobTablesClient;
use nebula_jobs::{Jobs, JobsError, migration_sql};

use crate::fixture::{HOUR, TestQueue, client, eventually, shared_server};

/// Runs two jobs that need the functions for ordering keys and unique keys.
pub(crate) async fn assert_works(site: &TestQueue) {
    let runner = site.jobs.run().await.unwrap();
    for name in ["first", "second"] {
        site.add(name).key("works").unique(name).unique_for(Default::default()).await.unwrap();
    }
    site.runs.expect("first").await.succeed();
    site.runs.expect("second").await.succeed();
    site.until_empty().await;
    runner.stop().await.unwrap();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn queue_uses_the_first_or_the_named_schema_whatever_the_path_of_a_transaction() {
    let production = TestQueue::new("paths").await;
    let sql = |sql| shared_server().sql("paths", sql);
    sql(r#"create schema staging; create schema "O'dd @ $1 ""name""""#);
    let url = format!("{}?options=-csearch_path%3Dstaging,public", production.url);
    let staging = TestQueue::at(url, |jobs| jobs).await;
    let mut db = client(&production.url).await;
    let tenant = db.transaction().await.unwrap();
    tenant.batch_execute("set local search_path = pg_catalog").await.unwrap();
    staging.add("a").after(HOUR).within(&tenant).await.unwrap();
    tenant.commit().await.unwrap();
    assert_eq!((production.ids().await, staging.ids().await), (vec![], vec![1]));

    let url = || production.url.clone();
    assert_works(&TestQueue::at(url(), |jobs| jobs.schema("O'dd @ $1 \"name\"")).await).await;
    sql(r#"alter schema "O'dd @ $1 ""name""" rename to renamed"#);
    assert_works(&TestQueue::at(url(), |jobs| jobs.schema("renamed")).await).await;
    let missing = Jobs::connect(&production.node, url()).schema("missing").await;
    assert_matches!(missing, Err(JobsError::Invalid(_)));
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn copied_emptied_or_partly_dropped_schema_is_adopted() {
    let (site, server) = (TestQueue::new("original").await, shared_server());
    server.run("pg_dump", &["--schema-only", "-d", &site.url, "-f", "schema.sql"]);
    let url = server.database("copied");
    server.run("psql", &["-Xq", "-v", "ON_ERROR_STOP=1", "-d", &url, "-f", "schema.sql"]);
    for damage in [
        "select",
        "truncate nebula_jobs, nebula_jobs_format",
        "drop table nebula_jobs, nebula_jobs_format",
        "drop table nebula_jobs",
        "drop table nebula_jobs_unique",
    ] {
        server.sql("copied", damage);
        assert_works(&TestQueue::at(url.clone(), |jobs| jobs).await).await;
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn second_role_needs_only_the_migration_script_and_its_grants() {
    let (site, server) = (TestQueue::new("roles_site").await, shared_server());
    let url = server.database("roles").replace("postgres@", "worker@");
    let sql = |sql: &str| server.sql("roles", sql);
    sql("create role owner; create schema authorization owner; create role worker login;
         alter role worker set search_path = owner; grant usage on schema owner to worker");
    let refused = Jobs::connect(&site.node, &url).await.unwrap_err().to_string();
    assert!(refused.contains("nebula jobs migration"), "{refused}");

    let script = migration_sql();
    let grants =
        String::from_iter(script.lines().filter_map(|line| line.strip_prefix("--   grant")).map(
            |grant| format!("grant{}", grant.replace("public", "owner").replace(" app", " worker")),
        ));
    sql(&format!("set role owner; {script}"));
    assert_eq!(
        sql(&format!("set role owner; {script} {grants} show search_path")),
        "\"$user\", public"
    );
    assert_works(&TestQueue::at(url, |jobs| jobs).await).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn rejected_result_delays_no_other_job_and_is_reported() {
    let site = TestQueue::new("rejected").await;
    let sql = |sql| shared_server().sql("rejected", sql);
    let pinned = site.add("pinned").await.unwrap();
    sql(
        "create table pin (job bigint references nebula_jobs); insert into pin select id from nebula_jobs",
    );
    site.jobs.run().await.unwrap();
    site.runs.expect("pinned").await.succeed();
    let runner = nebula_jobs::admin::queues(&site.node)[0].client(&site.node).unwrap();
    let problem = eventually("the report", async || runner.problems().await.ok()?.pop()).await;
    assert!(problem.contains("foreign key"), "{problem}");
    site.pass_marker().await;
    sql("drop table pin");
    site.until_gone(pinned).await;
    assert!(!site.runs.has_next().await);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn node_reports_its_table_and_those_of_other_schemas() {
    let site = TestQueue::new("reported").await;
    shared_server().sql("reported", "create schema web");
    let stray = Jobs::connect(&site.node, &site.url).schema("web").await.unwrap();
    stray.add(site.work.step("stranded".into())).await.unwrap();
    drop(stray);
    let tables = JobTablesClient::new(&site.node).tables().await.unwrap();
    assert_eq!(
        Vec::from_iter(tables.iter().map(|it| (it.queue.as_deref(), &*it.location, &it.has_jobs))),
        [(None, "reported.web", &Ok(true)), (Some("reported"), "reported.public", &Ok(false))]
    );
}
