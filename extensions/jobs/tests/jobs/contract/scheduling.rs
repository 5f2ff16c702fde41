//! Limits per method, and fairness between methods.

use nebula::prelude::*;
use nebula_jobs::Priority;
use nebula_jobs::admin::{JobFilter, JobState};
use tokio::time::Instant;

use crate::fixture::{Backend, HOUR, Run, Runs, Work as _, Worker, eventually, node_in};

#[service(global, max_concurrent = 2)]
trait Narrow {
    #[api(idempotent)]
    async fn left(&self, cx: &Context) -> Result<(), String>;
    #[api(idempotent)]
    async fn right(&self, cx: &Context) -> Result<(), String>;
}

struct NarrowWorker(Worker);

impl Narrow for NarrowWorker {
    async fn left(&self, cx: &Context) -> Result<(), String> {
        self.0.step(cx, "left".into()).await
    }

    async fn right(&self, cx: &Context) -> Result<(), String> {
        self.0.step(cx, "right".into()).await
    }
}

async fn slow_jobs_leave_slots_for_other_methods_and_for_urgent_jobs(store: Backend) {
    let site = store.queue_with(|jobs| jobs.concurrency(64)).await;
    site.jobs.add_all((0..200).map(|_| site.add("slow").priority(Priority::Low))).await.unwrap();
    site.jobs.run().await.unwrap();
    let _slow = site.runs.take(56).await;
    site.pass_marker().await;
    site.add("urgent").priority(Priority::High).await.unwrap();
    site.runs.expect("urgent").await.succeed();
}

async fn backlog_of_an_absent_service_is_probed_and_runs_when_it_appears(store: Backend) {
    let site = store.queue_with(|jobs| jobs.first_pause(HOUR)).await;
    let narrow = NarrowClient::new(&site.node);
    site.jobs.add_all((0..2000).map(|_| site.jobs.add(narrow.left()))).await.unwrap();
    site.jobs.run().await.unwrap();
    eventually("a probe", async || (site.count(JobState::Retrying).await > 0).then_some(())).await;
    site.pass_marker().await;
    // A probe takes a second, so the test times out before this many.
    assert!(site.count(JobState::Due).await > 1700);

    let (worker, runs) = Runs::new();
    site.node.serve(NarrowWorker(worker)).await.unwrap();
    for _ in 0..200 {
        runs.next().await.succeed();
    }
}

async fn job_overtakes_a_backlog_that_no_node_accepted(store: Backend) {
    const BACKLOG: usize = 160;
    let site = store.queue_with(|jobs| jobs.concurrency(8)).await;
    let add = |_| site.jobs.add(site.work.step("old".into()).on(sel!(@node-2)));
    let ids = site.jobs.add_all((0..BACKLOG).map(add)).await.unwrap();
    let began = Instant::now();
    let runner = site.jobs.run().await.unwrap();
    for id in ids {
        eventually("a rejection", async || site.jobs.show(id).await.unwrap()?.log.pop()).await;
    }
    runner.stop().await.unwrap();
    // No backoff is longer than the time since the first rejection, so this job is due last.
    let new = site.jobs.add(site.work.step("new".into()).on(sel!(@node-2)));
    site.job_in(new.after(began.elapsed()).await.unwrap(), JobState::Due).await;

    // The order of the handlers shows the order of the claims.
    let (worker, runs) = Runs::new();
    let node = node_in(&site.network, 2).serve(worker).start().await.unwrap();
    store.connect(&node).concurrency(4).await.unwrap().run().await.unwrap();
    for position in 0..=BACKLOG {
        assert!(runs.next().await.name == "old" || position < BACKLOG / 2, "{position}");
    }
}

async fn job_overtakes_an_untried_backlog_that_no_node_accepts(store: Backend) {
    let site = store.queue_with(|jobs| jobs.concurrency(1).first_pause(HOUR)).await;
    let add = |_| site.jobs.add(site.work.step("old".into()).on(sel!(&abroad)));
    site.jobs.add_all((0..1000).map(add)).await.unwrap();
    site.add("new").await.unwrap();
    site.jobs.run().await.unwrap();
    let _run = site.runs.expect("new").await;
    assert!(site.count(JobState::Due).await > 750);
}

