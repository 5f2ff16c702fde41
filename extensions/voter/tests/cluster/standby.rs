//! Many periodic jobs on many nodes, in virtual time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use nebula::lock::RecurringJob;
use nebula::testing::{Cluster, TestNode};
use tokio::time::sleep;

use crate::fixture::{SECOND, run, start_voters};

const JOBS: usize = 100;

/// Nodes that all register the same jobs. The first node runs all of them.
struct Workers {
    nodes: Vec<TestNode>,
    /// The jobs of the first node.
    first_jobs: Vec<RecurringJob>,
    /// The node on which each job last ran.
    last_runs: Arc<Mutex<BTreeMap<usize, usize>>>,
}

impl Workers {
    async fn start(cluster: &mut Cluster, count: usize) -> Self {
        let (mut nodes, mut all_jobs) = (Vec::new(), Vec::new());
        let last_runs = Arc::<Mutex<BTreeMap<_, _>>>::default();
        for number in 0..count {
            let node = cluster.node(format!("web-{number}")).start().await;
            let jobs = (0..JOBS).map(|job| {
                let last_runs = Arc::clone(&last_runs);
                node.every(format!("job-{job}"), 5 * SECOND, move |_| {
                    last_runs.lock().unwrap().insert(job, number);
                    async {}
                })
            });
            all_jobs.push(jobs.collect());
            nodes.push(node);
            sleep(2 * SECOND).await;
        }
        let workers = Self { nodes, first_jobs: all_jobs.swap_remove(0), last_runs };
        assert_eq!(workers.count_last_run_by(|node| node == 0), JOBS);
        workers
    }

    fn count_last_run_by(&self, is_wanted: impl Fn(usize) -> bool) -> usize {
        self.last_runs.lock().unwrap().values().filter(|node| is_wanted(**node)).count()
    }
}

#[test]
fn node_queues_few_requests_however_many_jobs_it_has() {
    run(40, async |mut cluster| {
        let _voters = start_voters(&mut cluster).await;
        let workers = Workers::start(&mut cluster, 4).await;
        let held = workers.nodes[0].cluster().held_locks().await.unwrap();
        assert_eq!(held.len(), JOBS);
        assert_eq!(held.iter().map(|lock| lock.waiting).sum::<u64>(), 3 * 8);
    });
}

#[test]
fn all_jobs_move_immediately_when_their_node_stops() {
    run(41, async |mut cluster| {
        let _voters = start_voters(&mut cluster).await;
        let workers = Workers::start(&mut cluster, 3).await;
        cluster.shutdown(&workers.nodes[0]).await.unwrap();
        sleep(SECOND).await;
        let held = workers.nodes[1].cluster().held_locks().await.unwrap();
        assert_eq!(held.iter().filter(|lock| lock.leader.node != "web-0").count(), JOBS);
    });
}

#[test]
#[ignore = "slow"]
fn all_jobs_move_when_their_node_crashes_together_with_a_voter() {
    for voter in 0..3 {
        run(42 + voter as u64, async |mut cluster| {
            let voters = start_voters(&mut cluster).await;
            let workers = Workers::start(&mut cluster, 3).await;
            cluster.kill(&workers.nodes[0]);
            cluster.kill(&voters[voter].0);
            sleep(25 * SECOND).await;
            assert_eq!(workers.count_last_run_by(|node| node != 0), JOBS);
        });
    }
}

#[test]
fn each_job_moves_when_it_is_stopped_on_its_node() {
    run(45, async |mut cluster| {
        let _voters = start_voters(&mut cluster).await;
        let workers = Workers::start(&mut cluster, 2).await;
        // Longer than the timeout of a long poll for free locks.
        sleep(25 * SECOND).await;
        for (job, running) in workers.first_jobs.iter().enumerate().step_by(9) {
            running.stop();
            sleep(SECOND / 2).await;
            let leader = workers.nodes[0].cluster().leader(format!("job-{job}")).await.unwrap();
            assert_eq!(leader.map(|leader| leader.node).as_deref(), Some("web-1"), "{job}");
        }
    });
}
