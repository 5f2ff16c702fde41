//! Long jobs, and what handlers and operators can decide.

use std::time::Duration;

use nebula::prelude::*;
use nebula_jobs::CurrentJob;
use nebula_jobs::admin::{Change, JobState};

use crate::fixture::{Backend, HOUR, Runs, eventually, node_in, outcomes};

async fn handler_sees_its_job_and_can_snooze_or_discard_it(store: Backend) {
    let site = store.queue().await;
    site.jobs.run().await.unwrap();
    let id = site.add("a").attempts(3).await.unwrap();
    site.runs.next().await.fail("no");
    for delay in [Duration::ZERO, Duration::ZERO, Duration::ZERO, HOUR] {
        let run = site.runs.next().await;
        assert_eq!((run.job().id(), run.job().attempt(), run.job().max_attempts()), (id, 2, 3));
        run.job().snooze(delay);
        run.succeed();
    }
    let is_snoozed = async || {
        let job = site.jobs.show(id).await.unwrap()?.job;
        (job.due_ms - job.added_ms >= 3_600_000).then_some(())
    };
    eventually("the snooze", is_snoozed).await;

    site.jobs.change(Change::Repeat, &[id]).await.unwrap();
    let run = site.runs.next().await;
    run.job().discard();
    run.fail("no such address");
    let failed = site.job_in(id, JobState::Failed).await;
    assert_eq!(outcomes(&failed), ["discarded", "snoozed", "failed"]);
    assert_eq!((failed.job.attempts, failed.job.error.as_deref()), (2, Some("no such address")));

    let is_job = async { CurrentJob::from_context(&site.runs.next().await.cx).is_some() };
    assert!(!tokio::join!(site.work.step("ordinary".into()), is_job).1);
}

#[service(global)]
trait Discard {
    #[api(idempotent)]
    async fn with_full_headers(&self, cx: &Context);
    #[api(idempotent)]
    async fn on_another_thread(&self, cx: &Context);
}

struct Discarder;

impl Discard for Discarder {
    async fn with_full_headers(&self, cx: &Context) {
        assert!((0..100).any(|key| cx.reply_header(format!("key-{key}"), "value").is_err()));
        CurrentJob::from_context(cx).unwrap().discard();
    }

    async fn on_another_thread(&self, cx: &Context) {
        let job = CurrentJob::from_context(cx).unwrap();
        std::thread::scope(|scope| scope.spawn(|| job.discard()).join().unwrap());
    }
}

async fn decision_arrives_despite_full_reply_headers_or_another_thread(store: Backend) {
    let site = store.queue().await;
    site.node.serve(Discarder).await.unwrap();
    site.jobs.run().await.unwrap();
    let client = DiscardClient::new(&site.node);
    let first = site.jobs.add(client.with_full_headers()).await.unwrap();
    let second = site.jobs.add(client.on_another_thread()).await.unwrap();
    for id in [first, second] {
        assert_eq!(outcomes(&site.job_in(id, JobState::Failed).await), ["discarded"]);
    }
}

async fn job_gets_the_timeout_of_its_call_or_contract_or_else_the_queue(store: Backend) {
    let site = store.queue().await;
    site.jobs.run().await.unwrap();
    let patient = store.connect(&site.node).default_timeout(2 * HOUR).await.unwrap();
    let (name, work) = (String::new, &site.work);
    for (add, minutes) in [
        (site.jobs.add(work.other(name())), 30),
        (patient.add(work.other(name())), 120),
        (patient.add(work.step(name())), 10),
        (site.jobs.add(work.step(name()).timeout(HOUR)), 60),
    ] {
        add.await.unwrap();
        let left = site.runs.next().await.cx.remaining();
        assert_eq!((left.as_secs() + 30) / 60, minutes);
    }
}

async fn shutdown_releases_an_unfinished_job_without_using_an_attempt(store: Backend) {
    let site = store.queue_with(|jobs| jobs).await;
    let (worker, runs) = Runs::new();
    let old = node_in(&site.network, 2).grace(Duration::from_millis(300)).serve(worker);
    let old = old.start().await.unwrap();
    store.connect(&old).lease(HOUR).await.unwrap().run().await.unwrap();
    let id = site.add("a").attempts(1).await.unwrap();
    let unfinished = runs.expect("a").await;
    // On a busy machine, the grace period may end before the handler is dropped.
    let _ = old.shutdown().await;
    unfinished.until_dropped().await;

    site.jobs.run().await.unwrap();
    let run = site.runs.expect("a").await;
    assert_eq!(run.job().attempt(), 1);
    assert_eq!(outcomes(&site.job_in(id, JobState::Running).await), ["released"]);
}

async fn cancelled_job_stops_running_and_can_be_retried(store: Backend) {
    let site = store.queue().await;
    site.jobs.run().await.unwrap();
    let (running, waiting) =
        (site.add("a").await.unwrap(), site.add("b").after(HOUR).await.unwrap());
    let run = site.runs.expect("a").await;
    let recurring = site.jobs.every("r", HOUR, site.work.step("r".into())).await.unwrap();
    let recurring_run = site.runs.expect("r").await;
    let all = vec![running, waiting, recurring];
    assert_eq!(site.jobs.change(Change::Cancel, &all).await.as_ref(), Ok(&all));
    run.until_dropped().await;
    recurring_run.until_dropped().await;
    for (id, state) in all.iter().zip([JobState::Failed, JobState::Failed, JobState::Scheduled]) {
        assert_eq!(outcomes(&site.job_in(*id, state).await), ["cancelled"]);
    }
    assert_eq!(site.jobs.change(Change::Cancel, &all).await, Ok(vec![]));
    site.jobs.change(Change::Repeat, &[running]).await.unwrap();
    site.runs.expect("a").await.succeed();
}

#[service(global)]
trait Export {
    #[api(idempotent)]
    async fn write(&self, succeeds: bool) -> Result<String, String>;
}

struct Exporter;

impl Export for Exporter {
    async fn write(&self, succeeds: bool) -> Result<String, String> {
        let text = "x".repeat(17 << 20);
        if succeeds { Ok(text) } else { Err(text) }
    }
}

async fn oversized_value_completes_a_job_and_an_oversized_error_fails_it(store: Backend) {
    let site = store.queue().await;
    let _server = node_in(&site.network, 2).serve(Exporter).start().await.unwrap();
    site.jobs.run().await.unwrap();
    let export = ExportClient::new(&site.node);
    site.until_gone(site.jobs.add(export.write(true)).attempts(1).await.unwrap()).await;
    let id = site.jobs.add(export.write(false)).attempts(1).await.unwrap();
    assert_eq!(outcomes(&site.job_in(id, JobState::Failed).await)[0], "failed");
}

on_both_stores! {
    handler_sees_its_job_and_can_snooze_or_discard_it,
    decision_arrives_despite_full_reply_headers_or_another_thread,
    job_gets_the_timeout_of_its_call_or_contract_or_else_the_queue,
    shutdown_releases_an_unfinished_job_without_using_an_attempt,
    cancelled_job_stops_running_and_can_be_retried,
    oversized_value_completes_a_job_and_an_oversized_error_fails_it,
}
