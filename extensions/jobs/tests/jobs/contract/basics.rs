//! Enqueuing, running, retrying, recurring jobs and shutdown.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use nebula_jobs::admin::{self, Change, JobFilter, JobState};
use nebula_jobs::testing::MemoryStore;
use nebula_jobs::{JobsError, Priority};

use crate::fixture::{Backend, HOUR, WorkClient, eventually, node_in, outcomes};

const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

async fn job_runs_with_its_headers_and_is_deleted_when_it_is_done(store: Backend) {
    let site = store.queue().await;
    site.jobs.run().await.unwrap();
    let call = site.work.step("a".into()).header("tenant", "acme").header("traceparent", TRACE);
    let id = site.jobs.add(call).await.unwrap();
    let run = site.runs.expect("a").await;
    assert_eq!(run.cx.header("tenant"), Some("acme"));
    let shown = site.job_in(id, JobState::Running).await;
    assert_eq!((&*shown.job.method, &*shown.arguments), ("Work.step", r#"{"name": "a"}"#));
    assert_eq!(shown.headers, ["tenant", "traceparent"]);
    assert_eq!(shown.trace, Some(run.cx.trace().unwrap().trace_hex().to_string()));
    run.succeed();
    site.until_empty().await;
}

async fn each_caller_gets_the_id_of_its_job_when_many_add_concurrently(store: Backend) {
    let site = store.queue().await;
    let ids = join_all((0..600).map(|n| site.add(&n.to_string()).into_future())).await;
    for (n, id) in ids.into_iter().enumerate().step_by(37) {
        let shown = site.jobs.show(id.unwrap()).await.unwrap().unwrap();
        assert_eq!(shown.arguments, format!(r#"{{"name": "{n}"}}"#));
    }
    site.jobs.run().await.unwrap();
    let mut names = BTreeSet::new();
    while names.len() < 600 {
        assert!(names.insert(site.runs.next().await.name));
    }
    site.until_empty().await;
}

async fn jobs_run_by_priority_and_not_before_their_time(store: Backend) {
    let one_by_one = |jobs: nebula_jobs::JobsBuilder| jobs.concurrency(1).poll_interval(HOUR);
    let site = store.queue_with(one_by_one).await;
    let later = site.add("later").priority(Priority::High).after(HOUR).await.unwrap();
    let dated = site.add("dated").at(SystemTime::now() + HOUR).await.unwrap();
    site.add("low").priority(Priority::Low).await.unwrap();
    site.add("first").await.unwrap();
    site.add("second").await.unwrap();
    site.add("high").priority(Priority::High).await.unwrap();
    site.jobs.run().await.unwrap();
    for name in ["high", "first", "second", "low"] {
        site.runs.expect(name).await.succeed();
    }
    site.add("soon").after(Duration::from_millis(200)).await.unwrap();
    site.runs.expect("soon").await.succeed();
    site.job_in(later, JobState::Scheduled).await;
    site.job_in(dated, JobState::Scheduled).await;
}

async fn failed_job_keeps_its_errors_until_it_is_retried(store: Backend) {
    let site = store.queue().await;
    site.jobs.run().await.unwrap();
    let id = site.add("a").attempts(22).await.unwrap();
    for attempt in 1..=22 {
        site.runs.expect("a").await.fail(&format!("no\0{attempt}"));
        if attempt < 22 {
            let is_noted = async || {
                let newest = site.jobs.show(id).await.unwrap()?.log.first()?.attempt;
                (newest == attempt).then_some(())
            };
            eventually("the attempt's result", is_noted).await;
            site.jobs.change(Change::Repeat, &[id]).await.unwrap();
        }
    }
    let failed = site.job_in(id, JobState::Failed).await;
    assert_eq!((failed.job.attempts, failed.job.error.as_deref()), (22, Some("no 22")));
    let numbers = Vec::from_iter(failed.log.iter().map(|entry| entry.attempt));
    assert_eq!(numbers, Vec::from_iter((3..=22).rev()));

    assert_eq!(site.jobs.change(Change::Repeat, &[id, id + 1]).await, Ok(vec![id]));
    let run = site.runs.expect("a").await;
    assert_eq!(site.job_in(id, JobState::Running).await.job.attempts, 1);
    run.succeed();
    site.until_empty().await;
}

async fn job_uses_no_attempt_while_no_node_serves_it_and_fails_in_the_end(store: Backend) {
    let site = store.queue().await;
    let service = site.node.service("Work").unwrap();
    service.pause("test").await.unwrap();
    let runner = site.jobs.run().await.unwrap();
    let id = site.add("a").attempts(1).await.unwrap();
    let waiting = site.job_in(id, JobState::Retrying).await;
    assert_eq!((waiting.job.attempts, outcomes(&waiting)), (0, vec!["refused"]));
    service.activate("test").await.unwrap();
    site.runs.expect("a").await.succeed();
    runner.stop().await.unwrap();

    service.stop().await.unwrap();
    let jobs = store.connect(&site.node).give_up_after(Duration::from_millis(1));
    jobs.await.unwrap().run().await.unwrap();
    let failed = site.job_in(site.add("b").await.unwrap(), JobState::Failed).await;
    assert!(failed.job.error.unwrap().contains("Work"));
}

async fn lease_is_renewed_when_the_handler_extends_its_deadline(store: Backend) {
    let site = store.queue().await;
    site.jobs.run().await.unwrap();
    let call = site.work.step("a".into()).timeout(Duration::from_secs(6)).max_extensions(100);
    let id = site.jobs.add(call).await.unwrap();
    let run = site.runs.expect("a").await;
    run.cx.extend(HOUR).unwrap();
    let first_end = site.job_in(id, JobState::Running).await.job.due_ms;
    let has_outlasted = async || {
        let job = site.jobs.show(id).await.unwrap()?.job;
        (job.due_ms > first_end + 7000).then_some(job.attempts)
    };
    assert_eq!(eventually("the first lease period to elapse", has_outlasted).await, 1);
    run.succeed();
    site.until_empty().await;
}

async fn runner_drains_its_calls_and_stops_claiming_on_shutdown(store: Backend) {
    let site = store.queue().await;
    let runner = node_in(&site.network, 2).grace(HOUR).start().await.unwrap();
    let jobs = store.connect(&runner).concurrency(1).await.unwrap();
    runner.wait_for_services(["Work"], HOUR).await.unwrap();
    site.add("a").await.unwrap();
    let left = site.add("b").await.unwrap();
    jobs.run().await.unwrap();
    let run = site.runs.expect("a").await;
    let finish = async {
        eventually("the shutdown", async || runner.mesh().is_draining().then_some(())).await;
        run.succeed();
    };
    tokio::join!(runner.shutdown(), finish).0.unwrap();
    assert_eq!(site.ids().await, [left]);
    assert_eq!(outcomes(&site.job_in(left, JobState::Due).await), [""; 0]);
}

async fn recurring_job_keeps_its_schedule_when_it_is_stored_again_or_fails(store: Backend) {
    let site = store.queue().await;
    site.jobs.run().await.unwrap();
    let every = |name: &str, period| site.jobs.every("report", period, site.work.step(name.into()));
    let id = every("a", HOUR).await.unwrap();
    site.runs.expect("a").await.succeed();
    let first = site.job_in(id, JobState::Scheduled).await.job;
    assert_eq!((first.due_ms - first.added_ms + 1_800_000) / 3_600_000, 1, "{first:?}");

    assert_eq!(every("b", HOUR).attempts(2).await, Ok(id));
    assert_eq!(site.job_in(id, JobState::Scheduled).await.job.due_ms, first.due_ms);
    site.jobs.change(Change::Repeat, &[id]).await.unwrap();
    site.runs.expect("b").await.fail("no");
    site.runs.expect("b").await.fail("no");
    let again = site.job_in(id, JobState::Scheduled).await;
    assert_eq!(
        (again.job.due_ms, outcomes(&again)),
        (first.due_ms, vec!["failed", "failed", "done"])
    );

    // Missed occurrences are skipped.
    let past = SystemTime::UNIX_EPOCH + Duration::from_millis(first.added_ms as u64) - HOUR;
    every("c", 24 * HOUR).at(past).await.unwrap();
    let due_ms = site.job_in(id, JobState::Scheduled).await.job.due_ms;
    assert_eq!(due_ms, first.added_ms + 23 * 3_600_000);

    every("d", Duration::from_millis(100)).await.unwrap();
    for _ in 0..3 {
        site.runs.expect("d").await.succeed();
    }
}

async fn admin_client_holds_retries_and_deletes_jobs_through_a_runner(store: Backend) {
    let site = store.queue().await;
    let (held, deleted) =
        (site.add("held").await.unwrap(), site.add("x").after(HOUR).await.unwrap());
    site.jobs.change(Change::Hold, &[held]).await.unwrap();
    site.jobs.run().await.unwrap();
    let running = site.add("running").await.unwrap();
    let _run = site.runs.expect("running").await;

    let tool = node_in(&site.network, 2).hidden(true).start().await.unwrap();
    let queue = eventually("the queue", async || admin::queues(&tool).pop()).await;
    assert_eq!((&*queue.name, &queue.runners[..]), (site.jobs.name(), &["node-1".to_owned()][..]));
    let runners = queue.client(&tool).unwrap();
    let counts = runners.counts().await.unwrap();
    let counts = Vec::from_iter(counts.iter().map(|count| (count.state, count.jobs)));
    assert_eq!(counts, [(JobState::Held, 1), (JobState::Running, 1), (JobState::Scheduled, 1)]);
    let filter = JobFilter { state: Some(JobState::Held), ..JobFilter::default() };
    assert_eq!(Vec::from_iter(runners.list(filter).await.unwrap().iter().map(|it| it.id)), [held]);
    let filter = JobFilter { method: Some("' or true --".into()), ..JobFilter::default() };
    assert_eq!(runners.list(filter).await, Ok(vec![]));
    assert_eq!(runners.change(Change::Delete, vec![running, deleted]).await, Ok(vec![deleted]));
    assert_eq!(runners.show(deleted).await, Ok(None));
    assert_eq!(runners.change(Change::Repeat, vec![running, held]).await, Ok(vec![held]));
    site.runs.expect("held").await.succeed();

    let other = node_in(&site.network, 3).start().await.unwrap();
    MemoryStore::new().connect(&other).name(site.jobs.name()).await.unwrap().run().await.unwrap();
    let refusal =
        eventually("the second table", async || admin::queues(&tool).pop()?.client(&tool).err());
    assert!(refusal.await.contains("2 different tables"));
}

async fn invalid_job_is_rejected_and_not_stored(store: Backend) {
    let site = store.queue().await;
    let (jobs, step) = (&site.jobs, || site.work.step("a".into()));
    for result in [
        site.add("a").key("").await,
        site.add("a").key("a\0").await,
        site.add("a").key("k".repeat(257)).await,
        site.add("a").attempts(0).await,
        site.add(&"x".repeat(1 << 20)).await,
        jobs.add(step().timeout(Duration::ZERO)).await,
        jobs.add(step().header("Upper Case", "")).await,
        jobs.add(step().to(site.node.id())).await,
        jobs.every("a", Duration::ZERO, step()).await,
        jobs.every("", HOUR, step()).await,
        site.add("a").unique("").await,
        site.add("a").unique_for(HOUR).await,
        jobs.cron("a", "every day", "UTC", step()).await,
        jobs.cron("a", "0 8 * * *", "Berlin", step()).await,
    ] {
        assert_matches!(result, Err(JobsError::Invalid(_)));
    }
    assert_eq!(site.ids().await, [0; 0]);
    site.add("a").after(Duration::MAX).attempts(u32::MAX).await.unwrap();
    jobs.add(WorkClient::new(&site.node).step("a".into()).timeout(Duration::MAX)).await.unwrap();
    jobs.every("a", Duration::MAX, step()).at(SystemTime::now()).await.unwrap();
}

async fn later_job_of_a_key_waits_until_the_earlier_one_is_done_or_deleted(store: Backend) {
    let site = store.queue().await;
    let first = site.add("first").key("k").attempts(1).await.unwrap();
    let second = site.add("second").key("k").priority(Priority::High).await.unwrap();
    let third = site.add("third").key("k").await.unwrap();
    site.jobs.run().await.unwrap();
    site.runs.expect("first").await.fail("no");
    site.job_in(first, JobState::Failed).await;
    site.add("other").key("l").await.unwrap();
    site.runs.expect("other").await.succeed();
    site.job_in(second, JobState::Blocked).await;

    site.jobs.change(Change::Delete, &[first]).await.unwrap();
    let run = site.runs.expect("second").await;
    site.job_in(third, JobState::Blocked).await;
    run.succeed();
    site.runs.expect("third").await.succeed();
    site.until_empty().await;
}

on_both_stores! {
    job_runs_with_its_headers_and_is_deleted_when_it_is_done,
    each_caller_gets_the_id_of_its_job_when_many_add_concurrently,
    jobs_run_by_priority_and_not_before_their_time,
    failed_job_keeps_its_errors_until_it_is_retried,
    job_uses_no_attempt_while_no_node_serves_it_and_fails_in_the_end,
    lease_is_renewed_when_the_handler_extends_its_deadline,
    runner_drains_its_calls_and_stops_claiming_on_shutdown,
    recurring_job_keeps_its_schedule_when_it_is_stored_again_or_fails,
    admin_client_holds_retries_and_deletes_jobs_through_a_runner,
    invalid_job_is_rejected_and_not_stored,
    later_job_of_a_key_waits_until_the_earlier_one_is_done_or_deleted,
}
