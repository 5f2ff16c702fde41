//! Nodes that return their number, and count the calls in flight in the whole cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use nebula::NodeBuilder;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use tokio::time::sleep;

#[service(global)]
pub(super) trait Admin {
    /// Returns the node's value after its delay, or an error if that is 0.
    #[api(idempotent)]
    async fn value(&self) -> Result<u64, String>;
    #[api(idempotent)]
    async fn add(&self, label: &str, number: u64) -> String;
}

#[derive(Default)]
pub(super) struct InFlight {
    pub(super) now: AtomicUsize,
    pub(super) peak: AtomicUsize,
}

pub(super) struct App {
    pub(super) value: AtomicU64,
    pub(super) delay_ms: AtomicU64,
    pub(super) calls: AtomicUsize,
    in_flight: Arc<InFlight>,
}

impl App {
    pub(super) fn new(value: u64, in_flight: &Arc<InFlight>) -> Arc<Self> {
        let (value, delay_ms, in_flight) = (value.into(), 10.into(), Arc::clone(in_flight));
        Arc::new(Self { value, delay_ms, calls: 0.into(), in_flight })
    }

    pub(super) fn hang(&self) {
        self.delay_ms.store(3_600_000, SeqCst);
    }

    async fn work(&self) -> u64 {
        struct Running<'a>(&'a InFlight);
        impl Drop for Running<'_> {
            fn drop(&mut self) {
                self.0.now.fetch_sub(1, SeqCst);
            }
        }
        self.calls.fetch_add(1, SeqCst);
        self.in_flight.peak.fetch_max(self.in_flight.now.fetch_add(1, SeqCst) + 1, SeqCst);
        let _running = Running(&self.in_flight);
        sleep(ms(self.delay_ms.load(SeqCst))).await;
        self.value.load(SeqCst)
    }
}

impl Admin for App {
    async fn value(&self) -> Result<u64, String> {
        Some(self.work().await).filter(|value| *value > 0).ok_or_else(|| "broken".to_owned())
    }

    async fn add(&self, label: &str, number: u64) -> String {
        format!("{label}{}", self.work().await + number)
    }
}

pub(super) struct Fleet {
    pub(super) nodes: Vec<TestNode>,
    pub(super) apps: Vec<Arc<App>>,
    pub(super) in_flight: Arc<InFlight>,
    /// A node that serves nothing, and its client.
    pub(super) web: TestNode,
    pub(super) admin: AdminClient,
}

impl Fleet {
    /// Starts `app-000` and so on, with these values. The first two have the tag `eu`.
    pub(super) async fn start(cluster: &mut Cluster, values: &[u64]) -> Self {
        Self::start_with(cluster, values, |node| node).await
    }

    /// Like `start`, but the nodes declare their number, which defines the total of a majority.
    pub(super) async fn start_replicas(cluster: &mut Cluster, values: &[u64]) -> Self {
        let count = u16::try_from(values.len()).unwrap();
        Self::start_with(cluster, values, |node| node.replicas(count)).await
    }

    async fn start_with(
        cluster: &mut Cluster,
        values: &[u64],
        configure: impl Fn(NodeBuilder) -> NodeBuilder,
    ) -> Self {
        let (mut nodes, in_flight) = (Vec::new(), Arc::default());
        let apps = Vec::from_iter(values.iter().map(|value| App::new(*value, &in_flight)));
        for (at, app) in apps.iter().enumerate() {
            let node = cluster.node(format!("app-{at:03}")).tags((at < 2).then_some("eu"));
            nodes.push(node.with(&configure).serve(app.clone()).start().await);
        }
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        Self { nodes, apps, in_flight, admin: AdminClient::new(&web), web }
    }

    /// Returns and resets each node's call count.
    pub(super) fn take_calls(&self) -> Vec<usize> {
        self.apps.iter().map(|app| app.calls.swap(0, SeqCst)).collect()
    }

    pub(super) async fn apply(&self, cluster: &Cluster, at: usize, fault: Fault) {
        match fault {
            Fault::Killed => cluster.kill(&self.nodes[at]),
            Fault::Hung => self.apps[at].hang(),
            Fault::Drained => {
                drop(self.web.cluster().drain(self.nodes[at].id(), ms(1000)).await.unwrap())
            }
        }
    }

    /// Drops a call while it runs, and checks that its handlers are cancelled.
    pub(super) async fn assert_cancels<F: IntoFuture>(&self, call: F, running: usize) {
        self.apps.iter().for_each(|app| app.hang());
        assert!(tokio::time::timeout(ms(500), call).await.is_err());
        sleep(ms(500)).await;
        assert_eq!((self.in_flight.now.load(SeqCst), self.take_calls().iter().sum()), (0, running));
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Killed,
    Hung,
    Drained,
}

pub(super) const FAULTS: [Fault; 3] = [Fault::Killed, Fault::Hung, Fault::Drained];

/// Returns the numeric suffixes of the nodes' names, sorted.
pub(super) fn numbers<'a>(
    nodes: impl IntoIterator<Item = &'a nebula::call::NodeRef>,
) -> Vec<usize> {
    let mut numbers = Vec::from_iter(nodes.into_iter().map(|node| node.name[4..].parse().unwrap()));
    numbers.sort_unstable();
    numbers
}

pub(super) fn names<const N: usize>(numbers: [usize; N]) -> Vec<String> {
    numbers.map(|at| format!("app-{at:03}")).into()
}
