//! Locks and periodic jobs on nodes that shut down, in virtual time.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::testing::{TestNode, ms};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{NAMES, SECOND, restart_voter, run, start_group, start_voters};

const DAY: Duration = Duration::from_secs(86_400);

/// Starts a daily job that counts in `steps` each second of its run.
fn start_job(node: &TestNode, seconds: u32, steps: &Arc<AtomicU32>) {
    let steps = Arc::clone(steps);
    node.every("invoices", DAY, move |_| {
        let steps = Arc::clone(&steps);
        async move {
            for _ in 0..seconds {
                steps.fetch_add(1, SeqCst);
                sleep(SECOND).await;
            }
        }
    });
}

async fn wait_for_run(steps: &AtomicU32) {
    while steps.load(SeqCst) == 0 {
        sleep(ms(10)).await;
    }
}

/// The run outlasts a lease. The job runs on the voters' nodes, or on a node of its own.
#[test]
fn run_is_not_repeated_when_all_nodes_shut_down_during_it() {
    for (seed, (count, is_separate)) in (1..).zip([(1, false), (1, true), (3, false), (3, true)]) {
        let data = tempfile::tempdir().unwrap();
        run(seed, async |mut cluster| {
            let voters = start_group(&mut cluster, &NAMES[..count], Some(data.path())).await;
            let mut nodes = Vec::from_iter(voters.into_iter().map(|(node, _)| node));
            if is_separate {
                nodes.push(cluster.node("web").start().await);
            }
            let steps = Arc::default();
            nodes[if is_separate { count } else { 0 }..]
                .iter()
                .for_each(|it| start_job(it, 7, &steps));
            wait_for_run(&steps).await;
            let stopped = join_all(nodes.iter().map(|node| cluster.shutdown(node))).await;
            assert!(stopped.iter().all(Result::is_ok), "{stopped:?}");
            assert_eq!(steps.load(SeqCst), 7, "seed {seed}");

            let mut restarted = Vec::new();
            for node in &nodes[..count] {
                restarted.push(restart_voter(&cluster, node, data.path()).await.0);
            }
            start_job(&restarted[0], 7, &steps);
            sleep(20 * SECOND).await;
            assert!(restarted[0].cluster().leader("invoices").await.unwrap().is_some());
            assert_eq!(steps.load(SeqCst), 7, "seed {seed}");
        });
    }
}

#[nebula::service(global)]
trait Render {
    #[api(timeout = "20s")]
    async fn invoice(&self);
}

struct Renderer;

impl Render for Renderer {
    async fn invoice(&self) {
        sleep(4 * SECOND).await;
    }
}

#[test]
fn sole_voter_takes_no_calls_while_it_waits_for_a_run() {
    run(13, async |mut cluster| {
        let db = start_group(&mut cluster, &["db"], None).await.remove(0).0;
        db.serve(nebula::Service::new(Renderer)).await.unwrap();
        cluster.node("other").serve(Renderer).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let steps = Arc::default();
        start_job(&db, 8, &steps);
        wait_for_run(&steps).await;

        // The first call is in flight when the shutdown begins.
        let render = &RenderClient::new(&web);
        let early = render.invoice().to(db.id()).into_future();
        let shutdown = async {
            sleep(ms(100)).await;
            cluster.shutdown(&db).await
        };
        let late = join_all((1..30).map(|step| async move {
            sleep(step * ms(250)).await;
            render.invoice().reply().await.unwrap().node.name
        }));
        let (early, stopped, late) = tokio::join!(early, shutdown, late);

        assert!(late.iter().all(|node| &**node == "other"), "{late:?}");
        assert!(early.is_ok() && stopped.is_ok(), "{early:?}, {stopped:?}");
        assert_eq!(steps.load(SeqCst), 8);
    });
}

#[test]
fn voter_does_not_wait_for_a_run_while_the_others_are_a_majority() {
    run(10, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        let steps = Arc::default();
        start_job(&web, 7, &steps);
        wait_for_run(&steps).await;
        let began = Instant::now();
        let voter = async { cluster.shutdown(&voters[0].0).await.map(|()| began.elapsed()) };
        let (took, stopped) = tokio::join!(voter, cluster.shutdown(&web));
        assert!(took.unwrap() < SECOND && stopped.is_ok());
        assert_eq!(steps.load(SeqCst), 7);
    });
}

#[test]
fn run_that_outlasts_the_grace_period_is_dropped_before_the_shutdown_returns() {
    run(11, async |mut cluster| {
        start_group(&mut cluster, &["db"], None).await;
        let web = cluster.node("web").with(|it| it.grace(2 * SECOND)).start().await;
        let steps = Arc::default();
        start_job(&web, 1000, &steps);
        wait_for_run(&steps).await;
        web.shutdown().await.unwrap_err();
        let counted = steps.load(SeqCst);
        // The test and the job's closure hold the counter, but no run does.
        assert!(Arc::strong_count(&steps) <= 2);
        sleep(10 * SECOND).await;
        assert_eq!(steps.load(SeqCst), counted);
    });
}

#[test]
fn draining_node_learns_that_its_lock_is_lost() {
    run(12, async |mut cluster| {
        let db = start_group(&mut cluster, &["db"], None).await.remove(0).0;
        let web = cluster.node("web").start().await;
        let lock = web.lock("invoices").await.unwrap();
        web.mesh().drain();
        cluster.shutdown(&db).await.unwrap();
        timeout(5 * SECOND, lock.lost()).await.unwrap();
    });
}
