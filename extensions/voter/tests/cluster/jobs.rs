//! Periodic jobs and singletons across restarts of their nodes and voters, in virtual time.

use std::path::Path;
use std::sync::{Arc, Mutex};

use nebula::lock::FencingToken;
use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::testing::TestNode;
use nebula::{Children, Service, plugin};
use nebula_voter::{RunningVoter, Voter};
use tokio::time::{Instant, sleep};

use crate::fixture::{SECOND, run, start_group};

const NAMES: [&str; 3] = ["one", "two", "three"];
const PERIOD: u32 = 20;

#[service(global, singleton)]
trait Counter {
    #[api(idempotent)]
    async fn next(&self, after: u64) -> u64;
}

struct Plain;

impl Counter for Plain {
    async fn next(&self, after: u64) -> u64 {
        sleep(SECOND / 50).await;
        after + 1
    }
}

#[derive(Clone, Debug)]
struct Run {
    node: String,
    began: Instant,
    has_ended: bool,
}

/// The recorded runs, in chronological order.
#[derive(Clone, Default)]
struct Runs(Arc<Mutex<Vec<Run>>>);

impl Runs {
    fn begin(&self, node: &str) {
        let mut runs = self.0.lock().unwrap();
        if let Some(running) = runs.iter().find(|run| !run.has_ended) {
            panic!("{node} started a run before {} finished", running.node);
        }
        runs.push(Run { node: node.to_owned(), began: Instant::now(), has_ended: false });
    }

    fn end(&self) {
        self.0.lock().unwrap().last_mut().unwrap().has_ended = true;
    }
}

/// Records when the singleton runs.
struct RunRecorder(String, Runs);

#[plugin]
impl Plugin for RunRecorder {
    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        self.1.begin(&self.0);
        Ok(Children::new())
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.1.end();
        Ok(())
    }
}

async fn start(node: &TestNode, data: &Path, singleton: &Runs, runs: &Runs) -> RunningVoter {
    let name = node.name().to_owned();
    let voter = Voter::new(data.join(&name)).among(NAMES).start_on(node).await.unwrap();
    let noted = RunRecorder(name.clone(), singleton.clone());
    node.serve(Service::new(Plain).plugin(noted)).await.unwrap();
    let runs = runs.clone();
    node.every("work", PERIOD * SECOND, move |_: FencingToken| {
        let (name, runs) = (name.clone(), runs.clone());
        async move {
            runs.begin(&name);
            sleep(2 * SECOND).await;
            runs.end();
        }
    });
    voter
}

fn rolling_restart(seed: u64, order: [usize; 3]) {
    let data = tempfile::tempdir().unwrap();
    let (singleton, runs) = (Runs::default(), Runs::default());
    run(seed, async |mut cluster| {
        let (mut nodes, mut voters) = (Vec::new(), Vec::new());
        for name in NAMES {
            nodes.push(cluster.node(name).start().await);
        }
        for node in &nodes {
            voters.push(start(node, data.path(), &singleton, &runs).await);
        }
        let client = cluster.node("client").start().await;
        let calls = tokio::spawn(async move {
            let (client, mut count) = (CounterClient::new(&client), 0);
            loop {
                sleep(SECOND / 5).await;
                match client.next(count).await {
                    Ok(next) => count = next,
                    Err(error) => break format!("{error:#}"),
                }
            }
        });
        for voter in &voters {
            voter.ready(60 * SECOND).await.unwrap();
        }
        sleep(30 * SECOND).await;
        for index in order {
            cluster.shutdown(&nodes[index]).await.unwrap();
            nodes[index] = cluster.restart(&nodes[index]).await;
            let voter = start(&nodes[index], data.path(), &singleton, &runs).await;
            voter.ready(60 * SECOND).await.unwrap();
            sleep(7 * SECOND).await;
        }
        sleep(2 * PERIOD * SECOND).await;
        assert!(!calls.is_finished(), "{:?}", calls.await);
        calls.abort();
    });
    let runs = runs.0.lock().unwrap();
    assert!(runs.len() >= 4, "{runs:?}");
    for (before, after) in runs.iter().zip(&runs[1..]) {
        // A node that takes over may have to wait for a leader election.
        let between = after.began - before.began;
        let expected = PERIOD * SECOND - SECOND / 10..PERIOD * SECOND + 5 * SECOND;
        assert!(
            expected.contains(&between),
            "{order:?}: {between:?} between {before:?} and {after:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn no_run_is_lost_or_duplicated_in_a_rolling_restart() {
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    for (seed, order) in (20..).zip(orders) {
        rolling_restart(seed, order);
    }
}

/// Restarts a job's node several times within the job's period, and returns the total number of
/// runs.
fn count_runs(seed: u64, has_voter: bool, crashes: bool) -> usize {
    let data = tempfile::tempdir().unwrap();
    let runs = Runs::default();
    run(seed, async |mut cluster| {
        let voter = cluster.node("db").start().await;
        if !has_voter {
            Voter::in_memory().start_on(&voter).await.unwrap();
        }
        let mut web = cluster.node("web").start().await;
        for _ in 0..5 {
            if has_voter {
                Voter::new(data.path()).start_on(&web).await.unwrap();
            }
            let runs = runs.clone();
            web.every("work", 200 * SECOND, move |_| {
                runs.begin("web");
                runs.end();
                async {}
            });
            sleep(20 * SECOND).await;
            if !crashes {
                cluster.shutdown(&web).await.unwrap();
            }
            web = cluster.restart(&web).await;
        }
    });
    runs.0.lock().unwrap().len()
}

#[test]
fn job_does_not_run_again_because_its_node_is_restarted() {
    for (seed, (has_voter, crashes)) in
        (30..).zip([(false, false), (false, true), (true, false), (true, true)])
    {
        let count = count_runs(seed, has_voter, crashes);
        assert_eq!(count, 1, "has_voter: {has_voter}, crashes: {crashes}");
    }
}

/// The initial sync cannot complete, because the only other replica has not loaded its file.
#[test]
fn job_waits_at_most_one_period_for_its_last_run() {
    let data = tempfile::tempdir().unwrap();
    std::fs::write(data.path().join("shared.redb"), "damaged").unwrap();
    run(9, async |mut cluster| {
        let store = start_group(&mut cluster, &["store"], None).await.remove(0).0;
        store.persist_shared(data.path()).await.unwrap_err();
        let web = cluster.node("web").start().await;
        let (sender, mut runs) = tokio::sync::mpsc::unbounded_channel();
        let began = Instant::now();
        web.every("invoices", PERIOD * SECOND, move |_| {
            sender.send(began.elapsed().as_secs() as u32).unwrap();
            async {}
        });
        sleep((2 * PERIOD + 5) * SECOND).await;
        assert_eq!([runs.try_recv(), runs.try_recv()], [Ok(PERIOD), Ok(2 * PERIOD)]);
    });
}
