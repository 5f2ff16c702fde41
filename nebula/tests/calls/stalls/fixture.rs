//! Providers whose calls take a given time, and the paths to them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::StreamExt;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use nebula::{Limits, Service};
use tokio::time::sleep;

pub(super) const SECOND: Duration = Duration::from_secs(1);

#[service(global)]
pub(super) trait Reports {
    /// Returns the name of its node after `millis` and the node's own delay.
    #[api(idempotent)]
    async fn read(&self, millis: u64, padding: Vec<u8>) -> String;
    #[api]
    async fn write(&self, millis: u64) -> String;
    /// May panic on `db-1`, and rejects a call while another one runs.
    #[api(idempotent, max_concurrent = 1, queue = 0)]
    async fn narrow(&self, millis: u64, panics: bool) -> String;
    /// Returns this many bytes after `millis`.
    #[api]
    async fn export(&self, millis: u64, bytes: usize) -> Vec<u8>;
    /// Starts to count after `millis`.
    #[api(idempotent)]
    async fn count(&self, millis: u64) -> impl Stream<Item = u32>;
    /// Starts to read after `millis`, and returns the number of items.
    #[api(idempotent)]
    async fn import(&self, millis: u64, items: nebula::stream::Incoming<u32>) -> usize;
}

#[derive(Default)]
pub(super) struct Worker {
    name: String,
    pub(super) delay_ms: AtomicU64,
    started: AtomicUsize,
}

impl Worker {
    pub(super) fn started(&self) -> usize {
        self.started.load(SeqCst)
    }
}

impl Reports for Worker {
    async fn read(&self, millis: u64, _: Vec<u8>) -> String {
        self.write(millis).await
    }

    async fn write(&self, millis: u64) -> String {
        self.started.fetch_add(1, SeqCst);
        sleep(ms(millis + self.delay_ms.load(SeqCst))).await;
        self.name.clone()
    }

    async fn narrow(&self, millis: u64, panics: bool) -> String {
        assert!(!panics || self.name != "db-1", "the handler has a bug");
        self.write(millis).await
    }

    async fn export(&self, millis: u64, bytes: usize) -> Vec<u8> {
        self.write(millis).await;
        vec![0; bytes]
    }

    async fn count(&self, millis: u64) -> impl Stream<Item = u32> {
        self.write(millis).await;
        nebula::stream::iter(0..).then(async |number| {
            sleep(ms(100)).await;
            number
        })
    }

    async fn import(&self, millis: u64, items: nebula::stream::Incoming<u32>) -> usize {
        self.write(millis).await;
        items.count().await
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Caller {
    Member,
    Hidden,
    Leaf,
    Spoke,
}

pub(super) struct Site {
    pub(super) web: TestNode,
    pub(super) reports: ReportsClient,
    pub(super) hub: Option<TestNode>,
    pub(super) servers: Vec<(TestNode, Arc<Worker>)>,
}

impl Site {
    pub(super) async fn start(cluster: &mut Cluster, caller: Caller) -> Self {
        Self::with_pause(cluster, caller, Duration::ZERO).await
    }

    /// Starts the providers `db-0` to `db-2`, and a caller that has called each.
    pub(super) async fn with_pause(cluster: &mut Cluster, caller: Caller, pause: Duration) -> Self {
        let mut limits = Limits::default();
        limits.acceptable_pause = pause;
        let configure = |node: nebula::NodeBuilder| node.limits(limits.clone());
        let mut servers = Vec::new();
        for name in ["db-0", "db-1", "db-2"] {
            let worker = Arc::new(Worker { name: name.into(), ..Worker::default() });
            let served = Arc::clone(&worker);
            let service = move || Service::new(Arc::clone(&served)).open_to_leaves();
            servers.push((
                cluster.node(name).with(configure).serve_fresh(service).start().await,
                worker,
            ));
        }
        let mut hub = None;
        if caller == Caller::Leaf {
            hub = Some(cluster.node("hub").tag("nebula.hub").with(configure).start().await);
        }
        cluster.settle().await;
        let web = cluster.node("web").with(configure).with(|node| match caller {
            Caller::Member => node,
            Caller::Hidden => node.hidden(true),
            Caller::Leaf => node.via_hub(true),
            Caller::Spoke => node.partial_mesh(true),
        });
        let web = web.start().await;
        // `settle` would wait for the members to list a hidden node.
        sleep(5 * SECOND).await;
        cluster.everywhere().delay(ms(1));
        let reports = ReportsClient::new(&web);
        assert_eq!(reports.write(0).all().await.unwrap().len(), servers.len());
        servers.iter().for_each(|(_, worker)| worker.started.store(0, SeqCst));
        Self { web, reports, hub, servers }
    }

    pub(super) fn started(&self) -> usize {
        self.servers.iter().map(|(_, worker)| worker.started()).sum()
    }

    /// Waits for the next handler to start, and returns its node.
    pub(super) async fn next_server(&self) -> &TestNode {
        let before = Vec::from_iter(self.servers.iter().map(|(_, worker)| worker.started()));
        for _ in 0..60_000 {
            let mut counts = self.servers.iter().zip(&before);
            if let Some(((node, _), _)) = counts.find(|((_, it), before)| it.started() > **before) {
                return node;
            }
            sleep(ms(1)).await;
        }
        panic!("no handler has started");
    }

    pub(super) fn partition_caller(&self, cluster: &Cluster) {
        let others = self.servers.iter().map(|(node, _)| node).chain(&self.hub);
        cluster.partition(&[&self.web], &Vec::from_iter(others));
    }
}
