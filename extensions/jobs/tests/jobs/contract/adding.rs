//! Unique jobs, bulk inserts and schedules.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use nebula_jobs::AddOutcome::{Added, Duplicate, DuplicateOfFailed};
use nebula_jobs::JobsError;
use nebula_jobs::admin::{Change, JobState};

use crate::fixture::{Backend, HOUR, eventually};

async fn unique_job_is_stored_once_even_after_it_has_completed(store: Backend) {
    let site = store.queue().await;
    let other = store.connect(&site.node).await.unwrap();
    let adds = (0..40).map(|n| {
        let jobs = if n % 2 == 0 { &site.jobs } else { &other };
        jobs.add(site.work.step("a".into())).unique("k").into_future()
    });
    let ids = BTreeSet::from_iter(join_all(adds).await.into_iter().map(Result::unwrap));
    assert_eq!((ids.len(), site.ids().await), (1, Vec::from_iter(ids.clone())));
    site.jobs.run().await.unwrap();
    site.runs.expect("a").await.succeed();
    site.until_empty().await;
    assert_eq!(site.add("again").unique("k").await.ok(), ids.first().copied());

    site.jobs.add(site.work.other("other method".into())).unique("k").await.unwrap();
    site.runs.expect("other method").await.succeed();
    let brief = || site.add("brief").unique("l").unique_for(Duration::ZERO);
    let first = brief().await.unwrap();
    let run = site.runs.expect("brief").await;
    assert_eq!(brief().await, Ok(first));
    run.succeed();
    site.until_empty().await;
    assert_ne!(brief().await.unwrap(), first);
}

async fn outcome_reports_a_failed_job_that_holds_the_unique_key(store: Backend) {
    let site = store.queue().await;
    let add = |key: &str| site.add(key).unique(key).attempts(1);
    let Ok(Added(id)) = add("a").outcome().await else { panic!("the key is free") };
    assert_eq!(add("a").outcome().await, Ok(Duplicate(id)));
    site.jobs.run().await.unwrap();
    site.runs.expect("a").await.fail("no");
    site.job_in(id, JobState::Failed).await;
    assert_eq!(add("a").outcome().await, Ok(DuplicateOfFailed(id)));
    assert_eq!(add("a").await, Ok(id));

    let bulk = site.jobs.add_all(["b", "a", "b"].map(|key| add(key).after(HOUR))).await;
    let other = site.ids().await[1];
    assert_eq!(bulk, Ok(vec![other, id, other]));
    site.jobs.change(Change::Repeat, &[id]).await.unwrap();
    assert_eq!(add("a").outcome().await, Ok(Duplicate(id)));
}

async fn bulk_insert_stores_all_jobs_in_order_or_none(store: Backend) {
    let site = store.queue().await;
    let invalid = site.jobs.add_all([site.add("a"), site.add("b").attempts(0)]).await;
    assert_matches!(&invalid, Err(JobsError::Invalid(why)) if why.contains("index 1"));
    assert_eq!((site.jobs.add_all([]).await, site.ids().await), (Ok(vec![]), vec![]));

    let ids = site.jobs.add_all((0..20).map(|n| site.add(&n.to_string()).key("k"))).await.unwrap();
    let unique = ["x", "y", "x"].map(|name| site.add(name).key("k").unique(name));
    let unique =
        site.jobs.add_all(unique.into_iter().chain([site.add("z").key("k")])).await.unwrap();
    assert_eq!(unique[0], unique[2]);
    site.jobs.run().await.unwrap();
    for id in ids.into_iter().chain([unique[0], unique[1], unique[3]]) {
        assert_eq!(site.runs.next().await.job().id(), id);
    }
    site.until_empty().await;
}

async fn last_call_sets_the_schedule_until_it_is_removed(store: Backend) {
    let site = store.queue().await;
    site.jobs.run().await.unwrap();
    let (jobs, call) = (&site.jobs, || site.work.step("a".into()));
    let launch = SystemTime::now() + 300 * 24 * HOUR;
    let id = jobs.every("news", 24 * HOUR, call()).at(launch).await.unwrap();
    assert_eq!(jobs.every("news", 24 * HOUR, call()).await, Ok(id));
    site.runs.expect("a").await.succeed();
    site.job_in(id, JobState::Scheduled).await;

    // Kathmandu is 5:45 ahead of UTC.
    let leap_day = || jobs.cron("news", "0 8 29 2 *", "Asia/Kathmandu", call());
    assert_eq!(leap_day().await, Ok(id));
    let job = site.job_in(id, JobState::Scheduled).await.job;
    assert_eq!((job.due_ms % 86_400_000, job.period_ms), (135 * 60_000, None));
    assert_eq!(job.time_zone.as_deref(), Some("Asia/Kathmandu"));

    jobs.cron("news", "* * * * * *", "UTC", call()).await.unwrap();
    site.runs.expect("a").await.succeed();
    // A schedule that is stored during a run applies after it.
    let run = site.runs.expect("a").await;
    leap_day().await.unwrap();
    run.succeed();
    assert_eq!(site.job_in(id, JobState::Scheduled).await.job.due_ms, job.due_ms);

    assert_eq!(jobs.remove_recurring("news").await, Ok(true));
    assert_eq!((jobs.remove_recurring("news").await, site.ids().await), (Ok(false), vec![]));
}

async fn recurring_job_is_reported_while_it_keeps_failing(store: Backend) {
    let site = store.queue().await;
    site.jobs.run().await.unwrap();
    let id = site.jobs.every("a", HOUR, site.work.step("a".into())).attempts(1).await.unwrap();
    let failing = async |expected| {
        let counts = site.jobs.counts().await.unwrap();
        ((counts[0].state, counts[0].failing) == (JobState::Scheduled, expected)).then_some(())
    };
    site.runs.next().await.fail("no");
    eventually("the report", async || failing(1).await).await;
    site.jobs.change(Change::Repeat, &[id]).await.unwrap();
    site.runs.next().await.succeed();
    eventually("the recovery", async || failing(0).await).await;
}

async fn deleted_job_keeps_its_unique_key(store: Backend) {
    let site = store.queue().await;
    let add = || site.add("a").unique("a");
    let id = add().await.unwrap();
    assert_eq!(site.jobs.change(Change::Delete, &[id]).await, Ok(vec![id]));
    assert_eq!(add().outcome().await, Ok(Duplicate(id)));
}

async fn restart_that_names_the_next_run_keeps_an_overdue_run(store: Backend) {
    let site = store.queue().await;
    let nightly = || site.jobs.every("nightly", 24 * HOUR, site.work.step("a".into()));
    let id = nightly().at(SystemTime::now() - HOUR).await.unwrap();
    let due_ms = site.job_in(id, JobState::Scheduled).await.job.due_ms;
    let next = SystemTime::UNIX_EPOCH + Duration::from_millis(due_ms.unsigned_abs());
    site.jobs.change(Change::Repeat, &[id]).await.unwrap();
    for (at, state) in [(next, JobState::Due), (next + 24 * HOUR, JobState::Scheduled)] {
        nightly().at(at).await.unwrap();
        assert_eq!(site.jobs.show(id).await.unwrap().unwrap().job.state, state);
    }
}

on_both_stores! {
    deleted_job_keeps_its_unique_key,
    restart_that_names_the_next_run_keeps_an_overdue_run,
    unique_job_is_stored_once_even_after_it_has_completed,
    outcome_reports_a_failed_job_that_holds_the_unique_key,
    bulk_insert_stores_all_jobs_in_order_or_none,
    last_call_sets_the_schedule_until_it_is_removed,
    recurring_job_is_reported_while_it_keeps_failing,
}
