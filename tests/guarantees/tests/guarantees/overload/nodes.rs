//! Runs a workload on a cluster.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::NodeBuilder;
use nebula::prelude::*;
use nebula::testing::{self, Cluster};
use tokio::time::{Instant, sleep_until};

use super::run::Run;
use super::workload::Workload;

/// Both methods take the index of a call and its nesting depth, and return whether it succeeded.
#[service(global)]
trait Mixed {
    #[api(idempotent)]
    async fn even(&self, call: usize, depth: usize) -> bool;
    #[api(idempotent)]
    async fn odd(&self, call: usize, depth: usize) -> bool;
}

#[derive(Clone)]
struct Sender {
    run: Arc<Run>,
    client: MixedClient,
}

impl Sender {
    async fn send(self, call: usize, depth: usize, timeout: Duration) -> bool {
        let result = if (self.run.class(call).method + depth).is_multiple_of(2) {
            self.client.even(call, depth).timeout(timeout).await
        } else {
            self.client.odd(call, depth).timeout(timeout).await
        };
        result == Ok(true)
    }
}

#[derive(Default)]
struct Replica(OnceLock<Sender>);

impl Mixed for Replica {
    async fn even(&self, call: usize, depth: usize) -> bool {
        let sender = self.0.get().unwrap();
        if depth < sender.run.class(call).depth {
            // The inherited deadline is earlier.
            return sender.clone().send(call, depth + 1, Duration::from_secs(3600)).await;
        }
        sender.run.handle(call).await;
        true
    }

    async fn odd(&self, call: usize, depth: usize) -> bool {
        self.even(call, depth).await
    }
}

fn simulate(seed: u64, test: impl AsyncFnOnce(Cluster) -> Vec<bool> + Send) -> Vec<bool> {
    replay::run(seed, || {
        testing::run(seed, async |mut cluster| {
            cluster.constant_samples();
            test(cluster).await
        })
    })
}

/// Returns which calls succeeded.
pub(super) fn run(workload: &Workload, is_protected: bool) -> Vec<bool> {
    simulate(workload.seed, async |mut cluster| {
        let configure = move |node: NodeBuilder| node.overload_protection(is_protected);
        let mut replicas = Vec::new();
        for number in 0..workload.replicas {
            let replica = Arc::new(Replica::default());
            let node = cluster.node(format!("app-{number}")).with(configure);
            replicas.push((node.serve(replica.clone()).start().await, replica));
        }
        let web = if workload.is_remote {
            Some(cluster.node("web").with(configure).start().await)
        } else {
            None
        };
        cluster.settle().await;
        let run = Arc::new(Run::new(workload));
        let sender = |node: &Node| Sender { run: run.clone(), client: MixedClient::new(node) };
        for (node, replica) in &replicas {
            replica.0.get_or_init(|| sender(node));
        }
        let sender = sender(web.as_ref().unwrap_or(&replicas[0].0));
        run.offer(|call, timeout| sender.clone().send(call, 0, timeout)).await
    })
}

/// Sends the calls from short-lived nodes, one `batch` per second. A node sets no tight deadline
/// and cancels nothing, but disconnects after `lifetime` seconds. Returns which calls succeeded.
pub(super) fn run_with_disconnects(
    workload: &Workload,
    batch: usize,
    lifetime: usize,
    is_protected: bool,
) -> Vec<bool> {
    simulate(workload.seed, async |mut cluster| {
        let replica = Arc::new(Replica::default());
        let app = cluster.node("app").with(|node| node.overload_protection(is_protected));
        let app = app.serve(replica.clone()).start().await;
        let run = Arc::new(Run::new(workload));
        let sender = |node: &Node| Sender { run: run.clone(), client: MixedClient::new(node) };
        replica.0.get_or_init(|| sender(&app));

        let started_at = Instant::now();
        let mut callers = VecDeque::new();
        let mut calls = Vec::new();
        for second in 0..workload.calls().len() / batch {
            let caller = cluster.node(format!("caller-{second}"));
            let caller = caller
                .with(|node| node.overload_protection(true).grace(Duration::ZERO))
                .start()
                .await;
            sleep_until(started_at + Duration::from_secs(second as u64 + 1)).await;
            for call in second * batch..(second + 1) * batch {
                calls.push(tokio::spawn(sender(&caller).send(call, 0, Duration::from_secs(60))));
            }
            callers.push_back(caller);
            if callers.len() > lifetime {
                cluster.shutdown(&callers.pop_front().unwrap()).await.unwrap();
            }
        }
        // The last callers stay connected, so their calls do not count.
        calls.truncate(calls.len() - lifetime * batch);
        join_all(calls).await.into_iter().map(Result::unwrap).collect()
    })
}
