//! Calls avoid a slow node, and sticky keys stay put.

use std::sync::atomic::Ordering::SeqCst;

use nebula::prelude::*;
use nebula::testing::{Cluster, ms, run};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::fixture::*;

async fn counts_after(fleet: &Fleet, calls: usize) -> Vec<usize> {
    for _ in 0..calls {
        fleet.admin.value().await.unwrap();
    }
    fleet.take_calls()
}

#[test]
fn slow_node_loses_its_share_and_gets_it_back() {
    for seed in 1..=4 {
        run(seed, async |mut cluster| {
            let fleet = Fleet::start(&mut cluster, &[1, 2, 3]).await;
            assert!(counts_after(&fleet, 90).await[2] >= 15);

            fleet.apps[2].delay_ms.store(1000, SeqCst);
            counts_after(&fleet, 20).await;
            let counts = counts_after(&fleet, 200).await;
            assert!(counts[2] < 10, "{counts:?}");

            // By now, the probes are as rare as they get.
            counts_after(&fleet, 5000).await;
            fleet.apps[2].delay_ms.store(10, SeqCst);
            let recovered = Instant::now();
            while counts_after(&fleet, 90).await[2] < 20 {
                assert!(recovered.elapsed() < ms(30_000));
            }
        });
    }
}

#[test]
fn node_that_fails_fast_attracts_no_calls() {
    run(1, async |mut cluster| {
        let fleet = Fleet::start(&mut cluster, &[0, 2, 3]).await;
        fleet.apps[0].delay_ms.store(0, SeqCst);
        let mut failures = 0;
        for _ in 0..300 {
            failures += usize::from(fleet.admin.value().await.is_err());
        }
        assert!(failures < 120, "{:?}", fleet.take_calls());
    });
}

#[service(global)]
trait Work {
    /// Returns the worker's number after that time.
    #[api]
    async fn run(&self, millis: u64) -> usize;
}

struct Worker(usize);

impl Work for Worker {
    async fn run(&self, millis: u64) -> usize {
        sleep(ms(millis)).await;
        self.0
    }
}

async fn start_workers(cluster: &mut Cluster, names: &[&str]) -> Vec<nebula::testing::TestNode> {
    let mut nodes = Vec::new();
    for (number, name) in names.iter().enumerate() {
        nodes.push(cluster.node(*name).serve_fresh(move || Worker(number)).start().await);
    }
    nodes
}

#[test]
fn durations_that_depend_on_the_arguments_do_not_herd() {
    let distributions: [fn(&mut StdRng, usize) -> u64; 3] = [
        |rng, _| if rng.random_bool(0.1) { 1000 } else { 10 },
        |rng, _| 1 << rng.random_range(0..11),
        |_, call| if call / 50 % 2 == 0 { 5 } else { 500 },
    ];
    for draw in distributions {
        run(1, async |mut cluster| {
            let _workers = start_workers(&mut cluster, &["a", "b", "c"]).await;
            let web = cluster.node("web").start().await;
            cluster.settle().await;

            let (work, mut rng) = (WorkClient::new(&web), StdRng::seed_from_u64(1));
            let mut counts = [0; 3];
            for call in 0..900 {
                counts[work.run(draw(&mut rng, call)).await.unwrap()] += 1;
            }
            assert!(counts.iter().all(|calls| (225..=375).contains(calls)), "{counts:?}");
        });
    }
}

#[test]
fn node_with_only_the_large_model_is_not_slow() {
    run(1, async |mut cluster| {
        let workers = start_workers(&mut cluster, &["both", "small", "large"]).await;
        let _held = [(0, "small"), (1, "small"), (0, "large"), (2, "large")]
            .map(|(at, model)| workers[at].label("model", model).unwrap());
        let web = cluster.node("web").start().await;
        cluster.settle().await;

        let (work, mut counts) = (WorkClient::new(&web), [0; 3]);
        for _ in 0..100 {
            for _ in 0..40 {
                work.run(2).on(label("model", "small")).await.unwrap();
            }
            counts[work.run(500).on(label("model", "large")).await.unwrap()] += 1;
        }
        assert!((35..=65).contains(&counts[2]), "{counts:?}");
    });
}

#[test]
fn restart_under_the_same_name_moves_no_sticky_key() {
    run(1, async |mut cluster| {
        let web = cluster.node("web").start().await;
        let workers = start_workers(&mut cluster, &["a", "b", "c", "twin", "twin"]).await;
        let owners = async || {
            cluster.settle().await;
            let mut owners = Vec::new();
            for user in 0..500 {
                let work = WorkClient::new(&web);
                owners.push(work.run(0).policy(Policy::sticky(user)).await.unwrap());
            }
            owners
        };
        let before = owners().await;
        assert!((0..5).all(|worker| before.contains(&worker)));

        cluster.shutdown(&workers[0]).await.unwrap();
        cluster.restart_as_new(&workers[0]).await;
        assert_eq!(owners().await, before);
    });
}
