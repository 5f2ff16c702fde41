//! The additions to background jobs. `stored.rs` and the binary `fleet` use further ones.

use std::time::UNIX_EPOCH;

use nebula::testing::{TestRealm, run};
use nebula_jobs::admin::JobState;
use nebula_jobs::testing::{MemoryStore, MemoryTransaction};
use nebula_jobs::{JobId, Jobs};
use released_c0a4ff2c::{Postgres, SECOND, TasksClient, Worker, wait_for_outcome};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

#[derive(Deserialize, Serialize)]
struct Arguments {
    task: String,
}

#[test]
fn memory_store_has_transactions_unique_keys_and_schedules() {
    run(1, async |mut cluster| {
        let worker = Worker::default();
        let node = cluster.node("shop").serve(worker.clone()).start().await;
        // 2027-01-15T08:00:00Z.
        let store = MemoryStore::starting_at(UNIX_EPOCH + 1_800_000_000 * SECOND);
        let jobs: Jobs = store.connect(&node).await.unwrap();
        let tasks = TasksClient::new(&node);

        let transaction: MemoryTransaction = store.begin();
        let batch = ["a", "b"].map(|task| jobs.add(tasks.run(task)).key("order").unique(task));
        let ids: Vec<JobId> = jobs.add_all(batch).within(&transaction).await.unwrap();
        store.assert_not_enqueued(tasks.run("a"));
        transaction.commit();
        assert_eq!(store.assert_enqueued(tasks.run("b")).id, ids[1]);
        assert_eq!(store.enqueued()[0].args::<Arguments>().task, "a");
        jobs.cron("daily", "1 9 * * *", "Europe/Berlin", tasks.export()).await.unwrap();
        assert!(jobs.cron("invalid", "61 * * * *", "UTC", tasks.export()).await.is_err());

        jobs.run().await.unwrap();
        store.until_idle().await;
        assert_eq!(jobs.add(tasks.run("again")).unique("a").await, Ok(ids[0]));
        assert_eq!(worker.log.lines(), ["a 1/20", "b 1/20"]);
        sleep(65 * SECOND).await;
        assert_eq!(worker.log.lines()[2..], ["export"]);
    });
}

#[test]
fn runner_applies_its_limits_and_default_timeout() {
    run(1, async |mut cluster| {
        let worker = Worker::default();
        let node = cluster.node("shop").serve(worker.clone()).start().await;
        let jobs = MemoryStore::new().connect(&node).default_timeout(20 * SECOND).lease(5 * SECOND);
        let jobs = jobs.method_concurrency("Tasks.run", 2).await.unwrap();
        let tasks = TasksClient::new(&node);
        let batch = (0..3).map(|_| jobs.add(tasks.run("hang")).attempts(1));
        let ids = jobs.add_all(batch).await.unwrap();

        jobs.run().await.unwrap();
        sleep(15 * SECOND).await;
        assert_eq!(worker.log.lines().len(), 2);
        wait_for_outcome(&jobs, ids[0], "unknown", JobState::Failed).await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn role_with_the_documented_grants_runs_jobs_after_the_migration_script() {
    let postgres = Postgres::start();
    postgres.sql("create schema queue; alter role postgres set search_path = queue");
    // The script can be sent as one query, and repeated.
    for _ in 0..2 {
        postgres.sql(&nebula_jobs::migration_sql());
    }
    postgres.sql(
        "create role app login;
         grant usage on schema queue to app;
         grant select on nebula_jobs_format to app;
         grant select, insert, update, delete
             on nebula_jobs, nebula_jobs_paused, nebula_jobs_unique to app",
    );
    let worker = Worker::default();
    let node = TestRealm::new().node("shop").serve(worker.clone()).start().await.unwrap();
    let url = postgres.url().replace("postgres@", "app@") + "?sslmode=allow";
    let password = || async { Ok::<_, std::io::Error>("a token".to_owned()) };
    let jobs = Jobs::connect(&node, url).schema("queue").password(password).await.unwrap();
    jobs.add(TasksClient::new(&node).run("a")).unique("a").await.unwrap();
    jobs.run().await.unwrap();
    worker.log.wait_for("a 1/20").await;
    node.shutdown().await.unwrap();
}