async fn urgent_backlog_that_no_node_accepts_takes_turns_with_other_jobs(store: Backend) {
    let site = store.queue_with(|jobs| jobs.concurrency(1).first_pause(HOUR)).await;
    let add = |_| site.jobs.add(site.work.step("a".into()).on(sel!(&abroad)));
    site.jobs.add_all((0..100).map(|n| add(n).priority(Priority::High))).await.unwrap();
    site.add("normal").await.unwrap();
    site.jobs.run().await.unwrap();
    let _run = site.runs.expect("normal").await;
    assert_eq!(site.count(JobState::Due).await, 99);
}

async fn jobs_wait_in_the_store_while_calls_use_up_max_concurrent(store: Backend) {
    let (site, (worker, runs)) = (store.queue().await, Runs::new());
    site.node.serve(NarrowWorker(worker)).await.unwrap();
    let narrow = NarrowClient::new(&site.node);
    let jobs = async {
        let ordinary = runs.next().await;
        let right = (0..6).map(|_| site.jobs.add(narrow.right()).attempts(1));
        site.jobs.add_all(right).await.unwrap();
        site.jobs.run().await.unwrap();
        let first = runs.next().await;
        site.pass_marker().await;
        assert_eq!(site.count(JobState::Running).await, 1);

        site.jobs.add_all((0..6).map(|_| site.jobs.add(narrow.left()))).await.unwrap();
        ordinary.succeed();
        let second = runs.next().await;
        site.pass_marker().await;
        assert_eq!(site.count(JobState::Running).await, 2);
        [first, second].into_iter().for_each(Run::succeed);
        for _ in 0..10 {
            assert_eq!(runs.next().await.job().attempt(), 1);
        }
    };
    tokio::join!(narrow.left().timeout(HOUR), jobs).0.unwrap();
    site.until_empty().await;
}

async fn method_stays_within_its_limits_per_runner_and_in_the_cluster(store: Backend) {
    let site = store.queue().await;
    for number in [2, 3, 4] {
        let node = node_in(&site.network, number).start().await.unwrap();
        node.wait_for_services(["Work"], HOUR).await.unwrap();
        let jobs = store.connect(&node).name(site.jobs.name());
        let jobs = jobs.method_concurrency("Work.step", 2).cluster_concurrency("Work.step", 5);
        jobs.await.unwrap().run().await.unwrap();
    }
    site.jobs.add_all((0..25).map(|_| site.add("a"))).await.unwrap();
    for _ in 0..5 {
        let runs = site.runs.take(5).await;
        site.pass_marker().await;
        let filter = JobFilter { state: Some(JobState::Running), ..JobFilter::default() };
        let running = site.jobs.list(&filter).await.unwrap();
        let beside = |runner| running.iter().filter(|job| job.runner.as_ref() == runner).count();
        assert_eq!(running.len(), 5);
        assert!(running.iter().all(|job| beside(job.runner.as_ref()) <= 2), "{running:?}");
        runs.into_iter().for_each(Run::succeed);
    }
    site.until_empty().await;
}

async fn paused_method_keeps_its_jobs_until_it_is_resumed(store: Backend) {
    let site = store.queue().await;
    site.jobs.run().await.unwrap();
    assert!(site.jobs.pause("step").await.is_err());
    assert_eq!(
        [site.jobs.pause("Work.step").await, site.jobs.pause("Work.step").await],
        [Ok(true), Ok(false)]
    );
    site.add("a").await.unwrap();
    site.pass_marker().await;
    let counts = site.jobs.counts().await.unwrap();
    assert_eq!((counts[0].state, counts[0].is_paused), (JobState::Due, true));
    assert_eq!(site.jobs.paused().await.unwrap(), ["Work.step"]);
    assert_eq!(site.jobs.resume("Work.step").await, Ok(true));
    site.runs.expect("a").await.succeed();
}

on_both_stores! {
    slow_jobs_leave_slots_for_other_methods_and_for_urgent_jobs,
    backlog_of_an_absent_service_is_probed_and_runs_when_it_appears,
    job_overtakes_a_backlog_that_no_node_accepted,
    job_overtakes_an_untried_backlog_that_no_node_accepts,
    urgent_backlog_that_no_node_accepts_takes_turns_with_other_jobs,
    jobs_wait_in_the_store_while_calls_use_up_max_concurrent,
    method_stays_within_its_limits_per_runner_and_in_the_cluster,
    paused_method_keeps_its_jobs_until_it_is_resumed,
}
