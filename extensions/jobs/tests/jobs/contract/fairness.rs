//! Jobs of actors and tenants, debouncing, and the retry budget.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::Service;
use nebula::prelude::*;
use nebula_jobs::JobsError;
use nebula_jobs::admin::JobState;

use crate::fixture::{Backend, HOUR, TestQueue, WorkClient, node_in, outcomes};

#[service(global, keyed)]
trait Doc {
    #[api(idempotent)]
    async fn edit(&mut self);
    #[api(idempotent)]
    async fn index(&mut self);
    #[api(timeout = "10m")]
    async fn edits(&self) -> u32;
}

/// Its jobs appear as runs of [`Work`](crate::fixture::Work).
struct Document {
    key: String,
    edits: u32,
    work: WorkClient,
}

impl Doc for Document {
    async fn edit(&mut self) {
        self.work.step(self.key.clone()).await.unwrap();
        self.edits += 1;
    }

    async fn index(&mut self) {
        self.work.step("index".into()).await.unwrap();
    }

    async fn edits(&self) -> u32 {
        self.edits
    }
}

async fn serve_docs(site: &TestQueue) -> DocClient {
    let work = site.work.clone();
    let load = move |key: String| {
        std::future::ready(match key.parse() {
            Ok(http) => Err(Status::new("no_document", http, "cannot load the document")),
            Err(_) => Ok(Document { key, edits: 0, work: work.clone() }),
        })
    };
    site.node.serve(Service::keyed(load)).await.unwrap();
    DocClient::new(&site.node)
}

/// Completes runs until one has this name. Ties are random, so the bound is generous.
async fn assert_starts_soon(site: &TestQueue, name: &str) {
    for _ in 0..40 {
        if site.runs.next().await.name == name {
            return;
        }
    }
    panic!("`{name}` waits behind the backlog");
}

async fn backlog_of_an_actor_blocks_neither_its_reads_nor_other_actors(store: Backend) {
    let site = store.queue().await;
    let docs = serve_docs(&site).await;
    let hot = docs.key("hot");
    let jobs = &site.jobs;
    jobs.add_all((0..2000).map(|n| jobs.add(hot.edit()).fair_by((n % 2).to_string())))
        .await
        .unwrap();
    jobs.every("hourly", HOUR, hot.edit()).await.unwrap();
    let second = node_in(&site.network, 2).start().await.unwrap();
    jobs.run().await.unwrap();
    let running = site.runs.expect("hot").await;
    store.connect(&second).await.unwrap().run().await.unwrap();
    jobs.add(hot.index()).await.unwrap();

    let quiet = jobs.add(docs.key("quiet").edit()).after(Duration::from_millis(20)).await.unwrap();
    site.runs.expect("quiet").await.succeed();
    site.until_gone(quiet).await;
    assert_eq!(site.count(JobState::Running).await, 1);
    let (edits, ()) = tokio::join!(biased; hot.edits(), async { running.succeed() });
    assert_eq!(edits, Ok(1));
    assert_starts_soon(&site, "index").await;
}

async fn actors_and_tenants_share_a_single_slot(store: Backend) {
    let site = store.queue_with(|jobs| jobs.concurrency(1)).await;
    let docs = serve_docs(&site).await;
    let add = |key: &str, tenant| site.jobs.add(docs.key(key).edit()).fair_by(tenant);
    site.jobs.add_all((0..200).map(|_| add("hot", "large"))).await.unwrap();
    add("quiet", "large").await.unwrap();
    site.jobs.run().await.unwrap();
    assert_starts_soon(&site, "quiet").await;

    site.jobs.add_all((0..2000).map(|n| add(&format!("doc-{n}"), "large"))).await.unwrap();
    add("other", "small").await.unwrap();
    assert_starts_soon(&site, "other").await;
}

async fn free_slot_goes_to_the_tenant_with_the_fewest_jobs_in_flight(store: Backend) {
    let site =
        store.queue_with(|it| it.method_concurrency("Work.step", 4).fair_by_header("tenant")).await;
    let add = |tenant: &str| site.jobs.add(site.work.step(tenant.into()).header("tenant", tenant));
    site.jobs.add_all((0..200).map(|_| add("large"))).await.unwrap();
    site.jobs.run().await.unwrap();
    let mut large = site.runs.take(4).await;
    let ids = site.jobs.add_all((0..10).map(|_| add("small"))).await.unwrap();
    large.pop();
    for id in ids {
        assert_eq!(site.runs.expect("small").await.job().id(), id);
    }
    let without_keys = store.connect(&site.node).await.unwrap();
    without_keys.add(site.work.step("no tenant".into())).await.unwrap();
    assert_starts_soon(&site, "no tenant").await;
}

async fn only_a_permanent_error_of_a_loader_uses_attempts(store: Backend) {
    let site = store.queue().await;
    let docs = serve_docs(&site).await;
    site.jobs.run().await.unwrap();
    let unavailable = site.jobs.add(docs.key("503").edit()).attempts(1).await.unwrap();
    let deleted = site.jobs.add(docs.key("404").edit()).attempts(3).await.unwrap();
    assert_eq!(outcomes(&site.job_in(deleted, JobState::Failed).await), ["failed"; 3]);
    assert_eq!(outcomes(&site.job_in(unavailable, JobState::Retrying).await), ["refused"]);
}

