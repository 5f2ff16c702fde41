//! Hours of work, crashes and overload, with the store in memory on a paused clock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use nebula_jobs::admin::JobState;
use nebula_jobs::testing::MemoryStore;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{HOUR, Runs, WorkClient, eventually, outcomes};

const SECOND: Duration = Duration::from_secs(1);

#[service(global)]
trait Timed {
    #[api(idempotent)]
    async fn work(&self, name: String, takes: Duration);
    #[api(idempotent, timeout = "5s", max_concurrent = 2)]
    async fn queued(&self, name: String, takes: Duration);
    #[api(idempotent, max_concurrent = 2, queue = 0)]
    async fn strict(&self, name: String, takes: Duration);
}

/// Counts the starts by name. A job named `poison` asks for its node to be killed.
#[derive(Clone, Default)]
struct Timer {
    starts: Arc<Mutex<BTreeMap<String, u32>>>,
    crash: Option<mpsc::UnboundedSender<()>>,
}

impl Timer {
    fn starts(&self, name: &str) -> u32 {
        self.starts.lock().unwrap().get(name).copied().unwrap_or(0)
    }
}

impl Timed for Timer {
    async fn work(&self, name: String, takes: Duration) {
        if name == "poison" {
            self.crash.as_ref().unwrap().send(()).unwrap();
        }
        *self.starts.lock().unwrap().entry(name).or_default() += 1;
        sleep(takes).await;
    }

    async fn queued(&self, name: String, takes: Duration) {
        self.work(name, takes).await;
    }

    async fn strict(&self, name: String, takes: Duration) {
        self.work(name, takes).await;
    }
}

async fn run_on(store: &MemoryStore, node: &TestNode) -> nebula_jobs::Jobs {
    let jobs = store.connect(node).await.unwrap();
    jobs.run().await.unwrap();
    jobs
}

