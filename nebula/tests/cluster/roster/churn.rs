//! A Deployment of three pods without stable names, and without an operator.

use std::collections::VecDeque;

use nebula::testing::run;
use test_support::by_profile;
use tokio::time::sleep;

use super::*;

struct Deployment {
    cluster: Cluster,
    /// Oldest first.
    pods: VecDeque<TestNode>,
    started: usize,
}

impl Deployment {
    async fn add_pod(&mut self) {
        self.started += 1;
        let pod = self.cluster.node(format!("pod-{}", self.started)).with(|it| it.replicas(3));
        self.pods.push_back(pod.serve(Empty).start().await);
    }
}

/// Runs `change` while a caller writes to a majority ten times a second. No write may fail.
async fn write_during(cluster: Cluster, change: impl AsyncFnOnce(&mut Deployment)) {
    let mut deployment = Deployment { cluster, pods: VecDeque::new(), started: 0 };
    let web = deployment.cluster.node("web").start().await;
    for _ in 0..3 {
        deployment.add_pod().await;
    }
    deployment.cluster.settle().await;
    let write = async {
        loop {
            let (required, total) = majority_of(&web).await.unwrap();
            assert!(required >= 2 && total <= 4, "{required} of {total}");
            sleep(SECOND / 10).await;
        }
    };
    tokio::select! {
        () = write => {}
        () = change(&mut deployment) => {}
    }
    assert_all_callers_get(&mut deployment.cluster, &web, Ok((2, 3)), &[]).await;
}

#[test]
fn replacements_of_crashed_pods_fail_no_write() {
    run(1, async |cluster| {
        write_during(cluster, async |deployment| {
            for round in 0..by_profile(4, 8, 1000) {
                let pod = deployment.pods.remove(round % 3).unwrap();
                deployment.cluster.kill(&pod);
                // The new pod joins before, while or after the crash is detected.
                sleep(SECOND * [0, 2, 5, 20][round % 4]).await;
                deployment.add_pod().await;
                deployment.cluster.settle().await;
                sleep(15 * SECOND).await;
            }
        })
        .await;
    });
}

#[test]
fn rollouts_fail_no_write() {
    run(2, async |cluster| {
        write_during(cluster, async |deployment| {
            for step in 0..3 * by_profile(2, 4, 100) {
                let has_surge = step / 3 % 2 == 0;
                if has_surge {
                    deployment.add_pod().await;
                    deployment.cluster.settle().await;
                }
                let pod = deployment.pods.pop_front().unwrap();
                deployment.cluster.shutdown(&pod).await.unwrap();
                if !has_surge {
                    deployment.add_pod().await;
                }
                deployment.cluster.settle().await;
                sleep(SECOND).await;
            }
        })
        .await;
    });
}
