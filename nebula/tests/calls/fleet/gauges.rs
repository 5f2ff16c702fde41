//! Gauges, and gauge-based load balancing.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::nodes::Gauge;
use nebula::nodes::GaugeError;
use nebula::prelude::*;
use nebula::testing::{Cluster, ms, run};
use nebula::{Options, Score};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::fixture::*;
use crate::calls::open_loop::offer;

async fn change_arrives_within_two_seconds(mut cluster: Cluster, nodes: usize) {
    let fleet = Fleet::start(&mut cluster, &vec![1; nodes - 1]).await;
    let gauges = Vec::from_iter(fleet.nodes.iter().map(|node| node.gauge("free").unwrap()));
    for value in [5.0, -0.5, 7.0] {
        gauges.iter().for_each(|gauge| gauge.set(value));
        sleep(ms(2000)).await;
        for node in fleet.nodes.iter().chain([&fleet.web]) {
            let current = node.nodes().iter().filter(|it| it.gauge("free") == Some(value));
            assert_eq!(current.count(), nodes - 1, "{value} on {}", node.name());
        }
    }
}

#[test]
fn changed_gauge_is_in_all_snapshots_within_two_seconds() {
    run(1, async |cluster| change_arrives_within_two_seconds(cluster, 8).await);
}

#[test]
#[ignore = "slow"]
fn changed_gauge_is_in_the_snapshots_of_50_nodes_within_two_seconds() {
    run(1, async |cluster| change_arrives_within_two_seconds(cluster, 50).await);
}

#[test]
#[ignore = "slow"]
fn nightly_gauges_cost_traffic_only_on_their_own_node() {
    for nodes in [10, 100] {
        run(1, async |mut cluster| {
            let fleet = Fleet::start(&mut cluster, &vec![1; nodes - 1]).await;
            let sent = || [&fleet.nodes[0], &fleet.web].map(|it| it.mesh().traffic().facts.bytes);
            let gauge = || fleet.nodes[0].gauge("gpu_free_mb").unwrap();
            let rate = async |step: &dyn Fn()| {
                let before = sent();
                for _ in 0..300 {
                    step();
                    sleep(ms(100)).await;
                }
                [0, 1].map(|at| (sent()[at] - before[at]) as f64 / 30.0)
            };
            rate(&|| {}).await;
            let idle = rate(&|| {}).await;
            let (changing, constant) = (rate(&|| gauge().add(1.0)).await, rate(&|| {}).await);
            let added = [changing[0] - idle[0], constant[0] - idle[0]];
            println!("{nodes} nodes: one gauge adds {added:.0?} B/s if changing and if constant");
            assert!(added[0] < 10_000.0 && changing[1] < idle[1] * 1.1);
        });
    }
}

#[test]
fn missing_stale_or_invalid_gauge_is_never_zero() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
        let (node, gauge) = (&fleet.nodes[0], fleet.nodes[0].gauge("free").unwrap());
        let seen = async || {
            sleep(ms(2000)).await;
            fleet.web.nodes().get(node.id()).unwrap()
        };
        assert_eq!(seen().await.gauge("free"), None);
        gauge.add(2.0);
        sleep(ms(60_000)).await;
        let info = seen().await;
        assert_eq!((info.gauge("free"), info.gauge("other")), (Some(2.0), None));
        assert!(info.gauges().age().unwrap() < ms(2000));
        assert_eq!(fleet.web.nodes().by_name("app-001").unwrap().gauges().age(), None);
        cluster.pause(node);
        assert!(seen().await.gauges().age().unwrap() >= ms(1000));
        cluster.resume(node);
        gauge.set(f64::INFINITY);
        assert_eq!(seen().await.gauge("free"), None);

        for name in ["", "a b", "é", &"x".repeat(33)] {
            assert_matches!(node.gauge(name), Err(GaugeError::InvalidName(_)), "{name}");
        }
    });
}

#[test]
fn cleared_gauge_frees_its_slot() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1]).await;
        let node = &fleet.nodes[0];
        (0..16).for_each(|number| node.gauge(&format!("g{number}")).unwrap().set(1.0));
        assert_matches!(node.gauge("g16"), Err(GaugeError::TooMany(_)));

        for number in 0..100 {
            node.gauge(&format!("g{number}")).unwrap().clear();
            node.gauge(&format!("g{}", number + 16)).unwrap().set(2.0);
        }
        sleep(ms(2000)).await;
        let seen = fleet.web.nodes().get(node.id()).unwrap();
        assert_eq!(
            ["g99", "g100", "g115"].map(|name| seen.gauge(name)),
            [None, Some(2.0), Some(2.0)]
        );
    });
}