#[tokio::test(start_paused = true)]
async fn long_job_keeps_its_lease_and_moves_without_overlap_when_its_runner_is_lost() {
    type Fault = fn(&Cluster, &TestNode, &TestNode);
    let faults: [(&str, u32, Fault); 3] = [
        ("kill", 16, |cluster, runner, _| cluster.kill(runner)),
        ("network stall", 30, |cluster, runner, _| cluster.pause(runner)),
        ("partial partition", 60, |cluster, runner, server| {
            cluster.partition(&[runner], &[server])
        }),
    ];
    for (fault, seconds, inject) in faults {
        let (mut cluster, store, (worker, runs)) =
            (Cluster::new(1), MemoryStore::new(), Runs::new());
        let server = cluster.node("server").serve(worker).start().await;
        let (first, second) =
            (cluster.node("first").start().await, cluster.node("second").start().await);
        cluster.settle().await;
        let jobs = store.connect(&first).await.unwrap();
        let runner = jobs.run().await.unwrap();
        let id = jobs.add(WorkClient::new(&first).other("a".into())).await.unwrap();
        let run = runs.next().await;
        run_on(&store, &second).await;
        sleep(20 * SECOND).await;
        assert!(!runs.has_next().await && !run.reply.is_closed());

        inject(&cluster, &first, &server);
        // The first runner could win the retry, and would then not reach the server.
        let stop_after_result = async {
            while store.enqueued()[0].job.error.is_none() {
                sleep(SECOND).await;
            }
            let _ = runner.stop().await;
            std::future::pending().await
        };
        let again = tokio::select! {
            again = timeout(seconds * SECOND, runs.next()) => again,
            never = stop_after_result => never,
        };
        let Ok(again) = again else { panic!("{fault}: {:?}", jobs.show(id).await) };
        assert!(run.reply.is_closed(), "after a {fault}, the job runs concurrently with itself");
        assert_eq!(again.job().attempt(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_provider_uses_an_attempt_and_one_that_shuts_down_does_not() {
    for (crashes, outcome, attempts) in [(true, "unknown", 1), (false, "released", 0)] {
        let (mut cluster, store, (worker, runs)) =
            (Cluster::new(1), MemoryStore::new(), Runs::new());
        let server = cluster.node("server").serve(worker).start().await;
        let runner = cluster.node("runner").start().await;
        cluster.settle().await;
        let jobs = run_on(&store, &runner).await;
        let id = jobs.add(WorkClient::new(&runner).step("a".into())).await.unwrap();
        let _run = runs.next().await;
        if crashes {
            cluster.kill(&server);
        } else {
            cluster.shutdown(&server).await.unwrap_err();
        }
        let ended = async || jobs.show(id).await.unwrap().filter(|it| !it.log.is_empty());
        let ended = eventually("the result", ended).await;
        assert_eq!((outcomes(&ended), ended.job.attempts), (vec![outcome], attempts), "{ended:?}");
        // The handler may still be running, so the job keeps its lease.
        assert_eq!(ended.job.state, JobState::Running);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_a_job_as_long_as_the_grace_period_allows() {
    let (store, timer) = (MemoryStore::new(), Timer::default());
    let node = crate::fixture::node_in(&macula::MemoryNetwork::new(1), 1).grace(200 * SECOND);
    let node = node.serve(timer.clone()).start().await.unwrap();
    let (jobs, timed) = (store.connect(&node).await.unwrap(), TimedClient::new(&node));
    jobs.run().await.unwrap();
    jobs.add(timed.work("finishes".into(), 190 * SECOND)).await.unwrap();
    jobs.add(timed.work("too long".into(), 300 * SECOND)).await.unwrap();
    sleep(SECOND).await;
    node.shutdown().await.unwrap();
    assert_eq!(store.enqueued().len(), 1);
    assert_eq!(store.assert_enqueued(timed.work("too long".into(), 300 * SECOND)).attempts, 0);
}

#[tokio::test(start_paused = true)]
async fn only_the_job_that_crashes_its_node_fails_or_is_held() {
    for (is_recurring, state) in [(false, JobState::Failed), (true, JobState::Held)] {
        let (mut cluster, store) = (Cluster::new(1), MemoryStore::new());
        let (crash, mut crashes) = mpsc::unbounded_channel();
        let timer = Timer { crash: Some(crash), ..Timer::default() };
        let web = cluster.node("web").start().await;
        let (jobs, timed) = (store.connect(&web).await.unwrap(), TimedClient::new(&web));
        let healthy = || (0..20).map(|_| jobs.add(timed.work("ok".into(), 2 * SECOND)).attempts(2));
        jobs.add_all(healthy()).await.unwrap();
        let poison = timed.work("poison".into(), HOUR);
        let id = if is_recurring {
            jobs.every("poison", SECOND, poison).attempts(3).await.unwrap()
        } else {
            jobs.add(poison).attempts(3).await.unwrap()
        };
        jobs.add_all(healthy()).await.unwrap();
        for life in 0..10 {
            let node = cluster.node(format!("runner-{life}")).serve(timer.clone()).start().await;
            run_on(&store, &node).await;
            if timeout(40 * SECOND, crashes.recv()).await.is_err() {
                break;
            }
            cluster.kill(&node);
        }
        let left = Vec::from_iter(store.enqueued().iter().map(|it| (it.job.id, it.job.state)));
        assert_eq!((left, timer.starts("poison")), (vec![(id, state)], 5));
    }
}

#[tokio::test(start_paused = true)]
async fn runners_share_the_capacity_of_a_remote_service_with_ordinary_calls() {
    let (mut cluster, store, timer) = (Cluster::new(1), MemoryStore::new(), Timer::default());
    let _server = cluster.node("server").serve(timer.clone()).start().await;
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    cluster.settle().await;
    let (jobs, _, timed) =
        (run_on(&store, &a).await, run_on(&store, &b).await, TimedClient::new(&a));

    // The first jobs wait 3 s behind these calls, which must not shorten their timeout of 5 s.
    let ordinary = || timed.queued("call".into(), 4 * SECOND);
    let add = async {
        sleep(SECOND).await;
        let queued =
            (0..12).map(|_| jobs.add(timed.queued("queued".into(), 3 * SECOND)).attempts(1));
        jobs.add_all(queued).await.unwrap();
    };
    let (first, second, ()) = tokio::join!(ordinary(), ordinary(), add);
    first.and(second).unwrap();
    store.until_idle().await;

    let began = Instant::now();
    let strict = (0..100).map(|_| jobs.add(timed.strict("strict".into(), SECOND / 10)).attempts(1));
    jobs.add_all(strict).await.unwrap();
    store.until_idle().await;
    assert!(began.elapsed() < 7 * SECOND, "5 s of work took {:?}", began.elapsed());
    assert_eq!(
        (timer.starts("queued"), timer.starts("strict"), store.enqueued().len()),
        (12, 100, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn whole_backlog_of_an_absent_service_fails_soon_after_the_limit() {
    let (mut cluster, store) = (Cluster::new(1), MemoryStore::new());
    let node = cluster.node("node").start().await;
    let jobs = store.connect(&node).give_up_after(60 * SECOND).await.unwrap();
    let timed = TimedClient::new(&node);
    jobs.add_all((0..1000).map(|_| jobs.add(timed.work("a".into(), SECOND)))).await.unwrap();
    jobs.run().await.unwrap();
    let failed = || store.enqueued().iter().filter(|it| it.job.state == JobState::Failed).count();
    sleep(55 * SECOND).await;
    assert_eq!(failed(), 0);
    sleep(150 * SECOND).await;
    assert_eq!(failed(), 1000);
}

#[tokio::test(start_paused = true)]
async fn schedule_makes_up_for_a_time_during_a_run_and_follows_daylight_saving() {
    // 01:59 in Berlin on 28 March 2027, a minute before the clocks go forward.
    let store = MemoryStore::starting_at(SystemTime::UNIX_EPOCH + 1_806_195_540 * SECOND);
    let (mut cluster, timer) = (Cluster::new(1), Timer::default());
    let node = cluster.node("node").serve(timer.clone()).start().await;
    let (jobs, timed) = (run_on(&store, &node).await, TimedClient::new(&node));
    let nightly = || timed.work("nightly".into(), SECOND);
    jobs.cron("nightly", "30 2 * * *", "Europe/Berlin", nightly()).await.unwrap();
    jobs.every("slow", SECOND, timed.work("slow".into(), SECOND * 11 / 10)).await.unwrap();
    sleep(10 * SECOND + SECOND / 2).await;
    assert_eq!((timer.starts("slow"), timer.starts("nightly")), (10, 0));
    sleep(60 * SECOND).await;
    assert_eq!(timer.starts("nightly"), 1);
    assert_eq!(store.assert_enqueued(nightly()).due_ms, (1_806_195_600 + 47 * 1800) * 1000);
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "call `jobs.run()`")]
async fn waiting_for_jobs_without_a_runner_panics_instead_of_hanging() {
    let (mut cluster, store) = (Cluster::new(1), MemoryStore::new());
    let node = cluster.node("web").start().await;
    let jobs = store.connect(&node).await.unwrap();
    jobs.add(WorkClient::new(&node).other("a".into())).await.unwrap();
    store.until_idle().await;
}
