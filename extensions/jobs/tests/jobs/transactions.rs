//! Jobs enqueued in application transactions. The runners do not poll, so they must be notified of
//! each commit.

use std::assert_matches;

use nebula_jobs::{Jobs, JobsError};
use sqlx::Connection as _;

use crate::fixture::{TestQueue, client, eventually, node_in};

/// Waits until the runner has queried the table since the last enqueue.
async fn wait_for_runner_query(site: &TestQueue) {
    site.add("marker").await.unwrap();
    site.runs.expect("marker").await.succeed();
    site.until_empty().await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn job_runs_at_the_commit_and_never_after_a_rollback_of_tokio_postgres() {
    let site = TestQueue::new("tokio_postgres").await;
    site.jobs.run().await.unwrap();
    let mut db = client(&site.url).await;
    let transaction = db.transaction().await.unwrap();
    site.add("rolled back").within(&transaction).await.unwrap();
    transaction.rollback().await.unwrap();

    let transaction = db.transaction().await.unwrap();
    site.add("committed").within(&transaction).await.unwrap();
    wait_for_runner_query(&site).await;
    transaction.commit().await.unwrap();
    site.runs.expect("committed").await.succeed();
    site.until_empty().await;
    assert!(!site.runs.has_next().await);

    let reading = db.build_transaction().read_only(true).start().await.unwrap();
    let refused = site.add("refused").within(&reading).await;
    assert_matches!(&refused, Err(JobsError::Refused { code, .. }) if code == "25006");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn job_runs_at_the_commit_and_never_after_a_rollback_of_sqlx() {
    let site = TestQueue::new("sqlx").await;
    site.jobs.run().await.unwrap();
    let mut db = sqlx::PgConnection::connect(&site.url).await.unwrap();
    let mut transaction = db.begin().await.unwrap();
    site.add("rolled back").within(&mut transaction).await.unwrap();
    transaction.rollback().await.unwrap();

    let mut transaction = db.begin().await.unwrap();
    site.add("committed").key("k").within(&mut *transaction).await.unwrap();
    wait_for_runner_query(&site).await;
    transaction.commit().await.unwrap();
    site.runs.expect("committed").await.succeed();
    site.until_empty().await;
    assert!(!site.runs.has_next().await);

    let mut reading = db.begin_with("begin read only").await.unwrap();
    let refused = site.add("refused").within(&mut reading).await;
    assert_matches!(&refused, Err(JobsError::Refused { code, .. }) if code == "25006");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn runner_is_notified_of_a_commit_on_another_node() {
    let site = TestQueue::new("other_node").await;
    site.jobs.run().await.unwrap();
    wait_for_runner_query(&site).await;
    let web = node_in(&site.network, 2).start().await.unwrap();
    let is_subscription = |service: &String| service.starts_with("event:nebula.jobs");
    eventually("the runner", async || web.cluster().services().into_iter().find(is_subscription))
        .await;
    let jobs = Jobs::connect(&web, &site.url).await.unwrap();
    let mut db = client(&site.url).await;
    let transaction = db.transaction().await.unwrap();
    jobs.add(site.work.step("a".into())).within(&transaction).await.unwrap();
    wait_for_runner_query(&site).await;
    transaction.commit().await.unwrap();
    site.runs.expect("a").await.succeed();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn unique_key_of_an_open_transaction_delays_only_its_duplicates() {
    let site = TestQueue::new("open_key").await;
    let mut db = client(&site.url).await;
    for (key, commits) in [("a", true), ("b", false)] {
        let transaction = db.transaction().await.unwrap();
        let first = site.add("first").unique(key).within(&transaction).await.unwrap();
        let finish = async {
            site.add("unrelated").await.unwrap();
            if commits { transaction.commit().await } else { transaction.rollback().await }
                .unwrap();
        };
        let (second, ()) = tokio::join!(biased; site.add("second").unique(key), finish);
        assert_eq!(second.unwrap() == first, commits);
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn job_that_a_trigger_skips_is_not_confirmed() {
    let site = TestQueue::new("skipping_trigger").await;
    let trigger = "
        create function skip() returns trigger language plpgsql as 'begin return null; end';
        create trigger skip before insert on nebula_jobs
        for each row when (new.key = 'skip') execute function skip()";
    let mut db = client(&site.url).await;
    db.batch_execute(trigger).await.unwrap();
    let transaction = db.transaction().await.unwrap();
    let mut sqlx = sqlx::PgConnection::connect(&site.url).await.unwrap();
    let skipped = || site.add("skipped").key("skip");
    let bulk = || site.jobs.add_all([skipped(), site.add("kept")]);
    let (batched, _) = tokio::join!(biased; skipped(), site.add("kept"));
    let errors = [
        batched.err(),
        bulk().await.err(),
        bulk().within(&transaction).await.err(),
        bulk().within(&mut sqlx).await.err(),
        skipped().unique("key").await.err(),
    ];
    assert!(errors.iter().all(|it| matches!(it, Some(JobsError::Unconfirmed(_)))), "{errors:?}");
    let id = site.add("retried").unique("key").await.unwrap();
    assert!(site.ids().await.contains(&id));
}