#[test]
fn score_of_an_unknown_gauge_is_reported_once_with_the_nearest_name() {
    test_support::isolate!();
    let log = test_support::CapturedLog::default();
    tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).init();
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3]).await;
        fleet.nodes[0].gauge("gpu_free_mb").unwrap().set(1.0);
        fleet.nodes[0].gauge("queue").unwrap().set(1.0);
        sleep(ms(2000)).await;

        for name in ["gpu_free_mb", "gpu_fre_mb"] {
            for _ in 0..100 {
                fleet.admin.value().balance_by(Score::highest(name)).await.unwrap();
                sleep(ms(100)).await;
            }
        }
        let lines = log.lines("nebula::cluster::choices");
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(
            lines[0].contains("gpu_fre_mb") && lines[0].contains("nearest=\"gpu_free_mb"),
            "{lines:?}"
        );
    });
}

#[test]
fn score_prefers_better_nodes_and_ranks_missing_values_last() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[1, 2, 3]).await;
        fleet.nodes[0].gauge("free").unwrap().set(-5.0);
        fleet.nodes[1].gauge("free").unwrap().set(9.0);
        sleep(ms(2000)).await;
        // The caller serves the method itself, and has no gauge.
        let admin = AdminClient::new(&fleet.nodes[2]);
        let broken = Score::new(|node| match node.name() {
            "app-000" => Some(f64::NEG_INFINITY),
            "app-001" => Some(1.0),
            _ => Some(f64::NAN),
        });
        for (score, best) in [(Score::highest("free"), 1), (Score::lowest("free"), 0), (broken, 1)]
        {
            for _ in 0..90 {
                admin.value().balance_by(score.clone()).await.unwrap();
            }
            let calls = fleet.take_calls();
            assert!(calls[2] == 0 && (45..=75).contains(&calls[best]), "{calls:?}");
        }
    });
}

#[test]
fn calls_avoid_a_bad_node_with_the_best_score() {
    for fault in FAULTS {
        run(1, async |mut cluster| {
            let fleet = Fleet::start(&mut cluster, &[1, 2]).await;
            fleet.nodes[0].gauge("free").unwrap().set(9.0);
            sleep(ms(2000)).await;
            fleet.apply(&cluster, 0, fault).await;
            let admin =
                fleet.admin.with(|it| it.balance_by(Score::highest("free")).timeout(ms(2000)));
            let calls = offer(1, 20.0, 15.0, || {
                let admin = admin.clone();
                async move { admin.value().await.is_ok() }
            });
            assert!(calls.await.success_rate(3.0) >= 0.98, "{fault:?}");
        });
    }
}

#[service(global)]
trait Render {
    #[api]
    async fn frame(&self, millis: u64);
}

struct Renderer {
    workers: Semaphore,
    queue: std::sync::OnceLock<Gauge>,
}

impl Render for Renderer {
    async fn frame(&self, millis: u64) {
        let queue = self.queue.get().unwrap();
        queue.add(1.0);
        let worker = self.workers.acquire().await;
        queue.add(-1.0);
        sleep(ms(millis)).await;
        drop(worker);
    }
}

/// The mean p99 of eight callers at 80 % load, on nodes with these numbers of workers.
fn p99(workers: [usize; 5], options: fn(Options) -> Options) -> Duration {
    run(1, async |mut cluster| {
        for (at, workers) in workers.into_iter().enumerate() {
            let renderer =
                Arc::new(Renderer { workers: Semaphore::new(workers), queue: Default::default() });
            let node = cluster.node(format!("gpu-{at}")).serve(renderer.clone()).start().await;
            renderer.queue.get_or_init(|| node.gauge("queue").unwrap()).set(0.0);
        }
        let mut clients = Vec::new();
        for at in 0..8 {
            let web = cluster.node(format!("web-{at}")).start().await;
            clients.push(RenderClient::new(&web).with(options));
        }
        cluster.settle().await;
        let rate = workers.iter().sum::<usize>() as f64 * 5.0 * 0.8 / 8.0;
        let rng = std::sync::Mutex::new(StdRng::seed_from_u64(1));
        let callers = (0..).zip(&clients).map(|(seed, render)| {
            offer(seed, rate, 60.0, || {
                let (render, millis) =
                    (render.clone(), rng.lock().unwrap().random_range(100..=300));
                async move { render.frame(millis).await.is_ok() }
            })
        });
        join_all(callers).await.iter().map(|calls| calls.latency(5.0, 99)).sum::<Duration>() / 8
    })
}

#[test]
#[ignore = "slow"]
fn eight_callers_that_balance_by_queue_length_do_not_herd() {
    let by_queue = |options: Options| options.balance_by(Score::lowest("queue"));
    let (equal, unequal) = ([4; 5], [2, 2, 4, 6, 6]);
    let (scored, default) = (p99(equal, by_queue), p99(equal, |options| options));
    println!("equal nodes: {scored:?} by the gauge, {default:?} by default");
    assert!(scored <= default * 3 / 2);
    let (scored, round_robin) =
        (p99(unequal, by_queue), p99(unequal, |it| it.policy(Policy::RoundRobin)));
    println!("unequal nodes: {scored:?} by the gauge, {round_robin:?} by round robin");
    assert!(scored < round_robin);
}