async fn actors_share_unique_keys_but_not_debounce_keys(store: Backend) {
    let site = store.queue().await;
    let docs = DocClient::new(&site.node);
    for key in ["a", "b", "a", "a' \0"] {
        let add = || site.jobs.add(docs.key(key).edit());
        add().unique("k").await.unwrap();
        add().debounce("k", HOUR).await.unwrap();
    }
    assert_eq!(site.ids().await.len(), 1 + 3);
}

async fn debounced_job_runs_with_the_newest_arguments_after_each_change(store: Backend) {
    let site = store.queue().await;
    let other = store.connect(&site.node).await.unwrap();
    site.jobs.run().await.unwrap();
    let burst = async || {
        let adds = [&site.jobs, &other]
            .repeat(10)
            .into_iter()
            .map(|jobs| jobs.add(site.work.step("old".into())).debounce("k", HOUR).into_future());
        let mut ids = join_all(adds).await;
        ids.dedup();
        assert_eq!(ids.len(), 1, "{ids:?}");
        ids.remove(0).unwrap()
    };
    let now = |name| site.add(name).debounce("k", Duration::ZERO).attempts(1);
    let first = burst().await;
    assert_eq!(site.jobs.add_all([now("old"), now("new")]).await, Ok(vec![first; 2]));
    let running = site.runs.expect("new").await;

    let second = burst().await;
    assert_ne!(second, first);
    running.succeed();
    assert_eq!(now("during the run").await, Ok(second));
    site.runs.expect("during the run").await.fail("no");
    site.job_in(second, JobState::Failed).await;
    now("after the failure").await.unwrap();
    site.runs.expect("after the failure").await.succeed();
    assert_matches!(now("ordered").key("k").await, Err(JobsError::Invalid(_)));
}

async fn retries_of_a_failing_method_leave_slots_for_new_jobs(store: Backend) {
    let site = store.queue_with(|jobs| jobs.concurrency(16)).await;
    site.jobs.add_all((0..14).map(|_| site.add("failing"))).await.unwrap();
    site.jobs.run().await.unwrap();
    let first_attempts = site.runs.take(14).await;
    site.jobs.pause("Work.step").await.unwrap();
    for run in first_attempts {
        let id = run.job().id();
        run.fail("no");
        site.job_in(id, JobState::Due).await;
    }
    site.jobs.resume("Work.step").await.unwrap();
    let retries = site.runs.take(4).await;
    site.add("new").await.unwrap();
    site.runs.expect("new").await.succeed();
    drop(retries);
    for _ in 0..10 {
        site.runs.expect("failing").await.succeed();
    }
}

async fn job_inherits_only_the_chosen_headers(store: Backend) {
    let site = store.queue_with(|jobs| jobs.inherit_header("tenant")).await;
    site.jobs.run().await.unwrap();
    site.jobs
        .add(site.work.step("outer".into()).header("tenant", "a").header("token", "t"))
        .await
        .unwrap();
    let outer = site.runs.expect("outer").await;
    let work = site.work.within(&outer.cx);
    for (call, tenant) in
        [(work.step("inner".into()), "a"), (work.step("inner".into()).header("tenant", "b"), "b")]
    {
        site.jobs.add(call).await.unwrap();
        let inner = site.runs.expect("inner").await;
        assert_eq!((inner.cx.header("tenant"), inner.cx.header("token")), (Some(tenant), None));
    }
    let invalid = store.connect(&site.node).inherit_header("no spaces").await;
    assert_matches!(invalid, Err(JobsError::Invalid(_)));
}

async fn each_tenant_has_its_own_unique_and_debounce_keys(store: Backend) {
    let site = store.queue_with(|jobs| jobs.unique_by_header("tenant")).await;
    let shared = store.connect(&site.node).await.unwrap();
    for (jobs, expected) in [(&site.jobs, 4), (&shared, 2)] {
        let before = site.ids().await.len();
        for tenant in ["a", "b", "a"] {
            let add = || jobs.add(site.work.step("step".into()).header("tenant", tenant));
            add().unique("receipt-7").await.unwrap();
            add().debounce("doc-7", HOUR).await.unwrap();
        }
        assert_eq!(site.ids().await.len() - before, expected);
    }
}

on_both_stores! {
    each_tenant_has_its_own_unique_and_debounce_keys,
    backlog_of_an_actor_blocks_neither_its_reads_nor_other_actors,
    actors_and_tenants_share_a_single_slot,
    free_slot_goes_to_the_tenant_with_the_fewest_jobs_in_flight,
    only_a_permanent_error_of_a_loader_uses_attempts,
    actors_share_unique_keys_but_not_debounce_keys,
    debounced_job_runs_with_the_newest_arguments_after_each_change,
    retries_of_a_failing_method_leave_slots_for_new_jobs,
    job_inherits_only_the_chosen_headers,
}
