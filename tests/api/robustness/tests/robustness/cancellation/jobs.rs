//! Background jobs, in memory and in Postgres.

use nebula_jobs::Jobs;
use nebula_jobs::admin::{Change, JobFilter};
use nebula_jobs::testing::MemoryStore;

use super::{Case, Cut, row};
use crate::world::{MINUTE, ShopClient};

/// Drops each operation of a queue without a runner, and checks that each is atomic.
async fn drop_operations(jobs: &Jobs, shop: &ShopClient, cut: &Cut) {
    cut.run(jobs.add_all([1, 2, 3].map(|millis| jobs.add(shop.work(millis))))).await;
    cut.run(jobs.add(shop.work(4)).unique("once")).await;
    let id = jobs.add(shop.work(4)).unique("once").await.unwrap();
    cut.run(jobs.add(shop.work(4)).unique("once").outcome()).await;
    cut.run(jobs.every("report", MINUTE, shop.work(5))).await;
    cut.run(jobs.remove_recurring("report")).await;
    cut.run(jobs.pause("Shop.work")).await;
    cut.run(jobs.resume("Shop.work")).await;
    cut.run(jobs.change(Change::Hold, &[id])).await;
    cut.next(async || jobs.counts().await).await.unwrap();
    cut.next(async || jobs.paused().await).await.unwrap();
    cut.next(async || jobs.show(id).await).await.unwrap().unwrap();
    jobs.remove_recurring("report").await.unwrap();
    let listed = cut.next(async || jobs.list(&JobFilter::default()).await).await.unwrap();
    // A statement of `every` that was already sent may arrive after the removal.
    assert!([1, 2, 4, 5].contains(&listed.len()), "{listed:#?}");
}

pub(super) fn rows() -> Vec<Case> {
    vec![
        row(
            "JobsBuilder AddJob AddJobs AddRecurring Jobs::remove_recurring Jobs::counts Jobs::list \
             Jobs::show Jobs::change Jobs::pause Jobs::resume Jobs::paused AddJob::outcome Target::connect",
            async |w, cut| {
                let store = MemoryStore::new();
                let jobs = cut.next(async || store.connect(&w.web).await).await.unwrap();
                drop_operations(&jobs, &w.shop, &cut).await;
            },
        ),
        row("Jobs::run MemoryStore::until_idle", async |w, cut| {
            let store = MemoryStore::new();
            let jobs = store.connect(&w.web).await.unwrap();
            jobs.add(w.shop.work(100)).await.unwrap();
            cut.run(jobs.run()).await;
            cut.next(async || store.until_idle().await).await;
            assert!(store.enqueued().is_empty());
        }),
    ]
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs Postgres"]
async fn dropped_future_leaves_the_job_queue_usable_in_postgres() {
    let postgres = test_support::postgres::Postgres::for_test();
    let node = nebula::testing::TestRealm::new().node("web").start().await.unwrap();
    for step in 1..=test_support::by_profile(4, 6, 40) {
        let cut = Cut { step, was_reached: std::sync::Arc::default() };
        let url = postgres.database(&format!("step_{step}"));
        let jobs = cut.next(async || Jobs::connect(&node, &url).await).await.unwrap();
        drop_operations(&jobs, &ShopClient::new(&node), &cut).await;
    }
    node.shutdown().await.unwrap();
}
