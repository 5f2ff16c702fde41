//! The additions to background jobs. `stored.rs` uses them with Postgres.

use nebula::prelude::*;
use nebula::testing::run;
use nebula_jobs::Jobs;
use nebula_jobs::testing::MemoryStore;
use released_93d7a749::{LedgerClient, Log, SECOND, ledgers, sorted};
use released_c0a4ff2c::{TasksClient, Worker};
use tokio::time::sleep;

#[test]
fn jobs_are_debounced_and_unique_per_actor() {
    run(1, async |mut cluster| {
        let (node, booked) = (cluster.node("shop").start().await, Log::default());
        node.serve(ledgers(&booked)).await.unwrap();
        let store = MemoryStore::new();
        let jobs = store.connect(&node).actor_scheduling(true).await.unwrap();
        jobs.run().await.unwrap();
        let ledger = LedgerClient::new(&node);

        let ada = ledger.key("ada");
        let id = jobs.add(ada.book("draft")).debounce("report", 10 * SECOND).await.unwrap();
        sleep(8 * SECOND).await;
        assert_eq!(jobs.add(ada.book("final")).debounce("report", 10 * SECOND).await, Ok(id));
        sleep(8 * SECOND).await;
        for key in ["ada", "bob", "ada"] {
            jobs.add(ledger.key(key).book("open")).unique_per_actor("open").await.unwrap();
        }
        store.until_idle().await;
        assert_eq!(sorted(booked.lines()), ["ada open -", "bob open -"]);
        booked.wait_for("ada final -").await;
        assert_eq!(booked.lines().len(), 3);
    });
}

#[test]
fn free_slot_goes_to_the_tenant_without_jobs_in_flight() {
    run(1, async |mut cluster| {
        let worker = Worker::default();
        let node = cluster.node("shop").serve(worker.clone()).start().await;
        let jobs = MemoryStore::new().connect(&node).fair_by_header("tenant");
        let jobs = jobs.method_concurrency("Tasks.run", 2).await.unwrap();
        let tasks = TasksClient::new(&node);
        for _ in 0..5 {
            jobs.add(tasks.run("hang").header("tenant", "noisy")).await.unwrap();
        }
        jobs.add(tasks.run("urgent")).fair_by("quiet").await.unwrap();
        jobs.run().await.unwrap();
        sleep(5 * SECOND).await;
        assert!(worker.log.lines().contains(&"urgent 1/20".to_owned()));
    });
}

#[test]
fn job_inherits_the_header_of_the_call_that_adds_it() {
    #[service(global)]
    trait Checkout {
        #[api]
        async fn pay(&self);
    }
    struct Desk(Jobs, LedgerClient);
    impl Checkout for Desk {
        async fn pay(&self) {
            self.0.add(self.1.key("ada").book("paid")).await.unwrap();
        }
    }

    run(1, async |mut cluster| {
        let (node, booked) = (cluster.node("shop").start().await, Log::default());
        node.serve(ledgers(&booked)).await.unwrap();
        let jobs = MemoryStore::new().connect(&node).inherit_header("tenant").await.unwrap();
        jobs.run().await.unwrap();
        node.serve(Desk(jobs, LedgerClient::new(&node))).await.unwrap();
        CheckoutClient::new(&node).pay().header("tenant", "acme").await.unwrap();
        booked.wait_for("ada paid acme").await;
    });
}
